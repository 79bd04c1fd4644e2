"""Tests the choice of the address that a host advertises."""

from __future__ import annotations

import pytest

from swarm.ports.network import machine_net
from swarm.ports.network.machine_net import detect_outward_address


def test_own_address_is_kept_and_loopback_or_named_peers_are_ignored() -> None:
    found = detect_outward_address("", ())
    assert detect_outward_address(found, ()) == found
    assert detect_outward_address("", ("127.0.0.1:4242", "manager.example:4242", "[::1]:4242", ":0", "")) == found


def test_host_keeps_its_address_while_network_is_not_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a daemon that starts early would advertise 127.0.0.1 or the container bridge's address to its workers."""
    monkeypatch.setattr(machine_net, "_iter_route_source", lambda host: iter(()))
    monkeypatch.setattr(machine_net, "_iter_interface_addresses", lambda: iter(("127.0.0.1", "172.17.0.1")))
    assert detect_outward_address("10.0.0.1", ("10.0.0.2:4242",)) == "10.0.0.1"
    assert detect_outward_address("", ()) == "172.17.0.1"


def test_moved_host_uses_source_address_toward_managers(monkeypatch: pytest.MonkeyPatch) -> None:
    """The route to the host's former address goes through a different network than the route to the managers."""
    towards = {"10.0.0.1": "192.168.1.1", "10.1.0.2": "10.1.0.1", "10.1.0.1": "10.1.0.1"}
    monkeypatch.setattr(machine_net, "_iter_route_source", lambda host: iter([towards.get(host, "192.168.1.1")]))
    assert detect_outward_address("10.0.0.1", ("10.1.0.2:4242",)) == "10.1.0.1"
    assert detect_outward_address("10.1.0.1", ("10.0.0.2:4242",)) == "10.1.0.1", "the machine has it still"
    assert detect_outward_address("10.0.0.1", ()) == "192.168.1.1"
