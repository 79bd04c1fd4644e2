"""Provides the data for decisions about a service: its spec, the state of its nodes, and which tasks match the spec.

A `ServiceContext` covers one service during one planner call. It caches its results, because thousands of tasks share a
few nodes and revisions. It only reads the view; changes are collected in a `PlanDraft`.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Any, TypeAlias, TypeVar, cast

from attrs import define, evolve, field

from swarm.model.canonical_form import can_keep_tasks, canonicalize_for_running_tasks
from swarm.model.changes import Change, Transaction
from swarm.model.gpus import GPU_RESOURCE_KIND, NVIDIA, get_item_vendor, list_node_vendors
from swarm.model.ids import IdGenerator, Instant, NodeId, RevisionNumber
from swarm.model.objects import NEVER, Node, NodeStatus, Service, Task
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.prefetch import PrefetchState, make_update_prefetch_id
from swarm.model.published_ports import list_hidden_ports
from swarm.model.specs import ContainerSpec, GlobalJob, Placement, ReplicatedJob, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.specs.services import get_ready_command
from swarm.model.states import (
    ACTIVE_UPDATE_STATES,
    PAUSED_UPDATE_STATES,
    Availability,
    NodeState,
    TaskOrigin,
    TaskState,
    UpdateState,
)
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataChoice
from swarm.plan.nodes.grace_period import get_replace_after_s
from swarm.plan.nodes.liveness import MISSED_HEARTBEATS_MAX
from swarm.plan.scheduler.requirements import NodeRequirements, build_requirements
from swarm.plan.services.keys import SlotId, make_slot_key
from swarm.plan.services.prefetch import get_prefetch_result
from swarm.plan.volumes.major_versions import find_version_conflict
from swarm.plan.volumes.placement import is_stopped_by_aborted_move
from swarm.plan.volumes.reboots import can_leave_before_reboot, is_preparing_reboot

T = TypeVar("T")

DEFAULT_HEARTBEAT_S = 5.0
DEFAULT_UPDATE_CONFIG = UpdateConfig()
CLOCK_SKEW_TOLERANCE_S = 1.0
"""The tolerated clock skew in seconds.

A timestamp may be in the future by at most the configured wait plus this tolerance. A later timestamp must have come
from another host's clock, or from before this host's clock was set back.
"""


class NodeCondition(Enum):
    """The condition of a node, as it affects the tasks on it."""

    FINE = "fine"
    """The task can stay on its node. This condition also covers unassigned tasks, and nodes that are paused, in the
    UNKNOWN state or only briefly unreachable.
    """
    DRAINED = "drained"
    LOST = "lost"
    """The node is removed, down, or has been unreachable for longer than the service tolerates."""


_NodeOutlook: TypeAlias = "tuple[NodeCondition, Instant | None]"
"""A node's condition, paired with the time at which its tasks will be considered lost, or None if there is no such time."""
_HEALTHY_OUTLOOK: _NodeOutlook = (NodeCondition.FINE, None)


@define
class PlanDraft:
    """The changes collected during one planner call, to be returned as a `Plan`."""

    view: StoreView
    now: Instant
    ids: IdGenerator
    author: str = ""
    """The name of the planner that makes the changes."""
    changes_left: int = 0
    """The number of slots that this call may still change."""
    slots_left: int = 0
    """The number of slots that this call may still examine when planning whole services."""
    groups: list[Transaction] = field(factory=list)
    wake: dict[str, Instant] = field(factory=dict)
    again: dict[str, None] = field(factory=dict)

    @property
    def is_budget_spent(self) -> bool:
        """Whether this planner call has used up its work budget."""
        return self.changes_left <= 0 or self.slots_left <= 0

    def add(self, *changes: Change) -> None:
        """Add a transaction that consists of these changes. Do nothing if there are none."""
        if changes:
            self.groups.append(changes)

    def add_slot_changes(self, *changes: Change) -> None:
        """Add one slot's changes as a transaction, and charge them to the work budget."""
        if changes:
            self.changes_left -= 1
            self.groups.append(changes)

    def wake_at(self, key: str, instant: Instant) -> None:
        """Schedule the key to be replanned at `instant`, unless it already has an earlier wakeup."""
        existing = self.wake.get(key)
        if existing is None or instant < existing:
            self.wake[key] = instant


