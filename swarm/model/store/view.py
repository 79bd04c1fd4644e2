"""Defines the read-only view of the store that planners and other readers use.

The view is live: it does not change during a turn, but it may have changed after an `await`. A function should
therefore read what it needs before its first `await`, or explain why newer state is acceptable. Iteration order is the
same on every member, whether it replayed the log or was restored from a snapshot. Tables and pending tasks are in order
of creation, a service's tasks are ordered by slot and then by creation, and a node's tasks by ID.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Protocol

from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Cluster, Node, Revision, Service, StoreObject, Task
from swarm.model.placement.resources import NodeUsage
from swarm.model.specs import ServiceSpec
from swarm.model.store.alert_table import AlertTable
from swarm.model.store.audit_table import AuditTable
from swarm.model.store.backup_table import BackupTable
from swarm.model.store.certificate_table import CertificateTable
from swarm.model.store.data_mount_table import DataMountTable
from swarm.model.store.failure_table import FailureTable
from swarm.model.store.gpu_table import GpuVendorTable
from swarm.model.store.image_table import ImagePlatformTable
from swarm.model.store.network_table import NetworkTable
from swarm.model.store.published_port_table import PublishedPortTable
from swarm.model.store.route_table import RouteTable
from swarm.model.store.secret_table import FileTable
from swarm.model.store.stack_table import StackTable
from swarm.model.store.version_table import VersionTable
from swarm.model.store.volume_table import VolumeTable


class StoreView(Protocol):
    """A read-only view of the store as of `version`. For a missing object, lookups return None or an empty collection."""

    @property
    def version(self) -> Version:
        """The Raft index of the last applied entry."""
        ...

    @property
    def cluster(self) -> Cluster | None:
        """The cluster object, or None until the first leader has created it."""
        ...

    @property
    def versions(self) -> VersionTable:
        """The protocol versions of the Raft members, which decide the features that the cluster can use."""
        ...

    @property
    def alerts(self) -> AlertTable:
        """The tables of alerts and webhooks."""
        ...

    @property
    def audit(self) -> AuditTable:
        """The audit log."""
        ...

    @property
    def backups(self) -> BackupTable:
        """The backup targets, their repositories, and the backups and operations of each repository."""
        ...

    @property
    def certificates(self) -> CertificateTable:
        """The certificates of routed hosts, and the ACME accounts."""
        ...

    @property
    def data_mounts(self) -> DataMountTable:
        """The data directories that slots have mounted, as their nodes report them."""
        ...

    @property
    def failures(self) -> FailureTable:
        """The records of failed tasks."""
        ...

    @property
    def files(self) -> FileTable:
        """The table of secrets and configs, and of the revisions that use them."""
        ...

    @property
    def gpus(self) -> GpuVendorTable:
        """The vendors of the nodes' GPUs."""
        ...

    @property
    def images(self) -> ImagePlatformTable:
        """The platforms of the images that nodes serve to each other."""
        ...

    @property
    def networks(self) -> NetworkTable:
        """The table of networks, and of the revisions that use them."""
        ...

    @property
    def published(self) -> PublishedPortTable:
        """The table of published ports, and of the services that occupy them."""
        ...

    @property
    def routes(self) -> RouteTable:
        """The index of routed hosts and hidden ports."""
        ...

    @property
    def volumes(self) -> VolumeTable:
        """The table of named local volumes, and of the revisions that use them."""
        ...

    @property
    def stacks(self) -> StackTable:
        """The tables of stacks and their releases."""
        ...

    def node(self, id: NodeId) -> Node | None: ...
    def service(self, id: ServiceId) -> Service | None: ...
    def task(self, id: TaskId) -> Task | None: ...
    def revision(self, service_id: ServiceId, number: RevisionNumber) -> Revision | None: ...

    def spec_of(self, task: Task) -> ServiceSpec | None:
        """Return the spec that the task was created from. It is None only if the task's service no longer exists.

        For a one-off task, the result is the revision's spec as `build_one_off_spec` changes it.
        """
        ...

    def get_sole_task_spec(self, task: Task) -> ServiceSpec | None:
        """Return the task's spec if the task's service exists and has no other tasks. Otherwise, return None."""
        ...

    def get_service_by_name(self, name: str) -> Service | None:
        """Return the service with this name, ignoring case, or None."""
        ...

    def nodes(self) -> Collection[Node]: ...
    def count_nodes_with_hostname(self, hostname: str) -> int:
        """Return the number of nodes with this hostname."""
        ...

    def services(self) -> Collection[Service]: ...
    def tasks(self) -> Collection[Task]: ...
    def revisions_of(self, service_id: ServiceId) -> Collection[Revision]:
        """Return the service's revisions, in ascending order of number."""
        ...

    def tasks_of_service(self, id: ServiceId) -> Collection[Task]:
        """Return the tasks in the service's slots. One-off tasks are in no slot, and are omitted."""
        ...

    def one_off_tasks_of(self, id: ServiceId) -> Collection[Task]:
        """Return the service's one-off tasks, in order of creation."""
        ...

    def list_services_with_one_off_tasks(self) -> Collection[ServiceId]:
        """Return the sorted IDs of the services that have one-off tasks, including removed services."""
        ...

    def count_tasks_of_service(self, id: ServiceId) -> int:
        """Return the number of the service's tasks, including finished ones."""
        ...

    def get_task_change_count(self, id: ServiceId) -> int:
        """Return a counter that changes whenever one of the service's tasks changes. Code that reads the tasks over
        several actor turns can use it to detect changes in between.
        """
        ...

    def list_services_with_tasks(self) -> Collection[ServiceId]:
        """Return the IDs of all services that have tasks, including removed services, in order of creation."""
        ...

    def tasks_of_node(self, id: NodeId) -> Collection[Task]: ...
    def slots_of_service(self, id: ServiceId) -> Mapping[Slot, Collection[Task]]:
        """Return a map from each slot number, ascending, to all its tasks, including finished ones. Global services use
        slot 0.
        """
        ...

    def pending_tasks(self) -> Collection[Task]:
        """Return the tasks whose status is PENDING or below, in order of creation."""
        ...

    def get_node_usage(self, id: NodeId) -> NodeUsage:
        """Return the resources that the node's tasks hold, updated with each change. It is empty for a node without tasks."""
        ...

    def find_ids_by_prefix(self, kind: str, prefix: str) -> Iterator[str]:
        """Return the sorted IDs of the nodes, services or tasks that start with `prefix`. `kind` is a `Kind` value."""
        ...

    def dump(self) -> list[StoreObject]:
        """Return all objects in the order that `Store.restore` expects, with each object after the objects that it
        references. Later changes to the store do not affect the list.
        """
        ...
