"""Finds the directories of a service that allow only one server, and decides which service is that server. Pure.

Reports can lag or be missing, so safety rests on each node's start gate. The leader uses these answers to avoid plans
that the gate would block, and to refuse mistakes early.

A node observes which databases a slot's processes use (`DataMount.databases`). An observation describes the slot's
*program*, so it also applies to a renamed service and to a one-off task, but no longer applies once the command has
changed. Without an observation, the role is inferred from the spec (`model/volumes/server_directories.py`). The nodes
of release 0.3 observe nothing, so a service is never a bystander merely because it has not been seen.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import Enum, auto
from pathlib import PurePosixPath

from attrs import evolve

from swarm.classes import frozen
from swarm.model.canonical_form import normalize_path
from swarm.model.features import Feature
from swarm.model.ids import NodeId, ServiceId, Slot
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.specs import ContainerSpec, Mount, Replicated, ServiceSpec
from swarm.model.states import MountType, Writers
from swarm.model.store.view import StoreView
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.data_paths import FIRST_SLOT, DataPath, count_concurrent_tasks, list_written_paths
from swarm.model.volumes.inventory import DataMount
from swarm.model.volumes.programs import Program, guess_program, is_same_server
from swarm.model.volumes.server_directories import describe_server
from swarm.model.volumes.writers import get_default_writers, is_exclusive


@frozen
class ReportedPath:
    """A directory that a service writes to, with the nodes' records of it."""

    path: DataPath
    records: tuple[DataMount, ...]
    replaced: ReportedPath | None = None
    """The database's directory that a change replaces with this one, in which the server would create another database."""

    @property
    def content(self) -> DirectoryContent:
        """The database that the latest reports show here or in the replaced directory, or UNKNOWN."""
        if self.replaced is not None:
            return self.replaced.content
        latest = [it for it in self.records if it.is_in_use] or sorted(self.records, key=lambda it: it.recency)[-1:]
        return next((it.content for it in latest if it.is_database), DirectoryContent.UNKNOWN)

    @property
    def is_exclusive(self) -> bool:
        return is_exclusive(self.path.writers, self.content)

    @property
    def is_on_network(self) -> bool:
        """Whether tasks on different nodes see the same directory."""
        if self.records:
            return any(record.is_shared for record in self.records)
        mount = self.path.mount
        return (
            mount.type is MountType.CLUSTER
            or mount.driver not in ("", "local")
            or mount.driver_options.get("type") in ("nfs", "nfs4", "cifs")
        )

    def share_with(self, other: DataPath) -> ReportedPath:
        """Return the directory with the `writers` setting that applies while another mount writes to it too."""
        return evolve(self, path=evolve(self.path, writers=self.path.combine_writers(other)))

    def describe_exclusivity(self) -> str:
        """Return why an exclusive directory is so, as in `volume data holds a PostgreSQL database`."""
        is_detected = self.content.is_database and self.path.writers is Writers.AUTO
        verb = "holds" if self.replaced is None else f"replaces {self.replaced.path} and would hold"
        return f"{self.path} {verb} {self.content.description}" if is_detected else f"{self.path} has `writers=one`"


def list_slot_paths(view: StoreView, spec: ServiceSpec, slot: Slot, node_id: NodeId) -> list[ReportedPath]:
    """Return the directories of a running slot, reading only that slot's records. A global service's slot is its node."""
    if type(spec.task.runtime) is not ContainerSpec:
        return []
    table = view.data_mounts
    records = table.list_for_slot(spec.name, slot) if slot else table.list_for_slot_on_node(spec.name, slot, node_id)
    paths = [*list_written_paths(spec, slot), *_list_image_paths(spec, [it for it in records if it.is_in_use])]
    return [_match_records(path, records) for path in paths]


def is_known_to_hold_no_database(view: StoreView, data: ReportedPath) -> bool:
    """Return True if the nodes have read the directory, and have found neither a server's database nor a SQLite file."""
    return bool(data.records) and all(
        record.content in (DirectoryContent.EMPTY, DirectoryContent.FILES)
        and not record.holds_sqlite
        and (node := view.node(record.node_id)) is not None
        and node.description.version >= Feature.SERVED_DATABASES  # an older node does not look for SQLite
        for record in data.records
    )


def list_service_paths(view: StoreView, spec: ServiceSpec, slot: Slot = FIRST_SLOT) -> list[ReportedPath]:
    """Return the directories that a service would write to, with the records of all services that have mounted them."""
    own, service = view.data_mounts.list_for_service(spec.name), view.get_service_by_name(spec.name)
    # While tasks run, an unused anonymous volume is one that an earlier image has left behind.
    is_running = own and service is not None and any(task.is_up for task in view.tasks_of_service(service.id))
    current = [record for record in own if record.is_in_use or not is_running]
    return [
        _match_records(path, _list_reachable_records(view, spec, slot, path.source) if path.source else own)
        for path in (*list_written_paths(spec, slot), *_list_image_paths(spec, current))
    ]


