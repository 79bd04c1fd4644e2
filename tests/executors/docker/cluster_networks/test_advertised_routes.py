"""Tests that an IPv6 network does not cost a host the default route that a router has advertised."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
import trio

from swarm.ports.network import router_advertisements
from tests.executors.docker.cluster_networks.test_networks import place
from tests.executors.docker.cluster_networks.test_networks_ipv6 import BACKEND
from tests.lab import chosen_engine
from tests.lab.engines import Machine, create_lan

pytestmark = pytest.mark.needs("own-engine")

SETTING = "net/ipv6/conf/net/accept_ra"
ADVERTISE = """
import socket, struct
out = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
out.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
out.sendto(struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0), ("ff02::1", 0, 0, socket.if_nametoindex("wire")))
"""
"""Sends one router advertisement (RFC 4861, section 4.2)."""


@pytest.fixture
def directory(tmp_path: Path, monkeypatch) -> trio.Path:
    monkeypatch.setattr(router_advertisements, "SYSCTL_DIRECTORY", str(tmp_path))
    return trio.Path(tmp_path)


def has_default_route(host: Machine) -> bool:
    return bool(host.run("ip", "-6", "route", "show", "default"))


async def advertise(router: Machine, host: Machine) -> None:
    router.run("ip", "addr", "add", "fe80::1/64", "dev", "wire", "nodad")
    with trio.fail_after(60):
        while not has_default_route(host):
            router.run(sys.executable, "-c", ADVERTISE)
            await trio.lowlevel.checkpoint()


def probe_engine_enables_forwarding() -> str:
    return "with nftables, the engine does not enable forwarding" if chosen_engine.FIREWALL == "nftables" else ""


@pytest.mark.needs(probe=probe_engine_enables_forwarding)
async def test_advertised_route_survives_an_ipv6_network(directory: trio.Path) -> None:
    with create_lan(1) as (router, (host,)):
        host.start()
        await advertise(router, host)
        await host.executor("n1").connect(place(BACKEND, 1), frozenset())
        assert host.run("sysctl", "-n", "net.ipv6.conf.all.forwarding") == "1\n"
        assert has_default_route(host)
        (file,) = await directory.iterdir()
        host.run("sysctl", f"{SETTING}=1")  # as after a reboot
        host.run("sysctl", "-p", str(file))
        assert host.run("sysctl", "-n", SETTING) == "2\n"


@pytest.mark.parametrize(("protocol", "value"), [("static", "1"), ("ra", "0"), ("ra", "2")])
async def test_route_that_forwarding_does_not_affect_changes_nothing(
    protocol: str, value: str, directory: trio.Path
) -> None:
    with create_lan(1) as (_, (host,)):
        host.run("sysctl", f"{SETTING}={value}")
        host.run("ip", "-6", "route", "add", "default", "via", "fe80::1", "dev", "net", "proto", protocol)
        await router_advertisements.keep_advertised_routes(host.inside)
        assert host.run("sysctl", "-n", SETTING).strip() == value and not any(await directory.iterdir())


async def test_file_that_cannot_be_written_is_only_logged(directory: trio.Path, caplog) -> None:
    await directory.rmdir()
    with create_lan(1) as (router, (host,)):
        await advertise(router, host)
        await router_advertisements.keep_advertised_routes(host.inside)
        assert host.run("sysctl", "-n", SETTING) == "2\n" and "may lose its IPv6 default route" in caplog.text
