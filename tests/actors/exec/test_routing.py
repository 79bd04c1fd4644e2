"""The task that a name means, and connections to engines of other nodes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarm.actors.context import NodeContext
from swarm.actors.exec.exec import Exec, task_named
from swarm.actors.exec.tunnel import dial_engine_of
from swarm.model.changes import Create
from swarm.model.ids import Instant, NodeId, RevisionNumber, Slot, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.states import TaskState
from swarm.runtime import Actor, Scope, StreamTurn, SwarmError, on, open_scope
from swarm.runtime.ref import Sink
from swarm.wire.messages.exec import ProgramOutput, RunThere
from tests.plan.requests.world import World, web


def test_a_slot_is_no_beginning_of_an_id() -> None:
    """The newest task of the slot does not run yet, and its id begins with the slot's number."""
    world = World()
    service = world.service(web())
    for at, (id, state) in enumerate((("old", TaskState.RUNNING), ("1new", TaskState.ASSIGNED))):
        status = TaskStatus(state)
        task = Task(
            TaskId(id), service, RevisionNumber(1), Slot(1), NodeId("n"), status=status, created_at=Instant(float(at))
        )
        world.apply((Create(task),))
    assert task_named(world.store, "web.1", NodeId("n")).id == "old"
    with pytest.raises(SwarmError, match="does not run"):
        task_named(world.store, "web.1.1new", NodeId("n"))


class There(Actor):
    """The actor `exec` of another node, whose engine is slow."""

    def __init__(self) -> None:
        self.sinks: list[Sink[ProgramOutput]] = []

    @on(RunThere)
    def run(self, request: RunThere, turn: StreamTurn[ProgramOutput]) -> None:
        self.sinks.append(turn.sink)


async def begun(scope: Scope, there: There | None) -> tuple[NodeContext, Exec]:
    """A node that is connected to one other node, or to none."""
    ref = None if there is None else await scope.start("there", lambda: there)
    node: Any = SimpleNamespace(
        node_id="here",
        actor_of=lambda node_id, name: ref,
        entropy=SimpleNamespace(new=iter("abc").__next__),
        router=SimpleNamespace(own=lambda name: own),
    )
    actor = Exec(cast(NodeContext, node), lambda: None)
    own = await scope.start("exec", lambda: actor)
    return node, actor


async def test_a_client_that_gives_up_leaves_no_connection_to_a_slow_engine(autojump_clock: Any) -> None:
    async with open_scope("node") as scope:
        there = There()
        node, actor = await begun(scope, there)
        with trio.move_on_after(5) as waiting:
            await dial_engine_of(node, NodeId("there"))
        await trio.sleep(1)
        assert waiting.cancelled_caught and there.sinks[0].closed and not actor._inputs


async def test_nothing_stays_of_a_connection_to_a_node_that_is_away(autojump_clock: Any) -> None:
    async with open_scope("node") as scope:
        node, actor = await begun(scope, None)
        assert await dial_engine_of(node, NodeId("there")) is None
        await trio.sleep(1)
        assert not actor._inputs
