"""Tests published ports: after every change and fault, each machine's packet tables route to the right tasks.

The checkers compare the tables with the stored tasks whenever a scenario waits for the cluster to converge.
"""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.executors.base import Exit
from swarm.plan.published_ports.elements import DROP_VERDICT, NftMap
from swarm.testing.faults import draw_faults, heal
from swarm.testing.sim.containers import SimulatedContainerController, simulated_containers
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveService
from tests.sim.plants.mesh import make_published_spec
from tests.sim.scenario_helpers import assert_no_violations, update_web_service


async def boot(world: World, managers: int, workers: int) -> None:
    world.executors = simulated_containers
    await world.boot(managers, workers)


def get_port_verdict(world: World, node: str, port: int = 8080) -> str:
    return world.nodes[node].machine.plane.content.get((NftMap.PORTS, f"tcp . {port}"), "refused")


def test_every_node_routes_to_all_tasks_through_update_scale_and_removal() -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 2)
        web = (await world.ask("m1", CreateService(make_published_spec(6)))).service
        await world.ask("m1", CreateService(evolve(make_published_spec(2, port=0), name="db")))
        await world.converge(60, stays_s=1)
        assert {get_port_verdict(world, name) for name in world.nodes} == {"goto pick-6"}
        assert get_port_verdict(world, "w1", 30000) == "goto pick-2"
        await update_web_service(world, make_published_spec(3, "newer", port=8081))
        await world.converge(60, stays_s=1)
        assert {get_port_verdict(world, name, 8081) for name in world.nodes} == {"goto pick-3"}
        await world.ask("m1", RemoveService(web.id))
        await world.converge(60, stays_s=1)

    assert_no_violations("ports", story)


def test_task_leaves_all_packet_tables_before_its_stop_signal(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World) -> None:
        signalled: list[str] = []
        shutdown = SimulatedContainerController.shutdown

        async def checked(controller: SimulatedContainerController) -> Exit:
            machine, id = controller._machine, controller._workload.task_id
            if machine.tasks[id].is_running:
                signalled.append(id)
                found = {get_port_verdict(world, name) for name in world.nodes}
                assert found == {DROP_VERDICT}, "connections wait for the next task"
            return await shutdown(controller)

        monkeypatch.setattr(SimulatedContainerController, "shutdown", checked)
        await boot(world, 3, 2)
        spec = make_published_spec(1)
        await world.ask("m1", CreateService(spec))
        await world.converge(60, stays_s=1)
        await update_web_service(world, make_published_spec(1, "newer"))
        await world.converge(60, stays_s=1)
        assert len(signalled) == 1

    assert_no_violations("ports-farewell", story)


@pytest.mark.parametrize("seed", ["1", "2"])
def test_packet_tables_converge_on_all_nodes_after_faults(seed: str) -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 3)
        await world.ask("m1", CreateService(make_published_spec(7)))
        await world.converge(60, stays_s=1)
        with trio.move_on_after(60):
            await draw_faults(world)
        await heal(world)
        await world.converge(240)
        assert all(get_port_verdict(world, name) == "goto pick-7" for name in world.nodes)

    assert_no_violations(f"ports-faults {seed}", story)
