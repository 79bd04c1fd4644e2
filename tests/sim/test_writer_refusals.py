"""Tests that a database gets no second server through Docker's API, a deployer's login or the autoscaler."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.model.specs import (
    Autoscale,
    ContainerSpec,
    MetricKind,
    Mount,
    Replicated,
    ScaleMetric,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.users import UserRole
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from tests.actors.engine_api.clients import docker
from tests.actors.engine_api.users.laptops import log_in


async def boot(world: World) -> None:
    hooks = EngineHooks()
    world.executors = make_sharing_executors(world, hooks)
    world.on_machine = SimVolumes(world, hooks, world.entropy).attach_disk
    await world.boot(1, 0)


def build_body(name: str) -> dict[str, Any]:
    mount = {"Type": "volume", "Source": "shop_data", "Target": "/data"}
    return {"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": "postgres:17", "Mounts": [mount]}}}


@pytest.mark.parametrize("is_deployer", [False, True])
def test_docker_client_cannot_scale_or_duplicate_a_database(is_deployer: bool) -> None:
    async def story(world: World) -> None:
        await boot(world)
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        async with anna.docker() if is_deployer else docker(world, "m1") as client:
            await client.post("/services/create", build_body("shop_db"))
            await trio.sleep(20)
            shown = await client.get("/services/shop_db")
            scaled = shown["Spec"] | {"Mode": {"Replicated": {"Replicas": 2}}}
            update = f"/services/shop_db/update?version={shown['Version']['Index']}"
            for path, body in ((update, scaled), ("/services/create", build_body("shop_pg"))):
                _, text = await client.refusal("POST", path, body)
                assert "holds a PostgreSQL database" in text and "writers=many" in text
        async with (await log_in(world, "bob", UserRole.DEPLOYER, "bank")).docker() as client:
            status, text = await client.refusal("POST", "/services/create", build_body("bank_db"))
            assert status == 403 and "PostgreSQL" not in text, text
        assert len(world.checkers.store.tasks()) == 1

    assert run_world("1", story).violations == []


@pytest.mark.parametrize(("image", "replicas"), [("postgres:17", 1), ("web:1", 2)])
def test_autoscaler_adds_replicas_except_to_a_database(image: str, replicas: int) -> None:
    async def story(world: World) -> None:
        world.cores = lambda workload: 1.0
        await boot(world)
        task = TaskSpec(ContainerSpec(image, mounts=(Mount("/data", "data"),)))
        rules = Autoscale(1, 2, (ScaleMetric(MetricKind.CPU, 50),))
        await world.ask("m1", CreateService(ServiceSpec("busy", task, Replicated(1), autoscale=rules)))
        await trio.sleep(180)
        assert [service.spec.mode for service in world.checkers.store.services()] == [Replicated(replicas)]

    assert run_world("1", story).violations == []
