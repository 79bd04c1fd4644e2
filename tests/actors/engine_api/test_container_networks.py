"""Containers of `docker run --network NAME` on the cluster's networks."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import unquote_plus

import pytest
import trio
from attrs import evolve

from swarm.actors.engine_api.container_networks import Attached, on_bridges
from swarm.docker_api.bridges import Bridge, event_of_cluster
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_response
from tests.actors.engine_api.engines import FakeEngine, cluster_of, engine_of, networks_of, request
from tests.http.client import connected

BACK = {"Name": "back", "Id": "n" * 25, "Scope": "swarm"}
FAR = {**BACK, "Name": "far", "Id": "f" * 25}
BRIDGE = {
    "Name": "swarm-7",
    "Id": "b" * 64,
    "IPAM": {"Config": [{"Gateway": "10.64.3.1"}]},
    "Labels": {"swarm.network.name": "back", "swarm.network.number": "7"},
}
CLUSTER = {"/networks/back": BACK, f"/networks/{BACK['Id']}": BACK, "/networks/far": FAR, "/networks": [BACK, FAR]}


def container(network: str, **host: Any) -> dict[str, Any]:
    """As Docker's client asks for it."""
    return {
        "Image": "x",
        "HostConfig": {"NetworkMode": network, **host},
        "NetworkingConfig": {"EndpointsConfig": {network: {"Aliases": ["a"]}}},
    }


@pytest.mark.parametrize("name", ["back", BACK["Id"]])
async def test_a_container_gets_the_bridge_and_the_names_of_the_network(name: str) -> None:
    got: list[Any] = []

    async def create(asked: HttpRequest) -> Answer:
        body = await asked.body.read()
        assert isinstance(body, bytes)
        got.append(json.loads(body))
        return json_response({"Id": "c"}, 201)

    fake = FakeEngine({"/containers/create": create, "/networks": networks_of(BRIDGE)})
    async with engine_of(fake) as engine, connected(Attached(cluster_of(CLUSTER), engine).create_container) as client:
        assert (await client.ask("POST", "/containers/create", json.dumps(container(name)).encode())).status == 201
    assert got == [container("swarm-7", Dns=["10.64.3.1"])]


async def test_a_network_without_a_task_on_this_node_is_refused(nursery: trio.Nursery) -> None:
    async with engine_of(FakeEngine({"/networks": []})) as engine:
        asked = request("POST", "/containers/create", json.dumps(container("far")).encode())
        answer = await Attached(cluster_of(CLUSTER), engine).create_container(asked)
    assert isinstance(answer, Refusal) and answer.status == 409


def test_other_networks_and_servers_stay() -> None:
    config = container("own", Dns=["1.1.1.1"])
    config["NetworkingConfig"]["EndpointsConfig"]["back"] = None
    found = on_bridges(config, {"back": Bridge("swarm-7", "back", "n", "10.64.3.1")})
    assert found["HostConfig"] == {"NetworkMode": "own", "Dns": ["1.1.1.1"]}
    assert found["NetworkingConfig"]["EndpointsConfig"] == {"own": {"Aliases": ["a"]}, "swarm-7": None}


async def test_a_container_waits_for_a_network_that_was_created_just_now(autojump_clock: Any) -> None:
    present: list[dict[str, Any]] = []

    async def networks(asked: HttpRequest) -> Answer:
        if trio.current_time() > 2:
            present[:] = [BRIDGE]
        return json_response(present)

    async def create(asked: HttpRequest) -> Answer:
        return json_response({"Id": "c"}, 201)

    cluster = cluster_of({**CLUSTER, "/networks/back": {**BACK, "Attachable": True}})
    async with (
        engine_of(FakeEngine({"/containers/create": create, "/networks": networks})) as engine,
        connected(Attached(cluster, engine).create_container) as client,
    ):
        assert (await client.ask("POST", "/containers/create", json.dumps(container("back")).encode())).status == 201
    assert 2 < trio.current_time() < 3


