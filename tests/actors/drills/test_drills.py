"""`swarm drill` in a simulated cluster: a node freezes and resumes by itself while another manager measures the impact."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.specs import ContainerSpec, Mount, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import Availability
from swarm.plan.drills import DrillReport
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.drills import GetDrill, StartDrill
from tests.sim.scenario_helpers import change_node

STILL_S = 40.0


async def run_drill(world: World, asked: str, name: str) -> DrillReport:
    """Run a drill through the manager `asked` and return the final report, as the CLI receives it."""
    id = await world.ask(asked, StartDrill(world.nodes[name].node_id, STILL_S), to="drills")
    while True:
        await trio.sleep(1)
        try:
            report = await world.ask(asked, GetDrill(id), to="drills")
        except SwarmError as error:
            assert error.code in (ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE, ErrorCode.PRECONDITION), error
            continue
        if report.is_over:
            return report


async def boot_cluster_with_service(world: World) -> None:
    await world.boot(managers=3, workers=2)
    await world.ask("m1", CreateService(ServiceSpec("web", TaskSpec(ProcessSpec(("web",))), mode=Replicated(10))))
    await world.converge(60)


@pytest.mark.parametrize("kind", ["leader", "worker"])
def test_node_freezes_and_resumes(kind: str) -> None:
    async def story(world: World) -> None:
        await boot_cluster_with_service(world)
        assert world.leader is not None
        name = world.leader.name if kind == "leader" else "w1"
        report = await run_drill(world, world.leader.name, name)  # in both cases the request goes to the leader
        assert report.node == name and report.stood_still_s == STILL_S and report.back_s is not None
        assert report.noticed_s is not None and report.noticed_s < STILL_S
        assert (report.leaderless_s > 0.3) is (kind == "leader"), report
        [web] = report.services
        assert web.moved == 2 and web.gap_s == 0 and web.whole_s is not None
        await world.converge(60)

    assert run_world(f"drill {kind}", story).violations == []


def test_drill_is_refused_if_quorum_is_at_risk_a_node_is_down_or_it_is_too_short() -> None:
    async def refused(world: World, name: str, seconds: float = STILL_S) -> str:
        with pytest.raises(SwarmError) as caught:
            await world.ask("m1", StartDrill(world.nodes[name].node_id, seconds, is_tried=True), to="drills")
        return caught.value.text

    async def story(world: World) -> None:
        await world.boot(managers=2, workers=2)
        assert "not a majority" in await refused(world, "m2")
        assert "must last between" in await refused(world, "w1", 1.0)
        assert await world.ask("m1", StartDrill(world.nodes["w1"].node_id, STILL_S, is_tried=True), to="drills") == ""
        await world.crash("w2")
        await trio.sleep(30)
        assert "node w2 is down" in await refused(world, "w1")

    assert run_world("no drill", story).violations == []


def test_drill_that_would_restart_a_service_on_empty_data_is_refused() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(managers=1, workers=2)
        await change_node(world, "m1", availability=Availability.DRAIN)
        await world.ask("m1", CreateService(ServiceSpec("db", TaskSpec(ContainerSpec("db", mounts=(Mount("/d"),))))))
        await world.converge(60)
        (task,) = world.checkers.store.tasks()
        request = StartDrill(task.node_id, STILL_S, is_tried=True)
        with pytest.raises(SwarmError, match=r"would lose data: db.1 starts on w. without .* anonymous volume at /d"):
            await world.ask("m1", request, to="drills")
        assert await world.ask("m1", evolve(request, accepts_data_loss=True), to="drills") == ""

    assert run_world("drill with data", story).violations == []
