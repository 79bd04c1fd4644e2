"""Gives up tasks that wait for another one's network on a node that this one will not come to. Pure.

The scheduler puts both on one node. But until the second has started, the first may fail or be drained, and get another node.
What runs is left to its node, which ends it with the network.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable

from attrs import define, field

from swarm.model.changes import Group, Kind
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, ServiceId
from swarm.model.objects import Service, Task
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.nodes.leases import strictest_spec
from swarm.plan.quarantine import about
from swarm.plan.scheduler.enforce import rejection
from swarm.plan.scheduler.sidecars import companion_of, stay_with_companion


@define
class Pairs:
    """Who has whose network."""

    aside: frozenset[str] = frozenset()
    names: dict[ServiceId, str] = field(factory=dict)
    """Of all services."""
    followers: dict[str, set[ServiceId]] = field(factory=lambda: defaultdict(set))
    """By the name of the service whose network they have."""

    def forget(self, service: Service) -> None:
        """The service changes, or goes."""
        self.names.pop(service.id, None)
        if name := companion_of(service.spec):
            self.followers[name].discard(service.id)
            if not self.followers[name]:
                del self.followers[name]

    def learn(self, service: Service) -> None:
        """The service is as it is now."""
        self.names[service.id] = service.spec.name
        if name := companion_of(service.spec):
            self.followers[name].add(service.id)


class PartedPlanner:
    """The planner `parted`. Its keys are the services with networks of others."""

    name = "parted"
    slice_keys = 20

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Pairs, Iterable[str]]:
        """Start with all of them."""
        memory = Pairs(frozenset(aside))
        for service in view.services():
            memory.learn(service)
        return memory, [id for ids in memory.followers.values() for id in ids]

    def dirty(self, event: Event, memory: Pairs) -> Iterable[str]:
        """Those behind a task that has just been given a node, and those that are new."""
        if event.kind is Kind.TASK:
            before, after = event.before, event.after
            if memory.followers and isinstance(after, Task) and after.node_id:
                is_new = not isinstance(before, Task) or before.status.state < TaskState.ASSIGNED
                if is_new and after.status.state >= TaskState.ASSIGNED:
                    name = memory.names.get(after.service_id, "")
                    return (*memory.followers.get(name, ()), *((after.service_id,) if _follows(memory, after) else ()))
        elif event.kind is Kind.SERVICE:
            if isinstance(event.before, Service):
                memory.forget(event.before)
            if isinstance(event.after, Service):
                memory.learn(event.after)
        return ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Pairs, now: Instant, ids: Ids) -> Plan[Pairs]:
        """Reject the tasks that wait in the wrong place."""
        groups: list[Group] = []
        for key in keys:
            if key not in memory.aside:
                with about(key):
                    groups += [
                        (rejection(task, error, now, strictest_spec(view, task)),)
                        for task, error in parted(view, ServiceId(key))
                    ]
        return Plan(memory=memory, groups=tuple(groups))


def parted(view: StoreView, id: ServiceId) -> Iterable[tuple[Task, str]]:
    """The tasks of this service that have yet to start and are not where their companions are, each with the reason."""
    for task in view.tasks_of_service(id):
        spec = view.spec_of(task) if task.is_live and _has_yet_to_start(task) else None
        stay = None if spec is None else stay_with_companion(view, spec, task.slot)
        if stay is not None and stay.nodes and task.node_id not in stay.nodes:
            yield task, stay.text


def _has_yet_to_start(task: Task) -> bool:
    return TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING


def _follows(memory: Pairs, task: Task) -> bool:
    return any(task.service_id in ids for ids in memory.followers.values())
