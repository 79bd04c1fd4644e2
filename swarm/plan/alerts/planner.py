"""Fires and resolves alerts by applying grace periods and hysteresis to the results of `plan/conditions`.

    healthy --a problem lasts for its grace period--> firing --health lasts for its hold period--> resolved

Only the two transitions are stored. The timers are in the leader's memory, so a problem that passes writes nothing. A new
leader resumes them from the timestamps in the store. If it started them over, frequent elections would silence all alerts.

This planner is not in `plan/planners.py`, because alerts have no effect on what a dry run or a replay predicts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from heapq import nsmallest
from itertools import count

from attrs import define, evolve, field

from swarm.model.alerts import Alert, AlertKind
from swarm.model.changes import Change, Create, Delete, Kind, Update
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.health import omit_probe_output
from swarm.model.hidden import redact_mount_passwords
from swarm.model.ids import IdGenerator, Instant, ServiceId
from swarm.model.objects import Service, Task
from swarm.model.reports.conditions import SubjectType
from swarm.model.store.view import StoreView
from swarm.plan.alerts.grouping import OUTAGE_KINDS
from swarm.plan.base import Plan
from swarm.plan.conditions.catalog import ObjectKey, evaluate_alert, get_rule, list_alert_kinds, list_objects
from swarm.plan.conditions.causes import CauseFinder, ConditionKey, Explanation
from swarm.plan.conditions.changes import SCOPE_PREFIX, expand_scope, list_affected_objects
from swarm.plan.conditions.failures import TASKS_FAILING
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, Rule
from swarm.plan.conditions.services import TASKS_UNHEALTHY
from swarm.plan.conditions.subjects import format_object_name
from swarm.plan.quarantine import working_on

RESOLVED_ALERTS_MAX = 1_000
"""The number of resolved alerts that are kept, for `swarm alert status --all` and for webhooks that are behind."""
ALERT_TEXT_BYTES_MAX = 300
"""The maximum size of an alert's description in UTF-8. A task's error may be much longer."""
ALERT_NAME_BYTES_MAX = 128
"""The maximum size of an object's name in an alert. A node reports its own hostname, which may be any text."""
RECHECK_INTERVAL_S = 60.0
"""The maximum number of seconds between evaluations of an object that has a problem. This covers the changes that mark
no key dirty, such as a task that stops making progress or the upgrade of the last older manager.
"""
TAKEOVER_DELAY_S = 10.0
"""Seconds for which a new leader observes a result before it acts on a resumed timer. The store may be out of date until
the nodes have found the leader.
"""
PLANNED_OUTAGE_GRACE_S = 300.0
"""The minimum grace period of a problem caused by a planned reboot or shutdown. It gives the services time to start."""
JOIN_WINDOW_S = 5.0
"""For this many seconds after a node's alert fires, the outages that it causes fire without a grace period."""
_OUTAGES_KEY = f"outages/{SCOPE_PREFIX}"
"""A dirty key that expands to the keys of all outage conditions that have a running timer."""


@define
class _Timers:
    """The timers of one condition for one object."""

    problem_since: Instant | None = None
    revision: int = 0
    healthy_since: Instant | None = None
    is_planned: bool = False
    """Whether a planned reboot or shutdown has been a cause of the problem at any time."""


@define
class AlertsMemory:
    """The state that the `alert-conditions` planner keeps between calls. It is modified in place."""

    timers: dict[str, _Timers] = field(factory=dict)
    """The timers by key. Objects that are healthy and have no firing alert have no entry."""
    quarantined_ids: frozenset[str] = frozenset()
    started_at: Instant | None = None
    """The time of this leader's first plan."""
    running_task_ids: dict[str, str] = field(factory=dict)
    """The `Healthy.running_task_id` of each healthy service, by key."""
    member_service_ids: set[str] = field(factory=set)
    """The services with members, in which every task counts."""


