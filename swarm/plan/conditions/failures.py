"""Declares the condition of a service whose tasks keep failing. Pure.

Failures that are at most an hour apart form a *series*. Failures within one minute count as one *round*, so that many
replicas failing together, or a few quick restarts, count only once. The third round raises the alert, which lasts until
the series ends: when no task has failed for much longer than the usual interval, or when the tasks are updated.

Failures that are explained by a deploy, an absent node or another alert raise no alert. An out-of-memory kill always
counts, because nothing else would tell the operator that the service needs more memory.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import pairwise
from statistics import median_high

from swarm.classes import frozen
from swarm.model.alerts import AlertKind
from swarm.model.features import Feature
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service, Task
from swarm.model.reports.conditions import Check, Level
from swarm.model.specs import Global, Replicated
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, TaskState
from swarm.model.store.view import StoreView
from swarm.model.text.quantities import format_size, format_span, pluralize
from swarm.plan.conditions.nodes import PLANNED_ABSENCE_GRACE_S
from swarm.plan.conditions.rules import RECOVERY_HOLD_S, Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.progress.counts import count_service_tasks, is_failing_repeatedly

TASKS_FAILING = "tasks-failing"
ROUND_S = 60.0
ROUNDS_TO_ALERT = 3
SERIES_GAP_MAX_S = 3600.0
QUIET_MIN_S = 600.0
QUIET_FACTOR = 6
"""The alert is resolved once no task has failed for this many times the median interval between rounds."""
EXACT_COUNT_MAX = 4
"""The largest failure count that is known to be exact. Beyond it, the store may not have kept every failure."""
SETTLE_S = 120.0
"""Seconds after a deploy or an outage during which tasks may still fail because their dependencies are starting."""
ASSUMED_ABSENCE_S = 300.0
"""Seconds for which a node is assumed to have been absent before its last state change. A reboot takes less time."""
CRASH_LOOP_GRACE_S = 180.0
"""Seconds after which a fast crash loop raises the alert, even if the store keeps too few of its failures for a series."""


@frozen
class Failure:
    """One failure of a task, without the error and the output, which may contain secrets."""

    at: Instant
    exit_code: int | None = None
    is_out_of_memory: bool = False
    is_unhealthy: bool = False


@condition(TASKS_FAILING, SERVICE, Check.SERVICE, alert=Feature.EARLY_WARNINGS)
def assess_failures(view: StoreView, service: Service, now: Instant) -> Evaluation:
    """Report a service whose tasks have crashed or been killed three times, from a minute to an hour apart."""
    if not isinstance(service.spec.mode, Replicated | Global) or service.spec.mode == Replicated(0):
        return Healthy("the service was scaled to 0")
    recent = _list_recent_failures(view, service, now)
    if not recent or not count_service_tasks(view, service).desired:
        return Healthy("the service's tasks no longer fail", RECOVERY_HOLD_S)
    # The alert is firing, and lasts as long as its series. A reboot or a deploy nearby does not resolve it.
    if view.alerts.get_firing(TASKS_FAILING, service.id) is not None:
        if now - recent[-1].at <= _compute_quiet_period_s(list_rounds(recent)):
            return _describe_failures(service, recent, grace_s=0.0)
        return Healthy("the service's tasks no longer fail")
    # The failures without a known cause span enough rounds to raise the alert.
    periods = list(_list_disturbances(view, service))
    unexplained = [it for it in recent if it.is_out_of_memory or not any(a <= it.at <= b for a, b in periods)]
    if len(list_rounds(series := select_series(unexplained, now))) >= ROUNDS_TO_ALERT:
        return _describe_failures(service, series, grace_s=0.0)
    # A crash loop is shown at once, whatever explains it.
    if is_failing_repeatedly(view, service, now):
        return _describe_failures(service, recent, CRASH_LOOP_GRACE_S if recent[-1] in unexplained else math.inf)
    # Not every failure is recorded, so the next one may not trigger an evaluation.
    return Healthy("the service's tasks no longer fail", expires_at=Instant(now + ROUND_S))


def is_failing_for_memory(view: StoreView, service: Service, now: Instant) -> bool:
    """Return True if the latest of the service's recent failures was a kill for lack of memory.

    Either the task has reached its limit, or its node has run out of memory. The kernel's report does not say which.
    """
    recent = _list_recent_failures(view, service, now)
    return bool(recent) and recent[-1].is_out_of_memory


def select_series(failures: Sequence[Failure], now: Instant) -> Sequence[Failure]:
    """Return the failures of the series that has not ended at `now`, if there is one. `failures` are oldest first."""
    start, rounds = 0, list[Instant]()
    for index, failure in enumerate(failures):
        if rounds and failure.at - failures[index - 1].at > _compute_timeout_s(rounds):
            start, rounds = index, []
        if not rounds or failure.at - rounds[-1] >= ROUND_S:
            rounds.append(failure.at)
    return failures[start:] if rounds and now - failures[-1].at <= _compute_timeout_s(rounds) else ()


def list_rounds(series: Sequence[Failure]) -> list[Instant]:
    """Return the time of the first failure of each round."""
    rounds: list[Instant] = []
    for failure in series:
        if not rounds or failure.at - rounds[-1] >= ROUND_S:
            rounds.append(failure.at)
    return rounds


def _compute_timeout_s(rounds: Sequence[Instant]) -> float:
    """Return the seconds without a failure that end a series with these rounds."""
    return SERIES_GAP_MAX_S if len(rounds) < ROUNDS_TO_ALERT else _compute_quiet_period_s(rounds)


def _compute_quiet_period_s(rounds: Sequence[Instant]) -> float:
    # Evicted records leave gaps in a long series, which the median ignores.
    usual_s = median_high([later - earlier for earlier, later in pairwise(rounds)] or [0.0])
    return min(max(QUIET_FACTOR * usual_s, QUIET_MIN_S), SERIES_GAP_MAX_S)


def _list_recent_failures(view: StoreView, service: Service, now: Instant) -> Sequence[Failure]:
    """Return the current series of failures, oldest first. Only tasks with the service's current task spec count.

    Failure records outlive their tasks, but arrive late and are rate-limited, so the stored tasks are read too.
    """
    found: dict[str, tuple[RevisionNumber, Failure]] = {
        it.id: (it.revision, Failure(it.at, it.exit_code, it.is_out_of_memory))
        for it in view.failures.list_for_service(service.id)
    }
    for task in view.tasks_of_service(service.id):
        if (status := task.status).state in (TaskState.FAILED, TaskState.REJECTED):
            is_unhealthy = status.failed_probe is not None
            failure = Failure(status.applied_at, status.exit_code, status.is_out_of_memory, is_unhealthy)
            found[task.id] = task.revision, failure
        if status.in_place_restarts is not None:
            found |= {f"{task.id}/{n}": (task.revision, it) for n, it in enumerate(_list_failures_in_place(task))}
    # Scaling makes a revision too, but changes nothing about why the tasks fail.
    current = {it.number for it in view.revisions_of(service.id) if it.spec.task == service.spec.task} if found else ()
    return select_series(sorted((it for number, it in found.values() if number in current), key=lambda it: it.at), now)


def _list_failures_in_place(task: Task) -> list[Failure]:
    """Return the failures after which the task's node restarted it, with their times moved to the leader's clock."""
    status = task.status
    times = () if status.in_place_restarts is None else status.in_place_restarts.failed_at
    # If the node's clock is ahead, the failures still happened before the leader learned of them.
    ahead_s = max(0.0, status.at - status.applied_at)
    return [Failure(Instant(at - ahead_s)) for at in times]


def _list_disturbances(view: StoreView, service: Service) -> Iterator[tuple[float, float]]:
    """Yield the start and end of each period in which the service's tasks may have failed for a reason that is known.

    Few services declare what they depend on, so any node and any service of the same stack counts.
    """
    for node in view.nodes():
        # The store has only a node's latest change, so the length of a past absence is a guess.
        since = node.status.since
        if node.status.state.is_unreachable:
            yield since - ASSUMED_ABSENCE_S, since + PLANNED_ABSENCE_GRACE_S
        elif since - node.created_at > SETTLE_S:  # it has returned, rather than joined
            yield since - ASSUMED_ABSENCE_S, since + SETTLE_S
    peers = view.stacks.list_services(service.spec.labels.get(STACK_LABEL, "")) or [service]
    for peer in peers:
        yield from ((it.created_at, it.created_at + SETTLE_S) for it in view.revisions_of(peer.id))
        if (update := peer.update_status) is None:
            continue
        is_paused = update.state in PAUSED_UPDATE_STATES and peer is service  # `update-paused` reports that
        is_open = is_paused or update.state in ACTIVE_UPDATE_STATES
        yield update.started_at, math.inf if is_open else update.completed_at + SETTLE_S
    ids = {peer.id for peer in peers}
    needed = {service.spec.name, *(it.service for it in service.spec.after)}
    for alert in view.alerts.all():
        if alert.kind == AlertKind.SERVICE_DOWN and alert.object_id in ids:
            # If a service stays down, it suppresses alerts indefinitely only for itself and its declared dependents.
            limit = math.inf if alert.name in needed else alert.fired_at + PLANNED_ABSENCE_GRACE_S
            yield alert.fired_at - SETTLE_S, limit if alert.is_firing else min(limit, alert.resolved_at)


def _describe_failures(service: Service, series: Sequence[Failure], grace_s: float) -> Problem:
    count = f"{'at least ' if len(series) > EXACT_COUNT_MAX else ''}{pluralize(len(series), 'failure')}"
    span = format_span(max(series[-1].at - series[0].at, ROUND_S))
    text = f"service {service.spec.name} keeps failing: {count} in {span}{_describe_cause(service, series[-1])}"
    # The grace period starts over once nothing explains the failures any longer.
    return Problem(Level.ERROR, "keeps failing", text, grace_s=grace_s, revision=int(math.isinf(grace_s)))


def _describe_cause(service: Service, failure: Failure) -> str:
    if failure.is_out_of_memory:
        limit_bytes = service.spec.task.resources.limits.memory_bytes
        limit = f"its limit is {format_size(limit_bytes)}" if limit_bytes else "it has no limit"
        return f"; the last task ran out of memory ({limit})"
    if failure.is_unhealthy:
        return "; the last task failed its health check"
    return "" if failure.exit_code is None else f"; the last task exited with code {failure.exit_code}"
