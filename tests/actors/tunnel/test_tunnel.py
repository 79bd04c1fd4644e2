"""Tests the setup, repair and teardown of encrypted tunnels between hosts, with real devices."""

from __future__ import annotations

import shutil
from collections.abc import Iterator

import pytest

from swarm.actors.tunnel.messages import LeaveTunnels, TunnelRequirements
from swarm.model.addresses.subnets import NodeNetwork
from swarm.runtime import open_scope
from tests.actors.tunnel.boxes import Box, boxes, cluster, is_fully_connected, wait_for_condition
from tests.lab.host import run

pytestmark = pytest.mark.needs("wireguard")


@pytest.fixture
def three() -> Iterator[list[Box]]:
    with boxes(3) as made:
        yield made


async def test_tunnels_do_not_need_the_sysctl_program(monkeypatch: pytest.MonkeyPatch) -> None:
    which = shutil.which
    monkeypatch.setattr(shutil, "which", lambda tool, **options: None if tool == "sysctl" else which(tool, **options))
    with boxes(2) as two:
        async with open_scope("test") as scope, cluster(scope, two):
            await wait_for_condition(lambda: is_fully_connected(two), "the nodes reach each other")
            device = next(iter(await two[0].devices.inspect()))
            assert run(*two[0].inside, "cat", f"/proc/sys/net/ipv4/conf/{device}/rp_filter") == "2\n"


async def test_tunnels_are_repaired_after_deletion_and_removed_with_node(three: list[Box]) -> None:
    async with open_scope("test") as scope, cluster(scope, three) as managers:
        await wait_for_condition(lambda: is_fully_connected(three), "all nodes reach each other")
        device = next(iter(await three[0].devices.inspect()))
        three[0].ip("link", "delete", device)
        three[0].underlay.set_requirements(
            "mesh", TunnelRequirements(three[0].number, ports=frozenset({4790}))
        )  # triggers an immediate check
        await wait_for_condition(lambda: device in three[0].ip("link"), "the device is there again")
        await wait_for_condition(lambda: is_fully_connected(three), "all nodes reach each other again")

        await wait_for_condition(
            lambda: three[0].ip("route").count(f"dev {device} proto") == 2, "the device is in use again"
        )
        found = [route for route in three[0].ip("route").splitlines() if "10.127" in route]
        address = next(line.split()[1] for line in three[0].ip("addr").splitlines() if "inet 10.127" in line)
        for route in found:
            three[0].ip("route", "delete", *route.split())
        three[0].ip("addr", "delete", address, "dev", device)
        three[0].underlay.set_requirements("mesh", TunnelRequirements(three[0].number, ports=frozenset({4791})))
        await wait_for_condition(lambda: address in three[0].ip("addr"), "its address is there again")
        await wait_for_condition(
            lambda: set(found) <= {*three[0].ip("route").splitlines()}, "the routes are there again"
        )

        gone = managers.boxes.pop()
        managers.ring()
        left = managers.boxes
        await wait_for_condition(
            lambda: not any(node.underlay.has_working_tunnel(gone.id) for node in left), "the removed node is off"
        )
        for node in left:
            peers = [key for device in (await node.devices.inspect()).values() for key in device.peers]
            assert len(peers) == 1 and gone.store.keys[0].public not in peers

        assert gone.tunnel is not None
        await gone.tunnel.ask(LeaveTunnels(), timeout_s=20)
        assert await gone.devices.inspect() == {}
        assert "10.127" not in gone.ip("route") and not await gone.links.has_table("inet", "swarm-tunnel")


async def test_network_stays_unencrypted_while_firewall_drops_tunnel_traffic(
    three: list[Box],
) -> None:
    """This happens after an upgrade, on a host whose own firewall rules only allow the nodes' host addresses."""
    strict = three[0]
    rules = "type filter hook input priority 0; policy drop; ip saddr 198.18.0.0/16 accept"
    run(*strict.inside, "nft", f"table inet own {{ chain input {{ {rules}; }}; }}")
    async with open_scope("test") as scope, cluster(scope, three):
        await wait_for_condition(lambda: is_fully_connected(three[1:]), "the others reach each other")
        await wait_for_condition(lambda: bool(strict.underlay.wanted), "the strict one works too")
        place = NodeNetwork("db", 7, "10.64.0.0/16", "10.64.2.0/24", "10.64.2.1")
        there, hosts = three[1].underlay.plan_connection(place, {strict.id: strict.host})
        assert (hosts, there.plain) == ({strict.host}, ())
        run(*strict.inside, "nft", "add rule inet own input iifname swarm-wg0 accept")
        run(*strict.inside, "nft", "add rule inet own input iifname swarm-wg1 accept")
        await wait_for_condition(lambda: is_fully_connected(three), "all reach each other")


async def test_tunnels_connect_despite_ufw_style_drop_policy(three: list[Box]) -> None:
    for node in three:
        run(*node.inside, "iptables", "-P", "INPUT", "DROP")
        run(*node.inside, "iptables", "-A", "INPUT", "-s", "198.18.0.0/16", "-j", "ACCEPT")
    async with open_scope("test") as scope, cluster(scope, three):
        await wait_for_condition(lambda: is_fully_connected(three), "all nodes reach each other")


async def test_tunnels_stay_if_the_requirements_arrive_during_a_check(monkeypatch: pytest.MonkeyPatch) -> None:
    """A restarted daemon begins its first check without requirements."""
    with boxes(2) as two:
        async with open_scope("test") as scope, cluster(scope, two) as managers:
            await wait_for_condition(lambda: is_fully_connected(two), "the nodes reach each other")
            underlay, inspect, seen = two[0].underlay, two[0].devices.inspect, []
            managers.boxes.clear()
            underlay.is_complete, requirements = False, underlay.wanted.pop("networks")

            async def inspect_slowly():
                seen.append(await inspect())
                if len(seen) == 3:  # The first two may belong to a check that had already begun.
                    underlay.set_requirements("networks", requirements)
                    underlay.mark_complete()
                underlay.on_want()
                return seen[-1]

            monkeypatch.setattr(two[0].devices, "inspect", inspect_slowly)
            underlay.on_want()
            await wait_for_condition(lambda: len(seen) >= 5, "further checks have run")
            assert all(seen), "the device was removed"
