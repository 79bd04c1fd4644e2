"""Tests that a slow runtime or daemon is not taken for a dead one, in scripted scenarios."""

from __future__ import annotations

import pytest
import trio

from swarm.testing.world import World
from tests.sim.scenario_helpers import assert_no_violations, boot_with_web_service


@pytest.mark.parametrize("restarts_daemon", [False, True])
def test_single_node_keeps_its_tasks_while_its_runtime_stalls(restarts_daemon: bool) -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 0, 2)
        running = world.get_running_task_ids()
        (before,) = world.checkers.store.nodes()
        world.nodes["m1"].machine.tasks.stalled_until = trio.current_time() + 200
        if restarts_daemon:
            await world.crash("m1")
            world.start("m1")
        await trio.sleep(190)
        (node,) = world.checkers.store.nodes()
        assert node.description.stalled == node.description.executors == ("process",)
        assert node.description.resources == before.description.resources
        await trio.sleep(10)
        await world.converge(60)
        assert world.get_running_task_ids() == running

    assert_no_violations("stall", story)


def test_single_node_keeps_its_tasks_if_a_request_fails_during_a_stall() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 0, 2)
        running, host = world.get_running_task_ids(), world.nodes["m1"].machine.tasks
        for _ in range(60):  # A request that waits for the end of one stall fails in the next.
            host.stalled_until = trio.current_time() + 2
            await trio.sleep(1)
        await world.converge(60)
        assert world.get_running_task_ids() == running

    assert_no_violations("stall", story)


def test_single_node_keeps_its_tasks_while_its_daemon_is_frozen() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 0, 2)
        running = world.get_running_task_ids()
        world.pause("m1")
        await trio.sleep(120)
        world.resume("m1")
        await trio.sleep(30)
        await world.converge(60)
        assert world.get_running_task_ids() == running

    assert_no_violations("frozen", story)


def test_tasks_leave_a_stalled_runtime_and_their_predecessors_stop_when_it_returns() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 4)
        stalled, other = world.nodes["w1"].machine.tasks, world.nodes["m1"].machine.tasks
        stalled.stalled_until = trio.current_time() + 120
        await trio.sleep(110)
        assert (len(stalled.list_running()), len(other.list_running())) == (2, 4)
        await trio.sleep(10)
        await world.converge(60)
        assert (len(stalled.list_running()), len(other.list_running())) == (0, 4)

    assert_no_violations("stalled worker", story)