@define
class ServiceContext:
    """A cached, read-only view of one service for the duration of one planner call."""

    draft: PlanDraft
    service: Service
    view: StoreView = field(init=False)
    now: Instant = field(init=False)
    is_updating: bool = field(init=False)
    """Whether an update or rollback is in progress."""
    is_halted: bool = field(init=False)
    """Whether an update or rollback is paused, in which case it replaces no task."""
    rolling_back: bool = field(init=False)
    has_stopped_member: bool = field(default=False, init=False)
    """Whether this call has stopped a working member, which the view does not show yet."""
    _seen: dict[NodeId, _NodeOutlook] = field(factory=dict, init=False)
    _matches: dict[RevisionNumber, Callable[[Task], bool]] = field(factory=dict, init=False)
    _need: NodeRequirements | None = field(default=None, init=False)
    _scans: dict[Callable[[ServiceContext], Any], Any] = field(factory=dict, init=False)

    def __attrs_post_init__(self) -> None:
        self.view, self.now = self.draft.view, self.draft.now
        state = self.service.update_status.state if self.service.update_status else UpdateState.UNKNOWN
        self.is_updating, self.is_halted = state in ACTIVE_UPDATE_STATES, state in PAUSED_UPDATE_STATES
        self.rolling_back = state is UpdateState.ROLLBACK_STARTED

    @property
    def spec(self) -> ServiceSpec:
        return self.service.spec

    def spec_of(self, task: Task) -> ServiceSpec:
        """Return the spec that the task was created from, or the current spec if that revision was deleted."""
        return self.view.spec_of(task) or self.spec

    @property
    def is_job(self) -> bool:
        """Whether the service's tasks run to completion."""
        return isinstance(self.spec.mode, ReplicatedJob | GlobalJob)

    @property
    def goal(self) -> TaskState:
        """The desired state of a task that is allowed to start: COMPLETE for a job, otherwise RUNNING."""
        return TaskState.COMPLETE if self.is_job else TaskState.RUNNING

    @property
    def update_config(self) -> UpdateConfig:
        """The update settings that apply: those of the update or rollback in progress, or else those for the next update."""
        return (self.spec.rollback if self.rolling_back else self.spec.update) or DEFAULT_UPDATE_CONFIG

    @property
    def need(self) -> NodeRequirements:
        """The requirements that the service's tasks place on a node."""
        if self._need is None:
            self._need = build_requirements(
                self.spec, self.view.networks, self.view.images, self.view.files, self.view.gpus
            )
        return self._need

    @property
    def awaits_dependencies(self) -> bool:
        """Whether an unfinished update still needs the `order` planner to confirm its dependencies."""
        status = self.service.update_status
        if not self.spec.after:
            return False
        if self.is_halted:
            return status is not None and bool(status.dependency_failure)
        if status is None or not self.is_updating:
            return True  # the check happens once the update has been started
        return bool(status.waits_for) or status.checked_revision != self.service.revision

    @property
    def prefetch_id(self) -> str:
        """The ID of the requests to pull the image of the current revision."""
        revision = self.view.revision(self.service.id, self.service.revision)
        return make_update_prefetch_id(self.service.revision, 0.0 if revision is None else revision.created_at)

    def get_prefetch_state(self, task: Task) -> PrefetchState | None:
        """Return how far a live task's node is with pulling the current revision's image, or None if it was not asked."""
        result = (
            get_prefetch_result(self.view, task, self.spec, self.prefetch_id)
            if task.prefetch is not None and task.is_live
            else None
        )
        if result is None:
            return None
        return PrefetchState.FAILED if self.find_version_conflict(task) else result.state

    def find_version_conflict(self, task: Task) -> str:
        """Return why the image that a task's node has pulled cannot read the task's database, or an empty string."""
        result = task.status.prefetch
        if result is None or not result.postgresql_version or result.id != self.prefetch_id:
            return ""
        revision = self.view.revision(self.service.id, self.service.revision)
        if revision is None or revision.data_choice is not DataChoice.KEEP:
            return ""
        return find_version_conflict(self.view, self.spec, result.postgresql_version, task.slot)

    def scan_once(self, scan: Callable[[ServiceContext], T]) -> T:
        """Return the cached result of a function that reads all of the service's tasks, so that each slot may ask."""
        if scan not in self._scans:
            self._scans[scan] = scan(self)
        return cast(T, self._scans[scan])

    def plan_again(self, slot_id: SlotId) -> None:
        """Schedule a slot, or a pseudo-slot such as `ALL`, to be planned in the next call."""
        self.draft.again[make_slot_key(self.service.id, slot_id)] = None

    # --- nodes -----------------------------------------------------------------------------------------------------
    def get_node_condition(self, node_id: NodeId) -> NodeCondition:
        """Return the node's condition for a task of the current revision. For a specific task, use
        `get_task_node_condition`.
        """
        return self._evaluate_node_for_spec(node_id, self.spec)[0]

    def get_task_node_condition(self, task: Task) -> NodeCondition:
        """Return the condition of the task's node, as it affects this task."""
        return self._evaluate_node_for_task(task)[0]

    def get_task_loss_time(self, task: Task) -> Instant | None:
        """Return when the task will be considered lost if its node's state does not change, or None if it never will."""
        return self._evaluate_node_for_task(task)[1]

    def is_on_healthy_node(self, task: Task) -> bool:
        """Return True if the task can stay on its node and is not expected to be lost. An unassigned task counts as
        healthy.
        """
        return self._evaluate_node_for_task(task) == _HEALTHY_OUTLOOK

    def is_force_drained(self, node_id: NodeId) -> bool:
        """Return True if the node is drained with `--stop-pinned`, so its tasks stop even if no other node can run them."""
        node = self.view.node(node_id)
        return self.get_node_condition(node_id) is NodeCondition.DRAINED and node is not None and node.spec.stops_stuck

    def get_node_name(self, node_id: NodeId) -> str:
        """Return the node's hostname, or else its shortened ID."""
        name = format_node_name(self.view, node_id)
        return shorten_id(name) if name == node_id else name

    def _evaluate_node_for_task(self, task: Task) -> _NodeOutlook:
        # Whether a task has a lease depends on its own revision, which differs from the current spec until an update
        # that adds or removes `at_most_one` reaches the task.
        judged = self._get_cached_outlook(task.node_id)
        if judged == _HEALTHY_OUTLOOK:
            return judged
        condition, lost_at = self._evaluate_node_for_spec(task.node_id, spec := self.spec_of(task))
        if condition is NodeCondition.DRAINED and is_stopped_by_aborted_move(
            self.view, spec, task.service_id, task.slot
        ):
            return NodeCondition.FINE, lost_at  # the next volume move will stop it
        node = self.view.node(task.node_id)
        if node is not None and is_preparing_reboot(node) and not can_leave_before_reboot(spec, task):
            return _HEALTHY_OUTLOOK  # unlike the service's spec, the task's image or older spec has node-local state
        return condition, lost_at

    def _evaluate_node_for_spec(self, node_id: NodeId, spec: ServiceSpec) -> _NodeOutlook:
        node = self.view.node(node_id) if spec.at_most_one else None
        if node is None or not node.status.state.is_unreachable:
            return self._get_cached_outlook(node_id)
        # A leased task is never lost here: the dispatcher orphans it once its lease has expired (plan/nodes/leases.py).
        return (NodeCondition.DRAINED if node.spec.availability is Availability.DRAIN else NodeCondition.FINE), None

    def _get_cached_outlook(self, node_id: NodeId) -> _NodeOutlook:
        outlook = self._seen.get(node_id)
        if outlook is None:
            outlook = self._seen[node_id] = (
                self._evaluate_node(self.view.node(node_id)) if node_id else _HEALTHY_OUTLOOK
            )
        return outlook

    def _evaluate_node(self, node: Node | None) -> _NodeOutlook:
        if node is None:
            return NodeCondition.LOST, None
        if is_preparing_reboot(node) and can_leave_before_reboot(self.spec):
            return NodeCondition.DRAINED, None
        lost_at = self.compute_loss_time(node.status)
        if lost_at is not None and lost_at <= self.now:
            return NodeCondition.LOST, None
        return (NodeCondition.DRAINED if node.spec.availability is Availability.DRAIN else NodeCondition.FINE), lost_at

    def compute_loss_time(self, status: NodeStatus) -> Instant | None:
        """Return the time at which an unreachable node's tasks should be replaced, or None if the node is not known to
        be unreachable.

        This applies to tasks that hold no at-most-one lease. Without `replace_after_s`, tasks are replaced when the
        node is declared DOWN. Otherwise the delay is measured from when the node stopped responding. A node is declared
        DOWN three heartbeat periods after that, so those periods are subtracted for a DOWN node.
        """
        if not status.state.is_unreachable:
            return None
        cluster = self.view.cluster
        since = min(status.since, self.now)
        after_s = get_replace_after_s(self.spec, cluster)
        if status.state is NodeState.DOWN:
            heartbeat_s = cluster.settings.heartbeat_period_s if cluster else DEFAULT_HEARTBEAT_S
            silent_s = MISSED_HEARTBEATS_MAX * heartbeat_s
            return Instant(since + max(0.0, (after_s or 0.0) - silent_s))
        return None if after_s is None else Instant(since + after_s)

    # --- clocks ----------------------------------------------------------------------------------------------------
    def correct_for_skew(self, instant: Instant, wait_s: float) -> Instant:
        """Return the start time of a wait of `wait_s` seconds that began at `instant`, corrected for clock skew.

        A timestamp too far ahead of this leader's clock is treated as long past. Clock skew can therefore at most
        double the wait, rather than extend it by the full skew.
        """
        return instant if instant <= self.now + max(wait_s, CLOCK_SKEW_TOLERANCE_S) else NEVER

    def get_start_time(self, task: Task) -> Instant:
        """Return the time at which the task's restart delay expires.

        If clock skew would make the delay longer than intended, it is treated as already expired. For a task with
        dependencies, the delay also ends when the `order` planner clears `waits_for`. The planner does that before the
        delay is over only if a dependency has recovered.
        """
        spec = self.spec_of(task)
        if spec.after and not task.waits_for:
            return NEVER
        # A global task's creation time may be moved forward so that it sorts after the node's other tasks. In that case
        # only its restart policy gives the intended delay.
        meant_s = max(spec.task.restart.delay_s, task.start_after - task.created_at)
        return task.start_after if task.start_after - self.now <= meant_s + CLOCK_SKEW_TOLERANCE_S else NEVER

    # --- tasks -----------------------------------------------------------------------------------------------------
    def is_clean(self, task: Task) -> bool:
        """Return True if the task matches the service's current spec, regardless of its revision number.

        A change of placement alone is ignored as long as the task's node satisfies the new constraints. A change of
        registry credentials is ignored for a task that has already pulled its image, unless it has terminated without
        completing. Naming NVIDIA as the GPU driver is ignored for a task that already has NVIDIA's GPUs.
        """
        if task.revision == self.service.revision:
            return True
        matches = self._matches.get(task.revision)
        if matches is None:
            matches = self._matches[task.revision] = self._build_clean_predicate(self.view.spec_of(task))
        return matches(task)

    def is_update_step(self, task: Task) -> bool:
        """Return True if the update that is in progress depends on this task."""
        return task.origin is TaskOrigin.UPDATE and self.is_updating and self.is_clean(task)

    def _build_clean_predicate(self, old_spec: ServiceSpec | None) -> Callable[[Task], bool]:
        """Return a predicate that tells whether a task created from the spec `old_spec` matches the current spec."""
        # A node decides whether a task needs a lease when it starts the task, so the flag only applies to a new task.
        if old_spec is None or old_spec.at_most_one != self.spec.at_most_one:
            return lambda task: False
        if can_keep_tasks(old_spec, self.spec):
            return lambda task: True
        if get_ready_command(old_spec) != get_ready_command(self.spec):
            return lambda task: False
        # A task serves only the hidden ports of its own revision. If a route needs a new hidden port, the task must be
        # replaced, and the exceptions below do not apply.
        if not set(list_hidden_ports(self.spec)).issubset(list_hidden_ports(old_spec)):
            return lambda task: False
        if (old_spec := canonicalize_for_running_tasks(old_spec)).ports == (
            new := canonicalize_for_running_tasks(self.spec)
        ).ports:
            if evolve(old_spec.task, placement=Placement()) == evolve(new.task, placement=Placement()):
                return self._is_node_still_eligible
            if _adds_only_nvidia_driver(old_spec.task, new.task):
                return self._has_nvidia_gpus
            if strip_registry_auth(old_spec.task) == strip_registry_auth(new.task):
                return lambda task: (
                    task.has_completed or (task.is_live and TaskState.READY <= task.status.state <= TaskState.RUNNING)
                )
        return lambda task: False

    def _has_nvidia_gpus(self, task: Task) -> bool:
        """Return True if a task that named no GPU vendor got NVIDIA's GPUs, which a node prefers to any others."""
        node = self.view.node(task.node_id) if task.node_id else None
        if node is None or NVIDIA not in list_node_vendors(node.description):
            return False
        items = (item for claim in task.generic if claim.kind == GPU_RESOURCE_KIND for item in claim.items)
        return all(get_item_vendor(node.description, item) == NVIDIA for item in items)

    def _is_node_still_eligible(self, task: Task) -> bool:
        node = self.view.node(task.node_id) if task.node_id else None
        return node is not None and satisfies_constraints(node, self.spec.task.placement.constraints)

    def group_tasks_by_node(self) -> dict[NodeId, list[Task]]:
        """Return the service's tasks grouped by node ID. There is an entry for every node in the cluster, and for each
        removed node that still has tasks.
        """
        on_nodes: dict[NodeId, list[Task]] = {node.id: [] for node in self.view.nodes()}
        for task in self.view.tasks_of_service(self.service.id):
            on_nodes.setdefault(task.node_id, []).append(task)
        return on_nodes


