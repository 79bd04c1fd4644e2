"""Tests the identification of the container that sent a DNS query, using a scripted engine."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import trio
from attrs import define, field

from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import DnsClient
from swarm.executors.docker.cluster_networks.dns_clients import (
    DNS_CLIENT_CACHE_TTL_S,
    LOOKUP_TIMEOUT_S,
    NEGATIVE_CACHE_TTL_S,
    DnsClientCache,
    forward_dns_to_gateways,
    parse_dns_client,
)
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.subnets import compute_node_network
from swarm.model.ids import NodeNumber
from swarm.model.objects import Network


@define
class ScriptedEngine:
    """A fake engine that has one container, attached to networks 1 and 2, and records the inspect requests it receives."""

    asked: list[str] = field(factory=list)
    address: str = "10.64.7.2"
    delay_s: float = 0.0
    is_silent: bool = False

    async def call(self, function: Callable[[Any], Any], *, is_read: bool) -> Any:
        assert is_read
        await trio.sleep(self.delay_s)
        if self.is_silent:
            raise ExecutorError("the engine does not answer")
        return function(self)

    inspect = Engine.inspect

    def inspect_network(self, name: str) -> Any:
        self.asked.append(name)
        return {"Containers": {"c1": {"IPv4Address": f"{self.address}/16"}, "ep": {"IPv4Address": ""}}}

    def inspect_container(self, id: str) -> Any:
        self.asked.append(id)
        return {
            "NetworkSettings": {"Networks": {"swarm-1": {}, "swarm-2": {}, "bridge": {}, "swarm-x": {}}},
            "HostConfig": {"Dns": ["192.0.2.53"], "DnsSearch": None},
            "Config": {"Labels": {"com.docker.stack.namespace": "shop"}},
        }


KNOWN = DnsClient(frozenset({1, 2}), ("192.0.2.53",), stack="shop")


async def test_container_lookup_is_cached_until_exit_or_expiry(autojump_clock: Any) -> None:
    engine: Any = ScriptedEngine()
    askers = DnsClientCache(engine)
    for _ in range(3):
        assert await askers.find(1, "10.64.7.2") == KNOWN
    assert engine.asked == ["swarm-1", "c1"]
    askers.forget_container("other")
    assert await askers.find(1, "10.64.7.2") == KNOWN and len(engine.asked) == 2
    askers.forget_container("c1")
    assert await askers.find(1, "10.64.7.2") == KNOWN and len(engine.asked) == 4
    await trio.sleep(DNS_CLIENT_CACHE_TTL_S)
    assert await askers.find(1, "10.64.7.2") == KNOWN and len(engine.asked) == 6


@pytest.mark.parametrize("is_silent", [False, True])
async def test_repeated_queries_from_unknown_client_do_not_flood_engine(autojump_clock: Any, is_silent: bool) -> None:
    engine: Any = ScriptedEngine(is_silent=is_silent)
    askers = DnsClientCache(engine)
    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(askers.find, 1, "10.64.8.9")
    assert len(engine.asked) <= 1
    await trio.sleep(NEGATIVE_CACHE_TTL_S)
    assert await askers.find(1, "10.64.8.9") is None


async def test_client_lookup_times_out_when_engine_is_slow(autojump_clock: Any) -> None:
    engine: Any = ScriptedEngine(delay_s=30)
    began = trio.current_time()
    assert await DnsClientCache(engine).find(1, "10.64.7.2") is None
    assert trio.current_time() - began == pytest.approx(LOOKUP_TIMEOUT_S)


async def test_known_client_stays_identified_while_the_engine_stalls(autojump_clock: Any) -> None:
    engine: Any = ScriptedEngine()
    askers = DnsClientCache(engine)
    await askers.find(1, "10.64.7.2")
    engine.delay_s = 3600
    await trio.sleep(DNS_CLIENT_CACHE_TTL_S)
    began = trio.current_time()
    assert [await askers.find(1, "10.64.7.2") for _ in range(10)] == [KNOWN] * 10
    assert trio.current_time() - began == pytest.approx(LOOKUP_TIMEOUT_S), "only the first query waits"


NETWORKS: Any = [compute_node_network(Network(f"n{it}", it, f"10.{it}.0.0/16"), NodeNumber(1)) for it in (1, 2)]


@pytest.mark.parametrize(
    ("dns", "own"), [([], ()), (["192.0.2.9"], ("192.0.2.9",)), (["127.0.0.11"], ()), (["127.0.0.1"], ("127.0.0.1",))]
)
def test_engine_asks_the_gateways_and_they_ask_the_services_servers(dns: list[str], own: tuple[str, ...]) -> None:
    config: Any = {"Labels": {}, "HostConfig": {"NetworkMode": "swarm-1", "Dns": dns, "DnsOptions": ["ndots:2"]}}
    config = forward_dns_to_gateways(config, NETWORKS, ["127.0.0.11", "mistyped", "192.0.2.53"])
    host = config["HostConfig"]
    # After an upgrade is undone, version 0.3 needs the servers behind the gateways.
    assert host["Dns"] == ["10.1.1.1", "10.2.1.1", *(own or ["192.0.2.53"])]
    assert host["DnsOptions"] == ["attempts:2"]
    assert parse_dns_client({"Config": config, "HostConfig": host, "NetworkSettings": {}}).servers == own


@pytest.mark.parametrize("mode", ["container:target", "host", "default"])
def test_container_without_its_own_cluster_network_gets_no_name_servers(mode: str) -> None:
    config = {"Labels": {}, "HostConfig": {"NetworkMode": mode}}
    assert all(forward_dns_to_gateways(config, networks, ["192.0.2.53"]) == config for networks in ([], NETWORKS))
