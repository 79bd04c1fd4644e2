"""Standalone containers attached to cluster networks with `docker run --network NAME`."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import unquote_plus

import pytest
import trio
from attrs import evolve

from swarm.actors.engine_api.container_networks import ContainerNetworkHandlers, substitute_bridges
from swarm.docker_api.bridges import Bridge, translate_event
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response
from tests.actors.engine_api.engines import (
    FakeEngine,
    make_cluster_handler,
    make_networks_handler,
    open_fake_engine,
    request,
)
from tests.http.client import connect_to_handler

BACK = {"Name": "back", "Id": "n" * 25, "Scope": "swarm"}
FAR = {**BACK, "Name": "far", "Id": "f" * 25}
BRIDGE = {
    "Name": "swarm-7",
    "Id": "b" * 64,
    "IPAM": {"Config": [{"Gateway": "10.64.3.1"}]},
    "Labels": {"swarm.network.name": "back", "swarm.network.number": "7"},
}
CLUSTER = {"/networks/back": BACK, f"/networks/{BACK['Id']}": BACK, "/networks/far": FAR, "/networks": [BACK, FAR]}


def make_create_body(network: str, **host: Any) -> dict[str, Any]:
    """Return a container creation body as the Docker CLI sends it."""
    return {
        "Image": "x",
        "HostConfig": {"NetworkMode": network, **host},
        "NetworkingConfig": {"EndpointsConfig": {network: {"Aliases": ["a"]}}},
    }


@pytest.mark.parametrize("name", ["back", BACK["Id"]])
async def test_container_gets_the_bridge_and_dns_server_of_the_network(name: str) -> None:
    got: list[Any] = []

    async def create(asked: HttpRequest) -> HandlerResult:
        body = await asked.body.read()
        assert isinstance(body, bytes)
        got.append(json.loads(body))
        return json_response({"Id": "c"}, 201)

    fake = FakeEngine({"/containers/create": create, "/networks": make_networks_handler(BRIDGE)})
    async with (
        open_fake_engine(fake) as engine,
        connect_to_handler(ContainerNetworkHandlers(make_cluster_handler(CLUSTER), engine).create_container) as client,
    ):
        assert (
            await client.ask("POST", "/containers/create", json.dumps(make_create_body(name)).encode())
        ).status == 201
    assert got == [make_create_body("swarm-7", Dns=["10.64.3.1"])]


async def test_a_network_without_a_task_on_this_node_is_refused(nursery: trio.Nursery) -> None:
    async with open_fake_engine(FakeEngine({"/networks": []})) as engine:
        asked = request("POST", "/containers/create", json.dumps(make_create_body("far")).encode())
        answer = await ContainerNetworkHandlers(make_cluster_handler(CLUSTER), engine).create_container(asked)
    assert isinstance(answer, HttpRejection) and answer.status == 409


def test_other_networks_and_dns_servers_are_preserved() -> None:
    config = make_create_body("own", Dns=["1.1.1.1"])
    config["NetworkingConfig"]["EndpointsConfig"]["back"] = None
    found = substitute_bridges(config, {"back": Bridge("swarm-7", "back", "n", "10.64.3.1")})
    assert found["HostConfig"] == {"NetworkMode": "own", "Dns": ["1.1.1.1"]}
    assert found["NetworkingConfig"]["EndpointsConfig"] == {"own": {"Aliases": ["a"]}, "swarm-7": None}


async def test_container_waits_for_a_newly_created_network(autojump_clock: Any) -> None:
    present: list[dict[str, Any]] = []

    async def networks(asked: HttpRequest) -> HandlerResult:
        if trio.current_time() > 2:
            present[:] = [BRIDGE]
        return json_response(present)

    async def create(asked: HttpRequest) -> HandlerResult:
        return json_response({"Id": "c"}, 201)

    cluster = make_cluster_handler({**CLUSTER, "/networks/back": {**BACK, "Attachable": True}})
    async with (
        open_fake_engine(FakeEngine({"/containers/create": create, "/networks": networks})) as engine,
        connect_to_handler(ContainerNetworkHandlers(cluster, engine).create_container) as client,
    ):
        assert (
            await client.ask("POST", "/containers/create", json.dumps(make_create_body("back")).encode())
        ).status == 201
    assert 2 < trio.current_time() < 3


# --- what clients see --------------------------------------------------------------------------------------------------
def make_container_json(network: str, id: str) -> dict[str, Any]:
    """Return a container as it appears in list and inspect responses."""
    endpoints = {network: {"NetworkID": id, "IPAddress": "10.64.3.2"}, "own": {"NetworkID": "o"}}
    return {"Id": "c", "HostConfig": {"NetworkMode": network}, "NetworkSettings": {"Ports": {}, "Networks": endpoints}}


OF_ENGINE, OF_CLUSTER = make_container_json("swarm-7", BRIDGE["Id"]), make_container_json("back", BACK["Id"])
LONE = {"Id": "d", "HostConfig": {"NetworkMode": "default"}, "NetworkSettings": {"Networks": {"bridge": None}}}


@pytest.mark.parametrize("is_manager", [True, False])
async def test_containers_show_the_cluster_networks_name_and_id(is_manager: bool) -> None:
    """Docker Compose replaces a container that is not on the network that it expects."""
    answers = {
        "/networks": make_networks_handler(BRIDGE),
        "/containers/json": [OF_ENGINE, LONE],
        "/containers/c/json": OF_ENGINE,
        "/system/df": {"LayersSize": 1, "Containers": [OF_ENGINE]},
    }
    expected = OF_CLUSTER if is_manager else make_container_json("back", BRIDGE["Id"])
    async with open_fake_engine(FakeEngine(answers)) as engine:
        attached = ContainerNetworkHandlers(make_cluster_handler(CLUSTER if is_manager else {}), engine)
        for path, handler, wanted in (
            ("/containers/json", attached.list_containers, [expected, LONE]),
            ("/containers/c/json", attached.inspect_container, expected),
            ("/system/df", attached.get_disk_usage, {"LayersSize": 1, "Containers": [expected]}),
        ):
            answer = await handler(request("GET", path))
            assert isinstance(answer, Response) and isinstance(answer.body, bytes) and json.loads(answer.body) == wanted
        missing = await attached.inspect_container(request("GET", "/containers/x/json"))
        assert isinstance(missing, Response) and missing.status == 404


async def test_containers_are_listed_while_the_cluster_has_no_leader(autojump_clock: Any) -> None:
    asked_before: list[HttpRequest] = []

    async def networks(asked: HttpRequest) -> HandlerResult:
        asked_before.append(asked)
        if len(asked_before) > 1:
            await trio.sleep(5)
            return HttpRejection(503, "no leader")
        return json_response([BACK])

    answers = {"/networks": make_networks_handler(BRIDGE), "/containers/json": [OF_ENGINE]}
    async with open_fake_engine(FakeEngine(answers)) as engine:
        attached = ContainerNetworkHandlers(make_cluster_handler({"/networks": networks}), engine)
        for _ in range(2):
            answer = await attached.list_containers(request("GET", "/containers/json"))
            assert (
                isinstance(answer, Response)
                and isinstance(answer.body, bytes)
                and json.loads(answer.body) == [OF_CLUSTER]
            )
    assert trio.current_time() <= 1


@pytest.mark.parametrize("who", ["back", "BACK", BACK["Id"], BACK["Id"][:12], "swarm-7", "own"])
async def test_network_filter_is_extended_with_the_bridge_name(who: str) -> None:
    got: list[Any] = []

    async def containers(asked: HttpRequest) -> HandlerResult:
        got.append((asked.get_query_value("all"), json.loads(unquote_plus(asked.get_query_value("filters")))))
        return json_response([])

    async with open_fake_engine(
        FakeEngine({"/networks": make_networks_handler(BRIDGE), "/containers/json": containers})
    ) as engine:
        asked = evolve(
            request("GET", "/containers/json"), query={"all": ("1",), "filters": (json.dumps({"network": [who]}),)}
        )
        await ContainerNetworkHandlers(make_cluster_handler(CLUSTER), engine).list_containers(asked)
    assert got == [("1", {"network": {who: True} | ({} if who == "own" else {"swarm-7": True})})]


def test_network_events_use_the_cluster_networks_name() -> None:
    bridges = {"swarm-7": Bridge("swarm-7", "back", "n", "")}
    event = {
        "Type": "network",
        "Action": "connect",
        "Actor": {"ID": "b", "Attributes": {"name": "swarm-7", "container": "c"}},
    }
    actor = {"ID": "n", "Attributes": {"name": "back", "container": "c", "type": "overlay"}}
    assert translate_event(event, bridges) == {**event, "Actor": actor}
    for other in ({**event, "Type": "container"}, {"Type": "network"}, {}):
        assert translate_event(other, bridges) == other