# --- what clients see --------------------------------------------------------------------------------------------------
def seen(network: str, id: str) -> dict[str, Any]:
    """A container as lists and inspections have it."""
    endpoints = {network: {"NetworkID": id, "IPAddress": "10.64.3.2"}, "own": {"NetworkID": "o"}}
    return {"Id": "c", "HostConfig": {"NetworkMode": network}, "NetworkSettings": {"Ports": {}, "Networks": endpoints}}


OF_ENGINE, OF_CLUSTER = seen("swarm-7", BRIDGE["Id"]), seen("back", BACK["Id"])
LONE = {"Id": "d", "HostConfig": {"NetworkMode": "default"}, "NetworkSettings": {"Networks": {"bridge": None}}}


@pytest.mark.parametrize("is_manager", [True, False])
async def test_containers_are_on_the_clusters_networks_by_name_and_id(is_manager: bool) -> None:
    """Docker Compose replaces a container that is not on the network that it expects."""
    answers = {
        "/networks": networks_of(BRIDGE),
        "/containers/json": [OF_ENGINE, LONE],
        "/containers/c/json": OF_ENGINE,
        "/system/df": {"LayersSize": 1, "Containers": [OF_ENGINE]},
    }
    expected = OF_CLUSTER if is_manager else seen("back", BRIDGE["Id"])
    async with engine_of(FakeEngine(answers)) as engine:
        attached = Attached(cluster_of(CLUSTER if is_manager else {}), engine)
        for path, handler, wanted in (
            ("/containers/json", attached.containers, [expected, LONE]),
            ("/containers/c/json", attached.container, expected),
            ("/system/df", attached.usage, {"LayersSize": 1, "Containers": [expected]}),
        ):
            answer = await handler(request("GET", path))
            assert isinstance(answer, Response) and isinstance(answer.body, bytes) and json.loads(answer.body) == wanted
        missing = await attached.container(request("GET", "/containers/x/json"))
        assert isinstance(missing, Response) and missing.status == 404


async def test_containers_are_listed_while_the_cluster_has_no_leader(autojump_clock: Any) -> None:
    asked_before: list[HttpRequest] = []

    async def networks(asked: HttpRequest) -> Answer:
        asked_before.append(asked)
        if len(asked_before) > 1:
            await trio.sleep(5)
            return Refusal(503, "no leader")
        return json_response([BACK])

    answers = {"/networks": networks_of(BRIDGE), "/containers/json": [OF_ENGINE]}
    async with engine_of(FakeEngine(answers)) as engine:
        attached = Attached(cluster_of({"/networks": networks}), engine)
        for _ in range(2):
            answer = await attached.containers(request("GET", "/containers/json"))
            assert (
                isinstance(answer, Response)
                and isinstance(answer.body, bytes)
                and json.loads(answer.body) == [OF_CLUSTER]
            )
    assert trio.current_time() <= 1


@pytest.mark.parametrize("who", ["back", "BACK", BACK["Id"], BACK["Id"][:12], "swarm-7", "own"])
async def test_the_engine_gets_the_bridge_of_a_network_in_filters(who: str) -> None:
    got: list[Any] = []

    async def containers(asked: HttpRequest) -> Answer:
        got.append((asked.value("all"), json.loads(unquote_plus(asked.value("filters")))))
        return json_response([])

    async with engine_of(FakeEngine({"/networks": networks_of(BRIDGE), "/containers/json": containers})) as engine:
        asked = evolve(
            request("GET", "/containers/json"), query={"all": ("1",), "filters": (json.dumps({"network": [who]}),)}
        )
        await Attached(cluster_of(CLUSTER), engine).containers(asked)
    assert got == [("1", {"network": {who: True} | ({} if who == "own" else {"swarm-7": True})})]


def test_events_name_the_clusters_network() -> None:
    bridges = {"swarm-7": Bridge("swarm-7", "back", "n", "")}
    event = {
        "Type": "network",
        "Action": "connect",
        "Actor": {"ID": "b", "Attributes": {"name": "swarm-7", "container": "c"}},
    }
    actor = {"ID": "n", "Attributes": {"name": "back", "container": "c", "type": "overlay"}}
    assert event_of_cluster(event, bridges) == {**event, "Actor": actor}
    for other in ({**event, "Type": "container"}, {"Type": "network"}, {}):
        assert event_of_cluster(other, bridges) == other
