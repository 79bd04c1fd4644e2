"""The data behind every decision on a service: its spec, the state of its nodes, and which tasks match the spec.

A `ServiceContext` exists for one service during one call of a planner. It caches what it computes, since thousands of
tasks share a few nodes and a few revisions. It only reads the view; a `PlanDraft` collects the changes.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import TypeAlias

from attrs import define, evolve, field

from swarm.model.canonical_form import asked_of_tasks, asks_the_same
from swarm.model.changes import Change, Group
from swarm.model.ids import Ids, Instant, NodeId, RevisionNumber
from swarm.model.objects import NEVER, Node, NodeStatus, Service, Task
from swarm.model.placement.constraints import ConstraintError, matcher
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import ContainerSpec, GlobalJob, Placement, ReplicatedJob, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import HALTED, UNDER_WAY, Availability, NodeState, TaskState, UpdateState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.nodes.grace_period import patience_s
from swarm.plan.nodes.liveness import GRACE_PERIODS
from swarm.plan.scheduler.requirements import Need, need_of
from swarm.plan.services.keys import SlotId, slot_key
from swarm.plan.volumes.placement import is_held_by_failed_move

DEFAULT_HEARTBEAT_S = 5.0
DEFAULT_CONFIG = UpdateConfig()
SAME_CLOCK_S = 1.0
"""Seconds that clocks may differ.

An instant further ahead than any wait explains was written by another clock, or before this one was set back.
"""


class NodeCondition(Enum):
    """The state of a task's node, as it matters to the task."""

    FINE = "fine"
    """Also for tasks without a node, and for paused, unknown and briefly unreachable nodes."""
    DRAINED = "drained"
    LOST = "lost"
    """Gone, down, or unreachable for longer than the service tolerates."""


_Judged: TypeAlias = "tuple[NodeCondition, Instant | None]"
"""A node's condition, and when its tasks will count as lost."""
_WELL: _Judged = (NodeCondition.FINE, None)


@define
class PlanDraft:
    """The changes that one call of a planner collects, to be returned as a `Plan`."""

    view: StoreView
    now: Instant
    ids: Ids
    author: str = ""
    """The planner's name."""
    changes_left: int = 0
    """Slots that this call may still change."""
    slots_left: int = 0
    """Slots that this call may still examine when it plans whole services."""
    groups: list[Group] = field(factory=list)
    wake: dict[str, Instant] = field(factory=dict)
    again: dict[str, None] = field(factory=dict)

    @property
    def is_spent(self) -> bool:
        """Whether this call has done enough."""
        return self.changes_left <= 0 or self.slots_left <= 0

    def add(self, *changes: Change) -> None:
        """Add changes that commit together. Does nothing if there are none."""
        if changes:
            self.groups.append(changes)

    def spend(self, *changes: Change) -> None:
        """Add the changes of one slot, and count them."""
        if changes:
            self.changes_left -= 1
            self.groups.append(changes)

    def wake_at(self, key: str, instant: Instant) -> None:
        """Plan the key again at `instant`, unless an earlier wake is set."""
        known = self.wake.get(key)
        if known is None or instant < known:
            self.wake[key] = instant


