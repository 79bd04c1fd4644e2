"""What lost nodes have left running on a machine is ended when nobody can drive it, and told otherwise."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.actors.agent.messages import GetAgentStatus
from swarm.executors.capabilities import Stray
from swarm.model.changes import Create
from swarm.model.ids import ClusterId, NodeId, TaskId, Version
from swarm.model.objects import Cluster, Node
from swarm.model.store.store import Store
from swarm.plan.nodes.removal import is_gone
from swarm.runtime import ErrorCode, SwarmError, Turn, on
from swarm.testing.executor import SimulatedExecutor
from swarm.wire.messages.dispatcher import FindGoneNodes, ForeignNode, GoneNodes
from tests.actors.agent.world import Bench, FakeDispatcher, S, task


class Asked(FakeDispatcher):
    is_old = False

    @on(FindGoneNodes)
    def find_gone(self, request: FindGoneNodes, turn: Turn[GoneNodes]) -> GoneNodes:
        if self.is_old:
            raise SwarmError(ErrorCode.INVALID, "unknown message")
        return GoneNodes(tuple(one.node_id for one in request.nodes if one.node_id == "gone"))


class Found(SimulatedExecutor):
    tasks: tuple[Stray, ...] = ()
    ended: list[TaskId]

    async def strays(self) -> tuple[Stray, ...]:
        return tuple(stray for stray in Found.tasks if stray.task_id not in Found.ended)

    async def end_stray(self, task_id: TaskId) -> None:
        Found.ended.append(task_id)


def stray(name: str, node: str, *, is_forsaken: bool) -> Stray:
    return Stray(TaskId(name), NodeId(node), f"web.1.{name}", is_forsaken=is_forsaken)


async def test_only_what_nobody_can_come_back_to_is_ended(autojump_clock: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Found, "ended", [], raising=False)
    found = (
        stray("lost", "gone", is_forsaken=True),
        stray("kept-by-its-state", "gone", is_forsaken=False),
        stray("neighbour", "alive", is_forsaken=False),
        stray("elsewhere", "alive", is_forsaken=True),
    )
    monkeypatch.setattr(Found, "tasks", found)
    dispatcher = Asked()
    dispatcher.is_old = True
    bench = Bench(executor_class=Found, dispatcher=dispatcher)
    dispatcher.first = (bench.assignments(task("a"), full=True),)
    async with bench.agent() as agent:
        await trio.sleep(9)
        assert bench.dispatcher.statuses[TaskId("a")].state is S.RUNNING
        assert Found.ended == []
        dispatcher.is_old = False
        await trio.sleep(9)
        assert Found.ended == ["lost"]
        [note] = (await agent.ask(GetAgentStatus(), timeout_s=1)).notes
        assert "1 task of a removed node" in note and "web.1.kept-by-its-state" in note and "neighbour" not in note
        monkeypatch.setattr(Found, "tasks", ())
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
def test_which_nodes_a_cluster_has_lost(node: str, cluster: str, gone: bool) -> None:
    store = Store()
    known = Cluster(ClusterId("c1"), removed_nodes={"old": 0.0})
    store.apply([(Create(known), Create(Node(NodeId("here"))))], Version(1))
    assert store.cluster is not None
    one = ForeignNode(NodeId(node), ClusterId(cluster))
    assert is_gone(store, store.cluster, one.node_id, one.cluster_id) is gone
