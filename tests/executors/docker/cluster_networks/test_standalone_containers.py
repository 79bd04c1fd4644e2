"""Tests the discovery of standalone containers on cluster networks, which runs only when a container is attached."""

from __future__ import annotations

from pathlib import Path

from attrs import evolve

from swarm.actors.dispatcher.permissions import DESCRIPTION_BYTES_MAX
from swarm.executors.docker.cluster_networks.standalone_containers import (
    STANDALONE_CONTAINERS_MAX,
    StandaloneContainerTracker,
)
from swarm.executors.docker.config import LABEL_TASK_ID
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.subnets import compute_node_network
from swarm.model.codec.plain import dumps
from swarm.model.ids import NodeNumber
from swarm.model.objects import Network
from swarm.model.specs import NodeDescription, StandaloneContainer
from swarm.ports.network.devices import NetworkDevice
from tests.executors.docker.fake_engine import FakeEngine

PLACE = compute_node_network(Network("back", 3, "10.64.0.0/16"), NodeNumber(1))
PORT = NetworkDevice("veth1", 1500, True, "swarm-3", frozenset(), kind="veth")


def container(id: str, address: str = "10.64.1.5", **more: object) -> dict[str, object]:
    networks = {
        "swarm-3": {"IPAddress": address, "Aliases": ["db", id[:12], ""]},
        "bridge": {"IPAddress": "172.17.0.2"},
    }
    return {"Id": id, "Name": "/debug", "NetworkSettings": {"Networks": networks}, **more}


async def test_standalone_containers_are_listed_only_when_bridge_ports_change(tmp_path: Path) -> None:
    assert PLACE is not None
    fake = FakeEngine(tmp_path / "socket")
    ours = {"Id": "b" * 64, "Labels": {LABEL_TASK_ID: "t1"}}
    fake.answers = {
        "GET /containers/json": (200, [{"Id": "a" * 64, "Labels": None}, ours]),
        f"GET /containers/{'a' * 64}/json": (200, container("a" * 64)),
    }
    told: list[tuple[StandaloneContainer, ...]] = []
    with fake.running():
        guests = StandaloneContainerTracker(Engine(fake.env))
        guests.changed = lambda: told.append(guests.known)
        await guests.refresh([PLACE], {"other": evolve(PORT, bridge="br0")})
        assert not fake.requests, "nothing is on the network"
        listed = fake.answers["GET /containers/json"]
        fake.answers["GET /containers/json"] = (200, [])  # it is connected before it is listed
        await guests.refresh([PLACE], {"veth1": PORT})
        fake.answers["GET /containers/json"] = listed
        for _ in "abc":
            await guests.refresh([PLACE], {"veth1": PORT})
        assert told == [(StandaloneContainer("a" * 12, "back", ("debug", "a" * 12, "db"), "10.64.1.5"),)]
        assert len(fake.requests) == 3, "the later looks asked nothing"
        await guests.refresh([PLACE], {})
        assert told[1:] == [()] and len(fake.requests) == 3


async def test_discovery_is_retried_after_engine_error_and_result_is_bounded(tmp_path: Path) -> None:
    assert PLACE is not None
    fake = FakeEngine(tmp_path / "socket", answers={"GET /containers/json": (500, {"message": "busy"})})
    with fake.running():
        guests = StandaloneContainerTracker(Engine(fake.env))
        await guests.refresh([PLACE], {"veth1": PORT})
        many = [{"Id": f"{number:064}", "Labels": {}} for number in range(2 * STANDALONE_CONTAINERS_MAX)]
        inspected = {f"GET /containers/{one['Id']}/json": (200, container(str(one["Id"]))) for one in many}
        fake.answers = {"GET /containers/json": (200, many), **inspected}
        await guests.refresh([PLACE], {"veth1": PORT})
        assert len(guests.known) == STANDALONE_CONTAINERS_MAX
        long = container("a" * 64)
        long["NetworkSettings"]["Networks"]["swarm-3"]["Aliases"] = [f"{n}" * 250 for n in range(9)]  # type: ignore[index]
        fake.answers |= dict.fromkeys(inspected, (200, long))
        await guests.refresh([PLACE], {"veth2": evolve(PORT, name="veth2")})
        told = NodeDescription(guests=guests.known)
        assert (
            5 < len(guests.known) < STANDALONE_CONTAINERS_MAX
            and len(dumps(told, NodeDescription)) < DESCRIPTION_BYTES_MAX / 2
        )