class AlertsPlanner:
    """The `alert-conditions` planner. Its keys have the form `KIND/OBJECT_ID`, or `SUBJECT/SCOPE`."""

    name = "alert-conditions"
    slice_keys = 100

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[AlertsMemory, Iterable[str]]:
        """Return the initial memory and the keys of all objects, including removed ones that still have a firing alert."""
        memory = AlertsMemory(quarantined_ids=frozenset(quarantined_ids))
        memory.member_service_ids.update(it.id for it in view.services() if it.spec.members is not None)
        return memory, list(_list_keys(list_objects(view)))

    def dirty(self, event: Event, memory: AlertsMemory) -> Iterable[str]:
        """Return the keys of the conditions whose result the event may change."""
        object = event.object
        if isinstance(object, Alert):
            return (_OUTAGES_KEY,) if event.before is None and object.subject == SubjectType.NODE else ()
        if isinstance(object, Task) and object.service_id in memory.member_service_ids:
            return tuple(_list_keys(list_affected_objects(event)))
        if isinstance(object, Service):
            has_members = event.after is not None and object.spec.members is not None
            (memory.member_service_ids.add if has_members else memory.member_service_ids.discard)(object.id)
        if isinstance(object, Task):
            key = f"{AlertKind.SERVICE_DOWN}/{object.service_id}"
            if _is_unhealthy(event.before) != _is_unhealthy(event.after):
                return key, f"{TASKS_UNHEALTHY}/{object.service_id}"
            # A restart in place creates no failure record, so nothing else marks `tasks-failing` as dirty.
            if (
                isinstance(event.before, Task)
                and event.before.status.in_place_restarts != object.status.in_place_restarts
            ):
                return key, f"{TASKS_FAILING}/{object.service_id}"
            # An evaluation sorts the service's slots, which is too costly for each step of a large rolling update.
            if object.job_iteration is not None or memory.running_task_ids.get(key, object.id) != object.id:
                return ()
            # A global service needs no running task until it gets its first task.
            is_relevant = _get_serving_state(event.before) != _get_serving_state(event.after) or (
                event.before is None and not object.slot
            )
            return (key,) if is_relevant else ()
        return tuple(_list_keys(list_affected_objects(event)))

    def plan(
        self, view: StoreView, keys: Collection[str], memory: AlertsMemory, now: Instant, ids: IdGenerator
    ) -> Plan[AlertsMemory]:
        """Fire and resolve the alerts whose timers have expired, in one transaction."""
        changes: list[Change] = []
        wake: dict[str, Instant] = {}
        again: dict[str, None] = {}
        numbers, causes = count(view.alerts.last_number + 1), CauseFinder(view, now)
        if memory.started_at is None or memory.started_at > now:
            memory.started_at = now
        for key in keys:
            kind, _, id = key.partition("/")
            if id.startswith(SCOPE_PREFIX):
                again |= dict.fromkeys(_expand_key(view, memory, key))
                continue
            if id in memory.quarantined_ids:
                continue
            with working_on(id):
                result = evaluate_alert(view, kind, id, now)
            if isinstance(result, Healthy) and result.running_task_id:
                memory.running_task_ids[key] = result.running_task_id
            else:
                memory.running_task_ids.pop(key, None)
            alert = view.alerts.get_firing(kind, id)
            if alert is not None and isinstance(result, Problem) and result.occurrence != alert.occurrence:
                changes.append(_resolve_alert(alert, "replaced by a newer alert", now, next(numbers)))
                alert = None
            explanation = Explanation()
            if isinstance(result, Problem) and alert is None:
                with working_on(id):
                    explanation = causes.explain(ConditionKey(kind, id), result)
                is_planned = explanation.is_planned or (key in memory.timers and memory.timers[key].is_planned)
                explanation = evolve(explanation, is_planned=is_planned)
                result = evolve(result, grace_s=_choose_grace_s(view, kind, result, explanation, now))
            due_at = _update_timers(memory, key, result, now, is_firing=alert is not None)
            if key in memory.timers:
                memory.timers[key].is_planned = explanation.is_planned
            if due_at is not None and due_at <= now:
                due_at = None
                if isinstance(result, Problem):
                    changes += _fire_alert(view, get_rule(kind), id, result, explanation.root, now, ids, numbers)
                elif isinstance(result, Healthy) and alert is not None:
                    changes.append(_resolve_alert(alert, result.resolution, now, next(numbers)))
            recheck_at = Instant(now + RECHECK_INTERVAL_S) if key in memory.timers else None
            expires_at = result.expires_at if isinstance(result, Healthy) else None
            if times := [time for time in (due_at, recheck_at, expires_at) if time is not None]:
                wake[key] = min(times)
        # An older manager would halt on an alert.
        if not changes or not view.versions.supports(Feature.ALERTS):
            return Plan(memory, (), wake, tuple(again))
        return Plan(memory, ((*changes, *_prune_resolved_alerts(view)),), wake, tuple(again))


def _expand_key(view: StoreView, memory: AlertsMemory, key: str) -> Iterable[str]:
    if key == _OUTAGES_KEY:
        return [it for it in memory.timers if it.partition("/")[0] in OUTAGE_KINDS]
    subject, _, scope = key.partition("/")
    return _list_keys((SubjectType(subject), it) for it in expand_scope(view, SubjectType(subject), scope))


def _choose_grace_s(view: StoreView, kind: str, problem: Problem, explanation: Explanation, now: Instant) -> float:
    """Return the grace period of a problem, given its cause."""
    if explanation.is_planned:
        return max(problem.grace_s, PLANNED_OUTAGE_GRACE_S)
    cause = None if explanation.root is None else view.alerts.get_firing(*explanation.root)
    is_announced = (
        cause is not None and cause.subject == SubjectType.NODE and 0 <= now - cause.fired_at <= JOIN_WINDOW_S
    )
    return 0.0 if is_announced and kind in OUTAGE_KINDS else problem.grace_s


