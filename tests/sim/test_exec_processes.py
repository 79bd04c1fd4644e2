"""Stories about programs that operators run in tasks: from every manager, on every node, whoever leads."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from attrs import define, field

from swarm.executors.exec import Program
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet
from swarm.testing.world import World
from swarm.wire.calls import Incoming
from swarm.wire.codec import declaration, decode_message, encode_reply
from swarm.wire.messages.events import FollowEvents
from swarm.wire.messages.exec import ProgramInput, ProgramOutput, ReadInput, RunProgram
from tests.sim.scenario_helpers import begun, holds, leader_of

DECLARED = declaration(ReadInput(""))
CAT = Program(("cat",), has_input=True)


@define(eq=False)
class Keyboard:
    """Types in every session of an operator."""

    sessions: dict[str, Incoming] = field(factory=dict)
    ready: trio.Event = field(factory=trio.Event)

    def handle(self, incoming: Incoming) -> None:
        """The daemon wants to read a session's input."""
        self.sessions[decode_message(DECLARED, incoming.open.body).session] = incoming
        self.ready.set()
        self.ready = trio.Event()

    async def type(self, session: str, item: ProgramInput) -> None:
        while session not in self.sessions:
            await self.ready.wait()
        await self.sessions[session].send(encode_reply(DECLARED, item))


@asynccontextmanager
async def running(world: World, name: str, who: str) -> AsyncIterator[tuple[Keyboard, str, Inlet[ProgramOutput]]]:
    """A program that repeats what it reads."""
    if not isinstance(world.links.handler, Keyboard):
        world.links.handler = Keyboard()
    session = f"{name}-{who}-{trio.current_time()}"
    async with world.stream(name, RunProgram(who, CAT, session), to="exec") as output:
        yield world.links.handler, session, output


async def repeats(world: World, name: str, who: str) -> None:
    """The way there and back works, and the exit code comes back."""
    async with running(world, name, who) as (keyboard, session, output):
        assert await output.receive() == ProgramOutput()
        await keyboard.type(session, ProgramInput(b"hello"))
        assert await output.receive() == ProgramOutput(b"hello")
        await keyboard.type(session, ProgramInput(signal="SIGINT", rows=3, columns=4))
        assert [(await output.receive()).data for _ in range(2)] == [b"3x4", b"SIGINT"]
        await keyboard.type(session, ProgramInput(b"exit 7"))
        assert await output.receive() == ProgramOutput(exit_code=7)


def left(world: World) -> int:
    """How many programs have ended."""
    return sum(what == "left" for node in world.nodes.values() for _, what, _ in node.machine.tasks.history)


def test_a_program_runs_in_each_task_from_each_manager_whoever_leads() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 4, 7)
        for turn in range(2):
            for name in ("m1", "m2", "m3"):
                for slot in range(1, 8):
                    await repeats(world, name, f"web.{slot}")
                await repeats(world, name, "web")
            if not turn:
                name = leader_of(world)
                await world.stop(name)
                await trio.sleep(10)
                world.start(name)
                await world.converge(60, stays_s=1)
        assert left(world) == 2 * 3 * 8

    holds("programs", story)


def test_a_program_ends_with_its_operators_connection() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 3, 6)
        for slot in range(1, 7):
            async with running(world, "m1", f"web.{slot}") as (_, _, output):
                await output.receive()
            await trio.sleep(1)
            assert left(world) == slot

    holds("connection", story)


def test_a_program_ends_when_the_machine_of_its_operator_hangs() -> None:
    """The link stands for minutes."""

    async def story(world: World) -> None:
        await begun(world, 1, 1, 2)
        id = world.nodes["w1"].machine.tasks.running()[0].task_id
        async with running(world, "m1", id) as (_, _, output):
            await output.receive()
            world.pause("m1")
            await trio.sleep(15)
            assert left(world) == 1
            world.resume("m1")
            await trio.sleep(1)
        await world.converge(60)

    holds("operator hangs", story)


def test_without_a_leader_a_program_runs_all_the_same() -> None:
    """That is when one wants to look inside."""

    async def story(world: World) -> None:
        await begun(world, 3, 0, 3)
        alone = leader_of(world)
        others = [name for name in ("m1", "m2", "m3") if name != alone]
        for name in others:
            await world.stop(name)
        node_id = world.nodes[alone].node_id
        tasks = world.running()[node_id]
        assert node_id and tasks
        for id in sorted(tasks):
            await repeats(world, alone, id)
        for name in others:
            world.start(name)
        await world.converge(90, stays_s=1)

    holds("leaderless", story)


def test_a_worker_reaches_its_own_tasks_alone() -> None:
    """A stolen worker would else command the whole cluster."""

    async def story(world: World) -> None:
        await begun(world, 1, 2, 4)
        running_there = world.running()
        (own, *_), (other, *_) = (
            sorted(running_there[world.nodes["w1"].node_id]),
            sorted(running_there[world.nodes["w2"].node_id]),
        )
        await repeats(world, "w1", own)
        await repeats(world, "w1", "web")
        with pytest.raises(SwarmError, match="only managers reach those of other nodes") as refused:
            await repeats(world, "w1", other)
        assert refused.value.code is ErrorCode.NOT_FOUND

    holds("own", story)


def test_who_ran_what_where_is_an_event() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 1, 2)
        by = next(name for name in ("m1", "m2", "m3") if name != leader_of(world))
        await repeats(world, by, "web.2")
        await trio.sleep(1)
        async with world.stream("m1", FollowEvents(after_index=0)) as items:
            events = [event for event in (await items.receive()).events if event.action == "exec"]
        assert [(event.subject, event.name, event.by, event.text) for event in events] == [("task", "web.2", by, "cat")]

    holds("noted", story)
