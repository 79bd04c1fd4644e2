"""Stories with a plot about nodes and their runtimes: back all at once, leaving, lost for good, failing."""

from __future__ import annotations

import pytest
import trio

from swarm.executors.base import Workload
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import Availability
from swarm.runtime.errors import SwarmError
from swarm.testing.executor import Script
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, ListNodes, RemoveNode
from tests.sim.scenario_helpers import (
    begun,
    change,
    change_node,
    holds,
    holds_for_clients,
    is_updated,
    leader_of,
    manager_of,
    spec_of,
    until_done,
)


def test_many_workers_come_back_at_once() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 30, 60)
        running = world.running()
        for number in range(1, 31):
            assert world.network.cut(f"w{number}")
        await world.crash(leader_of(world))
        await trio.sleep(5)
        for node in world.nodes.values():
            if not node.is_up:
                world.start(node.name)
        await world.converge(120)
        assert world.running() == running, "none was away for so long that its tasks were replaced"

    holds_for_clients("stampede", story)


def test_a_hundred_workers_come_back_at_once() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 100, 100)
        running = world.running()
        for number in range(1, 101):
            assert world.network.cut(f"w{number}")
        await world.converge(120)
        assert world.running() == running, "none was away for so long that its tasks were replaced"

    holds("hundred", story)


def test_a_node_that_could_not_leave_goes_on_as_before() -> None:
    async def story(world: World) -> None:
        await begun(world, 1, 1, 2)
        await world.crash("m1")
        with pytest.raises(SwarmError, match="could not notify a manager"):
            await world.leave("w1")
        world.start("m1")
        await world.nodes["m1"].ready.wait()
        await change(world, spec_of(8))
        await world.converge(120)
        assert world.nodes["w1"].machine.tasks.running()

    holds("could not leave", story)


def test_a_node_leaves_however_long_its_tasks_may_take_to_stop() -> None:
    """A database with a stop grace period of minutes kept its node in the cluster for good."""

    async def story(world: World) -> None:
        world.script = lambda workload: Script(stop_s=None)
        await world.boot(1, 1)
        task = TaskSpec(ProcessSpec(("database",), stop_grace_s=180.0))
        await world.ask("m1", CreateService(ServiceSpec("database", task, Replicated(2))))
        await world.converge(60, stays_s=1)
        await world.leave("w1")
        assert trio.current_time() > 180
        assert not world.nodes["w1"].machine.tasks.running()

    holds("slow to stop", story)


def test_runtimes_that_fail_in_every_way_delay_an_update_and_a_drain_and_no_more() -> None:
    async def story(world: World) -> None:
        ways = (
            Script(temporary_errors=3),
            Script(prepare_error="no such program"),
            Script(start_error="the port is taken"),
            Script(runs_s=0.5, exit_code=1),
            Script(prepare_s=10, start_s=10),
            Script(stop_s=None),
        )
        failing, taken = True, set[int]()

        def script(workload: Workload) -> Script:
            way = len(taken) if len(taken) < len(ways) else world.entropy.integer(0, 2 * len(ways))
            if not failing or way >= len(ways):
                return Script()
            taken.add(way)
            return ways[way]

        world.script = script
        await world.boot(3, 3)
        await world.ask("m1", CreateService(spec_of(12)))
        await trio.sleep(20)
        await change(world, spec_of(12, "two"))
        await change_node(world, "w1", availability=Availability.DRAIN)
        await world.crash(leader_of(world))
        await trio.sleep(30)
        failing = False
        for node in world.nodes.values():
            if not node.is_up:
                world.start(node.name)
        await change(world, spec_of(12, "three"))
        await world.converge(120)
        assert len(taken) == len(ways)
        assert is_updated(world) and not world.nodes["w1"].machine.tasks.running()

    holds_for_clients("runtimes fail", story)


def test_a_machine_is_lost_for_good_and_another_takes_its_name() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 3, 6)
        lost = world.nodes["w1"].node_id
        await world.crash("w1", power=True)
        await until_done(world, lambda: world.ask(manager_of(world), RemoveNode(lost, force=True)))
        world.replace("w1")
        world.start("w1")
        await world.nodes["w1"].ready.wait()
        await world.converge(120)
        assert world.nodes["w1"].node_id != lost
        assert lost not in {node.id for node in world.checkers.store.nodes()}

    holds("replaced", story)


def test_lost_machines_are_removed_all_at_once() -> None:
    """Each removal changes the list of the refused; a request names no version that its author could read anew."""

    async def story(world: World) -> None:
        await begun(world, 1, 4, 1)
        lost = ("w1", "w2", "w3")
        for name in lost:
            await world.crash(name)
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            for name in lost:
                nursery.start_soon(world.ask, "m1", RemoveNode(name))
        assert {view.node.description.hostname for view in await world.ask("m1", ListNodes())} == {"m1", "w4"}

    holds("many lost", story)