def find_directory_users(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> Iterator[ServiceId]:
    """Yield the services that mount this directory, or soon will, on a node where a task of `spec` may run."""
    current = _find_current_records(view.data_mounts.list_for_source(data.path.source))
    replicas = spec.mode.replicas if isinstance(spec.mode, Replicated) else 0
    own = {
        it.slot: it.node_id for it in data.records if it == current.get((spec.name, it.slot)) and it.slot <= replicas
    }
    own_nodes = set(own.values()) if len(own) == replicas else set()  # a replica without a directory may run anywhere
    records = [it for it in data.records if not own_nodes or it.node_id in own_nodes or it.is_shared]
    yield from _find_arriving_services(view, data.path.source, {it.node_id for it in records if it.is_database})
    for record in records:
        if (service := view.get_service_by_name(record.service_name)) is None:
            continue
        is_current = record == current.get((record.service_name, record.slot))
        if record.is_in_use or (is_current and record.slot <= count_concurrent_tasks(service.spec)):
            yield service.id


def _find_arriving_services(view: StoreView, source: str, node_ids: Collection[NodeId]) -> Iterator[ServiceId]:
    """Yield the replicated services that are expected to bind-mount `source` on these nodes, but are not reported yet."""
    recorded = {record.service_name for record in view.data_mounts.list_for_source(source)}
    for revision in view.volumes.list_bind_revisions(source, writers_only=True) if node_ids else ():
        service = view.service(revision.service_id)
        if service is None or service.spec.name in recorded or not isinstance(service.spec.mode, Replicated):
            continue
        used = {task.node_id for task in view.tasks_of_service(service.id) if task.node_id}
        nodes = filter(None, [view.node(id) for id in node_ids if not used or id in used])
        if any(satisfies_constraints(node, service.spec.task.placement.constraints) for node in nodes):
            yield service.id


def _find_current_records(records: Iterable[DataMount]) -> dict[tuple[str, Slot], DataMount]:
    """Return the newest mount record for each service name and slot, if it is in use or holds a database."""
    latest = {(it.service_name, it.slot): it for it in sorted(records, key=lambda it: it.recency) if it.slot}
    return {key: it for key, it in latest.items() if (it.is_in_use or it.is_database) and not it.departed_host}


def _list_reachable_records(view: StoreView, spec: ServiceSpec, slot: Slot, source: str) -> list[DataMount]:
    """Return the mount records of a volume or host path, from network shares and nodes that meet the constraints.

    The node that has the slot's own database is always included, because the slot's task can run nowhere else.
    """
    records = view.data_mounts.list_for_source(source)
    own = _find_current_records(records).get((spec.name, slot)) if isinstance(spec.mode, Replicated) else None
    return [
        record
        for record in records
        if record.is_shared
        or (own is not None and own.is_database and record.node_id == own.node_id)
        or ((node := view.node(record.node_id)) and satisfies_constraints(node, spec.task.placement.constraints))
    ]


def _list_image_paths(spec: ServiceSpec, records: Sequence[DataMount]) -> list[DataPath]:
    runtime = spec.task.runtime
    if type(runtime) is not ContainerSpec or not records:
        return []
    targets = {it.target for it in records if it.is_anonymous} - {normalize_path(it.target) for it in runtime.mounts}
    return [DataPath("", target, get_default_writers(runtime.labels), Mount(target)) for target in sorted(targets)]


def _match_records(path: DataPath, records: Iterable[DataMount]) -> ReportedPath:
    def is_match(record: DataMount) -> bool:
        if record.is_anonymous:
            return not path.source and record.target == path.subpath
        return record.source == path.source and normalize_path(f"/{record.subpath}")[1:] == path.subpath

    return ReportedPath(path, tuple(filter(is_match, records)))


# --- who serves the database ------------------------------------------------------------------------------------------
class DatabaseRole(Enum):
    """The role of a service with respect to the database in a directory that it writes to."""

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


def is_own_database(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> bool:
    """Return True if the service serves the database in this directory, and does not merely mount it.

    If the service's role is unknown, a node must have seen its tasks use the database.
    """
    role = find_database_role(view, spec, data)
    is_seen = any(any(_list_observations(view, it)) for it in data.records if it.service_name == spec.name)
    return role is DatabaseRole.SERVER or (role.may_serve and is_seen)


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
    # Only the node knows a subdirectory that depends on it or on the task.
    if "{{" in str(stated).removeprefix(one.data.path.source):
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


# --- released names, which swarm itself does not call --------------------------------------------------------------
def is_bystander(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> bool:
    return find_database_role(view, spec, data) is DatabaseRole.BYSTANDER


def guess_server(spec: ServiceSpec) -> DirectoryContent | None:
    return server.content if (server := describe_server(spec)) else None
