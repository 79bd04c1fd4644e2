"""Tracks the resource usage of tasks on the leader, and determines which services the nodes must measure. Pure.

A service is measured only if it is autoscaled or a client has recently requested its usage. The current time is always
passed in.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.model.ids import Instant, ServiceId, TaskId
from swarm.model.objects import Service, Task
from swarm.model.specs import NANO_CPUS_PER_CORE, MetricKind, ScaleMetric, ServiceSpec
from swarm.model.store.node_names import format_task_name
from swarm.model.store.view import StoreView
from swarm.model.usage import MetricFailure, TaskUsage
from swarm.plan.autoscale import SAMPLE_AGE_MAX_S, WARMUP_S, MetricSample
from swarm.plan.formatting import truncate_text

ALL_SERVICES = ServiceId("*")
"""The wildcard service ID, used when a client watches all services."""
USAGE_WATCH_DURATION_S = 30.0
"""Seconds for which a service keeps being measured after a client requests its usage."""
TASKS_PER_REPLY_MAX = 2_000
"""The maximum number of tasks whose usage is sent to a client in one reply, about 100 kB."""
USAGE_RETENTION_S = 60.0
"""Seconds for which a task's last reported usage is kept and shown."""
METRIC_ERROR_LENGTH_MAX = 200
"""The maximum length of a metric's error message, which may quote the task's output."""


@frozen
class ReportedUsage:
    """A task's most recently reported resource usage.

    `answers` holds the last sample of each autoscaling metric. Those samples may be older than the usage report.
    """

    usage: TaskUsage
    at: float
    answers: tuple[MetricSample | None, ...] = ()


@define
class UsageTracker:
    """The leader's in-memory record of task resource usage. Times are in seconds on the monotonic clock."""

    tasks: dict[TaskId, ReportedUsage] = field(factory=dict)
    scaled: dict[ServiceId, tuple[ScaleMetric, ...]] = field(factory=dict)
    """The metrics of each autoscaled service."""
    verdicts: dict[ServiceId, str] = field(factory=dict)
    """A description of the latest scaling decision for each autoscaled service."""
    failures: dict[ServiceId, dict[int, tuple[MetricFailure, float]]] = field(factory=dict)
    """For each autoscaled service, the latest failure of each metric and its time, by the metric's index."""
    version: int = 0
    """A counter that is incremented whenever the set of measured services changes."""
    _watched: dict[ServiceId, float] = field(factory=dict)
    """The time until which each service is measured because a client requested its usage."""

    def clear(self) -> None:
        """Discard all state, because this manager is no longer the leader."""
        for table in (self.tasks, self.scaled, self.verdicts, self.failures, self._watched):
            table.clear()

    # --- services to measure ---------------------------------------------------------------------------------------
    def watch(self, services: Iterable[ServiceId], now: float) -> bool:
        """Start or extend the measurement of these services on behalf of a client. Return True if any of the services
        was not already being measured.
        """
        is_new = False
        for service_id in services:
            is_new |= not ({service_id, ALL_SERVICES} & self._watched.keys() or service_id in self.scaled)
            self._watched[service_id] = now + USAGE_WATCH_DURATION_S
        self.version += is_new
        return is_new

    def set_autoscaled_services(self, services: Mapping[ServiceId, tuple[ScaleMetric, ...]], now: float) -> None:
        """Set the autoscaled services, and drop expired watches and stale usage reports."""
        stale = [service_id for service_id, until in self._watched.items() if until <= now]
        for service_id in stale:
            del self._watched[service_id]
        self.version += bool(stale) or services != self.scaled
        # Failures refer to metrics by index, so they are obsolete once a service's metrics change.
        self.failures = {id: kept for id, kept in self.failures.items() if services.get(id) == self.scaled[id]}
        self.scaled = dict(services)
        self.verdicts = {id: text for id, text in self.verdicts.items() if id in services}
        for task_id in [task_id for task_id, report in self.tasks.items() if report.at < now - USAGE_RETENTION_S]:
            del self.tasks[task_id]

    def select_measured_services(
        self, services: Collection[ServiceId]
    ) -> tuple[tuple[ServiceId, tuple[ScaleMetric, ...]], ...]:
        """Return the services in `services` whose usage a node must measure, each paired with its autoscaling metrics."""
        if not self._watched and not self.scaled:
            return ()
        is_all = ALL_SERVICES in self._watched
        return tuple(
            [
                (service_id, self.scaled.get(service_id, ()))
                for service_id in sorted(services)
                if is_all or service_id in self.scaled or service_id in self._watched
            ]
        )

    # --- reported usage --------------------------------------------------------------------------------------------
    def list_since(self, since: float) -> tuple[TaskUsage, ...]:
        """Return the usage reported since the time `since`, highest CPU usage first."""
        usages = [report.usage for report in self.tasks.values() if report.at >= since]
        return tuple(sorted(usages, key=lambda usage: -usage.cpus)[:TASKS_PER_REPLY_MAX])

    def list_for_tasks(self, tasks: Iterable[Task]) -> tuple[TaskUsage, ...]:
        """Return the last reported usage of these tasks. Terminated tasks are omitted, regardless of their last report."""
        measured = [task for task in tasks if task.id in self.tasks and not task.status.state.is_terminal]
        return tuple([self.tasks[task.id].usage for task in measured])

    def record_usage(self, usages: Iterable[TaskUsage], now: float) -> None:
        """Record the task usage that a node has reported."""
        for usage in usages:
            before = self.tasks.get(usage.task_id)
            last = () if before is None or len(before.answers) != len(usage.answers) else before.answers
            # A metric that is missing from this report keeps its previous sample and timestamp.
            answers = tuple(
                [
                    (last[index] if last else None) if value is None else MetricSample(value, now)
                    for index, value in enumerate(usage.answers)
                ]
            )
            self.tasks[usage.task_id] = ReportedUsage(usage, now, answers)

    def record_failure(self, service_id: ServiceId, failure: MetricFailure, now: float) -> None:
        """Record why a task of the service returned no value for a metric. A failure of an unknown metric is ignored."""
        if 0 <= failure.metric_index < len(self.scaled.get(service_id, ())):
            failure = evolve(failure, error=shorten_metric_error(failure.error))
            self.failures.setdefault(service_id, {})[failure.metric_index] = failure, now


