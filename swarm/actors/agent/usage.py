"""Measures what this node's tasks use, and tells the leader. Does nothing until the leader asks for it.

Only the last figures matter, so a report that fails is not repeated.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_address
from math import isfinite
from urllib.parse import quote, urlsplit

import trio
from attrs import frozen

from swarm.actors.agent.session import SessionUp
from swarm.executors.base import ExecutorError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.executors.measuring import Consumption
from swarm.http.client import BadAnswer, fetch, read
from swarm.model.ids import TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import ContainerSpec, Measure, RuntimeSpec, ScaleMetric
from swarm.model.specs.autoscale import LOCAL_HOSTS
from swarm.model.states import NetworkMode, TaskState
from swarm.model.usage import TaskUsage
from swarm.plan.autoscale import PERIOD_S
from swarm.runtime import SwarmError
from swarm.wire.messages.usage import ReportUsage, ToMeasure

log = logging.getLogger("swarm.agent")

ANSWER_S = 2.0
"""Seconds that a command or page has for its number: less than `PERIOD_S`, so that answers do not pile up."""
PAGE_BYTES_MAX = 4096
REPORT_S = 5.0
KEPT = "/?%:@!$&'()*+,;=[]"
"""Characters of a page's address that are sent as they were typed."""


@frozen
class MeasuredTask:
    """A task of this node, as far as measuring needs it."""

    workload: Workload
    status: TaskStatus


class UsageKeeper:
    """`tasks` lists the node's tasks with their newest status."""

    def __init__(self, executors: Mapping[str, GuardedExecutor], tasks: Callable[[], Iterable[MeasuredTask]]) -> None:
        self.session: SessionUp | None = None
        self._executors = executors
        self._tasks = tasks
        self._wanted: tuple[ToMeasure, ...] = ()
        self._changed = trio.Event()
        self._before: dict[TaskId, tuple[Consumption, float]] = {}
        """The last measurement of each task, and the cores that it had shown."""

    def want(self, wanted: tuple[ToMeasure, ...]) -> None:
        """Measure the tasks of these services from now on."""
        if wanted != self._wanted:
            self._wanted = wanted
            self._changed.set()

    async def run(self) -> None:
        """Measure while something is wanted."""
        while True:
            self._changed = trio.Event()
            session = self.session
            if self._wanted and session is not None and (usages := await self._measure()):
                try:
                    await session.dispatcher.ask(ReportUsage(session.session_id, usages), timeout_s=REPORT_S)
                except SwarmError as error:
                    log.debug("the tasks' usage was not reported: %s", error.text)
            with trio.move_on_after(PERIOD_S if self._wanted else float("inf")):
                await self._changed.wait()

    async def _measure(self) -> tuple[TaskUsage, ...]:
        metrics = {one.service_id: one.metrics for one in self._wanted}
        tasks = [
            task
            for task in self._tasks()
            if task.workload.service_id in metrics and task.status.state is TaskState.RUNNING
        ]
        answers: dict[TaskId, list[float | None]] = {}
        found: dict[TaskId, Consumption] = {}

        async def measure(executor: GuardedExecutor, workloads: list[Workload]) -> None:
            found.update(await _consumption(executor, workloads))

        async def ask(task: MeasuredTask, place: int, metric: ScaleMetric) -> None:
            answers[task.workload.task_id][place] = await self._answer(task, metric)

        async with trio.open_nursery() as nursery:
            for kind, executor in self._executors.items():
                nursery.start_soon(
                    measure, executor, [task.workload for task in tasks if task.workload.spec.task.runtime_kind == kind]
                )
            for task in tasks:
                asked = metrics[task.workload.service_id]
                answers[task.workload.task_id] = [None] * len(asked)
                for place, metric in enumerate(asked):
                    if metric.source:
                        nursery.start_soon(ask, task, place, metric)
        cores = self._cores(found)
        return tuple(
            [
                TaskUsage(id, cores.get(id, 0.0), found[id].memory_bytes if id in found else 0, tuple(answers[id]))
                for id in answers
                if id in found or any(value is not None for value in answers[id])
            ]
        )

    def _cores(self, found: Mapping[TaskId, Consumption]) -> dict[TaskId, float]:
        """The cores that each task has used since its last measurement."""
        now: dict[TaskId, tuple[Consumption, float]] = {}
        for id, newest in found.items():
            before, cores = self._before.get(id, (None, 0.0))
            if before is None:
                cores = newest.cpu_s / newest.age_s if newest.age_s else 0.0
            elif newest.at > before.at:
                cores = max(0.0, newest.cpu_s - before.cpu_s) / (newest.at - before.at)
            now[id] = newest, cores
        self._before = now
        return {id: cores for id, (_, cores) in now.items()}

    async def _answer(self, task: MeasuredTask, metric: ScaleMetric) -> float | None:
        """The task's number for a metric; None without one."""
        try:
            with trio.fail_after(ANSWER_S):
                if metric.measure is Measure.URL:
                    runtime, known = task.workload.spec.task.runtime, task.status.published_at
                    text = await _page(metric.source, "" if metric.is_shared else own_address(runtime, known))
                else:
                    text = await self._said(task.workload, metric.source)
            return number_in(text)
        except (ExecutorError, BadAnswer, OSError, ValueError, trio.TooSlowError, trio.BrokenResourceError) as error:
            log.debug("task %s gives no answer to %s: %s", task.workload.task_id, metric.source, error)
            return None

    async def _said(self, workload: Workload, command: str) -> str:
        executor = self._executors[workload.spec.task.runtime_kind]
        measuring = executor.measuring
        if measuring is None:
            raise ExecutorError(f"the executor {executor.kind} runs no commands beside tasks")
        return await executor.guarded(measuring.answer(workload, command, ANSWER_S))


