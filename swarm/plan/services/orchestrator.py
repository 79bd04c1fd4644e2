"""The base class of the planners of services: turns events into keys, and keys into work on services.

1. `dirty` maps an event to keys (`keys.py`): one slot for a changed task, one service for a changed spec, one node for
   a changed node.
2. `plan` first plans each named slot alone, through `plan_slot`. A subclass may answer that the slot must be planned
   with the rest of its service, as during an update.
3. Then it goes on with the services that were named or need it: `work` is a generator that does what a service needs as a
   whole (`work.py`). A service that already has changes from step 2 waits for the next call, since the view does not show
   them yet.

`CHANGES_A_PLAN` and `SLOTS_A_PLAN` limit each call; the rest follows in the next one. A subclass for each kind of service
says which services and tasks belong to it. The memory holds only what can be rebuilt: the work under way, and which nodes have
problems, so that a task that is assigned to one of them is examined.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable
from typing import ClassVar, TypeAlias

from attrs import field, frozen

from swarm.model.changes import Advance
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId, ServiceId
from swarm.model.objects import Cluster, Node, Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import Availability, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
from swarm.plan.services.context import PlanDraft, ServiceContext, because
from swarm.plan.services.keys import (
    ALL,
    EVERYTHING,
    ITSELF,
    NEXT,
    ON_NODE,
    SlotId,
    node_key,
    parse_key,
    slot_id_of,
    slot_key,
)
from swarm.plan.services.moves import is_sent_away
from swarm.plan.services.work import Work
from swarm.plan.slices import Slices

CHANGES_A_PLAN = 250
"""Most slots that one call changes: about 3 ms, so that the event loop gets to run in between."""
SLOTS_A_PLAN = 500
"""Most slots examined in one call when whole services are planned: 3 ms, twice that during an update."""

Named: TypeAlias = "dict[ServiceId, dict[SlotId, None]]"
"""Services to plan as a whole. The values say why: slots, or what stands in place of one in a key."""


@frozen
class OrchestratorMemory:
    """A planner's memory between calls. A new leader rebuilds all of it."""

    works: dict[ServiceId, tuple[Work, int]] = field(factory=dict)
    """Work under way, and its number of turns when this was remembered."""
    unwell: frozenset[NodeId] = frozenset()
    """Nodes whose state may affect a task that arrives there."""
    aside: frozenset[str] = frozenset()
    """Services that this planner has failed on."""