@define
class ServiceContext:
    """One service in one call of a planner; see the module."""

    draft: PlanDraft
    service: Service
    view: StoreView = field(init=False)
    now: Instant = field(init=False)
    is_updating: bool = field(init=False)
    """An update or rollback is in progress."""
    is_halted: bool = field(init=False)
    """An update or rollback is paused. Then nothing is replaced until the user decides."""
    rolling_back: bool = field(init=False)
    _seen: dict[NodeId, _Judged] = field(factory=dict, init=False)
    _matches: dict[RevisionNumber, Callable[[Task], bool]] = field(factory=dict, init=False)
    _need: Need | None = field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        self.view, self.now = self.draft.view, self.draft.now
        state = self.service.update_status.state if self.service.update_status else UpdateState.UNKNOWN
        self.is_updating, self.is_halted = state in UNDER_WAY, state in HALTED
        self.rolling_back = state is UpdateState.ROLLBACK_STARTED

    @property
    def spec(self) -> ServiceSpec:
        return self.service.spec

    def spec_of(self, task: Task) -> ServiceSpec:
        """The spec that the task was made for, or the present one if that was deleted."""
        return self.view.spec_of(task) or self.spec

    @property
    def is_job(self) -> bool:
        """Whether the service's tasks run to completion."""
        return isinstance(self.spec.mode, ReplicatedJob | GlobalJob)

    @property
    def goal(self) -> TaskState:
        """The desired state of a task that may start."""
        return TaskState.COMPLETE if self.is_job else TaskState.RUNNING

    @property
    def update_config(self) -> UpdateConfig:
        """The settings of the current update or rollback, or of the next update."""
        return (self.spec.rollback if self.rolling_back else self.spec.update) or DEFAULT_CONFIG

    @property
    def need(self) -> Need:
        """What the service's tasks need of their node."""
        if self._need is None:
            self._need = need_of(self.spec, self.view.networks)
        return self._need

    def plan_again(self, slot_id: SlotId) -> None:
        """Plan a slot, or what stands in place of one in the key, in the next call."""
        self.draft.again[slot_key(self.service.id, slot_id)] = None

    # --- nodes -----------------------------------------------------------------------------------------------------
    def place(self, node_id: NodeId) -> NodeCondition:
        """Return the node's condition for a task of the current revision. For a given task, use `place_of`."""
        return self._judge_for_spec(node_id, self.spec)[0]

    def place_of(self, task: Task) -> NodeCondition:
        """Return the condition of the task's node, as it matters to this task."""
        return self._judge_for_task(task)[0]

    def next_loss(self, task: Task) -> Instant | None:
        """Return when the task will count as lost if its node's state does not change. None if it will not."""
        return self._judge_for_task(task)[1]

    def is_well(self, task: Task) -> bool:
        """Return whether the task can stay on its node, with no loss expected. True for a task without a node."""
        return self._judge_for_task(task) == _WELL

    def stops_stuck(self, node_id: NodeId) -> bool:
        """Whether the node is drained, and its tasks stop also when they fit on no other one."""
        node = self.view.node(node_id)
        return self.place(node_id) is NodeCondition.DRAINED and node is not None and node.spec.stops_stuck

    def name_of(self, node_id: NodeId) -> str:
        """The node's host name, else its shortened id."""
        name = node_name(self.view, node_id)
        return short(name) if name == node_id else name

    def _judge_for_task(self, task: Task) -> _Judged:
        # Whether a task has a lease depends on its own revision. The service's current spec differs from that while an
        # update that adds or removes `at_most_one` has not reached the task.
        judged = self._judged(task.node_id)
        if judged == _WELL:
            return judged
        condition, lost_at = self._judge_for_spec(task.node_id, spec := self.spec_of(task))
        if condition is NodeCondition.DRAINED and is_held_by_failed_move(self.view, spec, task.service_id, task.slot):
            return NodeCondition.FINE, lost_at  # the next move stops it
        return condition, lost_at

    def _judge_for_spec(self, node_id: NodeId, spec: ServiceSpec) -> _Judged:
        node = self.view.node(node_id) if spec.at_most_one else None
        if node is None or not node.status.state.is_away:
            return self._judged(node_id)
        # A leased task is never lost here: the dispatcher orphans it once its lease has expired (plan/nodes/leases.py).
        return (NodeCondition.DRAINED if node.spec.availability is Availability.DRAIN else NodeCondition.FINE), None

    def _judged(self, node_id: NodeId) -> _Judged:
        known = self._seen.get(node_id)
        if known is None:
            known = self._seen[node_id] = self._judge_node(self.view.node(node_id)) if node_id else _WELL
        return known

    def _judge_node(self, node: Node | None) -> _Judged:
        if node is None:
            return NodeCondition.LOST, None
        lost_at = self.lost_at(node.status)
        if lost_at is not None and lost_at <= self.now:
            return NodeCondition.LOST, None
        return (NodeCondition.DRAINED if node.spec.availability is Availability.DRAIN else NodeCondition.FINE), lost_at

    def lost_at(self, status: NodeStatus) -> Instant | None:
        """Return when an unreachable node's unleased tasks are to be replaced. None while it is not known to be unreachable.

        Without `replace_after_s`, that is when the node is declared DOWN. Otherwise the time counts from the moment at
        which the node fell silent. DOWN is declared three heartbeat periods later, so those are subtracted for a DOWN
        node.
        """
        if not status.state.is_away:
            return None
        cluster = self.view.cluster
        since = min(status.since, self.now)
        after_s = patience_s(self.spec, cluster)
        if status.state is NodeState.DOWN:
            heartbeat_s = cluster.settings.heartbeat_period_s if cluster else DEFAULT_HEARTBEAT_S
            silent_s = GRACE_PERIODS * heartbeat_s
            return Instant(since + max(0.0, (after_s or 0.0) - silent_s))
        return None if after_s is None else Instant(since + after_s)

    # --- clocks ----------------------------------------------------------------------------------------------------
    def past(self, instant: Instant, wait_s: float) -> Instant:
        """When something happened after which `wait_s` have to pass.

        An instant too far ahead of this leader's clock counts as long ago. So a wait may take up to twice its time, but
        never as long as the clocks differ.
        """
        return instant if instant <= self.now + max(wait_s, SAME_CLOCK_S) else NEVER

    def start_of(self, task: Task) -> Instant:
        """When the task's restart delay ends.

        If another clock makes it longer than intended, the delay counts as over.
        """
        spec = self.spec_of(task)
        # A global task's creation may be dated ahead, after the node's other tasks: then only its restart policy
        # counts.
        meant_s = max(spec.task.restart.delay_s, task.start_after - task.created_at)
        return task.start_after if task.start_after - self.now <= meant_s + SAME_CLOCK_S else NEVER

    # --- tasks -----------------------------------------------------------------------------------------------------
    def is_clean(self, task: Task) -> bool:
        """Whether the task matches the service's current spec: same content, whatever its revision number.

        A different placement alone does not matter while the task's node meets the new constraints. Different pull
        credentials do not matter to a task that has already pulled its image and has not ended.
        """
        if task.revision == self.service.revision:
            return True
        matches = self._matches.get(task.revision)
        if matches is None:
            matches = self._matches[task.revision] = self._compare(self.view.spec_of(task))
        return matches(task)

    def _compare(self, old: ServiceSpec | None) -> Callable[[Task], bool]:
        """Which tasks of an older spec match the present one."""
        # A node decides whether a task needs a lease when it starts the task, so the flag only applies to a new task.
        if old is None or old.at_most_one != self.spec.at_most_one:
            return lambda task: False
        if asks_the_same(old, self.spec):
            return lambda task: True
        if (old := asked_of_tasks(old)).ports == (new := asked_of_tasks(self.spec)).ports:
            if evolve(old.task, placement=Placement()) == evolve(new.task, placement=Placement()):
                return self._may_stay
            if without_credentials(old.task) == without_credentials(new.task):
                return lambda task: task.is_live and TaskState.READY <= task.status.state <= TaskState.RUNNING
        return lambda task: False

    def _may_stay(self, task: Task) -> bool:
        node = self.view.node(task.node_id) if task.node_id else None
        return node is not None and satisfies(node, self.spec.task.placement.constraints)

    def tasks_by_node(self) -> dict[NodeId, list[Task]]:
        """The service's tasks on every node, and on removed nodes that still have some."""
        on_nodes: dict[NodeId, list[Task]] = {node.id: [] for node in self.view.nodes()}
        for task in self.view.tasks_of_service(self.service.id):
            on_nodes.setdefault(task.node_id, []).append(task)
        return on_nodes


def without_credentials(spec: TaskSpec) -> TaskSpec:
    """The spec without the registry's password, whose change replaces no task."""
    runtime = spec.runtime
    return evolve(spec, runtime=evolve(runtime, registry_auth="")) if isinstance(runtime, ContainerSpec) else spec


def satisfies(node: Node, constraints: tuple[str, ...]) -> bool:
    """Whether the node meets the constraints. Unreadable ones are ignored, since the API refuses them."""
    try:
        return matcher(constraints).matches(node)
    except ConstraintError:
        return True


def short(task_id: str) -> str:
    """A task's id as shown to users."""
    return task_id[:12]


def because(code: ReasonCode, text: str, replaced: Task | None = None) -> Reason:
    """A reason in words, and the task that the new one replaces."""
    return Reason(code, text, previous_task=replaced.id if replaced else "")
