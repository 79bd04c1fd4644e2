"""Tests the faults that are drawn from a seed, and what `heal` repairs after them."""

from __future__ import annotations

import trio

from swarm.model.specs import Global, ProcessSpec, ServiceSpec, TaskSpec
from swarm.testing.faults import cut_connections, draw_faults, heal, remove_lost_node
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService


def test_scenario_can_supply_its_own_faults() -> None:
    struck: list[float] = []

    async def strike(world: World) -> None:
        struck.append(trio.current_time())

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        with trio.move_on_after(120):
            await draw_faults(world, {"cut": cut_connections, "strike": strike})

    outcome = run_world("own faults", story)
    assert outcome.violations == []
    assert outcome.faults.keys() == {"cut", "strike"}
    assert outcome.faults["strike"] == len(struck)


def test_heal_rejoins_a_machine_whose_node_was_removed() -> None:
    """This must work even if nobody has learned that the removal took effect."""

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=2)
        lost = world.nodes["w1"].node_id
        await world.crash("w1", power=True)
        await remove_lost_node(world, lost)
        world.start("w1")
        await heal(world)
        await world.converge(within_s=60)
        assert world.nodes["w1"].node_id not in {"", lost}

    assert run_world("removed", story).violations == []


def test_heal_removes_a_node_record_without_a_machine() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        lost = world.nodes["w1"].node_id
        await world.crash("w1", power=True)
        world.replace("w1")
        await heal(world)
        await world.converge(within_s=60)
        assert lost not in {node.id for node in world.checkers.store.nodes()}

    assert run_world("forgotten", story).violations == []


def test_convergence_waits_until_managers_know_a_runtime_has_recovered() -> None:
    """A daemon that has never reached its runtime polls it rarely, and the node gets no tasks until the next poll."""

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        node = world.nodes["w1"]
        node.machine.tasks.stop_runtime()
        await world.crash("w1")
        world.start("w1")
        await node.ready.wait()
        await heal(world)
        assert "process has recovered on w1" in world.find_problem()
        await world.converge(within_s=60)
        await world.ask("m1", CreateService(ServiceSpec("all", TaskSpec(ProcessSpec(("work",))), Global())))
        await trio.sleep(10)
        assert node.machine.tasks.list_running()

    assert run_world("runtime", story).violations == []
