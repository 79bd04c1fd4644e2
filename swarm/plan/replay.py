"""Decides a stretch of the managers' log again, with the planners of this version, and compares. Pure.

The state goes the way that it went then. Before each entry the planners say what they would do now, and nothing of it is done. So
one decision that differs does not make all later ones differ. A decision is the same if they came to it at any moment until then,
since the managers decide while others still write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, TypeAlias

from attrs import define, field, frozen

from swarm.model.changes import Advance, Assign, Change, Create, Group, Update
from swarm.model.ids import Ids, Instant, Version
from swarm.model.objects import Service, Task
from swarm.model.placement_reasons import Reason
from swarm.model.store.node_names import node_name
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.plan.base import Planner
from swarm.plan.what_if.dry_run import Rehearsal

GRACE_S = 5.0
"""What is decided today and was not so much later was not decided at all."""
WAKES_MAX = 5
"""Moments at which a planner wakes up that are tried for one entry."""
NOTHING = "nothing"

Key: TypeAlias = tuple[str, str]


@frozen
class Decision:
    """What happens to one task."""

    key: Key
    """What is decided, and about what: a task, or the slot that gets one."""
    task: str
    """`web.3`"""
    value: str
    text: str
    """In words, with the reason."""


@frozen
class Replayed:
    """A decision of then beside that of today."""

    index: int
    at: Instant
    task: str
    then: str
    today: str
    is_same: bool


@define(eq=False)
class Replay:
    """Follows the log. `store` is the state before its first entry."""

    store: Store
    planners: Sequence[Planner[Any]]
    ids: Ids
    _now: Instant = Instant(0.0)
    _today: defaultdict[Key, dict[str, tuple[Instant, Decision]]] = field(factory=lambda: defaultdict(dict))
    """By what is decided and how: when the planners came to it first."""
    _rehearsal: Rehearsal = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._rehearsal = Rehearsal(self.store, self.planners, self._now, self.ids)

    def new_leader(self) -> None:
        """The planners begin anew."""
        self._rehearsal.new_leader()

    def enter(self, groups: Sequence[Group], index: Version) -> Iterator[Replayed]:
        """Take the next entry, and compare what it decides."""
        self._now = max(self._now, *(_time(change) for group in groups for change in group), Instant(0.0))
        then = [[*decisions(self.store, (group,))] for group in groups]
        self._plan_until([decision for found in then for decision in found])
        results, _ = self._rehearsal.commit(groups, index)
        made: dict[tuple[Key, str], Decision] = {}  # a planner may come to a decision twice in one plan
        for found, refusal in zip(then, results, strict=True):
            for decision in found if refusal is None else ():
                made.setdefault((decision.key, decision.value), decision)
        for decision in made.values():
            today = self._today.get(decision.key, {})
            is_same = decision.value in today
            text = decision.text if is_same else next((it.text for _, it in reversed(today.values())), NOTHING)
            yield Replayed(index, self._now, decision.task, decision.text, text, is_same)
        for key, _ in made:
            self._today.pop(key, None)
        self._plan(self._now)

    def _plan_until(self, then: Sequence[Decision]) -> None:
        """Let the planners decide before an entry. Not every entry has its time: one that has none was made when a planner
        woke up, so time goes on to there."""
        self._plan(self._now)
        for _ in range(WAKES_MAX):
            wake = self._rehearsal.next_wake()
            if wake is None or all(decision.value in self._today.get(decision.key, ()) for decision in then):
                break
            self._plan(wake)

    def _plan(self, now: Instant) -> None:
        self._rehearsal.now = now
        for decision in decisions(self.store, self._rehearsal.proposals()):
            self._today[decision.key].setdefault(decision.value, (now, decision))

    def left(self) -> Iterator[Replayed]:
        """What is decided today, and was not then."""
        for found in self._today.values():
            at, decision = next(reversed(found.values()))
            if at + GRACE_S < self._now and _is_open(self.store, decision):
                yield Replayed(self.store.version, at, decision.task, NOTHING, decision.text, False)


def decisions(view: StoreView, groups: Iterable[Group]) -> Iterator[Decision]:
    """What these changes decide about tasks: that there is one, where it goes, and that it ends."""
    for group in groups:
        made = {change.object.id: change.object for change in group if isinstance(change, Create)}
        for change in group:
            match change:
                case Create(Task() as task):
                    service = view.service(task.service_id) or made.get(task.service_id)
                    name = _name(view, task, service if isinstance(service, Service) else None)
                    yield Decision(("make", name), name, "", f"is made{_because(task.reason)}")
                case Assign(task_id=id, node_id=node_id, reason=reason) if (known := view.task(id)) is not None:
                    text = f"goes to {node_name(view, node_id)}{_because(reason)}"
                    yield Decision(("place", id), _name(view, known), node_id, text)
                case Advance(id, desired=desired, reason=reason) | Update(Task(id, desired=desired, reason=reason)):
                    known = view.task(id)
                    if known is not None and desired is not None and known.desired < desired:
                        word = desired.name.lower()
                        yield Decision(("end", id), _name(view, known), word, f"shall be {word}{_because(reason)}")


def _name(view: StoreView, task: Task, service: Service | None = None) -> str:
    service = service or view.service(task.service_id)
    return (
        task.id
        if service is None
        else f"{service.spec.name}.{service.spec.part(task.slot, node_name(view, task.node_id))}"
    )


def _because(reason: Reason | None) -> str:
    return f": {reason.text}" if reason is not None and reason.text else ""


def _time(change: Change) -> Instant:
    """When the author of a change made it, as far as it says so."""
    match change:
        case Create(Task(created_at=at)) | Create(Service(created_at=at)) | Update(Service(updated_at=at)):
            return at
        case Assign(status=status):
            return status.applied_at or status.at
        case Advance(status=status) if status is not None:
            return status.applied_at
    return Instant(0.0)


def _is_open(view: StoreView, decision: Decision) -> bool:
    """Whether it still could be made."""
    kind, id = decision.key
    task = view.task(id)  # type: ignore[arg-type]  # a slot's name is no id of a task
    if kind == "make":
        return True
    return task is not None and (not task.node_id if kind == "place" else task.is_live)
