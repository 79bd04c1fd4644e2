"""Tests exec processes that operators run in tasks: from every manager, on every node, under any leader."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from swarm.executors.exec import ExecSpec
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet
from swarm.testing.world import World
from swarm.wire.messages.events import FollowEvents
from swarm.wire.messages.exec import ExecInput, ExecOutput, RunExec
from tests.sim.exec_client import Keyboard, get_keyboard
from tests.sim.scenario_helpers import assert_no_violations, boot_with_web_service, get_leader_name

CAT = ExecSpec(("cat",), has_input=True)


@asynccontextmanager
async def run_cat(world: World, name: str, who: str) -> AsyncIterator[tuple[Keyboard, str, Inlet[ExecOutput]]]:
    """Run an exec process that echoes its input."""
    keyboard = get_keyboard(world)
    session = f"{name}-{who}-{trio.current_time()}"
    async with world.stream(name, RunExec(who, CAT, session), to="exec") as output:
        yield keyboard, session, output


async def assert_exec_echoes(world: World, name: str, who: str) -> None:
    """Assert that input and output make the round trip, and that the exit code is returned."""
    async with run_cat(world, name, who) as (keyboard, session, output):
        assert await output.receive() == ExecOutput()
        await keyboard.type(session, ExecInput(b"hello"))
        assert await output.receive() == ExecOutput(b"hello")
        await keyboard.type(session, ExecInput(signal="SIGINT", rows=3, columns=4))
        assert [(await output.receive()).data for _ in range(2)] == [b"3x4", b"SIGINT"]
        await keyboard.type(session, ExecInput(b"exit 7"))
        assert await output.receive() == ExecOutput(exit_code=7)


def count_exited_processes(world: World) -> int:
    """Return the number of exec processes that have exited."""
    return sum(what == "left" for node in world.nodes.values() for _, what, _ in node.machine.tasks.history)


def test_exec_works_in_every_task_from_every_manager_under_any_leader() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 4, 7)
        for turn in range(2):
            for name in ("m1", "m2", "m3"):
                for slot in range(1, 8):
                    await assert_exec_echoes(world, name, f"web.{slot}")
                await assert_exec_echoes(world, name, "web")
            if not turn:
                name = get_leader_name(world)
                await world.stop(name)
                await trio.sleep(10)
                world.start(name)
                await world.converge(60, stays_s=1)
        assert count_exited_processes(world) == 2 * 3 * 8

    assert_no_violations("programs", story)


def test_exec_process_exits_when_its_connection_closes() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 3, 6)
        for slot in range(1, 7):
            async with run_cat(world, "m1", f"web.{slot}") as (_, _, output):
                await output.receive()
            await trio.sleep(1)
            assert count_exited_processes(world) == slot

    assert_no_violations("connection", story)


def test_exec_process_exits_when_the_operator_node_hangs() -> None:
    """The link itself stays open for minutes."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 2)
        id = world.nodes["w1"].machine.tasks.list_running()[0].task_id
        async with run_cat(world, "m1", id) as (_, _, output):
            await output.receive()
            world.pause("m1")
            await trio.sleep(15)
            assert count_exited_processes(world) == 1
            world.resume("m1")
            await trio.sleep(1)
        await world.converge(60)

    assert_no_violations("operator hangs", story)


def test_exec_works_without_a_leader() -> None:
    """An outage is exactly when an operator wants to look inside a task."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 0, 3)
        alone = get_leader_name(world)
        others = [name for name in ("m1", "m2", "m3") if name != alone]
        for name in others:
            await world.stop(name)
        node_id = world.nodes[alone].node_id
        tasks = world.get_running_task_ids()[node_id]
        assert node_id and tasks
        for id in sorted(tasks):
            await assert_exec_echoes(world, alone, id)
        for name in others:
            world.start(name)
        await world.converge(90, stays_s=1)

    assert_no_violations("leaderless", story)


def test_worker_can_exec_only_in_its_own_tasks() -> None:
    """Otherwise a compromised worker could control the whole cluster."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 2, 4)
        running_there = world.get_running_task_ids()
        (own, *_), (other, *_) = (
            sorted(running_there[world.nodes["w1"].node_id]),
            sorted(running_there[world.nodes["w2"].node_id]),
        )
        await assert_exec_echoes(world, "w1", own)
        await assert_exec_echoes(world, "w1", "web")
        with pytest.raises(SwarmError, match="to reach tasks on other nodes") as refused:
            await assert_exec_echoes(world, "w1", other)
        assert refused.value.code is ErrorCode.NOT_FOUND

    assert_no_violations("own", story)


def test_exec_emits_an_event_with_author_task_and_command() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 2)
        by = next(name for name in ("m1", "m2", "m3") if name != get_leader_name(world))
        await assert_exec_echoes(world, by, "web.2")
        await trio.sleep(1)
        async with world.stream("m1", FollowEvents(after_index=0)) as items:
            events = [event for event in (await items.receive()).events if event.action == "exec"]
        assert [(event.subject, event.name, event.by, event.text) for event in events] == [("task", "web.2", by, "cat")]

    assert_no_violations("noted", story)
