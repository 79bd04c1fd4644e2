"""The read-only view of the store that planners and other readers get.

The view is live: within one turn nothing changes, but after an `await` it may have. So a function reads what it needs
before its first `await`, or says why a newer state is right. Iteration has the same order on every member, whether it
followed the log or was restored from a snapshot. Tables and pending tasks are in order of creation, a service's tasks
by slot and then creation, a node's tasks by id.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Protocol

from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Cluster, Node, Revision, Service, StoreObject, Task
from swarm.model.placement.resources import NodeUsage
from swarm.model.specs import ServiceSpec
from swarm.model.store.audit_table import AuditTable
from swarm.model.store.network_table import NetworkTable
from swarm.model.store.published_port_table import PublishedTable
from swarm.model.store.secret_table import FileTable
from swarm.model.store.volume_table import VolumeTable


class StoreView(Protocol):
    """The store as of `version`. Look-ups return None for missing objects; collections are then empty."""

    @property
    def version(self) -> Version:
        """Raft index of the last applied entry."""
        ...

    @property
    def cluster(self) -> Cluster | None:
        """The single cluster object; None until the first leader has created it."""
        ...

    @property
    def audit(self) -> AuditTable:
        """The audit log."""
        ...

    @property
    def files(self) -> FileTable:
        """Secrets and configs, and the revisions that use them."""
        ...

    @property
    def networks(self) -> NetworkTable:
        """Networks, and the revisions that use them."""
        ...

    @property
    def published(self) -> PublishedTable:
        """Published ports, and the services that have them."""
        ...

    @property
    def volumes(self) -> VolumeTable:
        """Named volumes of the nodes' engines, and the revisions that use them."""
        ...

    def node(self, id: NodeId) -> Node | None: ...
    def service(self, id: ServiceId) -> Service | None: ...
    def task(self, id: TaskId) -> Task | None: ...
    def revision(self, service_id: ServiceId, number: RevisionNumber) -> Revision | None: ...

    def spec_of(self, task: Task) -> ServiceSpec | None:
        """The spec that the task was made from. None only if the task's service is gone."""
        ...

    def lone_spec(self, task: Task) -> ServiceSpec | None:
        """The spec of a task that is the only one of an existing service; None for every other task."""
        ...

    def service_named(self, name: str) -> Service | None:
        """The service of this name, in any case."""
        ...

    def nodes(self) -> Collection[Node]: ...
    def count_nodes_called(self, hostname: str) -> int:
        """Number of nodes with this hostname."""
        ...

    def services(self) -> Collection[Service]: ...
    def tasks(self) -> Collection[Task]: ...
    def revisions_of(self, service_id: ServiceId) -> Collection[Revision]:
        """The service's revisions, ascending by number."""
        ...

    def tasks_of_service(self, id: ServiceId) -> Collection[Task]: ...
    def count_tasks_of_service(self, id: ServiceId) -> int:
        """Number of the service's tasks, including history."""
        ...

    def changes_of_service(self, id: ServiceId) -> int:
        """A number that differs after any change of the service's tasks, for readers that take several turns."""
        ...

    def services_with_tasks(self) -> Collection[ServiceId]:
        """Ids of all services that have tasks, including removed services, in order of creation."""
        ...

    def tasks_of_node(self, id: NodeId) -> Collection[Task]: ...
    def slots_of_service(self, id: ServiceId) -> Mapping[Slot, Collection[Task]]:
        """Slot number, ascending, to all its tasks, including history. Global services have all tasks in slot 0."""
        ...

    def pending_tasks(self) -> Collection[Task]:
        """Tasks with status PENDING or below, in order of creation."""
        ...

    def usage(self, id: NodeId) -> NodeUsage:
        """What the node's tasks hold, updated with each change. Empty for a node without tasks."""
        ...

    def ids_with_prefix(self, kind: str, prefix: str) -> Iterator[str]:
        """Ids of nodes, services or tasks (`kind` is a `Kind` value) that start with `prefix`, sorted."""
        ...

    def dump(self) -> list[StoreObject]:
        """Every object after those that it refers to, as `Store.restore` takes them. Later changes do not affect the list."""
        ...
