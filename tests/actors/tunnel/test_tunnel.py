"""Encrypted tunnels between machines, with real devices: they are made, replace their keys, and end."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from swarm.actors.tunnel.messages import LeaveTunnels, Wanted
from swarm.model.addresses.subnets import NetworkPlace
from swarm.runtime import open_scope
from tests.actors.tunnel.boxes import Box, all_reached, boxes, cluster, until
from tests.actors.tunnel.load import rotate_under_load
from tests.executors.docker.machines import run

pytestmark = pytest.mark.needs("wireguard")


@pytest.fixture
def three() -> Iterator[list[Box]]:
    with boxes(3) as made:
        yield made


async def test_all_keys_are_replaced_under_load_and_no_datagram_is_lost(three: list[Box]) -> None:
    result = await rotate_under_load(three, 6_000, rate=150)
    assert result.rotations >= 3 and (result.lost, result.plain) == (0, 0)


async def test_tunnels_end_with_a_node_and_are_made_again_when_they_were_deleted(three: list[Box]) -> None:
    async with open_scope("test") as scope, cluster(scope, three) as managers:
        await until(lambda: all_reached(three), "all nodes reach each other")
        device = next(iter(await three[0].devices.inspect()))
        three[0].ip("link", "delete", device)
        three[0].underlay.want("mesh", Wanted(three[0].number, ports=frozenset({4790})))  # has it look at once
        await until(lambda: device in three[0].ip("link"), "the device is there again")
        await until(lambda: all_reached(three), "all nodes reach each other again")

        await until(lambda: three[0].ip("route").count(f"dev {device} proto") == 2, "the device is in use again")
        found = [route for route in three[0].ip("route").splitlines() if "10.127" in route]
        address = next(line.split()[1] for line in three[0].ip("addr").splitlines() if "inet 10.127" in line)
        for route in found:
            three[0].ip("route", "delete", *route.split())
        three[0].ip("addr", "delete", address, "dev", device)
        three[0].underlay.want("mesh", Wanted(three[0].number, ports=frozenset({4791})))
        await until(lambda: address in three[0].ip("addr"), "its address is there again")
        await until(lambda: set(found) <= {*three[0].ip("route").splitlines()}, "the routes are there again")

        gone = managers.boxes.pop()
        managers.ring()
        left = managers.boxes
        await until(lambda: not any(node.underlay.is_reached(gone.id) for node in left), "the removed node is off")
        for node in left:
            peers = [key for device in (await node.devices.inspect()).values() for key in device.peers]
            assert len(peers) == 1 and gone.store.keys[0].public not in peers

        assert gone.tunnel is not None
        await gone.tunnel.ask(LeaveTunnels(), timeout_s=20)
        assert await gone.devices.inspect() == {}
        assert "10.127" not in gone.ip("route") and not await gone.links.has_table("inet", "swarm-tunnel")


async def test_a_network_stays_unencrypted_while_a_firewall_drops_what_comes_out_of_the_tunnel(
    three: list[Box],
) -> None:
    """As after an upgrade, on a machine whose own rules know only the address of each node."""
    strict = three[0]
    rules = "type filter hook input priority 0; policy drop; ip saddr 198.18.0.0/16 accept"
    run(*strict.inside, "nft", f"table inet own {{ chain input {{ {rules}; }}; }}")
    async with open_scope("test") as scope, cluster(scope, three):
        await until(lambda: all_reached(three[1:]), "the others reach each other")
        await until(lambda: bool(strict.underlay.wanted), "the strict one works too")
        place = NetworkPlace("db", 7, "10.64.0.0/16", "10.64.2.0/24", "10.64.2.1")
        there, hosts = three[1].underlay.connection(place, {strict.id: strict.host})
        assert (hosts, there.plain) == ({strict.host}, ())
        run(*strict.inside, "nft", "add rule inet own input iifname swarm-wg0 accept")
        run(*strict.inside, "nft", "add rule inet own input iifname swarm-wg1 accept")
        await until(lambda: all_reached(three), "all reach each other")


async def test_a_rule_for_ufw_is_set(three: list[Box]) -> None:
    for node in three:
        run(*node.inside, "iptables", "-P", "INPUT", "DROP")
        run(*node.inside, "iptables", "-A", "INPUT", "-s", "198.18.0.0/16", "-j", "ACCEPT")
    async with open_scope("test") as scope, cluster(scope, three):
        await until(lambda: all_reached(three), "all nodes reach each other")
