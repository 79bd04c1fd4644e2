"""Holds the store's tables and indexes. This module implements every lookup of `view.StoreView`, and is the only place
where rows are changed.

Rows change only through the `_put_*(before, after)` methods, which update each index incrementally, so the cost depends
only on the change. Indexes hold IDs rather than objects, so a status report replaces one entry in one table and touches
nothing else. Changes are validated elsewhere, in `validator.py` and `task_changes.py`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping

from attrs import evolve

from swarm.model.alerts import Alert, Webhook
from swarm.model.audit import AuditPage
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate
from swarm.model.changes import Kind
from swarm.model.codec.construct import make_copier
from swarm.model.failures import TaskFailure
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Service, StoreObject, Task, Volume
from swarm.model.one_off import build_one_off_spec
from swarm.model.placement.resources import NodeUsage
from swarm.model.specs import ServiceSpec
from swarm.model.stacks import Release, Stack, StackPart, StackPaths
from swarm.model.states import COMPLETE, PENDING, RUNNING
from swarm.model.store.alert_table import AlertTable
from swarm.model.store.audit_table import AuditTable
from swarm.model.store.backup_table import BACKUP_KINDS, BackupTable
from swarm.model.store.certificate_table import CertificateTable
from swarm.model.store.data_mount_table import DataMountTable
from swarm.model.store.failure_table import FailureTable
from swarm.model.store.gpu_table import GpuVendorTable
from swarm.model.store.idset import PrefixIndex, add_id, iter_ids, remove_id
from swarm.model.store.image_table import ImagePlatformTable
from swarm.model.store.network_table import NetworkTable
from swarm.model.store.published_port_table import PublishedPortTable
from swarm.model.store.route_table import RouteTable
from swarm.model.store.secret_table import FileTable
from swarm.model.store.service_index import PendingTasks, ServiceIndex, ServiceSlots, ServiceTasks
from swarm.model.store.sharing import SharedSpecs
from swarm.model.store.stack_table import StackTable
from swarm.model.store.usage_totals import NO_USAGE, NodeTaskTotals, RevisionEntry
from swarm.model.store.version_table import VersionTable
from swarm.model.store.volume_table import VolumeTable
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.inventory import DataMount

_copy_with_ids = make_copier(Task, "service_id", "node_id")


class StoreTables:
    """All rows and indexes of the store. Implements `view.StoreView`."""

    __slots__ = (
        "_cluster",
        "_holders",
        "_hostnames",
        "_lineages",
        "_names",
        "_node_ids",
        "_nodes",
        "_one_offs",
        "_pending",
        "_service_ids",
        "_services",
        "_task_ids",
        "_tasks",
        "_version",
        "alerts",
        "audit",
        "backups",
        "certificates",
        "data_mounts",
        "failures",
        "files",
        "gpus",
        "images",
        "networks",
        "published", "routes",
        "shared",
        "stacks",
        "versions",
        "volumes",
    )  # fmt: skip

    def __init__(self) -> None:
        self._version = Version(0)
        self.shared = SharedSpecs()
        self.alerts = AlertTable()
        self.audit = AuditTable()
        self.backups = BackupTable()
        self.certificates = CertificateTable()
        self.data_mounts = DataMountTable()
        self.failures = FailureTable()
        self.files = FileTable()
        self.networks = NetworkTable()
        self.published = PublishedPortTable()
        self.routes = RouteTable()
        self.volumes = VolumeTable()
        self.stacks = StackTable()
        self._cluster: Cluster | None = None
        self._nodes: dict[NodeId, Node] = {}
        self._services: dict[ServiceId, Service] = {}
        self._tasks: dict[TaskId, Task] = {}
        self._lineages: dict[ServiceId, ServiceIndex] = {}
        self._names: dict[str, ServiceId] = {}
        self._hostnames: Counter[str] = Counter()
        self.images = ImagePlatformTable()
        self.versions = VersionTable(self._hostnames)
        self.gpus = GpuVendorTable()
        self._holders: dict[NodeId, NodeTaskTotals] = {}
        self._pending: dict[TaskId, None] = {}
        self._one_offs: dict[ServiceId, dict[TaskId, None]] = {}
        """The one-off tasks of each service that has any. They are in no slot of the service's `ServiceIndex`."""
        self._node_ids = PrefixIndex()
        self._service_ids = PrefixIndex()
        self._task_ids = PrefixIndex()

    # --- reading ---------------------------------------------------------------------------------------------------
    @property
    def version(self) -> Version:
        return self._version

    @property
    def cluster(self) -> Cluster | None:
        return self._cluster

    def node(self, id: NodeId) -> Node | None:
        return self._nodes.get(id)

    def service(self, id: ServiceId) -> Service | None:
        return self._services.get(id)

    def task(self, id: TaskId) -> Task | None:
        return self._tasks.get(id)

    def revision(self, service_id: ServiceId, number: RevisionNumber) -> Revision | None:
        use = self.get_revision_entry(service_id, number)
        return None if use is None else use.revision

    def spec_of(self, task: Task) -> ServiceSpec | None:
        """Return the spec that the task was created from. The spec is kept for as long as the task exists."""
        lineage = self._lineages.get(task.service_id)
        use = None if lineage is None else lineage.get_entry(task.revision)
        if use is None:
            return None
        return use.revision.spec if task.one_off is None else build_one_off_spec(use.revision.spec, task.one_off)

    def get_sole_task_spec(self, task: Task) -> ServiceSpec | None:
        lineage = self._lineages.get(task.service_id)
        if lineage is None or lineage.tasks != 1 or lineage.id not in self._services or lineage.id in self._one_offs:
            return None
        use = lineage.get_entry(task.revision)
        return None if use is None else use.revision.spec

    def get_name_owner(self, folded_name: str) -> ServiceId | None:
        """Return the ID of the service with this case-folded name, or None."""
        return self._names.get(folded_name)

    def get_service_by_name(self, name: str) -> Service | None:
        id = self._names.get(name.casefold())
        return None if id is None else self._services[id]

    def nodes(self) -> Collection[Node]:
        """Return a live view of all nodes, in order of creation."""
        return self._nodes.values()

    def count_nodes_with_hostname(self, hostname: str) -> int:
        return self._hostnames[hostname]

    def services(self) -> Collection[Service]:
        """Return a live view of all services, in order of creation."""
        return self._services.values()

    def tasks(self) -> Collection[Task]:
        """Return a live view of all tasks, in order of creation."""
        return self._tasks.values()

    def revisions_of(self, service_id: ServiceId) -> tuple[Revision, ...]:
        """Return the service's stored revisions in ascending order. Revisions that tasks reference outlive the service."""
        lineage = self._lineages.get(service_id)
        return () if lineage is None else tuple([use.revision for use in lineage.revisions])

    def tasks_of_service(self, id: ServiceId) -> Collection[Task]:
        """Return the service's tasks, ordered by slot and then by creation."""
        lineage = self._lineages.get(id)
        return () if lineage is None else ServiceTasks(lineage, self._tasks)

    def one_off_tasks_of(self, id: ServiceId) -> Collection[Task]:
        """Return the service's one-off tasks, in order of creation."""
        ids = self._one_offs.get(id)
        return () if ids is None else tuple([self._tasks[task_id] for task_id in ids])

    def list_services_with_one_off_tasks(self) -> list[ServiceId]:
        return sorted(self._one_offs)

    def count_tasks_of_service(self, id: ServiceId) -> int:
        lineage = self._lineages.get(id)
        return 0 if lineage is None else lineage.tasks

    def get_task_change_count(self, id: ServiceId) -> int:
        """Return the number of times that a task of the service was created, changed or deleted."""
        lineage = self._lineages.get(id)
        return 0 if lineage is None else lineage.changes

    def list_services_with_tasks(self) -> list[ServiceId]:
        return [id for id, lineage in self._lineages.items() if lineage.tasks or id in self._one_offs]

    def tasks_of_node(self, id: NodeId) -> Collection[Task]:
        """Return all tasks that are assigned to the node, sorted by ID."""
        holder = self._holders.get(id)
        if holder is None:
            return ()
        tasks = self._tasks
        return tuple([tasks[TaskId(task_id)] for task_id in sorted(iter_ids(holder.ids))])

    def slots_of_service(self, id: ServiceId) -> Mapping[Slot, Collection[Task]]:
        """Return a map from each slot number, ascending, to its tasks in order of creation."""
        lineage = self._lineages.get(id)
        return {} if lineage is None else ServiceSlots(lineage, self._tasks)

    def pending_tasks(self) -> Collection[Task]:
        return PendingTasks(self._pending, self._tasks)

    def get_node_usage(self, id: NodeId) -> NodeUsage:
        """Return a live view of the resources that the node's tasks hold."""
        return self._holders.get(id, NO_USAGE)

    def find_ids_by_prefix(self, kind: str, prefix: str) -> Iterator[str]:
        """Return the sorted IDs of the nodes, services or tasks that start with `prefix`. Raises `ValueError` for other
        kinds.
        """
        index = {Kind.NODE: self._node_ids, Kind.SERVICE: self._service_ids, Kind.TASK: self._task_ids}.get(Kind(kind))
        if index is None:
            raise ValueError(f"IDs of kind {kind!r} cannot be looked up by prefix")
        return iter(index.find(prefix))

    def find(self, kind: Kind, id: str) -> StoreObject | None:
        """Return the object of this kind with this store key, or None."""
        if kind is Kind.TASK:
            return self._tasks.get(TaskId(id))
        if kind is Kind.SERVICE:
            return self._services.get(ServiceId(id))
        if kind is Kind.NODE:
            return self._nodes.get(NodeId(id))
        if kind is Kind.CLUSTER:
            return self._cluster if self._cluster is not None and self._cluster.id == id else None
        if kind is Kind.DATA_MOUNT:
            return self.data_mounts.find(id)
        if kind is Kind.FAILURE:
            return self.failures.find(id)
        if kind is Kind.FILE:
            return self.files.find(id)
        if kind is Kind.NETWORK:
            return self.networks.find(id)
        if kind is Kind.VOLUME:
            return self.volumes.get_by_name(id)
        if kind is Kind.DRIVER_VOLUME:
            return self.volumes.of_drivers.get_by_name(id)
        if kind is Kind.STACK:
            return self.stacks.get(id)
        if kind is Kind.RELEASE:
            return self.stacks.find_release(id)
        if kind is Kind.STACK_PATHS:
            return self.stacks.get_paths(id)
        if kind is Kind.STACK_PART:
            return self.stacks.get_part(id)
        if kind is Kind.CERTIFICATE:
            return self.certificates.get(id)
        if kind is Kind.ACME_ACCOUNT:
            return self.certificates.get_account(id)
        if kind is Kind.ACME_BUCKET:
            return self.certificates.get_bucket(id)
        if kind is Kind.ALERT:
            return self.alerts.get(id)
        if kind is Kind.WEBHOOK:
            return self.alerts.get_webhook(id)
        if kind in BACKUP_KINDS.values():
            return self.backups.get(kind, id)
        if kind is Kind.AUDIT:
            return None  # no change can address a page
        # The remaining kind is a revision, whose key is `SERVICE_ID.NUMBER`.
        service_id, _, number = id.rpartition(".")
        return self.revision(ServiceId(service_id), RevisionNumber(int(number))) if number.isdigit() else None

    def get_revision_entry(self, service_id: ServiceId, number: RevisionNumber) -> RevisionEntry | None:
        """Return the revision's index entry, or None."""
        lineage = self._lineages.get(service_id)
        return None if lineage is None else lineage.get_entry(number)

    # --- mutation --------------------------------------------------------------------------------------------------

    def _put_node(self, before: Node | None, after: Node | None) -> None:
        self._update_hostname_counts(before, after)
        self.versions.put_node(before, after)
        self.images.put_node(before, after)
        self.files.put_node(before, after)
        self.gpus.put_node(before, after)
        if after is not None:
            self._nodes[after.id] = after
            if before is None:
                self._node_ids.add(after.id)
        elif before is not None:
            del self._nodes[before.id]
            self._node_ids.remove(before.id)

    def _update_hostname_counts(self, before: Node | None, after: Node | None) -> None:
        old_name = "" if before is None else before.description.hostname
        new_name = "" if after is None else after.description.hostname
        if old_name == new_name:
            return
        self._hostnames[new_name] += 1
        self._hostnames[old_name] -= 1
        if self._hostnames[old_name] <= 0:
            del self._hostnames[old_name]

    def _put_service(self, before: Service | None, after: Service | None) -> None:
        self.networks.put_service(before, after)
        self.stacks.put_service(before, after)
        if before is None or after is None or before.spec is not after.spec:
            self.published.put(before, after)
        if before is None or after is None or before.spec is not after.spec or before.route_ranks != after.route_ranks:
            self.routes.put(before, after)
        if before is not None and (after is None or after.spec.name != before.spec.name):
            # Another service in the same transaction may already have taken the name.
            name = before.spec.name.casefold()
            if self._names.get(name) == before.id:
                del self._names[name]
        if after is not None:
            self._services[after.id] = after
            self._names[after.spec.name.casefold()] = after.id
            if before is None:
                self._service_ids.add(after.id)
        elif before is not None:
            del self._services[before.id]
            self._service_ids.remove(before.id)

    def _put_stack_part(self, before: StackPart | None, after: StackPart | None) -> None:
        self.stacks.put_part(before, after)
        self.files.put_stack_part(before, after)

    def _put_revision(self, before: Revision | None, after: Revision | None) -> None:
        revision = after if after is not None else before
        assert revision is not None, "a change must have an old or a new object"
        for table in (self.files, self.networks, self.published, self.routes, self.volumes):
            table.put_revision(revision, is_stored=after is not None)
        if after is not None:
            lineage = self._lineages.get(after.service_id)
            if lineage is None:
                lineage = self._lineages[after.service_id] = ServiceIndex(after.service_id)
            lineage.revisions = tuple(sorted((*lineage.revisions, RevisionEntry(after)), key=lambda use: use.number))
        elif before is not None:
            lineage = self._lineages[before.service_id]
            lineage.revisions = tuple([use for use in lineage.revisions if use.number != before.number])
            if not lineage.revisions:
                del self._lineages[before.service_id]

    def _put_task(self, before: Task | None, after: Task | None) -> None:
        """Insert, replace or remove a task. A replacement has the same service, revision and slot."""
        task = after if after is not None else before
        assert task is not None, "a change must have an old or a new object"
        lineage = self._lineages[task.service_id]
        lineage.changes += 1
        use = lineage.require_entry(task.revision)
        if before is None:
            self._insert_task(task, lineage, use)
        elif after is None:
            self._remove_task(task, lineage, use)
        else:
            self._tasks[after.id] = after
            if before.status.state <= PENDING:
                if after.status.state > PENDING:
                    self._remove_from_pending(after.id)
            elif after.status.state <= PENDING:
                self._restore_pending_task(after.id)
        if task.one_off is not None:  # it holds the revision's reservations, but none of its host ports
            use = RevisionEntry(evolve(use.revision, spec=build_one_off_spec(use.revision.spec, task.one_off)))
        if before is not None and before.node_id:
            self._update_node_totals(before, after, use, lineage)
        elif after is not None and after.node_id:
            self._add_to_node(after, use, lineage.id)

    def _insert_task(self, task: Task, service_index: ServiceIndex, revision_entry: RevisionEntry) -> None:
        self._tasks[task.id] = task
        self._task_ids.add(task.id)
        if task.one_off is None:
            service_index.put(task.slot, add_id(service_index.get_task_ids(task.slot), task.id))
            service_index.tasks += 1
        else:
            self._one_offs.setdefault(service_index.id, {})[task.id] = None
        revision_entry.tasks += 1
        if task.status.state <= PENDING:
            self._pending[task.id] = None

    def _remove_task(self, task: Task, service_index: ServiceIndex, revision_entry: RevisionEntry) -> None:
        del self._tasks[task.id]
        self._task_ids.remove(task.id)
        if task.one_off is None:
            service_index.put(task.slot, remove_id(service_index.get_task_ids(task.slot), task.id))
            service_index.tasks -= 1
        else:
            del self._one_offs[service_index.id][task.id]
            if not self._one_offs[service_index.id]:
                del self._one_offs[service_index.id]
        revision_entry.tasks -= 1
        if task.status.state <= PENDING:
            self._remove_from_pending(task.id)

    def _remove_from_pending(self, id: TaskId) -> None:
        pending = self._pending
        del pending[id]
        if not pending:
            # A dict keeps the slots of deleted entries, which slows down iteration. Clearing it frees them.
            pending.clear()

    def _restore_pending_task(self, id: TaskId) -> None:
        """Return a task to the pending index after an `Update` has moved its status backward. No planner does this, so
        the cost of scanning all tasks is acceptable.
        """
        pending = {*self._pending, id}
        self._pending.clear()
        # Rebuild the dict to keep the pending tasks in order of creation, as they are after a restore.
        self._pending.update((other, None) for other in self._tasks if other in pending)

    def _add_to_node(self, task: Task, revision_entry: RevisionEntry, service_id: ServiceId) -> None:
        holder = self._holders.get(task.node_id)
        if holder is None:
            holder = self._holders[task.node_id] = NodeTaskTotals()
        holder.ids = add_id(holder.ids, task.id)
        active, holding = _get_task_usage_flags(task)
        if active:
            holder.activate(service_id)
        if holding:
            holder.hold(revision_entry, task.generic)

    def _update_node_totals(
        self, before: Task, after: Task | None, revision_entry: RevisionEntry, service_index: ServiceIndex
    ) -> None:
        """Update a node's totals when one of its tasks changes or is removed. A task never moves to another node."""
        holder = self._holders[before.node_id]
        was_active, was_holding = _get_task_usage_flags(before)
        if after is None:
            active = holding = False
            holder.ids = remove_id(holder.ids, before.id)
        else:
            active, holding = _get_task_usage_flags(after)
        if was_active != active:
            if active:
                holder.activate(service_index.id)
            else:
                holder.deactivate(service_index.id)
        if was_holding != holding or (after is not None and before.generic != after.generic):
            if was_holding:
                holder.release(revision_entry, before.generic)
            if after is not None and holding:
                holder.hold(revision_entry, after.generic)
        if not holder.ids:
            del self._holders[before.node_id]

    def dump(self) -> list[StoreObject]:
        rows: list[StoreObject] = [] if self._cluster is None else [self._cluster]
        rows += self._nodes.values()
        rows += self.files.all()
        rows += self.networks.all()
        rows += [*self.volumes.all(), *self.volumes.of_drivers.all()]
        rows += self._services.values()
        rows += [use.revision for lineage in self._lineages.values() for use in lineage.revisions]
        rows += self._tasks.values()
        rows += self.failures.all()
        rows += self.data_mounts.all()
        rows += self.stacks.dump()
        rows += [*self.alerts.all(), *self.alerts.list_webhooks()]
        rows += [*self.certificates.list_accounts(), *self.certificates.list_buckets(), *self.certificates.all()]
        rows += self.backups.dump()
        rows += self.audit.list_pages()
        return rows

    def load(self, objects: Iterable[StoreObject]) -> None:
        """Insert objects, with their versions, in the order of a dump. This is for tables that are being restored.

        The tasks then share the ID strings of their service and node, and equal specs are interned.
        """
        for stored in objects:
            match stored:
                case Task():
                    node = self._nodes.get(stored.node_id)
                    lineage = self._lineages[stored.service_id]
                    self._put_task(
                        None, _copy_with_ids(stored, lineage.id, stored.node_id if node is None else node.id)
                    )
                case Revision():
                    service = self._services.get(stored.service_id)
                    spec = self.shared.share(stored.spec, None if service is None else service.spec)
                    self._put_revision(None, stored if spec is stored.spec else evolve(stored, spec=spec))
                case Service():
                    spec = self.shared.share(stored.spec, None)
                    self._put_service(None, stored if spec is stored.spec else evolve(stored, spec=spec))
                case Node():
                    self._put_node(None, stored)
                case Cluster():
                    self._cluster = stored
                case TaskFailure():
                    self.failures.put(None, stored)
                case ClusterFile():
                    self.files.put(None, stored)
                case Network():
                    self.networks.put(None, stored)
                case Volume():
                    self.volumes.put(None, stored)
                case DataMount():
                    self.data_mounts.put(None, stored)
                case CsiVolume():
                    self.volumes.of_drivers.put(None, stored)
                case Stack():
                    self.stacks.put_stack(None, stored)
                case Release():
                    self.stacks.put_release(None, stored)
                case StackPaths():
                    self.stacks.put_paths(None, stored)
                case StackPart():
                    self._put_stack_part(None, stored)
                case Alert():
                    self.alerts.put(None, stored)
                case Webhook():
                    self.alerts.put_webhook(None, stored)
                case HostCertificate():
                    self.certificates.put(None, stored)
                case AcmeAccount():
                    self.certificates.put_account(None, stored)
                case AcmeRateBucket():
                    self.certificates.put_bucket(None, stored)
                case BackupTarget() | BackupRepository() | Backup() | BackupOperation():
                    self.backups.put(None, stored)
                case AuditPage():
                    self.audit.load(stored)


def _get_task_usage_flags(task: Task) -> tuple[bool, bool]:
    """Return (is active, holds its reservations) for a task on a node.

    Both flags are False unless the task's state is between ASSIGNED and RUNNING. A one-off task is never active,
    because it does not count as a replica.
    """
    holds = PENDING < task.status.state <= RUNNING
    return holds and task.desired <= COMPLETE and task.one_off is None, holds
