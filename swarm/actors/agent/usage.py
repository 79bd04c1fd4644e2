"""Measures the resource usage of this node's tasks, for the node's history and for the leader. Reports to the leader only
while it requests metrics.

Only the latest samples matter, so a failed report is not retried.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_address
from math import isfinite
from urllib.parse import quote, urlsplit

import trio

from swarm.actors.agent.messages import MeasuredServices
from swarm.actors.agent.session import SessionUp
from swarm.classes import frozen
from swarm.executors.base import ExecutorError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.executors.measuring import TaskResourceUsage
from swarm.http.client import HttpClientError, fetch, read_body
from swarm.model.ids import ServiceId, TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import ContainerSpec, MetricKind, RuntimeSpec, ScaleMetric
from swarm.model.specs.autoscale import LOOPBACK_HOSTS
from swarm.model.states import NetworkMode, TaskState
from swarm.model.usage import HISTORY_SAMPLE_INTERVAL_S, MetricFailure, TaskUsage
from swarm.plan.autoscale import MEASUREMENT_PERIOD_S
from swarm.plan.usage import shorten_metric_error
from swarm.plan.usage_sums import build_task_usage, sum_service_usage
from swarm.runtime import SwarmError
from swarm.runtime.errors import flatten_errors
from swarm.wire.messages.usage import ReportUsage, UsageSamplingTarget

log = logging.getLogger("swarm.agent")

SAMPLE_TIMEOUT_S = 2.0
"""Seconds that a metric command or URL has to return its value. This is less than `MEASUREMENT_PERIOD_S`, so that requests do not
pile up.
"""
RESPONSE_BYTES_MAX = 4096
REPORT_TIMEOUT_S = 5.0
URL_SAFE_CHARACTERS = "/?%:@!$&'()*+,;=[]"
"""The characters in a metric URL that are sent without percent-encoding."""


@frozen
class MeasuredTask:
    """The information about a local task that is needed to measure it."""

    workload: Workload
    status: TaskStatus


class CpuMeter:
    """Converts the CPU time of tasks into the number of cores in use.

    A task's first measurement is averaged over its lifetime, or over `window_min_s` if that is longer.
    """

    def __init__(self, window_min_s: float = 0.0) -> None:
        self._window_min_s = window_min_s
        self._previous: dict[TaskId, tuple[TaskResourceUsage, float]] = {}
        """Each task's previous measurement, paired with the number of cores that was computed from it."""

    def compute_cores(self, measurements: Mapping[TaskId, TaskResourceUsage]) -> dict[TaskId, float]:
        """Return the average number of CPU cores that each task has used since its previous measurement."""
        now: dict[TaskId, tuple[TaskResourceUsage, float]] = {}
        for id, newest in measurements.items():
            before, cores = self._previous.get(id, (None, 0.0))
            # A first measurement is averaged over the task's lifetime. If there is no newer measurement, the previous
            # value is kept.
            if before is None:
                cores = newest.cpu_s / max(newest.age_s, self._window_min_s) if newest.age_s else 0.0
            elif newest.at > before.at:
                cores = max(0.0, newest.cpu_s - before.cpu_s) / (newest.at - before.at)
            now[id] = newest, cores
        self._previous = now
        return {id: cores for id, (_, cores) in now.items()}