def shorten_metric_error(text: str) -> str:
    """Return an error message as one line of at most `METRIC_ERROR_LENGTH_MAX` characters."""
    return truncate_text(" ".join(text.split()), METRIC_ERROR_LENGTH_MAX)


def describe_metric_failures(view: StoreView, service_id: ServiceId, tracker: UsageTracker, now: float) -> list[str]:
    """Return a note for each autoscaling metric of the service for which a task has recently returned no value."""
    return [
        f"{format_task_name(view, task)} returned no value for the metric "
        f"{tracker.scaled[service_id][index].measure.value}: {failure.error}"
        for index, (failure, at) in sorted(tracker.failures.get(service_id, {}).items())
        if at >= now - SAMPLE_AGE_MAX_S and (task := view.task(failure.task_id)) is not None
    ]


def collect_metric_samples(
    view: StoreView, service: Service, tracker: UsageTracker, now: Instant
) -> Sequence[Sequence[MetricSample | None]]:
    """Return the latest samples of an autoscaled service's metrics.

    For each metric, there is one sample per eligible task. A missing sample is None.
    """
    rules = service.spec.autoscale
    assert rules is not None, "the service must be autoscaled"
    tasks = [task for task in view.tasks_of_service(service.id) if _is_warmed_up(task, now)]
    return [
        [_get_metric_sample(view, task, metric, index, tracker.tasks.get(task.id)) for task in tasks]
        for index, metric in enumerate(rules.metrics)
    ]


def _is_warmed_up(task: Task, now: Instant) -> bool:
    """Return True if the task has been running long enough for its metrics to be used.

    A start time in the future comes from a skewed clock and is treated as long enough.
    """
    return task.is_up and not 0 <= now - task.status.running_at < WARMUP_S


def _get_metric_sample(
    view: StoreView, task: Task, metric: ScaleMetric, metric_index: int, reported_usage: ReportedUsage | None
) -> MetricSample | None:
    if reported_usage is None or not task.is_healthy:  # an unhealthy task gets no traffic, so its load says nothing
        return None
    if metric.measure in (MetricKind.CPU, MetricKind.MEMORY):
        spec = view.spec_of(task)
        most = 0.0 if spec is None else get_utilization_baseline(view, task, spec, metric.measure)
        used = reported_usage.usage.cpus if metric.measure is MetricKind.CPU else reported_usage.usage.memory_bytes
        if metric.measure is MetricKind.MEMORY and not used:
            return None  # the node does not measure memory; a sample of 0% would scale the service down
        return MetricSample(100 * used / most, reported_usage.at) if most else None
    return reported_usage.answers[metric_index] if metric_index < len(reported_usage.answers) else None


def get_utilization_baseline(view: StoreView, task: Task, spec: ServiceSpec, measure: MetricKind) -> float:
    """Return the amount of CPU or memory that corresponds to 100% utilization for a task.

    This is the task's limit or, if it has no limit, its reservation. If it has neither, the baseline is one core for
    CPU and the node's total memory for memory.
    """
    limits, reserved = spec.task.resources.limits, spec.task.resources.reservations
    if measure is MetricKind.CPU:
        return (limits.nano_cpus or reserved.nano_cpus or NANO_CPUS_PER_CORE) / NANO_CPUS_PER_CORE
    node = view.node(task.node_id)
    return limits.memory_bytes or reserved.memory_bytes or (node.description.resources.memory_bytes if node else 0)
