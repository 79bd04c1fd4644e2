"""Decides whether a service serves the database in one of its directories, and whether two would serve the same. Pure.

A node observes which databases a slot's processes use (`DataMount.databases`). That is a fact about the slot's *program*,
so it also holds for a renamed service and for a one-off task, and not after the command has changed. Where nothing is
observed, the spec's description decides (`model/volumes/server_directories.py`). Reports lag, and the nodes of release
0.3 observe nothing, so a service is never a bystander merely because it has not been seen.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from pathlib import PurePosixPath

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import Slot
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import Writers
from swarm.model.store.view import StoreView
from swarm.model.volumes.data_paths import FIRST_SLOT
from swarm.model.volumes.inventory import DataMount
from swarm.model.volumes.programs import Program, guess_program, is_same_server
from swarm.model.volumes.server_directories import describe_server
from swarm.plan.volumes.exclusive import ReportedPath


class DatabaseRole(Enum):
    """What a service is to the database in a directory that it writes to."""

    SERVER = auto()
    UNKNOWN = auto()
    """Nothing shows the role, so the service is treated as the server."""
    COMPANION = auto()
    """Probably a tool. It is treated as the server only where no start gate would catch the mistake."""
    BYSTANDER = auto()
    """Another service is the server."""

    @property
    def may_serve(self) -> bool:
        return self in (DatabaseRole.SERVER, DatabaseRole.UNKNOWN)


@frozen
class DirectoryUser:
    """A slot with its mount of a directory."""

    spec: ServiceSpec
    data: ReportedPath
    slot: Slot = FIRST_SLOT


def find_database_role(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> DatabaseRole:
    """Return the role that a service with this spec has in the directory."""
    program = parse_service_program(spec)
    # The program is a well-known server for this kind of database.
    if program.server is data.content:
        return DatabaseRole.SERVER
    # The program has been seen to serve it.
    neighbors = _list_neighbors(view, data)
    observed = _find_observed_servers(view, neighbors)
    if any(_is_same_program(spec, seen) and not describe_server(seen) for seen in observed.values()):
        return DatabaseRole.SERVER
    # The user has declared a single writer, or the service has served it with another program.
    if data.path.writers is Writers.ONE or any(record.service_name == spec.name for record in observed):
        return DatabaseRole.UNKNOWN
    # Wherever the database is in use, another service serves it.
    used = {(_identify_disk(it), it.content) for it in data.records if it.is_in_use and it.is_database}
    served = {
        (_identify_disk(it), it.content)
        for it in neighbors
        if it.is_in_use and not it.is_read_only and it.service_name != spec.name
        if (owner := view.service(it.service_id))
        if it in observed or parse_service_program(owner.spec).server is it.content
    }
    if used and used <= served and not program.server:
        return DatabaseRole.BYSTANDER
    # Nothing is known, but the spec names a program that is no known server, and another program writes there.
    is_shared = any(it.is_in_use and not it.is_read_only for it in list_foreign_records(view, spec, data))
    is_tool = is_shared and not program.server and not program.is_image_default
    return DatabaseRole.COMPANION if is_tool else DatabaseRole.UNKNOWN


def list_foreign_records(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> list[DataMount]:
    """Return the directory's records that belong to existing services with other programs."""
    owners = ((it, view.service(it.service_id)) for it in data.records if it.service_name != spec.name)
    return [record for record, owner in owners if owner and not _is_same_program(spec, owner.spec)]


def are_rival_servers(view: StoreView, one: DirectoryUser, other: DirectoryUser) -> bool:
    """Return True if two users of an exclusive directory would serve the same database."""
    role = find_database_role(view, one.spec, one.data)
    are_both_servers = role is DatabaseRole.SERVER and find_database_role(view, other.spec, other.data) is role
    is_same = are_both_servers or (role.may_serve and _is_same_program(one.spec, other.spec))
    return is_same and not are_databases_apart(view, one, other)


