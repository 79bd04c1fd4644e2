"""Checks that no member is stopped voluntarily while another one is not ready. It uses none of the planners' functions."""

from __future__ import annotations

from collections.abc import Iterator

import trio
from attrs import define, field

from swarm.model.events import Event
from swarm.model.ids import NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Task
from swarm.model.specs import Replicated
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.model.volumes.mounts import expand_volume_names

DECISION_S_MAX = 5.0
"""Seconds for which a decision may be on its way to the log while a node changes its state."""


@define
class MemberStopRules:
    """The checker. It keeps its own copy of the tasks, because the store already shows the whole log entry."""

    _ready: dict[ServiceId, dict[TaskId, Task]] = field(factory=dict)
    _absent_since: dict[NodeId, float] = field(factory=dict)

    def reset_after_restore(self, store: Store) -> None:
        self._ready.clear()
        self._absent_since.clear()
        for task in store.tasks():
            self._record_task(task, is_ready=task.is_ready)

    def check_event(self, store: Store, event: Event) -> Iterator[str]:
        """Yield a violation if the event stops a ready member too early."""
        before, after = event.before, event.after
        if isinstance(node := event.object, Node):
            since = self._absent_since.pop(node.id, trio.current_time())
            if after is None or node.status.state is not NodeState.READY:
                self._absent_since[node.id] = since
        elif isinstance(task := event.object, Task):
            self._record_task(task, is_ready=after is not None and task.is_ready)
            is_stopped = after is not None and (not task.is_live or task.status.state is TaskState.REJECTED)
            if isinstance(before, Task) and before.is_ready and is_stopped:
                yield from self._check_stop(store, task)

    def _record_task(self, task: Task, *, is_ready: bool) -> None:
        ready = self._ready.pop(task.service_id, {})
        ready.pop(task.id, None)
        if is_ready and task.one_off is None:
            ready[task.id] = task
        if ready:
            self._ready[task.service_id] = ready

    def _check_stop(self, store: Store, task: Task) -> Iterator[str]:
        service, node = store.service(task.service_id), store.node(task.node_id)
        if service is None or service.spec.members is None or node is None or task.one_off is not None:
            return
        if node.spec.stops_members or _is_data_replaced(store, service, task):
            return  # an operator has asked for exactly this
        own = store.spec_of(task)
        if own is not None and own.members is None and own.mode in (Replicated(1), Replicated(2)):
            return  # the task is older than the members
        deadline = trio.current_time() - DECISION_S_MAX
        tasks = self._ready.get(service.id, {}).values()
        slots = {it.slot for it in tasks if self._absent_since.get(it.node_id, deadline) >= deadline}
        assert isinstance(service.spec.mode, Replicated), "only a replicated service has members"
        if task.slot not in slots and len(slots) < service.spec.mode.replicas - 1:
            reason = "" if task.reason is None else task.reason.text
            yield f"member {service.spec.name}.{task.slot} was stopped while only {sorted(slots)} were ready: {reason}"


def _is_data_replaced(store: Store, service: Service, task: Task) -> bool:
    volumes = map(store.volumes.get_by_name, expand_volume_names(service.spec, service.id, task.slot))
    return any(task.node_id not in it.nodes or any(home.promotion for home in it.homes) for it in volumes if it)
