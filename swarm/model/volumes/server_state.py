"""Decides whether the server in a verification's task has finished opening its database. Pure.

A backup of a running server needs a crash recovery, which can take any time, and can fail at its very end. Servers show
the end in different ways:

    server            during the recovery                       afterward
    PostgreSQL        listens; `postmaster.pid` has `starting`  `postmaster.pid` has `ready`
    MySQL, MariaDB    has its files open                        has created `ibtmp1`, and listens
    others            have their files open                     listen, or pass their health check
"""

from __future__ import annotations

from enum import Enum, auto

from swarm.classes import frozen
from swarm.model.volumes.contents import DATABASE_MARKERS, DirectoryContent

STAMPED_DATABASES = frozenset({marker.content for marker in DATABASE_MARKERS if marker.live_name})
"""The databases whose server writes a known file, its *stamp*, each time it starts."""


@frozen
class OpenedDatabase:
    """A database that a container's processes use, or have stamped."""

    content: DirectoryContent
    is_stamped: bool = False
    """Whether the stamp is this container's, and not one from the backup."""
    status: str = ""
    """The status in this container's `postmaster.pid`, which PostgreSQL 10 and newer write."""
    is_standby: bool = False
    """Whether PostgreSQL is set up to recover forever. The status `standby` also appears in a recovery from an archive."""


@frozen
class ServerObservation:
    """One look at a running container."""

    contents: frozenset[DirectoryContent] = frozenset()
    """The kinds of databases in the volumes that it can write to."""
    opened: tuple[OpenedDatabase, ...] = ()
    """The databases that it has opened, wherever they are."""
    is_listening: bool = True
    """Whether it listens on a TCP port or a Unix socket. True if that cannot be seen."""


class ServerState(Enum):
    UNOPENED = auto()
    """The task may still open its database, as after a slow entrypoint."""
    RECOVERING = auto()
    SETTLED = auto()
    """There is nothing to wait for: the server is ready, or the task runs none."""


def assess_server(seen: ServerObservation, expected: DirectoryContent | None, *, is_healthy: bool) -> ServerState:
    """Return the state of a task's server. `expected` is the database that its program is known to serve, if any."""
    kinds = seen.contents & {*STAMPED_DATABASES, expected}
    if not kinds:
        return ServerState.SETTLED
    if opened := [database for database in seen.opened if database.content in kinds]:
        is_ready = all(_is_ready(database, seen, is_healthy) for database in opened)
        return ServerState.SETTLED if is_ready else ServerState.RECOVERING
    # A task that is healthy or listening is not expected to open the database later. The exception is a known server
    # that has not written its stamp yet.
    must_stamp = expected in kinds and expected in STAMPED_DATABASES
    return ServerState.SETTLED if (is_healthy or seen.is_listening) and not must_stamp else ServerState.UNOPENED


def _is_ready(database: OpenedDatabase, seen: ServerObservation, is_healthy: bool) -> bool:
    if database.status:
        return database.status == "ready" or (database.status == "standby" and database.is_standby)
    if database.content in STAMPED_DATABASES:
        return database.is_stamped and seen.is_listening
    return is_healthy or seen.is_listening