def strip_registry_auth(spec: TaskSpec) -> TaskSpec:
    """Return the spec without its registry credentials, since changing them does not replace any task."""
    runtime = spec.runtime
    return evolve(spec, runtime=evolve(runtime, registry_auth="")) if isinstance(runtime, ContainerSpec) else spec


def strip_nvidia_driver(spec: TaskSpec) -> TaskSpec:
    """Return the spec without the GPU driver `nvidia`, as earlier releases stored it from a Compose file."""
    runtime = spec.runtime
    if not isinstance(runtime, ContainerSpec) or runtime.isolation.gpu_driver != NVIDIA:
        return spec
    return evolve(spec, runtime=evolve(runtime, isolation=evolve(runtime.isolation, gpu_driver="")))


def shorten_id(task_id: str) -> str:
    """Return the shortened form of an ID that is shown to users."""
    return task_id[:12]


def make_task_reason(code: ReasonCode, text: str, replaced_task: Task | None = None) -> TaskReason:
    """Build a `TaskReason` from a code, a message and, optionally, the task being replaced."""
    return TaskReason(code, text, previous_task=replaced_task.id if replaced_task else "")


def _adds_only_nvidia_driver(old: TaskSpec, new: TaskSpec) -> bool:
    """Return True if `new` differs only by naming NVIDIA as its GPU driver, which earlier releases left out of the spec."""
    return old != new and old == strip_nvidia_driver(new)


class _FailingIdGenerator(IdGenerator):
    """An ID generator that always fails, to ensure that a read-only context creates no objects."""

    def new(self) -> str:
        raise AssertionError("a read-only context must not create objects")


def make_read_only_context(view: StoreView, service: Service, now: Instant) -> ServiceContext:
    """Return a context for examining a service outside of its orchestrator."""
    return ServiceContext(PlanDraft(view, now, _FailingIdGenerator()), service)
