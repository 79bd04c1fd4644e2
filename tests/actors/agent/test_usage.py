"""The custom metrics that a node collects from its tasks when their service autoscales on a URL."""

from __future__ import annotations

from typing import Any, cast

import pytest
import trio

from swarm.actors.agent.session import SessionUp
from swarm.actors.agent.usage import MeasuredTask, UsageCollector, get_task_address
from swarm.executors.base import ExecutorError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.http.server import HttpServer
from swarm.http.values import HandlerResult, HttpRequest, text_response
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import ContainerSpec, MetricKind, ProcessSpec, ScaleMetric, ServiceSpec, TaskSpec
from swarm.model.states import NetworkMode, TaskState
from swarm.testing.doubles.probe import ProbeRef
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine
from swarm.wire.messages.usage import ReportUsage, UsageSamplingTarget


async def collect_url_metrics(*urls: str, is_rehearsal: bool = False) -> ReportUsage:
    """Return the report that a node sends for these URLs of one task."""
    workload = Workload(
        TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n"), "h",
        ServiceSpec("web", TaskSpec(ProcessSpec(("true",)))),
    )  # fmt: skip
    dispatcher, told = ProbeRef("dispatcher"), trio.Event()
    dispatcher.answers[ReportUsage] = lambda request: told.set()
    executors = {"process": GuardedExecutor(cast("Any", SimulatedExecutor(SimulatedMachine())))}
    keeper = UsageCollector(
        executors, lambda: [MeasuredTask(workload, TaskStatus(TaskState.RUNNING))], is_rehearsal=is_rehearsal
    )
    keeper.session = SessionUp(1, "session", dispatcher, NodeId("manager"))
    keeper.set_metrics(
        (UsageSamplingTarget(ServiceId("s"), tuple(ScaleMetric(MetricKind.URL, 1.0, url) for url in urls)),)
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keeper.run)
        with trio.fail_after(60):
            await told.wait()
        nursery.cancel_scope.cancel()
    return cast(ReportUsage, dispatcher.sent[0])


async def test_rehearsal_requests_no_url_outside_the_task() -> None:
    (failure,) = (await collect_url_metrics("http://127.0.0.2:1/queue", is_rehearsal=True)).failures
    assert "rehearsal" in failure.error


async def serve_metric_page(request: HttpRequest) -> HandlerResult:
    """Respond with a number or with non-numeric text, depending on the path."""
    texts = {"/load%20avg?of=t%C3%BCr": "3", "/words": "nothing to do", "/a%2Fb": "7"}
    return text_response(texts.get(request.target, "?"))


async def test_invalid_metric_url_does_not_affect_the_other_metrics() -> None:
    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(HttpServer(serve_metric_page).serve, listener)
        place = f"http://localhost:{listener.socket.getsockname()[1]}"
        found = await collect_url_metrics(
            f"{place}/load avg?of=tür", f"{place}/words", f"{place}/a%2Fb", f"{place}/\x7f", "http://[::1"
        )
        assert [usage.answers for usage in found.usages] == [(3.0, None, 7.0, None, None)]
        errors = {failure.metric_index: failure.error for failure in found.failures}
        assert errors.keys() == {1, 3, 4}
        assert errors[1] == "the metric output 'nothing to do' does not end with a non-negative number"
        nursery.cancel_scope.cancel()


async def test_refused_connection_is_reported_although_the_task_has_no_value() -> None:
    with trio.socket.socket() as unused:
        await unused.bind(("127.0.0.1", 0))
        (failure,) = (await collect_url_metrics(f"http://127.0.0.1:{unused.getsockname()[1]}/")).failures
    assert "refused" in failure.error


def test_container_without_an_address_does_not_fall_back_to_the_node() -> None:
    """An example is a container that shares another container's network."""
    assert get_task_address(ContainerSpec("web"), "10.64.0.2") == "10.64.0.2"
    assert get_task_address(ContainerSpec("web", network=NetworkMode.HOST), "") == ""
    assert get_task_address(ProcessSpec(("true",)), "") == ""
    with pytest.raises(ExecutorError, match="no IP address of its own"):
        get_task_address(ContainerSpec("web"), "")
