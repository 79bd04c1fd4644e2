"""Tells a node's state directory from one that has other files."""

from __future__ import annotations

from pathlib import Path

from swarm.ports.storage.files import LOCK_NAME, TEMPORARY_SUFFIX, StateDirError
from swarm.ports.storage.paths import (
    DOCKER_SOCKET_NAME,
    LEAVING_FILE,
    LEFT_RAFT_FILE,
    LOG_NAME,
    MOUNTS,
    NODE_FILE,
    SOCKET_NAME,
    SOCKETS,
)
from swarm.runtime.errors import ErrorCode

_OURS = frozenset(
    {
        NODE_FILE,
        "pki",
        "raft",
        "agent",
        "tasks",
        "api",
        "images",
        SOCKETS,
        MOUNTS,
        LEFT_RAFT_FILE,
        LEAVING_FILE,
        SOCKET_NAME,
        "run.sock",  # unused, but an earlier version may have left it behind
        DOCKER_SOCKET_NAME,
        LOG_NAME,
        LOCK_NAME,
    }
)
_OF_FILE_SYSTEMS = "lost+found"
"""Found in the root of a new file system, and of one that holds the whole machine."""


def refuse_foreign(root: Path) -> None:
    """Raise PRECONDITION when the directory holds other files, so that the node's files are never mixed with them.

    One matching name is not a sign of a node: many directories have a `tasks`, and `/` would be closed to its users.
    """
    try:
        names = {entry.name for entry in root.iterdir()}
    except FileNotFoundError:
        return
    except NotADirectoryError:
        raise StateDirError(
            ErrorCode.PRECONDITION, f"{root} is not a directory; name another one with --state-dir"
        ) from None
    except OSError:
        return  # locking it will report the problem
    others = sorted(name for name in names - {_OF_FILE_SYSTEMS} if name.removesuffix(TEMPORARY_SUFFIX) not in _OURS)
    if others and NODE_FILE not in names:
        raise StateDirError(
            ErrorCode.PRECONDITION,
            f"{root} is not empty and holds no node ({', '.join(others[:3])}{', ...' if len(others) > 3 else ''}): name an "
            "empty or new directory with --state-dir",
        )