class UsageCollector:
    """The collector of task metrics on one node. `tasks` returns the node's tasks with their latest statuses."""

    def __init__(
        self,
        executors: Mapping[str, GuardedExecutor],
        tasks: Callable[[], Iterable[MeasuredTask]],
        *,
        is_rehearsal: bool = False,
    ) -> None:
        self._is_rehearsal = is_rehearsal
        self.session: SessionUp | None = None
        self._executors = executors
        self._tasks = tasks
        self._wanted: tuple[UsageSamplingTarget, ...] = ()
        self._changed = trio.Event()
        self._reported_cpu = CpuMeter()
        self._recorded_cpu = CpuMeter(HISTORY_SAMPLE_INTERVAL_S)

    def set_metrics(self, targets: tuple[UsageSamplingTarget, ...]) -> None:
        """Set the services and metrics to measure from now on."""
        if targets != self._wanted:
            self._wanted = targets
            self._changed.set()

    async def run(self) -> None:
        """Measure and report periodically whenever the leader has requested metrics."""
        while True:
            self._changed = trio.Event()
            session = self.session
            if self._wanted and session is not None:
                await self._report_usage(session)
            with trio.move_on_after(MEASUREMENT_PERIOD_S if self._wanted else float("inf")):
                await self._changed.wait()

    async def _report_usage(self, session: SessionUp) -> None:
        usages, failures = await self._measure_tasks()
        if usages or failures:
            try:
                await session.dispatcher.ask(
                    ReportUsage(session.session_id, usages, failures), timeout_s=REPORT_TIMEOUT_S
                )
            except SwarmError as error:
                log.debug("could not report task usage: %s", error.text)

    async def _measure_tasks(self) -> tuple[tuple[TaskUsage, ...], tuple[MetricFailure, ...]]:
        metrics = {target.service_id: target.metrics for target in self._wanted}
        tasks = [
            task
            for task in self._tasks()
            if task.workload.service_id in metrics and task.status.state is TaskState.RUNNING
        ]
        answers: dict[TaskId, list[float | None]] = {}
        measurements: dict[TaskId, TaskResourceUsage] = {}
        failures: dict[tuple[ServiceId, int], MetricFailure] = {}

        async def measure(executor: GuardedExecutor, workloads: list[Workload]) -> None:
            measurements.update(await _measure_consumption(executor, workloads))

        async def collect_metric(task: MeasuredTask, index: int, metric: ScaleMetric) -> None:
            # Each sample goes to its metric's index. A missing sample stays None.
            workload, sample = task.workload, await self._sample_metric(task, metric)
            if isinstance(sample, str):
                # One example for each metric of a service is enough, and keeps the report small.
                failures[workload.service_id, index] = MetricFailure(
                    workload.task_id, index, shorten_metric_error(sample)
                )
            else:
                answers[workload.task_id][index] = sample

        async with trio.open_nursery() as nursery:
            for kind, executor in self._executors.items():
                nursery.start_soon(
                    measure, executor, [task.workload for task in tasks if task.workload.spec.task.runtime_kind == kind]
                )
            for task in tasks:
                task_metrics = metrics[task.workload.service_id]
                answers[task.workload.task_id] = [None] * len(task_metrics)
                for index, metric in enumerate(task_metrics):
                    if metric.source:
                        nursery.start_soon(collect_metric, task, index, metric)
        cores = self._reported_cpu.compute_cores(measurements)
        usages = tuple(
            [
                TaskUsage(
                    id,
                    cores.get(id, 0.0),
                    measurements[id].memory_bytes if id in measurements else 0,
                    tuple(answers[id]),
                )
                for id in answers
                if id in measurements or any(value is not None for value in answers[id])
            ]
        )
        return usages, tuple(failures.values())

    async def measure_services(self) -> MeasuredServices:
        """Return the usage of each service since the last call."""
        # Include starting tasks, because a task can use much memory before it becomes healthy.
        tasks = [task for task in self._tasks() if task.status.state in (TaskState.STARTING, TaskState.RUNNING)]
        measurements: dict[TaskId, TaskResourceUsage] = {}
        is_partial = False
        for kind, executor in self._executors.items():
            own = [task for task in tasks if task.workload.spec.task.runtime_kind == kind]
            measured = await _measure_consumption(executor, [task.workload for task in own])
            # A single task without a measurement has usually just exited.
            is_partial |= not measured and any(task.status.state is TaskState.RUNNING for task in own)
            measurements.update(measured)
        cores = self._recorded_cpu.compute_cores(measurements)
        parts = [
            build_task_usage(task.workload.spec, cores[id], measurements[id].memory_bytes)
            for task in tasks
            if (id := task.workload.task_id) in measurements
        ]
        return MeasuredServices(sum_service_usage(parts), is_partial)

    async def _sample_metric(self, task: MeasuredTask, metric: ScaleMetric) -> float | str:
        """Return the task's current value for a metric, or an error message if it cannot be obtained."""
        try:
            with trio.fail_after(SAMPLE_TIMEOUT_S):
                if metric.measure is MetricKind.URL:
                    if self._is_rehearsal and metric.is_service_wide:
                        return "a rehearsal requests no URL outside its tasks"
                    runtime, published_at = task.workload.spec.task.runtime, task.status.published_at
                    text = await _fetch_metric_url(
                        metric.source, "" if metric.is_service_wide else get_task_address(runtime, published_at)
                    )
                else:
                    text = await self._run_metric_command(task.workload, metric.source)
            return parse_metric_value(text)
        except trio.TooSlowError:
            return f"no response within {SAMPLE_TIMEOUT_S:g} s"
        except (OSError, trio.BrokenResourceError) as error:
            # Trio reports "all attempts to connect failed" and keeps the reason, such as a refusal, as the cause.
            return f"the connection failed: {next(iter(flatten_errors(error.__cause__ or error)))}"
        except (ExecutorError, HttpClientError, ValueError) as error:
            return str(error)

    async def _run_metric_command(self, workload: Workload, command: str) -> str:
        executor = self._executors[workload.spec.task.runtime_kind]
        measuring = executor.measuring
        if measuring is None:
            raise ExecutorError(f"the {executor.kind} executor does not support metric commands")
        return await executor.call_guarded(measuring.answer(workload, command, SAMPLE_TIMEOUT_S))


