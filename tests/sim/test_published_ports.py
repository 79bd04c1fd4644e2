"""Stories about published ports: every machine's packet tables lead to the right tasks after all that happens.

The checkers compare the tables with the stored tasks whenever a story waits for the cluster to converge.
"""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.executors.base import Exit
from swarm.plan.published_ports.elements import DROP, Map
from swarm.testing.faults import draw_faults, heal
from swarm.testing.sim.containers import ContainerController, simulated_containers
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveService
from tests.sim.plants.mesh import published
from tests.sim.scenario_helpers import change, holds


async def boot(world: World, managers: int, workers: int) -> None:
    world.executors = simulated_containers
    await world.boot(managers, workers)


def verdict(world: World, node: str, port: int = 8080) -> str:
    return world.nodes[node].machine.plane.content.get((Map.PORTS, f"tcp . {port}"), "refused")


def test_each_node_leads_to_all_tasks_through_updates_scaling_and_the_end() -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 2)
        web = (await world.ask("m1", CreateService(published(6)))).service
        await world.ask("m1", CreateService(evolve(published(2, port=0), name="db")))
        await world.converge(60, stays_s=1)
        assert {verdict(world, name) for name in world.nodes} == {"goto pick-6"}
        assert verdict(world, "w1", 30000) == "goto pick-2"
        await change(world, published(3, "newer", port=8081))
        await world.converge(60, stays_s=1)
        assert {verdict(world, name, 8081) for name in world.nodes} == {"goto pick-3"}
        await world.ask("m1", RemoveService(web.id))
        await world.converge(60, stays_s=1)

    holds("ports", story)


def test_a_task_has_left_all_tables_before_it_gets_its_stop_signal(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World) -> None:
        signalled: list[str] = []
        shutdown = ContainerController.shutdown

        async def checked(controller: ContainerController) -> Exit:
            machine, id = controller._machine, controller._workload.task_id
            if machine.tasks[id].is_running:
                signalled.append(id)
                found = {verdict(world, name) for name in world.nodes}
                assert found == {DROP}, "connections wait for the next task"
            return await shutdown(controller)

        monkeypatch.setattr(ContainerController, "shutdown", checked)
        await boot(world, 3, 2)
        spec = published(1)
        await world.ask("m1", CreateService(spec))
        await world.converge(60, stays_s=1)
        await change(world, published(1, "newer"))
        await world.converge(60, stays_s=1)
        assert len(signalled) == 1

    holds("ports-farewell", story)


@pytest.mark.parametrize("seed", ["1", "2"])
def test_tables_are_right_everywhere_once_faults_have_ended(seed: str) -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 3)
        await world.ask("m1", CreateService(published(7)))
        await world.converge(60, stays_s=1)
        with trio.move_on_after(60):
            await draw_faults(world)
        await heal(world)
        await world.converge(240)
        assert all(verdict(world, name) == "goto pick-7" for name in world.nodes)

    holds(f"ports-faults {seed}", story)
