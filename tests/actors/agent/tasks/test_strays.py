"""Tasks that removed nodes left running on a host are stopped if no daemon can manage them again, and reported otherwise."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.actors.agent.messages import GetAgentStatus
from swarm.executors.capabilities import StrayTask
from swarm.model.changes import Create
from swarm.model.ids import ClusterId, NodeId, TaskId, Version
from swarm.model.objects import Cluster, Node
from swarm.model.store.store import Store
from swarm.plan.nodes.removal import is_removed_node
from swarm.runtime import ErrorCode, SwarmError, Turn, handles
from swarm.testing.executor import SimulatedExecutor
from swarm.wire.messages.dispatcher import FindFormerNodes, ForeignNode, FormerNodes
from tests.actors.agent.world import Bench, FakeDispatcher, S, task


class GoneNodesDispatcher(FakeDispatcher):
    is_old = False

    @handles(FindFormerNodes)
    def find_gone(self, request: FindFormerNodes, turn: Turn[FormerNodes]) -> FormerNodes:
        if self.is_old:
            raise SwarmError(ErrorCode.INVALID, "unknown message")
        return FormerNodes(tuple(one.node_id for one in request.nodes if one.node_id == "gone"))


class StrayExecutor(SimulatedExecutor):
    tasks: tuple[StrayTask, ...] = ()
    ended: list[TaskId]

    async def strays(self) -> tuple[StrayTask, ...]:
        return tuple(stray for stray in StrayExecutor.tasks if stray.task_id not in StrayExecutor.ended)

    async def end_stray(self, task_id: TaskId) -> None:
        StrayExecutor.ended.append(task_id)


def make_stray(name: str, node: str, *, is_forsaken: bool) -> StrayTask:
    return StrayTask(TaskId(name), NodeId(node), f"web.1.{name}", is_forsaken=is_forsaken)


async def test_only_abandoned_strays_of_removed_nodes_are_stopped(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(StrayExecutor, "ended", [], raising=False)
    found = (
        make_stray("lost", "gone", is_forsaken=True),
        make_stray("kept-by-its-state", "gone", is_forsaken=False),
        make_stray("neighbour", "alive", is_forsaken=False),
        make_stray("elsewhere", "alive", is_forsaken=True),
    )
    monkeypatch.setattr(StrayExecutor, "tasks", found)
    dispatcher = GoneNodesDispatcher()
    dispatcher.is_old = True
    bench = Bench(executor_class=StrayExecutor, dispatcher=dispatcher)
    dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(9)
        assert bench.dispatcher.statuses[TaskId("a")].state is S.RUNNING
        assert StrayExecutor.ended == []
        dispatcher.is_old = False
        await trio.sleep(9)
        assert StrayExecutor.ended == ["lost"]
        [note] = (await agent.ask(GetAgentStatus(), timeout_s=1)).notes
        assert "1 task of a removed node" in note and "web.1.kept-by-its-state" in note and "neighbour" not in note
        monkeypatch.setattr(StrayExecutor, "tasks", ())
        await trio.sleep(60)
        assert (await agent.ask(GetAgentStatus(), timeout_s=1)).notes == ()


@pytest.mark.parametrize(
    ("node", "cluster", "gone"),
    [
        ("old", "", True),
        ("here", "c1", False),
        ("younger than the backup", "c1", True),
        ("younger than the backup", "", False),
        ("of others", "c2", False),
    ],
)
def test_which_foreign_nodes_count_as_gone(node: str, cluster: str, gone: bool) -> None:
    store = Store()
    known = Cluster(ClusterId("c1"), removed_nodes={"old": 0.0})
    store.apply([(Create(known), Create(Node(NodeId("here"))))], Version(1))
    assert store.cluster is not None
    one = ForeignNode(NodeId(node), ClusterId(cluster))
    assert is_removed_node(store, store.cluster, one.node_id, one.cluster_id) is gone
