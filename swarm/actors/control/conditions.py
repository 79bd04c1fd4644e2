"""Keeps the conditions of all objects up to date for one reader: a live view, the metrics or `swarm doctor`. Pure.

An object is evaluated again after a change that affects it, when one of its results expires, and regularly while it has
a problem. A few conditions also depend on things that no event names, such as whether some other node could hold a copy.
A sweep covers these at a fixed rate, so the cost of a healthy, idle cluster does not grow with its size.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Iterable, Iterator

from attrs import evolve

from swarm.actors.render_fallback import render_or_fall_back
from swarm.model.alerts import Alert
from swarm.model.events import Event
from swarm.model.ids import Instant, ServiceId
from swarm.model.reports.conditions import Check, Condition, Level, ObjectHealth
from swarm.model.store.view import StoreView
from swarm.plan.conditions.catalog import (
    ObjectKey,
    assess_object,
    get_alert_object,
    list_kinds,
    list_objects,
    sort_conditions,
)
from swarm.plan.conditions.causes import ConditionKey
from swarm.plan.conditions.changes import SCOPE_PREFIX, expand_scope, list_affected_objects, list_affected_routes
from swarm.plan.conditions.phrases import LOG_COMMAND
from swarm.plan.conditions.rules import RULES
from swarm.plan.conditions.subjects import format_object_name

PROBLEM_RECHECK_INTERVAL_S = 10.0
"""Seconds between evaluations of an object that has a problem, whose level and text change as time passes."""
SWEPT_OBJECTS_PER_S = 5
TASKS_PER_SLICE = 2_000
"""The number of tasks to examine before yielding to the event loop. That takes a few milliseconds."""
OBJECT_WEIGHT_IN_TASKS = 50


class ConditionTracker:
    """The latest conditions of each object, and the objects that must be evaluated again."""

    def __init__(self, view: StoreView, now: Instant) -> None:
        self.unhealthy: dict[ObjectKey, ObjectHealth] = {}
        """The objects that have conditions."""
        self._dirty = dict.fromkeys(list_objects(view))
        self._due_at: dict[ObjectKey, float] = {}
        self._unswept: list[ObjectKey] = []
        self._swept_at = now

    @property
    def is_dirty(self) -> bool:
        return bool(self._dirty)

    def mark_events(self, events: Iterable[Event]) -> None:
        """Mark the objects that a committed batch affects."""
        for event in events:
            object = event.object
            for key in [get_alert_object(object)] if isinstance(object, Alert) else list_affected_objects(event):
                self._dirty[key] = None
            self._dirty |= dict.fromkeys(list_affected_routes(event))

    def mark_due(self, view: StoreView, now: Instant) -> None:
        """Mark the objects whose results have expired, and the next part of the sweep."""
        self._dirty |= {key: None for key, due_at in self._due_at.items() if due_at <= now}
        # The clock may have been set back.
        if count := int(abs(now - self._swept_at) * SWEPT_OBJECTS_PER_S):
            if len(self._unswept) < count:
                self._unswept = list(dict.fromkeys([*self._unswept, *list_objects(view), *self.unhealthy]))
            self._dirty |= dict.fromkeys(self._unswept[:count])
            del self._unswept[:count]
            self._swept_at = now

    def refresh(self, view: StoreView, now: Instant) -> Iterator[tuple[ObjectHealth, ...]]:
        """Evaluate the marked objects in small batches. After each batch, yield the objects whose conditions changed.

        The store may change between batches. If the caller stops early, the remaining objects stay marked.
        """
        for subject, scope in [key for key in self._dirty if key[1].startswith(SCOPE_PREFIX)]:
            del self._dirty[subject, scope]
            self._dirty |= {(subject, id): None for id in expand_scope(view, subject, scope)}
        changed: list[ObjectHealth] = []
        weight = 0
        for key in list(self._dirty):
            if weight >= TASKS_PER_SLICE:
                yield tuple(changed)
                changed, weight = [], 0
            weight += (cost := _estimate_weight(view, key))
            self._dirty.pop(key, None)
            if cost > TASKS_PER_SLICE:
                self._due_at[key] = now  # in case the caller stops early
                health, expires_at = yield from _assess_large_service(view, key, now)
            else:
                health, expires_at = assess_or_fall_back(view, key, now)
            previous = self.unhealthy.get(key)
            self._record(key, health, expires_at, now)
            if self.unhealthy.get(key) != previous:
                changed.append(health)
        yield tuple(changed)

    def _record(self, key: ObjectKey, health: ObjectHealth, expires_at: Instant | None, now: Instant) -> None:
        self._due_at.pop(key, None)
        self.unhealthy.pop(key, None)
        if health.conditions:
            self.unhealthy[key] = health
        if any(it.level != Level.SUGGESTION for it in health.conditions):
            self._due_at[key] = min(now + PROBLEM_RECHECK_INTERVAL_S, expires_at or math.inf)
        elif expires_at is not None:
            self._due_at[key] = expires_at


def _assess_large_service(
    view: StoreView, key: ObjectKey, now: Instant
) -> Generator[tuple[()], None, tuple[ObjectHealth, Instant | None]]:
    """Return the result of `assess_object`, evaluating one condition at a time.

    A condition may scan all of the service's tasks, so yield an empty batch before each one to let the caller pause.
    """
    results = []
    for kind in list_kinds(key[0]):
        yield ()
        results.append(assess_or_fall_back(view, key, now, kind))
    conditions = sort_conditions(it for health, _ in results for it in health.conditions)
    return evolve(results[0][0], conditions=conditions), min((at for _, at in results if at is not None), default=None)


def _estimate_weight(view: StoreView, key: ObjectKey) -> int:
    """Return the cost of evaluating an object, in tasks. The state of a route depends on all nodes."""
    service = view.service(ServiceId(key[1]))
    if service is None:
        return OBJECT_WEIGHT_IN_TASKS
    routes, tasks = len(service.spec.routes), view.count_tasks_of_service(service.id)
    return OBJECT_WEIGHT_IN_TASKS * (1 + routes) + tasks + (len(view.nodes()) if routes else 0)


def assess_or_fall_back(
    view: StoreView, key: ObjectKey, now: Instant, kind: str = ""
) -> tuple[ObjectHealth, Instant | None]:
    """Return the result of `assess_object`. If the object triggers a bug, report that as its only condition."""

    def describe_bug(reason: str) -> tuple[ObjectHealth, Instant | None]:
        name = format_object_name(view, *key)
        bug = Condition("internal-error", Level.ERROR, "unknown", f"{key[0]} {name} {reason}", LOG_COMMAND, Check.NOTE)
        return ObjectHealth(*key, name, (bug,)), None

    return render_or_fall_back(key[1], lambda: assess_object(view, key, now, kind), describe_bug)


def find_condition(view: StoreView, key: str, now: Instant) -> Condition | None:
    """Return the condition with this `Condition.key`, or None if it has ended or is of an unknown kind."""
    kind, id = ConditionKey.parse(key)
    health = assess_or_fall_back(view, (RULES[kind].subject.type, id), now, kind)[0] if kind in RULES else None
    return next((it for it in (health.conditions if health else ()) if it.key == key), None)
