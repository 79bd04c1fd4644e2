"""Tests that an inspected task container shows the cluster's networks, not the engine's bridges, to every role."""

from __future__ import annotations

import pytest
import trio

from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, json_response
from swarm.model.addresses.subnets import format_bridge_name
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.users import UserRole
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.networks import CreateNetwork
from tests.actors.engine_api.users.laptops import log_in
from tests.actors.engine_api.users.test_rebuild import CONTAINER, Engine, open_engine


def test_container_that_is_inspected_by_task_name_shows_cluster_networks(monkeypatch: pytest.MonkeyPatch) -> None:
    bridges: list[str] = []

    async def answer(engine: Engine, request: HttpRequest) -> HandlerResult:
        if request.path != f"/containers/{CONTAINER}/json":
            return HttpRejection(404, "no such container")
        return json_response({"NetworkSettings": {"Networks": {name: {"NetworkID": "local"} for name in bridges}}})

    async def story(world: World) -> None:
        async with open_engine(monkeypatch):
            await world.boot(managers=1, workers=0)
            network = (await world.ask("m1", CreateNetwork("shop_back"))).network
            bridges.append(format_bridge_name(network.number))
            await world.ask("m1", CreateService(ServiceSpec("shop_web", TaskSpec(ContainerSpec("nginx")))))
            for name, role in (("vic", UserRole.VIEWER), ("ada", UserRole.ADMIN)):
                user = await log_in(world, name, role)
                await trio.sleep(1)
                async with user.docker() as docker:
                    expected = {"shop_back": {"NetworkID": (await docker.get("/networks/shop_back"))["Id"]}}
                    container = await docker.get("/containers/shop_web.1/json")
                assert container["NetworkSettings"]["Networks"] == expected, name

    monkeypatch.setattr(Engine, "answer", answer)
    assert run_world("networks", story).violations == []
