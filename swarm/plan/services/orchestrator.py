"""Provides the base class of the service planners, which turns events into keys and keys into work on services.

1. `dirty` maps an event to keys (see `keys.py`): a slot for a changed task, a service for a changed spec, or a node for
   a changed node.
2. `plan` first plans each dirty slot individually through `plan_slot`. A subclass may reply that the slot must be
   planned with the rest of its service, for example during an update.
3. It then plans whole services, using the generator `work` (see `work.py`). A service that already has changes from
   step 2 is deferred to the next call, because the view does not show those changes yet.

`SLOT_CHANGES_PER_PLAN_MAX` and `SLOTS_PER_PLAN_MAX` bound each call, and the remaining work is done in the next one.
One subclass per service mode defines which services and tasks it owns. The planner's memory holds only state that can
be rebuilt: the work in progress, and the set of unavailable nodes, so that a task assigned to one of them is
reexamined.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable
from typing import ClassVar, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.model.changes import Advance
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId, ServiceId
from swarm.model.objects import Cluster, Node, Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import Availability, TaskState
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataMount
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.services.context import PlanDraft, ServiceContext, make_task_reason
from swarm.plan.services.keys import (
    ALL_SERVICES_KEY,
    FULL_RESCAN_SLOT,
    NODE_KEY_PREFIX,
    RESUME_SLOT,
    SERVICE_ITSELF_SLOT,
    SlotId,
    get_slot_id,
    make_node_key,
    make_slot_key,
    parse_plan_key,
)
from swarm.plan.services.moves import is_marked_for_rebalance
from swarm.plan.services.work import ServiceWork
from swarm.plan.slices import Slices
from swarm.plan.volumes.reboots import is_preparing_reboot

SLOT_CHANGES_PER_PLAN_MAX = 250
"""The maximum number of slots that one call changes. This takes about 3 ms, so the event loop can run between calls."""
SLOTS_PER_PLAN_MAX = 500
"""The maximum number of slots examined per call when whole services are planned. This takes 3 ms, or 6 ms during an update.
"""

DirtySlotsByService: TypeAlias = "dict[ServiceId, dict[SlotId, None]]"
"""A mapping from each service that must be planned as a whole to the slots or pseudo-slots whose changes require it."""


@frozen
class OrchestratorMemory:
    """The state that an orchestrator keeps between calls. A new leader can rebuild all of it."""

    works: dict[ServiceId, tuple[ServiceWork, int]] = field(factory=dict)
    """The work in progress for each service, paired with the value of its `turns` counter at the time it was saved."""
    unwell: frozenset[NodeId] = frozenset()
    """The nodes that are unreachable, paused or drained. A task that is assigned to such a node may have to move."""
    aside: frozenset[str] = frozenset()
    """The IDs of the services that are quarantined because they caused this planner to crash."""


class Orchestrator(ABC):
    """The base class of the planners that each orchestrate one kind of service. See `plan.base.Planner`."""

    name: str
    slice_keys: int = 128
    """The maximum number of keys per planner call. Repairing a slot takes 40 microseconds during an update, which is
    three times as long as outside an update.
    """
    watched_from: ClassVar[TaskState] = TaskState.RUNNING
    """The earliest task state that the planner reacts to."""

    # --- hooks for subclasses ----------------------------------------------------------------------------------------
    @abstractmethod
    def owns(self, service: Service) -> bool:
        """Return True if this planner is responsible for the service."""

    @abstractmethod
    def owns_task(self, task: Task) -> bool:
        """Return True if the task belongs to this kind of service. The service itself may have been removed."""

    @abstractmethod
    def plan_slot(self, ctx: ServiceContext, slot_id: SlotId) -> SlotId | None:
        """Plan one slot independently of the service's other slots.

        Return None if nothing more is needed. Return the slot's ID if the slot must be planned together with the whole
        service, or `FULL_RESCAN_SLOT` if the whole service must be rescanned.
        """

    @abstractmethod
    def work(self, work: ServiceWork) -> Slices[None]:
        """Reconcile the service as a whole, yielding between slices of work."""

    def is_on_every_node(self, service: Service) -> bool:
        """Return True if the service has a slot on every node, so that a change to any node affects it."""
        return False

    def is_node_change_relevant(self, before: Node | None, after: Node | None) -> bool:
        """Return True if this change to a node can affect the planner's decisions."""
        if before is None or after is None:
            return True
        return (
            before.status.state is not after.status.state
            or before.spec.availability is not after.spec.availability
            or before.spec.stops_stuck != after.spec.stops_stuck
            or is_preparing_reboot(before) is not is_preparing_reboot(after)
            # An update may be waiting for a pull by an executor that has stopped responding.
            or before.description.executors != after.description.executors
        )

    def is_affected_by_node(self, task: Task) -> bool:
        """Return True if a change to the task's node can affect the task, or an update that waits for it to stop."""
        return task.is_live or task.is_on_node

    # --- the Planner interface ---------------------------------------------------------------------------------------
    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[OrchestratorMemory, Iterable[str]]:
        """Return the initial memory and the keys of all services that this planner handles, including removed services
        that still have tasks.
        """
        keys = {service.id: None for service in view.services() if self.owns(service)}
        for id in view.list_services_with_tasks():
            if view.service(id) is None and any(map(self.owns_task, view.tasks_of_service(id))):
                keys[id] = None
        unwell = frozenset(node.id for node in view.nodes() if is_node_unavailable(node))
        return OrchestratorMemory(unwell=unwell, aside=frozenset(quarantined_ids)), list(keys)

    def dirty(self, event: Event, memory: OrchestratorMemory) -> Iterable[str]:
        match event.object:
            case Task() as task if self.owns_task(task):
                if memory.works and task.service_id in memory.works:
                    work, _ = memory.works[task.service_id]
                    # A scan of all slots spans several calls, so it must learn of every task change, including those
                    # that produce no key.
                    if work.is_examining:
                        work.changed[get_slot_id(task)] = None
                return self._get_task_keys(event.before, event.after, memory)
            case Service() as service if self.owns(service):
                return (service.id,)
            case Node() as node if self.is_node_change_relevant(_as_node(event.before), _as_node(event.after)):
                return (make_node_key(node.id),)
            case DataMount(is_database=True) as record if record.service_id in memory.works:
                is_new = not (isinstance(event.before, DataMount) and event.before.is_database)
                return (make_slot_key(record.service_id, FULL_RESCAN_SLOT),) if is_new else ()  # the order may change
            case Cluster() if event.alters(Cluster, _get_replacement_settings):
                return (ALL_SERVICES_KEY,)
        return ()

    def _get_task_keys(self, before: object, after: object, memory: OrchestratorMemory) -> Iterable[str]:
        if not isinstance(after, Task):
            assert isinstance(before, Task), "an event must have an old or a new object"
            return (make_slot_key(before.service_id, FULL_RESCAN_SLOT if before.is_live else get_slot_id(before)),)
        if not isinstance(before, Task):
            is_relevant = bool(after.node_id) and after.node_id in memory.unwell
        else:
            state = after.status.state
            is_relevant = (
                (state is not before.status.state and state >= self.watched_from)
                or (after.desired is not before.desired and TaskState.COMPLETE < after.desired < TaskState.REMOVE)
                or (after.node_id != before.node_id and after.node_id in memory.unwell)
                or (state <= TaskState.PENDING and after.status.error != before.status.error)
                or (after.desired is TaskState.READY and bool(before.waits_for) and not after.waits_for)
                or after.status.prefetch != before.status.prefetch
                or after.status.readiness != before.status.readiness
                or after.status.member != before.status.member
                or after.status.is_unhealthy != before.status.is_unhealthy
                or after.status.writer_conflict != before.status.writer_conflict
                # A prepared successor may be waiting for a live task to stop (see `is_ready_to_take_over`).
                or (before.status.state < state and state is after.desired)
                or is_marked_for_rebalance(after) is not is_marked_for_rebalance(before)
            )
        return (make_slot_key(after.service_id, get_slot_id(after)),) if is_relevant else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: OrchestratorMemory, now: Instant, ids: IdGenerator
    ) -> Plan[OrchestratorMemory]:
        draft = PlanDraft(view, now, ids, self.name, SLOT_CHANGES_PER_PLAN_MAX, SLOTS_PER_PLAN_MAX)
        works, unwell = dict(memory.works), set(memory.unwell)
        dirty_services: DirtySlotsByService = {}
        slots: dict[tuple[ServiceId, SlotId], None] = {}
        parsed = [parse_plan_key(text) for text in keys]
        everywhere: list[ServiceId] = []
        if any(key.node is not None for key in parsed):
            everywhere = sorted(service.id for service in view.services() if self.is_on_every_node(service))
        for key in parsed:
            if key.everything:
                draft.again.update(
                    (make_slot_key(s.id, FULL_RESCAN_SLOT), None) for s in view.services() if self.owns(s)
                )
                works.clear()  # partial results were based on the old settings
            elif key.node is not None:
                node = view.node(key.node)
                (unwell.discard if node is not None and not is_node_unavailable(node) else unwell.add)(key.node)
                slots.update(((id, NODE_KEY_PREFIX + key.node), None) for id in everywhere)
                tasks = [task for task in view.tasks_of_node(key.node) if self.owns_task(task)]
                slots.update(
                    ((task.service_id, get_slot_id(task)), None) for task in tasks if self.is_affected_by_node(task)
                )
            elif key.service is not None and key.service not in memory.aside:
                if key.slot in (SERVICE_ITSELF_SLOT, FULL_RESCAN_SLOT, RESUME_SLOT):
                    dirty_services.setdefault(key.service, {})[key.slot] = None
                else:
                    slots[key.service, key.slot] = None
        changed = self._plan_slots(draft, slots, dirty_services, memory)
        for service_id, dirty_slots in dirty_services.items():
            if draft.is_budget_spent or service_id in changed:
                draft.again.update((make_slot_key(service_id, slot), None) for slot in dirty_slots)
                continue
            draft.changes_left -= 1
            with working_on(service_id):
                self._resume_work(draft, works, service_id, dirty_slots)
        memory = OrchestratorMemory(works, frozenset(unwell), memory.aside)
        groups = tuple(draft.groups)
        draft.groups.clear()  # idle work still references its last draft
        return Plan(memory, groups, draft.wake, tuple(draft.again))

    def _plan_slots(
        self,
        draft: PlanDraft,
        slots: Iterable[tuple[ServiceId, SlotId]],
        dirty_services: DirtySlotsByService,
        memory: OrchestratorMemory,
    ) -> set[ServiceId]:
        """Plan the slots that can be decided individually, and add all others to `dirty_services`.

        Return the services that now have pending changes. They must not be planned as a whole until the view includes
        those changes.
        """
        changed: set[ServiceId] = set()
        contexts: dict[ServiceId, ServiceContext] = {}
        for service_id, slot_id in slots:
            if service_id in memory.aside:
                continue
            is_examined = service_id in memory.works and memory.works[service_id][0].is_examining
            if is_examined or not dirty_services.get(service_id, {}).keys().isdisjoint(
                (SERVICE_ITSELF_SLOT, FULL_RESCAN_SLOT)
            ):
                dirty_services.setdefault(service_id, {})[slot_id] = None
                continue
            ctx = contexts.get(service_id) or self._make_context(draft, service_id)
            if ctx is None:
                continue  # removed (handled by its own key), or of another kind
            contexts[service_id] = ctx
            if draft.changes_left <= 0:
                draft.again[make_slot_key(service_id, slot_id)] = None
                continue
            groups = len(draft.groups)
            with working_on(service_id):
                deferred_slot = self.plan_slot(ctx, slot_id)
            if len(draft.groups) > groups:
                changed.add(service_id)
            if deferred_slot is not None:
                dirty_services.setdefault(service_id, {})[deferred_slot] = None
            # Deferred slots are charged when their service is planned. Charging them here could exhaust the budget
            # before that.
            draft.changes_left -= deferred_slot != slot_id
        return changed

    def _resume_work(
        self,
        draft: PlanDraft,
        works: dict[ServiceId, tuple[ServiceWork, int]],
        service_id: ServiceId,
        dirty_slots: Iterable[SlotId],
    ) -> None:
        """Resume the work in progress on a service, or start new work if there is none or it is stale."""
        ctx, service = self._make_context(draft, service_id), draft.view.service(service_id)
        if ctx is None and service is not None:
            return
        version = None if service is None else service.version
        work, turns = works.pop(service_id, (None, 0))
        # Saved work is stale if the service has changed, or if its generator has advanced since this memory was recorded.
        if (
            work is None
            or (work.version, work.turns) != (version, turns)
            or (FULL_RESCAN_SLOT in dirty_slots and not work.is_examining)
        ):
            work = ServiceWork(version)
        work.draft = draft
        if ctx is not None:
            work.ctx = ctx
        if not work.turns:
            work.slices = self._remove_service_tasks(work, service_id) if ctx is None else self.work(work)
        work.changed.update(
            (SERVICE_ITSELF_SLOT if slot == FULL_RESCAN_SLOT else slot, None)
            for slot in dirty_slots
            if slot != RESUME_SLOT
        )
        work.turns += 1
        work.is_resting = False
        # Run a single slice. The `else` branch means that the generator has finished.
        for _ in work.slices:
            works[service_id] = work, work.turns
            if not work.is_resting:
                draft.again[make_slot_key(service_id, RESUME_SLOT)] = None
            break
        else:
            remaining = [slot for slot in work.changed if slot != SERVICE_ITSELF_SLOT]
            draft.again.update((make_slot_key(service_id, slot), None) for slot in remaining)

    def _make_context(self, draft: PlanDraft, service_id: ServiceId) -> ServiceContext | None:
        service = draft.view.service(service_id)
        return None if service is None or not self.owns(service) else ServiceContext(draft, service)

    def _remove_service_tasks(self, work: ServiceWork, service_id: ServiceId) -> Slices[None]:
        """Stop the tasks of a removed service. The reaper deletes their records once they have stopped."""
        reason = make_task_reason(ReasonCode.SERVICE_REMOVED, "the service was removed")
        for number in list(work.draft.view.slots_of_service(service_id)):
            for task in tuple(work.draft.view.slots_of_service(service_id).get(number, ())):
                if work.draft.is_budget_spent:
                    yield
                work.draft.slots_left -= 1
                if task.desired is not TaskState.REMOVE and self.owns_task(task):
                    work.draft.add_slot_changes(Advance(task.id, desired=TaskState.REMOVE, reason=reason))


def is_node_unavailable(node: Node) -> bool:
    """Return True if the node is unreachable, paused or drained, so that a task newly assigned to it might have to move."""
    return node.status.state.is_unreachable or node.spec.availability is not Availability.ACTIVE


def _as_node(value: object) -> Node | None:
    return value if isinstance(value, Node) else None


def _get_replacement_settings(cluster: Cluster) -> object:
    """Return the cluster settings that determine when an unresponsive node's tasks are replaced."""
    return cluster.settings.replace_after_s, cluster.settings.heartbeat_period_s
