"""Tests the choice of the address that a host advertises."""

from __future__ import annotations

import pytest

from swarm.ports.network import machine_net
from swarm.ports.network.machine_net import detect_outward_address


def test_own_address_is_kept_and_loopback_or_named_peers_are_ignored() -> None:
    found = detect_outward_address("", ())
    assert detect_outward_address(found, ()) == found
    assert detect_outward_address("", ("127.0.0.1:4242", "manager.example:4242", "[::1]:4242", ":0", "")) == found


DOCKER = {"lo": "127.0.0.1", "docker0": "172.17.0.1", "swarm-1": "10.64.1.1", "br-0123456789ab": "172.18.0.1"}
V4, V6 = "198.18.0.1", "2001:db8::1"


def fake_host(monkeypatch: pytest.MonkeyPatch, devices: dict[str, str], routes: dict[str, str]) -> None:
    """Give the host these devices besides Docker's. `routes` maps the start of a destination to its source address."""
    interfaces = list((DOCKER | devices).items())
    monkeypatch.setattr(machine_net, "_list_interface_addresses", lambda: interfaces)
    monkeypatch.setattr(machine_net, "has_address", lambda address: address in dict(interfaces).values())
    monkeypatch.setattr(
        machine_net, "_iter_route_source", lambda host: [it for to, it in routes.items() if host.startswith(to)][:1]
    )


def test_host_keeps_its_address_while_network_is_not_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a daemon that starts early would advertise 127.0.0.1 or the container bridge's address to its workers."""
    fake_host(monkeypatch, {}, {})
    assert detect_outward_address("10.0.0.1", ("10.0.0.2:4242",)) == "10.0.0.1"
    assert detect_outward_address("", ()) == "127.0.0.1"


def test_moved_host_uses_source_address_toward_managers(monkeypatch: pytest.MonkeyPatch) -> None:
    """The route to the host's former address goes through a different network than the route to the managers."""
    fake_host(monkeypatch, {"eth0": "192.168.1.1", "eth1": "10.1.0.1"}, {"10.1.": "10.1.0.1", "1": "192.168.1.1"})
    assert detect_outward_address("10.0.0.1", ("10.1.0.2:4242",)) == "10.1.0.1"
    assert detect_outward_address("10.1.0.1", ("10.0.0.2:4242",)) == "10.1.0.1", "the machine has it still"
    assert detect_outward_address("10.0.0.1", ()) == "192.168.1.1"


@pytest.mark.parametrize("previous", ["", "172.17.0.1", "127.0.0.1"])
@pytest.mark.parametrize("routes", [{}, {"2001": V6}, {"2001": V6, "192": "192.0.0.4"}])
def test_ipv6_only_host_advertises_its_ipv6_address(
    monkeypatch: pytest.MonkeyPatch, previous: str, routes: dict[str, str]
) -> None:
    fake_host(monkeypatch, {"metadata": "169.254.9.9", "clat": "192.0.0.4", "eth0": V6}, routes)
    assert detect_outward_address(previous, ()) == V6


def test_dual_stack_host_uses_ipv6_only_if_its_peers_or_its_listener_do(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_host(monkeypatch, {"eth0": V6, "br0": V4}, {"2001": V6})
    assert detect_outward_address("", ()) == V4
    assert detect_outward_address("", ("[2001:db8::2]:4242",)) == V6
    assert detect_outward_address(V4, (), is_ipv6_only=True) == V6
    assert detect_outward_address(V6, ()) == V6


def test_late_ipv4_lease_does_not_move_a_host_to_ipv6(monkeypatch: pytest.MonkeyPatch) -> None:
    fake_host(monkeypatch, {"eth0": V6}, {"2001": V6})
    assert detect_outward_address(V4, (f"{V4}:4242",)) == V4


def test_host_has_only_its_own_addresses() -> None:
    assert machine_net.has_address("127.0.0.1")
    assert not machine_net.has_address("203.0.113.77") and not machine_net.has_address("2001:db8:dead::1")
