"""Tests nodes and their runtimes in scripted scenarios: mass reconnects, leaving, permanent loss, and runtime failures."""

from __future__ import annotations

import pytest
import trio

from swarm.executors.base import Workload
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import Availability
from swarm.runtime.errors import SwarmError
from swarm.testing.executor import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, ListNodes, RemoveNode
from tests.sim.scenario_helpers import (
    assert_linearizable,
    assert_no_violations,
    boot_with_web_service,
    change_node,
    find_live_manager,
    get_leader_name,
    is_updated,
    make_web_spec,
    retry_until_done,
    update_web_service,
)


def test_tasks_survive_mass_reconnect_with_leader_crash() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 30, 60)
        running = world.get_running_task_ids()
        for number in range(1, 31):
            assert world.network.cut(f"w{number}")
        await world.crash(get_leader_name(world))
        await trio.sleep(5)
        for node in world.nodes.values():
            if not node.is_up:
                world.start(node.name)
        await world.converge(120)
        assert world.get_running_task_ids() == running, "none was away for so long that its tasks were replaced"

    assert_linearizable("stampede", story)


def test_tasks_survive_a_hundred_workers_reconnecting_at_once() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 100, 100)
        running = world.get_running_task_ids()
        for number in range(1, 101):
            assert world.network.cut(f"w{number}")
        await world.converge(120)
        assert world.get_running_task_ids() == running, "none was away for so long that its tasks were replaced"

    assert_no_violations("hundred", story)


def test_node_keeps_working_after_a_failed_leave() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 2)
        await world.crash("m1")
        with pytest.raises(SwarmError, match="could not notify a manager"):
            await world.leave("w1")
        world.start("m1")
        await world.nodes["m1"].ready.wait()
        await update_web_service(world, make_web_spec(8))
        await world.converge(120)
        assert world.nodes["w1"].machine.tasks.list_running()

    assert_no_violations("could not leave", story)


def test_node_leaves_despite_long_stop_grace_period() -> None:
    """Regression test: a database with a stop grace period of several minutes kept its node from ever leaving the cluster."""

    async def story(world: World) -> None:
        world.script = lambda workload: TaskScript(stop_s=None)
        await world.boot(1, 1)
        task = TaskSpec(ProcessSpec(("database",), stop_grace_s=180.0))
        await world.ask("m1", CreateService(ServiceSpec("database", task, Replicated(2))))
        await world.converge(60, stays_s=1)
        await world.leave("w1")
        assert trio.current_time() > 180
        assert not world.nodes["w1"].machine.tasks.list_running()

    assert_no_violations("slow to stop", story)


def test_runtime_failures_only_delay_an_update_and_a_drain() -> None:
    async def story(world: World) -> None:
        ways = (
            TaskScript(temporary_errors=3),
            TaskScript(prepare_error="no such program"),
            TaskScript(start_error="the port is taken"),
            TaskScript(runs_s=0.5, exit_code=1),
            TaskScript(prepare_s=10, start_s=10),
            TaskScript(stop_s=None),
        )
        failing, taken = True, set[int]()

        def script(workload: Workload) -> TaskScript:
            way = len(taken) if len(taken) < len(ways) else world.entropy.integer(0, 2 * len(ways))
            if not failing or way >= len(ways):
                return TaskScript()
            taken.add(way)
            return ways[way]

        world.script = script
        await world.boot(3, 3)
        await world.ask("m1", CreateService(make_web_spec(12)))
        await trio.sleep(20)
        await update_web_service(world, make_web_spec(12, "two"))
        await change_node(world, "w1", availability=Availability.DRAIN)
        await world.crash(get_leader_name(world))
        await trio.sleep(30)
        failing = False
        for node in world.nodes.values():
            if not node.is_up:
                world.start(node.name)
        await update_web_service(world, make_web_spec(12, "three"))
        await world.converge(120)
        assert len(taken) == len(ways)
        assert is_updated(world) and not world.nodes["w1"].machine.tasks.list_running()

    assert_linearizable("runtimes fail", story)


def test_new_machine_can_reuse_the_name_of_a_lost_one() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 3, 6)
        lost = world.nodes["w1"].node_id
        await world.crash("w1", power=True)
        await retry_until_done(world, lambda: world.ask(find_live_manager(world), RemoveNode(lost, force=True)))
        world.replace("w1")
        world.start("w1")
        await world.nodes["w1"].ready.wait()
        await world.converge(120)
        assert world.nodes["w1"].node_id != lost
        assert lost not in {node.id for node in world.checkers.store.nodes()}

    assert_no_violations("replaced", story)


def test_lost_nodes_can_be_removed_concurrently() -> None:
    """Each removal changes the list of denied nodes, and the request carries no version that its sender could reread
    and retry with.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 4, 1)
        lost = ("w1", "w2", "w3")
        for name in lost:
            await world.crash(name)
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            for name in lost:
                nursery.start_soon(world.ask, "m1", RemoveNode(name))
        assert {view.node.description.hostname for view in await world.ask("m1", ListNodes())} == {"m1", "w4"}

    assert_no_violations("many lost", story)
