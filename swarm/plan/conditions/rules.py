"""Provides the decorator that declares a condition, and the results that its function returns.

Most functions yield a `Problem` for each thing that is wrong. A function that controls how its alert is resolved
returns an `Evaluation` instead. `plan/alerts/planner.py` runs the timers that the results ask for.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Any, TypeAlias, TypeVar

from attrs import frozen

from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId
from swarm.model.reports.conditions import Check, Level
from swarm.model.store.view import StoreView
from swarm.plan.conditions.subjects import Subject

T = TypeVar("T")
RECOVERY_HOLD_S = 60.0
"""Seconds for which a node, a service or a disk must be healthy again before its alert is resolved.

It exceeds the uptime that resets a task's restart backoff, so a crash loop with long delays stays one alert.
"""


@frozen
class Problem:
    """The result of a condition that found a problem. `Condition` documents the fields that are displayed."""

    level: Level
    label: str
    text: str
    remedy: str = ""
    """Shell commands that diagnose or fix the problem. The default is the object's `Subject.command`."""
    nodes: Collection[NodeId] = ()
    grace_s: float = 0.0
    """Seconds for which the problem must last before its alert fires."""
    revision: int = 0
    """The revision of the object's spec. The grace period starts over when it changes."""
    occurrence: int = 0
    """See `Alert.occurrence`."""
    since: Instant | None = None
    """The start of the problem as estimated from the store, or None. A new leader counts the grace period from it."""
    effect: str = ""
    """The `Effect.state` to display when this problem is listed beneath its cause. If empty, the label is used."""


@frozen
class Healthy:
    """The result of a condition that found no problem.

    If its alert is firing, the object must stay healthy for `hold_s` seconds. The alert is then resolved, with
    `resolution` as the message.
    """

    resolution: str
    hold_s: float = 0.0
    may_relapse: bool = False
    """Whether a running grace period continues during `hold_s`. The brief uptimes of a crash loop must not reset it."""
    expires_at: Instant | None = None
    """The time at which the result may change even if the store does not."""
    since: Instant | None = None
    """The start of the recovery as estimated from the store, or None. A new leader counts `hold_s` from it."""
    running_task_id: str = ""
    """The running task that makes a service healthy. While it runs, changes to other tasks cannot affect the result."""


Evaluation: TypeAlias = Problem | Healthy | None
"""The result of a condition. None means that the store does not tell, so the alert stays as it is."""
ConditionFunction: TypeAlias = Callable[[StoreView, T, Instant], Evaluation | Iterator[Problem]]
_PROBLEM_ENDED = Healthy("the problem has ended")


@frozen
class Rule:
    """A declared condition."""

    kind: str
    subject: Subject[Any]
    check: Check
    alert: Feature | None
    function: ConditionFunction[Any]

    def evaluate(self, view: StoreView, object: object, now: Instant) -> list[Evaluation]:
        """Return the results for an object, which is None if it was removed. The first result decides the alert."""
        if object is None:
            return [Healthy(self.subject.removal_text)]
        result = self.function(view, object, now)
        if result is None or isinstance(result, Problem | Healthy):
            return [result]
        return [*result] or [_PROBLEM_ENDED]


RULES: dict[str, Rule] = {}
"""The conditions by kind, in order of declaration. Read them through `catalog.py`, which loads all declarations."""


def condition(
    kind: str, subject: Subject[T], check: Check, *, alert: Feature | None = None
) -> Callable[[ConditionFunction[T]], ConditionFunction[T]]:
    """Return a decorator that declares a condition. `kind` is stable, because metrics and webhooks report it.

    With `alert`, the condition also raises an alert, once all managers support that feature. A leader that does not
    know the kind would never resolve the alert.
    """

    def declare(function: ConditionFunction[T]) -> ConditionFunction[T]:
        assert kind not in RULES, f"condition {kind} is declared twice"
        RULES[kind] = Rule(str(kind), subject, check, alert, function)
        return function

    return declare


def append_reason(text: str, reason: str) -> str:
    return f"{text}: {reason}" if reason else text