def are_databases_apart(view: StoreView, one: DirectoryUser, other: DirectoryUser) -> bool:
    """Return True if two servers keep their databases in different subdirectories, as with `PGDATA=/data/a`."""
    if Writers.ONE in (one.data.path.writers, other.data.path.writers):
        return False
    seen, other_seen = _locate_observed(view, one), _locate_observed(view, other)
    if seen and other_seen:
        return seen.isdisjoint(other_seen)
    stated, other_stated = _locate_stated(one), _locate_stated(other)
    if "{{" in str(stated):  # only the node knows the value, which depends on it or on the task
        return True
    return stated != other_stated and stated not in other_seen and other_stated not in seen


def _locate_stated(user: DirectoryUser) -> PurePosixPath | None:
    """Return the subdirectory that the spec states for its database, or None."""
    server, path = describe_server(user.spec, user.slot, user.data.content), user.data.path
    directory = PurePosixPath(server.directory if server and server.setting else "")
    if PurePosixPath(path.mount.target) not in directory.parents:
        return None
    return PurePosixPath(path.source, path.subpath, directory.relative_to(path.mount.target))


def _locate_observed(view: StoreView, user: DirectoryUser) -> set[PurePosixPath]:
    """Return the databases that a running slot has been seen to use, unless the spec changes its program or directory."""
    own = [it for it in user.data.records if it.is_in_use and (it.service_name, it.slot) == (user.spec.name, user.slot)]
    return {
        PurePosixPath(user.data.path.source, user.data.path.subpath, path)
        for record in own
        for path, seen in _list_observations(view, record)
        if seen
        and _is_same_program(user.spec, seen)
        and _locate_stated(user) == _locate_stated(evolve(user, spec=seen))
    }


def _list_neighbors(view: StoreView, data: ReportedPath) -> list[DataMount]:
    """Return the records of the databases in the directory, including those of services that mount only a part of it."""
    places = {(it.node_id, PurePosixPath(it.source, it.subpath)) for it in data.records if it.is_database}
    return [
        record
        for node_id, directory in sorted(places)
        for record in view.data_mounts.list_for_node(node_id)
        if record.is_database and PurePosixPath(record.source, record.subpath).is_relative_to(directory)
    ]


def _find_observed_servers(view: StoreView, records: Iterable[DataMount]) -> dict[DataMount, ServiceSpec]:
    """Return the records whose slots have been seen to serve a database, each with the spec that did so.

    A tool that enters a database's directory is observed too. So if services with different programs have used one
    database, only the well-known servers among them count.
    """
    users: dict[tuple[str, PurePosixPath], dict[DataMount, ServiceSpec | None]] = defaultdict(dict)
    for record in records:
        for path, spec in _list_observations(view, record):
            users[_identify_disk(record), PurePosixPath(record.source, record.subpath, path)][record] = spec
    servers = {}
    for specs in users.values():
        for record, spec in specs.items():
            others = (specs[it] for it in specs if it.service_name != record.service_name)
            if spec and (describe_server(spec) or all(other and _is_same_program(spec, other) for other in others)):
                servers[record] = spec
    return servers


def _list_observations(view: StoreView, record: DataMount) -> Iterator[tuple[str, ServiceSpec | None]]:
    """Yield the path of each server's database that the slot has used, with the task's spec if that is still stored."""
    for database in record.databases:
        if not database.is_sqlite and not database.is_given_up:
            revision = view.revision(database.service_id, database.revision)
            yield database.path, revision.spec if revision else None


def _identify_disk(record: DataMount) -> str:
    return "" if record.is_shared else record.node_id


def _is_same_program(one: ServiceSpec, other: ServiceSpec) -> bool:
    return is_same_server(parse_service_program(one), parse_service_program(other))


def parse_service_program(spec: ServiceSpec) -> Program:
    """Return the program that a service's containers run. Other runtimes have no mounts, and get a placeholder."""
    runtime = spec.task.runtime
    return guess_program(runtime if type(runtime) is ContainerSpec else ContainerSpec(""))
