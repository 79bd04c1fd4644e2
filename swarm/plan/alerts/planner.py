"""Fires and resolves alerts by applying grace periods and hysteresis to the results of `conditions.py`.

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
from swarm.model.certificates import HostCertificate, to_wildcard
from swarm.model.changes import Change, Create, Delete, Kind, Update
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.hidden import redact_mount_passwords
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Cluster, Node, Service, Task, Volume
from swarm.model.stacks import Release, Stack
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.alerts.backups import (
    ALL_BACKUPS_KEY,
    BACKUP_CONDITIONS,
    BACKUP_SCOPE,
    expand_backup_scope,
    list_backup_scopes,
)
from swarm.plan.alerts.conditions import CONDITIONS, Evaluation, Healthy, Problem
from swarm.plan.base import Plan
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
_ALL_CONDITIONS = {**CONDITIONS, **BACKUP_CONDITIONS}
_NODE_TASKS = "node-tasks"
"""The prefix of a key that stands for all services that have a task on a node."""
_ALL_PROXIES = "all-proxies/"
"""The key that stands for the `ingress-down` conditions of all nodes."""
_ALL_CERTIFICATES = "all-certificates/"
"""The key that stands for the conditions of all certificates."""


@define
class _Timers:
    """The timers of one condition for one object."""

    problem_since: Instant | None = None
    revision: int = 0
    healthy_since: Instant | None = None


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


class AlertsPlanner:
    """The `alert-conditions` planner. Its keys have the form `KIND/OBJECT_ID`."""

    name = "alert-conditions"
    slice_keys = 100

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[AlertsMemory, Iterable[str]]:
        """Return the initial memory and the keys of all objects, including removed ones that still have a firing alert."""
        objects = (*view.nodes(), *view.services(), *view.stacks.all(), *view.volumes.all(), *view.certificates.all())
        keys = [key for object in objects for key in _list_object_keys(object)]
        keys += [
            f"{alert.kind}/{alert.object_id}" for alert in view.alerts.list_firing() if alert.kind in _ALL_CONDITIONS
        ]
        keys += [ALL_BACKUPS_KEY] if view.backups.list_targets() else []
        return AlertsMemory(quarantined_ids=frozenset(quarantined_ids)), keys

    def dirty(self, event: Event, memory: AlertsMemory) -> Iterable[str]:
        """Return the keys of the conditions whose result the event may change."""
        object = event.object
        if isinstance(object, Task):
            key = f"{AlertKind.SERVICE_DOWN}/{object.service_id}"
            # An evaluation sorts the service's slots, which is too costly for each step of a large rolling update.
            if object.job_iteration is not None or memory.running_task_ids.get(key, object.id) != object.id:
                return ()
            # A global service needs no running task until it gets its first task.
            is_relevant = _is_up(event.before) != _is_up(event.after) or (event.before is None and not object.slot)
            return (key,) if is_relevant else ()
        keys = _list_object_keys(object)
        if isinstance(object, Node) and _is_down(event.before) != _is_down(event.after):
            return (*keys, f"{_NODE_TASKS}/{object.id}")
        keys += (*_list_dependent_ingress_keys(event), *list_backup_scopes(event))
        # A job that has just lost its schedule may still have a firing alert.
        return (*keys, *_list_object_keys(event.before)) if isinstance(object, Service) else keys

    def plan(
        self, view: StoreView, keys: Collection[str], memory: AlertsMemory, now: Instant, ids: IdGenerator
    ) -> Plan[AlertsMemory]:
        """Fire and resolve the alerts whose timers have expired, in one transaction."""
        changes: list[Change] = []
        wake: dict[str, Instant] = {}
        again: dict[str, None] = {}
        numbers = count(view.alerts.last_number + 1)
        if memory.started_at is None or memory.started_at > now:
            memory.started_at = now
        for key in keys:
            kind, _, id = key.partition("/")
            if kind == _NODE_TASKS:
                tasks = (task for task in view.tasks_of_node(NodeId(id)) if task.is_on_node)
                again |= {f"{AlertKind.SERVICE_DOWN}/{task.service_id}": None for task in tasks}
                continue
            if key == _ALL_PROXIES:
                again |= {f"{AlertKind.INGRESS_DOWN}/{node.id}": None for node in view.nodes()}
                continue
            if key == _ALL_CERTIFICATES:
                again |= {it: None for certificate in view.certificates.all() for it in _list_object_keys(certificate)}
                continue
            if kind == BACKUP_SCOPE:
                again |= dict.fromkeys(expand_backup_scope(view, id))
                continue
            if id in memory.quarantined_ids:
                continue
            with working_on(id):
                result = _ALL_CONDITIONS[kind](view, id, now)
            if isinstance(result, Healthy) and result.running_task_id:
                memory.running_task_ids[key] = result.running_task_id
            else:
                memory.running_task_ids.pop(key, None)
            alert = view.alerts.get_firing(kind, id)
            if alert is not None and isinstance(result, Problem) and result.occurrence != alert.occurrence:
                changes.append(_resolve_alert(alert, "replaced by a newer alert", now, next(numbers)))
                alert = None
            due_at = _update_timers(memory, key, result, now, is_firing=alert is not None)
            if due_at is not None and due_at <= now:
                due_at = None
                if isinstance(result, Problem):
                    name = sanitize_alert_text(result.name, ALERT_NAME_BYTES_MAX)
                    # The text leaves the cluster without passing the filter for users' replies.
                    text = sanitize_alert_text(redact_mount_passwords(result.text))
                    fired = Alert(ids.new(), kind, id, name, text, now, next(numbers), occurrence=result.occurrence)
                    changes.append(Create(fired))
                elif isinstance(result, Healthy) and alert is not None:
                    changes.append(_resolve_alert(alert, result.resolution, now, next(numbers)))
            recheck_at = Instant(now + RECHECK_INTERVAL_S) if key in memory.timers else None
            expires_at = result.expires_at if isinstance(result, Healthy) else None
            if times := [time for time in (due_at, recheck_at, expires_at) if time is not None]:
                wake[key] = min(times)
        # An older manager would halt on an alert. The timers stay expired, so the next recheck tries again.
        if not changes or not view.versions.supports(Feature.ALERTS):
            return Plan(memory, (), wake, tuple(again))
        return Plan(memory, ((*changes, *_prune_resolved_alerts(view)),), wake, tuple(again))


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


def _list_object_keys(object: object) -> tuple[str, ...]:
    """Return the keys of the conditions that apply to a stored object."""
    match object:
        case Node(id=id):
            return f"{AlertKind.NODE_DOWN}/{id}", f"{AlertKind.DISK_LOW}/{id}", f"{AlertKind.INGRESS_DOWN}/{id}"
        case Service(id=id) if object.spec.schedule is not None:
            return f"{AlertKind.RUN_FAILED}/{id}", f"{AlertKind.RUN_MISSED}/{id}"
        case Service(id=id):
            return (f"{AlertKind.SERVICE_DOWN}/{id}",)
        case Stack(name=name) | Release(stack=name):
            return (f"{AlertKind.RELEASE_FAILED}/{name}",)
        case Volume():
            return (f"{AlertKind.COPY_OVERDUE}/{object.id}",)
        case HostCertificate(host=host):
            return _list_certificate_keys(host)
    return ()


def _list_certificate_keys(host: str) -> tuple[str, ...]:
    return f"{AlertKind.RENEWAL_FAILED}/{host}", f"{AlertKind.CERTIFICATE_EXPIRING}/{host}"


def _list_dependent_ingress_keys(event: Event) -> tuple[str, ...]:
    """Return the keys of the ingress and certificate conditions that the event affects indirectly.

    A change to a service's routes, to the ingress settings or to a custom certificate can change the conditions of
    nodes and of other certificates.
    """
    before, after = event.before, event.after
    match event.object:
        case Service():
            old, new = (it.spec.routes if isinstance(it, Service) else () for it in (before, after))
            changed = {(route.host, route.has_tls) for route in old} ^ {(route.host, route.has_tls) for route in new}
            names = sorted({name for host, _ in changed for name in (host, to_wildcard(host))})
            keys = [key for name in names for key in _list_certificate_keys(name)]
            return (*keys, _ALL_PROXIES) if bool(old) != bool(new) else tuple(keys)
        case Cluster() if isinstance(before, Cluster) and isinstance(after, Cluster):
            return (_ALL_PROXIES,) if before.settings.ingress != after.settings.ingress else ()
        case HostCertificate(host=host) if any(
            isinstance(it, HostCertificate) and it.is_custom for it in (before, after)
        ):
            # A custom wildcard overrides automatic certificates, and a host's own custom certificate overrides the
            # wildcard.
            return (_ALL_CERTIFICATES,) if host.startswith("*.") else _list_certificate_keys(to_wildcard(host))
    return ()


def _is_up(task: object) -> bool:
    return isinstance(task, Task) and task.is_up


def _is_down(node: object) -> bool:
    return isinstance(node, Node) and node.status.state is NodeState.DOWN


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
