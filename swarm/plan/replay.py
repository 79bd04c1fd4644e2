"""Replays part of the Raft log with this version's planners and compares their decisions with the recorded ones. Pure.

The state follows the recorded log. Before each entry, the planners propose what they would do now, but their proposals
are never applied, so one differing decision does not make all later ones differ. A decision matches if the planners
reached it at any time up to that entry, because the managers plan while other writes are still being committed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, TypeAlias

from attrs import define, field

from swarm.classes import frozen
from swarm.model.changes import Advance, Assign, Change, Create, Transaction, Update
from swarm.model.ids import IdGenerator, Instant, Version
from swarm.model.objects import Service, Task
from swarm.model.placement_reasons import TaskReason
from swarm.model.store.node_names import format_node_name
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.plan.base import Planner
from swarm.plan.what_if.dry_run import DryRun

UNMATCHED_DECISION_GRACE_S = 5.0
"""Seconds after which a replayed decision that still has no counterpart in the log is reported as a difference."""
WAKEUPS_PER_ENTRY_MAX = 5
"""The maximum number of planner wakeups to simulate for one log entry."""
NO_DECISION_TEXT = "nothing"

DecisionKey: TypeAlias = tuple[str, str]


@frozen
class TaskDecision:
    """A planner's decision to create, place or stop one task."""

    key: DecisionKey
    """The kind of decision and its target: a task ID, or the name of the slot that gets a new task."""
    task: str
    """The task's display name, such as `web.3`."""
    value: str
    text: str
    """A human-readable description of the decision, including its reason."""


@frozen
class DecisionComparison:
    """A comparison of a decision recorded in the Raft log (`then`) with the decision that this version's planners make
    (`today`).
    """

    index: int
    at: Instant
    task: str
    then: str
    today: str
    is_same: bool


@define(eq=False)
class RaftLogReplay:
    """A replay of the Raft log through the current planners. `store` must hold the state before the first entry."""

    store: Store
    planners: Sequence[Planner[Any]]
    ids: IdGenerator
    _now: Instant = Instant(0.0)
    _today: defaultdict[DecisionKey, dict[str, tuple[Instant, TaskDecision]]] = field(factory=lambda: defaultdict(dict))
    """The decisions proposed by this version's planners, indexed by decision key and value. Each is stored with the
    time at which it was first proposed.
    """
    _rehearsal: DryRun = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._rehearsal = DryRun(self.store, self.planners, self._now, self.ids)

    def restart_planners(self) -> None:
        """Restart the planners, as a leader change does."""
        self._rehearsal.restart_planners()

    def apply_entry(self, transactions: Sequence[Transaction], index: Version) -> Iterator[DecisionComparison]:
        """Apply the next log entry, and yield a comparison for each decision in it."""
        self._now = max(
            self._now, *(_get_change_time(change) for group in transactions for change in group), Instant(0.0)
        )
        recorded = [[*extract_decisions(self.store, (group,))] for group in transactions]
        self._plan_until([decision for decisions in recorded for decision in decisions])
        results, _ = self._rehearsal.commit(transactions, index)
        applied: dict[
            tuple[DecisionKey, str], TaskDecision
        ] = {}  # a planner may make the same decision twice in one plan
        for decisions, refusal in zip(recorded, results, strict=True):
            for decision in decisions if refusal is None else ():
                applied.setdefault((decision.key, decision.value), decision)
        for decision in applied.values():
            planned = self._today.get(decision.key, {})
            is_same = decision.value in planned
            text = (
                decision.text
                if is_same
                else next((candidate.text for _, candidate in reversed(planned.values())), NO_DECISION_TEXT)
            )
            yield DecisionComparison(index, self._now, decision.task, decision.text, text, is_same)
        for key, _ in applied:
            self._today.pop(key, None)
        self._run_planners(self._now)

    def _plan_until(self, recorded_decisions: Sequence[TaskDecision]) -> None:
        """Run the planners up to the time of the next log entry, which contains `recorded_decisions`.

        Not every log entry has a timestamp. An entry without a timestamp resulted from a planner wakeup, so the clock
        is advanced to that wakeup.
        """
        self._run_planners(self._now)
        for _ in range(WAKEUPS_PER_ENTRY_MAX):
            wake = self._rehearsal.get_next_wakeup()
            if wake is None or all(
                decision.value in self._today.get(decision.key, ()) for decision in recorded_decisions
            ):
                break
            self._run_planners(wake)

    def _run_planners(self, now: Instant) -> None:
        self._rehearsal.now = now
        for decision in extract_decisions(self.store, self._rehearsal.collect_proposals()):
            self._today[decision.key].setdefault(decision.value, (now, decision))

    def iter_unmatched_decisions(self) -> Iterator[DecisionComparison]:
        """Yield the decisions that the current planners made but that never appeared in the log."""
        for decisions in self._today.values():
            decided_at, decision = next(reversed(decisions.values()))
            if decided_at + UNMATCHED_DECISION_GRACE_S < self._now and _is_still_applicable(self.store, decision):
                yield DecisionComparison(
                    self.store.version, decided_at, decision.task, NO_DECISION_TEXT, decision.text, False
                )


def extract_decisions(view: StoreView, transactions: Iterable[Transaction]) -> Iterator[TaskDecision]:
    """Yield the task decisions in these transactions: creations, assignments to nodes and changes of desired state."""
    for group in transactions:
        created = {change.object.id: change.object for change in group if isinstance(change, Create)}
        for change in group:
            match change:
                case Create(Task() as task):
                    service = view.service(task.service_id) or created.get(task.service_id)
                    name = _format_task_name(view, task, service if isinstance(service, Service) else None)
                    yield TaskDecision(("make", name), name, "", f"is created{_format_reason(task.reason)}")
                case Assign(task_id=id, node_id=node_id, reason=reason) if (stored_task := view.task(id)) is not None:
                    text = f"is assigned to {format_node_name(view, node_id)}{_format_reason(reason)}"
                    yield TaskDecision(("place", id), _format_task_name(view, stored_task), node_id, text)
                case Advance(id, desired=desired, reason=reason) | Update(Task(id, desired=desired, reason=reason)):
                    stored_task = view.task(id)
                    if stored_task is not None and desired is not None and stored_task.desired < desired:
                        word = desired.name.lower()
                        yield TaskDecision(
                            ("end", id),
                            _format_task_name(view, stored_task),
                            word,
                            f"gets desired state {word}{_format_reason(reason)}",
                        )


def _format_task_name(view: StoreView, task: Task, service: Service | None = None) -> str:
    service = service or view.service(task.service_id)
    return (
        task.id
        if service is None
        else f"{service.spec.name}.{service.spec.format_task_suffix(task.slot, format_node_name(view, task.node_id))}"
    )


def _format_reason(reason: TaskReason | None) -> str:
    return f": {reason.text}" if reason is not None and reason.text else ""


def _get_change_time(change: Change) -> Instant:
    """Return the time at which a change was made, or 0 if the change has no timestamp."""
    match change:
        case Create(Task(created_at=at)) | Create(Service(created_at=at)) | Update(Service(updated_at=at)):
            return at
        case Assign(status=status):
            return status.applied_at or status.at
        case Advance(status=status) if status is not None:
            return status.applied_at
    return Instant(0.0)


def _is_still_applicable(view: StoreView, decision: TaskDecision) -> bool:
    """Return True if the decision could still be applied to the current state."""
    kind, id = decision.key
    task = view.task(id)  # type: ignore[arg-type]  # a slot name is not a task ID
    if kind == "make":
        return True
    return task is not None and (not task.node_id if kind == "place" else task.is_live)
