"""Finds the directories of a service that allow only one server, from its spec and the nodes' reports. Pure.

Reports can lag or be missing, so safety rests on each node's start gate. The leader uses these answers to avoid plans
that the gate would block, and to refuse mistakes early.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.canonical_form import normalize_path
from swarm.model.ids import NodeId, ServiceId, Slot
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.specs import ContainerSpec, Mount, Replicated, ServiceSpec
from swarm.model.states import MountType, Writers
from swarm.model.store.view import StoreView
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.data_paths import FIRST_SLOT, DataPath, count_concurrent_tasks, list_written_paths
from swarm.model.volumes.inventory import DataMount
from swarm.model.volumes.server_directories import describe_server
from swarm.model.volumes.writers import get_default_writers, is_exclusive


@frozen
class ReportedPath:
    """A directory that a service writes to, with the nodes' records of it."""

    path: DataPath
    records: tuple[DataMount, ...]

    @property
    def content(self) -> DirectoryContent:
        """The database that the latest reports show, or UNKNOWN."""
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
        return f"{self.path} holds {self.content.description}" if is_detected else f"{self.path} has `writers=one`"


def list_slot_paths(view: StoreView, spec: ServiceSpec, slot: Slot, node_id: NodeId) -> list[ReportedPath]:
    """Return the directories of a running slot, reading only that slot's records. A global service's slot is its node."""
    if type(spec.task.runtime) is not ContainerSpec:
        return []
    table = view.data_mounts
    records = table.list_for_slot(spec.name, slot) if slot else table.list_for_slot_on_node(spec.name, slot, node_id)
    paths = [*list_written_paths(spec, slot), *_list_image_paths(spec, [it for it in records if it.is_in_use])]
    return [_match_records(path, records) for path in paths]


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


# --- released names, which swarm itself does not call --------------------------------------------------------------
def is_bystander(view: StoreView, spec: ServiceSpec, data: ReportedPath) -> bool:
    from swarm.plan.volumes.database_roles import DatabaseRole, find_database_role  # imports this module

    return find_database_role(view, spec, data) is DatabaseRole.BYSTANDER


def guess_server(spec: ServiceSpec) -> DirectoryContent | None:
    return server.content if (server := describe_server(spec)) else None
