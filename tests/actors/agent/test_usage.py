"""What a node's tasks answer when their service scales by a number of their own."""

from __future__ import annotations

from typing import Any, cast

import pytest
import trio

from swarm.actors.agent.session import SessionUp
from swarm.actors.agent.usage import MeasuredTask, UsageKeeper, own_address
from swarm.executors.base import ExecutorError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.http.server import Server
from swarm.http.values import Answer, HttpRequest, text_response
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import ContainerSpec, Measure, ProcessSpec, ScaleMetric, ServiceSpec, TaskSpec
from swarm.model.states import NetworkMode, TaskState
from swarm.testing.doubles.probe import ProbeRef
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine
from swarm.wire.messages.usage import ReportUsage, ToMeasure


async def answers(*urls: str) -> tuple[float | None, ...]:
    """The numbers that a node reports for pages of one task."""
    workload = Workload(
        TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n"), "h",
        ServiceSpec("web", TaskSpec(ProcessSpec(("true",)))),
    )  # fmt: skip
    dispatcher, told = ProbeRef("dispatcher"), trio.Event()
    dispatcher.answers[ReportUsage] = lambda request: told.set()
    executors = {"process": GuardedExecutor(cast("Any", SimulatedExecutor(SimulatedMachine())))}
    keeper = UsageKeeper(executors, lambda: [MeasuredTask(workload, TaskStatus(TaskState.RUNNING))])
    keeper.session = SessionUp(1, "session", dispatcher, NodeId("manager"))
    keeper.want((ToMeasure(ServiceId("s"), tuple(ScaleMetric(Measure.URL, 1.0, url) for url in urls)),))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keeper.run)
        with trio.fail_after(60):
            await told.wait()
        nursery.cancel_scope.cancel()
    (usage,) = dispatcher.sent[0].usages
    return cast("tuple[float | None, ...]", usage.answers)


async def page(request: HttpRequest) -> Answer:
    """A number, or none."""
    texts = {"/load%20avg?of=t%C3%BCr": "3", "/words": "nothing to do", "/a%2Fb": "7"}
    return text_response(texts.get(request.target, "?"))


async def test_a_page_that_cannot_be_asked_for_costs_nobody_else_the_number() -> None:
    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(Server(page).serve, listener)
        place = f"http://localhost:{listener.socket.getsockname()[1]}"
        found = await answers(
            f"{place}/load avg?of=tür", f"{place}/words", f"{place}/a%2Fb", f"{place}/\x7f", "http://[::1"
        )
        assert found == (3.0, None, 7.0, None, None)
        nursery.cancel_scope.cancel()


def test_the_node_does_not_answer_for_a_container_without_an_address() -> None:
    """Such as one with the network of another."""
    assert own_address(ContainerSpec("web"), "10.64.0.2") == "10.64.0.2"
    assert own_address(ContainerSpec("web", network=NetworkMode.HOST), "") == ""
    assert own_address(ProcessSpec(("true",)), "") == ""
    with pytest.raises(ExecutorError, match="no address of its own"):
        own_address(ContainerSpec("web"), "")
