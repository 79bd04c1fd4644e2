"""Rejects stranded sidecar tasks. Pure.

A sidecar is stranded if it is waiting to join the network namespace of a task that is on another node. The scheduler
places both tasks on the same node. Before the sidecar has started, however, the task that owns the namespace may fail
or be drained and be rescheduled elsewhere. A sidecar that is already running is left to its node, which stops it when
the namespace goes away.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable

from attrs import define, field

from swarm.model.changes import Kind, Transaction
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, ServiceId
from swarm.model.objects import Service, Task
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.nodes.leases import get_strictest_spec
from swarm.plan.quarantine import working_on
from swarm.plan.scheduler.enforce import make_rejection
from swarm.plan.scheduler.sidecars import compute_sidecar_affinity, get_network_owner


@define
class SidecarIndex:
    """An index from each service to the sidecar services that share its network namespace."""

    aside: frozenset[str] = frozenset()
    """The IDs of the services that are quarantined because they caused the planner to crash."""
    names: dict[ServiceId, str] = field(factory=dict)
    """The name of every service, by ID."""
    followers: dict[str, set[ServiceId]] = field(factory=lambda: defaultdict(set))
    """The IDs of the sidecar services, keyed by the name of the service whose network they share."""

    def remove_service(self, service: Service) -> None:
        """Remove a service that is being changed or deleted from the index."""
        self.names.pop(service.id, None)
        if name := get_network_owner(service.spec):
            self.followers[name].discard(service.id)
            if not self.followers[name]:
                del self.followers[name]

    def add_service(self, service: Service) -> None:
        """Add the current state of a service to the index."""
        self.names[service.id] = service.spec.name
        if name := get_network_owner(service.spec):
            self.followers[name].add(service.id)


class StrandedSidecarPlanner:
    """The `parted` planner, which rejects stranded sidecar tasks. Its keys are the IDs of sidecar services."""

    name = "parted"
    slice_keys = 20

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[SidecarIndex, Iterable[str]]:
        """Index all services, and start by planning every sidecar service."""
        memory = SidecarIndex(frozenset(quarantined_ids))
        for service in view.services():
            memory.add_service(service)
        return memory, [id for ids in memory.followers.values() for id in sorted(ids)]

    def dirty(self, event: Event, memory: SidecarIndex) -> Iterable[str]:
        """Return the IDs of the sidecar services to recheck when a task has just been assigned to a node.

        These are the sidecars of the task's service, and the service itself if it is a sidecar.
        """
        if event.kind is Kind.TASK:
            before, after = event.before, event.after
            if memory.followers and isinstance(after, Task) and after.node_id:
                is_new = not isinstance(before, Task) or before.status.state < TaskState.ASSIGNED
                if is_new and after.status.state >= TaskState.ASSIGNED:
                    name = memory.names.get(after.service_id, "")
                    return (
                        *sorted(memory.followers.get(name, ())),
                        *((after.service_id,) if _is_sidecar_task(memory, after) else ()),
                    )
        elif event.kind is Kind.SERVICE:
            if isinstance(event.before, Service):
                memory.remove_service(event.before)
            if isinstance(event.after, Service):
                memory.add_service(event.after)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: SidecarIndex, now: Instant, ids: IdGenerator
    ) -> Plan[SidecarIndex]:
        """Reject the sidecar tasks that are waiting on the wrong node."""
        groups: list[Transaction] = []
        for key in keys:
            if key not in memory.aside:
                with working_on(key):
                    groups += [
                        (make_rejection(task, error, now, get_strictest_spec(view, task)),)
                        for task, error in find_stranded_sidecars(view, ServiceId(key))
                    ]
        return Plan(memory=memory, groups=tuple(groups))


def find_stranded_sidecars(view: StoreView, id: ServiceId) -> Iterable[tuple[Task, str]]:
    """Yield the sidecar service's stranded tasks, each with an error message.

    A task is stranded if it has not started and is on a different node from the task whose network namespace it must
    join.
    """
    for task in view.tasks_of_service(id):
        spec = view.spec_of(task) if task.is_live and _has_yet_to_start(task) else None
        affinity = None if spec is None else compute_sidecar_affinity(view, spec, task.slot)
        if affinity is not None and affinity.nodes and task.node_id not in affinity.nodes:
            yield task, affinity.text


def _has_yet_to_start(task: Task) -> bool:
    return TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING


def _is_sidecar_task(memory: SidecarIndex, task: Task) -> bool:
    return any(task.service_id in ids for ids in memory.followers.values())