def _fire_alert(
    view: StoreView,
    rule: Rule,
    id: str,
    problem: Problem,
    cause: ConditionKey | None,
    now: Instant,
    ids: IdGenerator,
    numbers: Iterator[int],
) -> Iterator[Create]:
    """Yield the new alert, unless a manager is too old for it. The timer then stays expired until a later recheck."""
    if rule.alert is None or not view.versions.supports(rule.alert):
        return
    name = sanitize_alert_text(format_object_name(view, rule.subject.type, id), ALERT_NAME_BYTES_MAX)
    text = make_public_text(view, id, problem.text)
    subject = rule.subject.type.value if view.versions.supports(Feature.CONDITIONS) else ""
    alert = Alert(
        ids.new(), rule.kind, id, name, text, now, next(numbers), occurrence=problem.occurrence, subject=subject
    )
    yield Create(evolve(alert, cause=str(cause)) if cause and view.versions.supports(Feature.ALERT_CAUSES) else alert)


def make_public_text(view: StoreView, object_id: str, text: str) -> str:
    """Redact a condition's text for use outside the cluster. Alerts bypass the redaction that is applied to users' replies."""
    probes = filter(None, (task.status.failed_probe for task in view.tasks_of_service(ServiceId(object_id))))
    return sanitize_alert_text(redact_mount_passwords(omit_probe_output(text, probes)))


def _resolve_alert(alert: Alert, resolution: str, now: Instant, number: int) -> Update:
    return Update(evolve(alert, resolved_at=now, resolved_number=number, resolution=resolution))


def _update_timers(
    memory: AlertsMemory, key: str, result: Evaluation, now: Instant, *, is_firing: bool
) -> Instant | None:
    """Record a condition's result. Return the time at which the alert fires or is resolved if the result lasts, or None
    if no transition is ahead.
    """
    timers = memory.timers.pop(key, None) or _Timers()
    if isinstance(result, Problem):
        # A start time in the future means that the clock was set back.
        if timers.problem_since is None or timers.problem_since > now or timers.revision != result.revision:
            timers.problem_since = _choose_timer_start(memory, result.since, result.grace_s, now)
            timers.revision = result.revision
        timers.healthy_since = None
        memory.timers[key] = timers
        return None if is_firing else Instant(timers.problem_since + result.grace_s)
    if result is None:
        return None
    if timers.healthy_since is None or timers.healthy_since > now:
        timers.healthy_since = _choose_timer_start(memory, result.since, result.hold_s, now)
    recovered_at = Instant(timers.healthy_since + result.hold_s)
    if is_firing:
        timers.problem_since = None  # a problem after the resolution gets a full grace period
    if is_firing or (result.may_relapse and timers.problem_since is not None and now < recovered_at):
        memory.timers[key] = timers
        return recovered_at
    return None


def _choose_timer_start(memory: AlertsMemory, since: Instant | None, period_s: float, now: Instant) -> Instant:
    """Return the time from which a new timer counts: `since` if the timer may have been running under the previous
    leader, and otherwise `now`. A resumed timer has at least `TAKEOVER_DELAY_S` left.
    """
    started_at = memory.started_at or now
    if since is None or since >= started_at or now - started_at >= period_s:
        return now
    return Instant(min(now, max(since, now + TAKEOVER_DELAY_S - period_s)))


def _list_keys(objects: Iterable[ObjectKey]) -> Iterator[str]:
    """Yield the key of each alert that the objects can have, and one key for each scope."""
    for subject, id in objects:
        yield from (
            f"{kind}/{id}" for kind in ([subject] if id.startswith(SCOPE_PREFIX) else list_alert_kinds(subject))
        )


def _is_unhealthy(task: object) -> bool:
    return isinstance(task, Task) and task.status.is_unhealthy and task.is_up


def _get_serving_state(task: object) -> object:
    """Return the facts about a task that decide whether it keeps its service up."""
    return (task.status.readiness,) if isinstance(task, Task) and task.is_up else None


def _prune_resolved_alerts(view: StoreView) -> Iterator[Delete]:
    """Yield the deletions of the resolved alerts that exceed `RESOLVED_ALERTS_MAX`, earliest resolution first."""
    excess = len(view.alerts.all()) - len(view.alerts.list_firing()) - RESOLVED_ALERTS_MAX
    if excess > 0:
        resolved = (alert for alert in view.alerts.all() if not alert.is_firing)
        for alert in nsmallest(excess, resolved, key=lambda alert: alert.resolved_number):
            yield Delete(Kind.ALERT, alert.id)


def sanitize_alert_text(text: str, bytes_max: int = ALERT_TEXT_BYTES_MAX) -> str:
    """Return the text as one line of printable characters that takes at most `bytes_max` bytes in UTF-8."""
    encoded = "".join(char if char.isprintable() else " " for char in text[: bytes_max + 1]).encode()
    if len(encoded) <= bytes_max:
        return encoded.decode()
    kept = encoded[: bytes_max - len("...")].decode(errors="ignore")
    # Cut between words, because replies redact the names of secrets only if they are complete.
    return f"{kept[: kept.rfind(' ') + 1] or kept}..."