async def _consumption(executor: GuardedExecutor, workloads: list[Workload]) -> Mapping[TaskId, Consumption]:
    measuring = executor.measuring
    if measuring is None or not workloads:
        return {}
    try:
        return await executor.guarded(measuring.consumption(workloads))
    except ExecutorError as error:
        log.debug("the %s tasks cannot be measured now: %s", executor.kind, error)
        return {}


def number_in(text: str) -> float:
    """The number that a command or page has answered with, alone or as the last word. `ValueError` if there is none."""
    value = float(text.split()[-1]) if text.split() else float("nan")
    if not isfinite(value) or value < 0:
        raise ValueError(f"{text[:80]!r} does not end with a number")
    return value


def own_address(runtime: RuntimeSpec, published_at: str) -> str:
    """Where a task's `localhost` is; empty for the node's own. Raises `ExecutorError` where the node cannot reach it."""
    if not published_at and isinstance(runtime, ContainerSpec) and runtime.network is not NetworkMode.HOST:
        raise ExecutorError("its container has no address of its own")
    return published_at


async def _page(url: str, address: str) -> str:
    """The content of a page. `localhost` is the task, whose container has an address of its own."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    is_tls = parts.scheme == "https"
    dialled = address if host in LOCAL_HOSTS and address else host
    port = parts.port or (443 if is_tls else 80)
    stream: trio.abc.Stream
    if is_tls:
        stream = await trio.open_ssl_over_tcp_stream(dialled, port, https_compatible=True)
    else:
        stream = await trio.open_tcp_stream(dialled, port)
    target = quote((parts.path or "/") + (f"?{parts.query}" if parts.query else ""), safe=KEPT)
    response = await fetch(stream, "GET", target, host=_shown(host, parts.port))
    content = (await read(response, PAGE_BYTES_MAX)).decode("utf-8", "replace")
    if response.status != 200:
        raise BadAnswer(f"status {response.status}")
    return content


def _shown(host: str, port: int | None) -> str:
    """The host as a request names it."""
    try:
        name = f"[{host}]" if ip_address(host).version == 6 else host
    except ValueError:
        name = host
    return name if port is None else f"{name}:{port}"