async def _measure_consumption(
    executor: GuardedExecutor, workloads: list[Workload]
) -> Mapping[TaskId, TaskResourceUsage]:
    measuring = executor.measuring
    if measuring is None or not workloads:
        return {}
    try:
        return await executor.call_guarded(measuring.consumption(workloads))
    except ExecutorError as error:
        log.debug("cannot measure %s tasks: %s", executor.kind, error)
        return {}


def parse_metric_value(text: str) -> float:
    """Parse the last word of a command's output or an HTTP response as a non-negative number. Raise `ValueError` if the
    word is not such a number.
    """
    try:
        value = float(text.split()[-1])
    except (IndexError, ValueError):
        value = float("nan")
    if not isfinite(value) or value < 0:
        raise ValueError(f"the metric output {text.strip()[:80]!r} does not end with a non-negative number")
    return value


def get_task_address(runtime: RuntimeSpec, published_at: str) -> str:
    """Return the address that `localhost` stands for in a task's metric URL, or an empty string if `localhost` means
    the node itself.

    Raise `ExecutorError` if the node cannot reach the task.
    """
    if not published_at and isinstance(runtime, ContainerSpec) and runtime.network is not NetworkMode.HOST:
        raise ExecutorError("the task's container has no IP address of its own")
    return published_at


async def _fetch_metric_url(url: str, address: str) -> str:
    """Fetch a URL and return the response body. If `address` is given, `localhost` refers to the task's container at
    that address.
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    is_tls = parts.scheme == "https"
    dialled = address if host in LOOPBACK_HOSTS and address else host
    port = parts.port or (443 if is_tls else 80)
    stream: trio.abc.Stream
    if is_tls:
        stream = await trio.open_ssl_over_tcp_stream(dialled, port, https_compatible=True)
    else:
        stream = await trio.open_tcp_stream(dialled, port)
    target = quote((parts.path or "/") + (f"?{parts.query}" if parts.query else ""), safe=URL_SAFE_CHARACTERS)
    response = await fetch(stream, "GET", target, host=_format_host_header(host, parts.port))
    content = (await read_body(response, RESPONSE_BYTES_MAX)).decode("utf-8", "replace")
    if response.status != 200:
        raise HttpClientError(f"the metric URL returned HTTP status {response.status}")
    return content


def _format_host_header(host: str, port: int | None) -> str:
    """Format a host and an optional port for the HTTP Host header."""
    try:
        name = f"[{host}]" if ip_address(host).version == 6 else host
    except ValueError:
        name = host
    return name if port is None else f"{name}:{port}"
