"""Tests the `/metrics` output of the nodes of a simulated cluster."""

from __future__ import annotations

import re
from pathlib import Path

import trio

from swarm.actors.web.metrics import IDLE_TIMEOUT_S
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from tests.actors.web.clients import get
from tests.manual.metrics import list_metrics

ROOT = Path(__file__).parents[3]
OPENMETRICS = ("Accept", "application/openmetrics-text; version=1.0.0")


async def scrape(world: World, node: str) -> dict[str, float]:
    """Scrape a node and return the value of each sample, keyed by its name and labels."""
    got = await get(world, node, "/metrics", OPENMETRICS)
    assert got.status == 200 and got.headers["content-type"].startswith("application/openmetrics-text")
    lines = got.body.decode().splitlines()
    assert lines[-1] == "# EOF"
    samples = [line.rpartition(" ") for line in lines if not line.startswith("#")]
    assert len({name for name, _, _ in samples}) == len(samples), "a sample comes once"
    return {name: float(value) for name, _, value in samples}


def test_leader_reports_cluster_metrics_and_each_node_its_own() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=1)
        await world.ask("m1", CreateService(ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))), Replicated(5))))
        await world.converge(within_s=60)
        leader = world.leader
        assert leader is not None
        counted = await scrape(world, leader.name)
        assert counted['swarm_tasks{service="web",state="running"}'] == 5
        assert counted['swarm_service_tasks_running{service="web"}'] == 5
        assert counted['swarm_nodes{state="ready"}'] == 4
        assert counted["swarm_dispatcher_sessions"] == 4
        assert counted['swarm_planner_plans_total{planner="scheduler"}'] > 0
        assert counted["swarm_raft_commit_duration_seconds_count"] > 0
        every = [counted, *[await scrape(world, name) for name in world.nodes if name != leader.name]]
        assert sum(each["swarm_node_tasks_running"] for each in every) == 5
        assert [each.get("swarm_raft_has_leader") for each in every] == [1, 1, 1, None]
        assert sum("swarm_dispatcher_sessions" in each for each in every) == 1
        assert not any(re.search(r"task/\w", name) for each in every for name in each), "no series for each task"
        reporters = {metric.series: metric.reporter for metric in list_metrics()}
        for samples, expected in ((counted, {"node", "manager", "leader"}), (every[-1], {"node"})):
            series = {
                re.sub(r'\{le="[^"]*"\}|="[^"]*"', "", it) for it in samples if not it.endswith(("_sum", "_count"))
            }
            assert {reporters[it] for it in series} == expected, "the manual has the real names and labels"

    assert run_world("metrics", story).violations == []


def test_cluster_metrics_move_to_new_leader() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=0)
        await world.converge(within_s=60)
        for _ in range(2):
            leader = world.leader
            assert leader is not None
            assert (await scrape(world, leader.name))['swarm_nodes{state="ready"}'] == 3
            await world.stop(leader.name)
            world.start(leader.name)
            await leader.ready.wait()
            await world.converge(within_s=60)
            assert "swarm_store_objects" not in await scrape(world, leader.name)

    assert run_world("new leader", story).violations == []


def test_metrics_are_not_collected_without_scrapes() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        actor = world.nodes["m1"].find_actor("node/metrics")
        assert not actor._is_measuring_loop_delay and actor._watched_manager is None
        await scrape(world, "m1")
        assert actor._is_measuring_loop_delay and actor._watched_manager is not None
        await trio.sleep(IDLE_TIMEOUT_S + 1)
        assert not actor._is_measuring_loop_delay and actor._watched_manager is None
        assert (await scrape(world, "m1"))['swarm_nodes{state="ready"}'] == 1

    assert run_world("idle", story).violations == []


def test_manual_documents_every_metric_family() -> None:
    source = "".join(path.read_text() for path in (ROOT / "swarm/actors/web").glob("*families.py"))
    names = set(re.findall(r'"(swarm_[a-z_]+)"', source)) - {"swarm_node"}
    page = (ROOT / "docs/reference/conditions.md").read_text()
    assert names and names <= set(re.findall(r"`(swarm_[a-z_]+?)(?:_total|_bucket)?[`{]", page))
