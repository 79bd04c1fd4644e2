"""Resolving a name to a task, and connecting to the engines of other nodes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarm.actors.context import NodeContext
from swarm.actors.exec.exec import ExecRelay, require_port_forward_support, resolve_exec_task
from swarm.actors.exec.tunnel import dial_remote_engine
from swarm.model.changes import Create
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId, RevisionNumber, Slot, TaskId
from swarm.model.objects import Node, NodeDescription, Task, TaskStatus
from swarm.model.states import TaskState
from swarm.model.versions import compute_message_version
from swarm.runtime import Actor, Scope, StreamTurn, SwarmError, handles, open_scope
from swarm.runtime.ref import Sink
from swarm.wire.messages.exec import ExecOutput, PortConnection, RunExecOnNode
from tests.plan.requests.world import World, web


def test_slot_number_is_not_matched_as_an_id_prefix() -> None:
    """The slot's newest task is not running yet, and its ID starts with the slot number."""
    world = World()
    service = world.service(web())
    for at, (id, state) in enumerate((("old", TaskState.RUNNING), ("1new", TaskState.ASSIGNED))):
        status = TaskStatus(state)
        task = Task(
            TaskId(id), service, RevisionNumber(1), Slot(1), NodeId("n"), status=status, created_at=Instant(float(at))
        )
        world.apply((Create(task),))
    assert resolve_exec_task(world.store, "web.1", NodeId("n")).id == "old"
    with pytest.raises(SwarmError, match="is not running"):
        resolve_exec_task(world.store, "web.1.1new", NodeId("n"))


class SlowRemoteExec(Actor):
    """The `exec` actor of another node, whose engine is slow to respond."""

    def __init__(self) -> None:
        self.sinks: list[Sink[ExecOutput]] = []

    @handles(RunExecOnNode)
    def run(self, request: RunExecOnNode, turn: StreamTurn[ExecOutput]) -> None:
        self.sinks.append(turn.sink)


async def start_exec_actor(scope: Scope, there: SlowRemoteExec | None) -> tuple[NodeContext, ExecRelay]:
    """Start the `exec` actor of a node that is connected to the remote actor `there`, or to no node if that is None."""
    ref = None if there is None else await scope.start("there", lambda: there)
    node: Any = SimpleNamespace(
        node_id="here",
        find_actor=lambda node_id, name: ref,
        entropy=SimpleNamespace(new=iter("abc").__next__),
        router=SimpleNamespace(find_local_actor=lambda name: own),
    )
    actor = ExecRelay(cast(NodeContext, node), lambda: None)
    own = await scope.start("exec", lambda: actor)
    return node, actor


async def test_canceled_dial_leaves_no_connection_to_a_slow_engine(autojump_clock: Any) -> None:
    async with open_scope("node") as scope:
        there = SlowRemoteExec()
        node, actor = await start_exec_actor(scope, there)
        with trio.move_on_after(5) as waiting:
            await dial_remote_engine(node, NodeId("there"))
        await trio.sleep(1)
        assert waiting.cancelled_caught and there.sinks[0].closed and not actor._inputs


async def test_dial_to_an_unreachable_node_leaves_no_state(autojump_clock: Any) -> None:
    async with open_scope("node") as scope:
        node, actor = await start_exec_actor(scope, None)
        assert await dial_remote_engine(node, NodeId("there")) is None
        await trio.sleep(1)
        assert not actor._inputs


def test_port_is_not_forwarded_to_or_through_an_older_node() -> None:
    world = World()
    for name, version in (("old", Feature.PORT_FORWARD - 1), ("new", Feature.PORT_FORWARD)):
        world.apply((Create(Node(NodeId(name), description=NodeDescription(hostname=name, version=version))),))
    require_port_forward_support(world.store, NodeId("new"))
    with pytest.raises(SwarmError, match="node old, whose version"):
        require_port_forward_support(world.store, NodeId("old"))
    request = RunExecOnNode(NodeId("new"), TaskId("t"), PortConnection(80), "session")
    assert compute_message_version(request) == Feature.PORT_FORWARD