class Orchestrator(ABC):
    """A planner for one kind of service; see `plan.base.Planner`."""

    name: str
    slice_keys: int = 128
    """Most keys in one call. Repairing a slot during an update takes 40 us, three times as long as otherwise."""
    watched_from: ClassVar[TaskState] = TaskState.RUNNING
    """The planner reacts when a task reaches this state or a later one."""

    # --- what a kind says --------------------------------------------------------------------------------------------
    @abstractmethod
    def owns(self, service: Service) -> bool:
        """Whether this planner is responsible for the service."""

    @abstractmethod
    def owns_task(self, task: Task) -> bool:
        """Whether the task belongs to this kind of service. The service itself may be gone."""

    @abstractmethod
    def plan_slot(self, ctx: ServiceContext, slot_id: SlotId) -> SlotId | None:
        """Plan one slot alone. Returns what is left to plan with its service: the slot, `ALL`, or nothing."""

    @abstractmethod
    def work(self, work: Work) -> Slices[None]:
        """Do all that a service needs as a whole."""

    def is_on_every_node(self, service: Service) -> bool:
        """Whether the service has a slot on every node, so that changes of any node affect it."""
        return False

    def node_concerns(self, before: Node | None, after: Node | None) -> bool:
        """Whether this change of a node can affect a decision."""
        if before is None or after is None:
            return True
        return before.status.state is not after.status.state or before.spec.availability is not after.spec.availability

    def may_leave(self, task: Task) -> bool:
        """Whether a change of its node can affect the task."""
        return task.is_live

    # --- the planner's contract -----------------------------------------------------------------------------------
    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[OrchestratorMemory, Iterable[str]]:
        """Start with every service, including removed ones that still have tasks."""
        keys = {service.id: None for service in view.services() if self.owns(service)}
        for id in view.services_with_tasks():
            if view.service(id) is None and any(map(self.owns_task, view.tasks_of_service(id))):
                keys[id] = None
        unwell = frozenset(node.id for node in view.nodes() if is_unwell(node))
        return OrchestratorMemory(unwell=unwell, aside=frozenset(aside)), list(keys)

    def dirty(self, event: Event, memory: OrchestratorMemory) -> Iterable[str]:
        match event.object:
            case Task() as task if self.owns_task(task):
                if memory.works and task.service_id in memory.works:
                    work, _ = memory.works[task.service_id]
                    if work.is_examining:
                        work.changed[slot_id_of(task)] = None
                return self._dirty_task(event.before, event.after, memory)
            case Service() as service if self.owns(service):
                return (service.id,)
            case Node() as node if self.node_concerns(_as_node(event.before), _as_node(event.after)):
                return (node_key(node.id),)
            case Cluster() if event.alters(Cluster, _patience):
                return (EVERYTHING,)
        return ()

    def _dirty_task(self, before: object, after: object, memory: OrchestratorMemory) -> Iterable[str]:
        if not isinstance(after, Task):
            assert isinstance(before, Task), "an event has at least one side"
            return (slot_key(before.service_id, ALL if before.is_live else slot_id_of(before)),)
        if not isinstance(before, Task):
            is_news = bool(after.node_id) and after.node_id in memory.unwell
        else:
            state = after.status.state
            is_news = (
                (state is not before.status.state and state >= self.watched_from)
                or (after.desired is not before.desired and TaskState.COMPLETE < after.desired < TaskState.REMOVE)
                or (after.node_id != before.node_id and after.node_id in memory.unwell)
                or (state <= TaskState.PENDING and after.status.error != before.status.error)
                or is_sent_away(after) is not is_sent_away(before)
            )
        return (slot_key(after.service_id, slot_id_of(after)),) if is_news else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: OrchestratorMemory, now: Instant, ids: Ids
    ) -> Plan[OrchestratorMemory]:
        draft = PlanDraft(view, now, ids, self.name, CHANGES_A_PLAN, SLOTS_A_PLAN)
        works, unwell = dict(memory.works), set(memory.unwell)
        whole: Named = {}
        slots: dict[tuple[ServiceId, SlotId], None] = {}
        parsed = [parse_key(text) for text in keys]
        everywhere: list[ServiceId] = []
        if any(key.node is not None for key in parsed):
            everywhere = sorted(service.id for service in view.services() if self.is_on_every_node(service))
        for key in parsed:
            if key.everything:
                draft.again.update((slot_key(s.id, ALL), None) for s in view.services() if self.owns(s))
                works.clear()  # partial results were based on the old settings
            elif key.node is not None:
                node = view.node(key.node)
                (unwell.discard if node is not None and not is_unwell(node) else unwell.add)(key.node)
                slots.update(((id, ON_NODE + key.node), None) for id in everywhere)
                tasks = [task for task in view.tasks_of_node(key.node) if self.owns_task(task)]
                slots.update(((one.service_id, slot_id_of(one)), None) for one in tasks if self.may_leave(one))
            elif key.service is not None and key.service not in memory.aside:
                if key.slot in (ITSELF, ALL, NEXT):
                    whole.setdefault(key.service, {})[key.slot] = None
                else:
                    slots[key.service, key.slot] = None
        changed = self._plan_slots(draft, slots, whole, memory)
        for service_id, named in whole.items():
            if draft.is_spent or service_id in changed:
                draft.again.update((slot_key(service_id, slot), None) for slot in named)
                continue
            draft.changes_left -= 1
            with about(service_id):
                self._go_on(draft, works, service_id, named)
        memory = OrchestratorMemory(works, frozenset(unwell), memory.aside)
        groups = tuple(draft.groups)
        draft.groups.clear()  # work that rests keeps its last draft
        return Plan(memory, groups, draft.wake, tuple(draft.again))

    def _plan_slots(
        self, draft: PlanDraft, slots: Iterable[tuple[ServiceId, SlotId]], whole: Named, memory: OrchestratorMemory
    ) -> set[ServiceId]:
        """Plan the slots that can be decided alone, and add all others to `whole`.

        Returns the services that now have changes. They must not be planned as a whole from a view that does not
        show these yet.
        """
        changed: set[ServiceId] = set()
        contexts: dict[ServiceId, ServiceContext] = {}
        for service_id, slot_id in slots:
            if service_id in memory.aside:
                continue
            is_examined = service_id in memory.works and memory.works[service_id][0].is_examining
            if is_examined or not whole.get(service_id, {}).keys().isdisjoint((ITSELF, ALL)):
                whole.setdefault(service_id, {})[slot_id] = None
                continue
            ctx = contexts.get(service_id) or self._context(draft, service_id)
            if ctx is None:
                continue  # it was removed, which its own key handles, or is of another kind
            contexts[service_id] = ctx
            if draft.changes_left <= 0:
                draft.again[slot_key(service_id, slot_id)] = None
                continue
            groups = len(draft.groups)
            with about(service_id):
                left = self.plan_slot(ctx, slot_id)
            if len(draft.groups) > groups:
                changed.add(service_id)
            if left is not None:
                whole.setdefault(service_id, {})[left] = None
            # Slots that are planned with their service are counted there, or many of them would use up what it may change.
            draft.changes_left -= left != slot_id
        return changed

    def _go_on(
        self, draft: PlanDraft, works: dict[ServiceId, tuple[Work, int]], service_id: ServiceId, named: Iterable[SlotId]
    ) -> None:
        """Continue the work on a service, or begin it if there is none that still holds."""
        ctx, service = self._context(draft, service_id), draft.view.service(service_id)
        if ctx is None and service is not None:
            return
        version = None if service is None else service.version
        work, turns = works.pop(service_id, (None, 0))
        if work is None or (work.version, work.turns) != (version, turns) or (ALL in named and not work.is_examining):
            work = Work(version)
        work.draft = draft
        if ctx is not None:
            work.ctx = ctx
        if not work.turns:
            work.slices = self._retire(work, service_id) if ctx is None else self.work(work)
        work.changed.update((ITSELF if slot == ALL else slot, None) for slot in named if slot != NEXT)
        work.turns += 1
        work.is_resting = False
        for _ in work.slices:
            works[service_id] = work, work.turns
            if not work.is_resting:
                draft.again[slot_key(service_id, NEXT)] = None
            break
        else:
            left = [slot for slot in work.changed if slot != ITSELF]
            draft.again.update((slot_key(service_id, slot), None) for slot in left)

    def _context(self, draft: PlanDraft, service_id: ServiceId) -> ServiceContext | None:
        service = draft.view.service(service_id)
        return None if service is None or not self.owns(service) else ServiceContext(draft, service)

    def _retire(self, work: Work, service_id: ServiceId) -> Slices[None]:
        """Stop the tasks of a removed service. The reaper deletes their records once they have stopped."""
        reason = because(ReasonCode.SERVICE_REMOVED, "its service was removed")
        for number in list(work.draft.view.slots_of_service(service_id)):
            for task in tuple(work.draft.view.slots_of_service(service_id).get(number, ())):
                if work.draft.is_spent:
                    yield
                work.draft.slots_left -= 1
                if task.desired is not TaskState.REMOVE and self.owns_task(task):
                    work.draft.spend(Advance(task.id, desired=TaskState.REMOVE, reason=reason))


def is_unwell(node: Node) -> bool:
    """Whether a task that is assigned to the node now may have to leave it."""
    return node.status.state.is_away or node.spec.availability is not Availability.ACTIVE


def _as_node(value: object) -> Node | None:
    return value if isinstance(value, Node) else None


def _patience(cluster: Cluster) -> object:
    """The settings that decide when a silent node's tasks are replaced."""
    return cluster.settings.replace_after_s, cluster.settings.heartbeat_period_s
