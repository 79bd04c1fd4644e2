"""Tests for `swarm network`: the requests it sends and the output it prints."""

from __future__ import annotations

import json
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands import networks
from swarm.commands.common.context import Context
from swarm.model.objects import Network
from swarm.wire.messages.networks import (
    CreateNetwork,
    CreateNetworkResult,
    InspectNetwork,
    ListNetworks,
    NetworkDetails,
    NetworkNode,
    NetworkService,
    NetworkView,
    RemoveNetworks,
)

BACKEND = Network("backend", 1, "10.64.0.0/16", {"a": "b"})
MANY = tuple(f"10.64.1.{last}" for last in range(2, 12))


@frozen
class Daemon(Context):
    """A fake daemon with one network."""

    asked: list[Any] = field(factory=list)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        self.asked.append(request)
        match request:
            case CreateNetwork():
                return CreateNetworkResult(BACKEND, ("a subnet of others",))
            case ListNetworks():
                return (NetworkView(BACKEND, ("db", "web"), "encrypted"),)
            case InspectNetwork():
                services = (NetworkService("db", ("sql",), MANY), NetworkService("web"))
                return NetworkDetails(BACKEND, services, (NetworkNode("w1", "10.64.1.0/24", 10),))
        return (BACKEND,)


def test_create_prints_name_to_stdout_and_warnings_to_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("")
    networks.create(daemon, "backend", ["10.8.0.0/16"], ["a=b"])
    networks.create(daemon, "backend", [], [], ["encrypted"])
    networks.create(daemon, "backend", ["fd00::/64", "10.8.0.0/16"], [], has_ipv6=True)
    encrypted = CreateNetwork("backend", is_encrypted=True)
    both = CreateNetwork("backend", "10.8.0.0/16", has_ipv6=True, subnet_ipv6="fd00::/64")
    assert daemon.asked == [CreateNetwork("backend", "10.8.0.0/16", {"a": "b"}), encrypted, both]
    assert capsys.readouterr() == ("backend\n" * 3, "warning: a subnet of others\n" * 3)


@pytest.mark.parametrize(
    ("subnets", "label", "option"),
    [
        ([""], "a=b", "encrypted"),
        (["fd00::/64", "fd00:1::/64"], "a=b", "encrypted"),
        ([], "=b", "encrypted"),
        ([], "a=b", "mtu=1400"),
    ],
)
def test_invalid_create_arguments_send_no_request(subnets: list[str], label: str, option: str) -> None:
    daemon = Daemon("")
    with pytest.raises(SystemExit) as end:
        networks.create(daemon, "backend", subnets, [label], [option])
    assert end.value.code == 2 and not daemon.asked


def test_networks_are_listed_with_their_services(capsys: pytest.CaptureFixture[str]) -> None:
    networks.list_networks(Daemon(""), True, 60.0)
    header, row = capsys.readouterr().out.splitlines()
    assert header.split() == ["NAME", "SUBNET", "CREATED", "ENCRYPTION", "SERVICES"]
    assert row.split()[:2] == ["backend", "10.64.0.0/16"] and row.split()[-3:] == ["encrypted", "db,", "web"]


def test_network_inspect_shows_service_addresses_and_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    networks.inspect(Daemon(""), ["backend"])
    out = capsys.readouterr().out
    assert "db, also sql: 10.64.1.2, " in out and "10.64.1.9 and 2 more" in out
    assert "web: no task runs" in out and "w1: 10.64.1.0/24, 10 tasks" in out
    networks.inspect(Daemon("", format="json"), ["backend"])
    (shown,) = json.loads(capsys.readouterr().out)
    assert shown["services"][0]["addresses"] == list(MANY)


def test_a_network_shows_its_ipv6_addresses(capsys: pytest.CaptureFixture[str]) -> None:
    network = evolve(BACKEND, subnet_ipv6="fd00::/64")
    service = NetworkService("db", (), ("10.64.1.2",), "10.64.0.9", ("fd00::1:2",), "fd00::9")
    node = NetworkNode("w1", "10.64.1.0/24", 1, "fd00::1:0/112")

    class Six(Daemon):
        def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
            return (
                NetworkDetails(network, (service,), (node,))
                if isinstance(request, InspectNetwork)
                else (NetworkView(network),)
            )

    networks.inspect(Six(""), ["backend"])
    networks.list_networks(Six(""), True, 60.0)
    out = capsys.readouterr().out
    assert "db at 10.64.0.9 and fd00::9: 10.64.1.2" in out and "w1: 10.64.1.0/24, fd00::1:0/112, 1 task" in out
    assert "10.64.0.0/16, fd00::/64 " in out


def test_multiple_networks_are_removed_in_one_request(capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("")
    networks.remove(daemon, ["backend", "front"])
    assert daemon.asked == [RemoveNetworks(("backend", "front"))]
    assert capsys.readouterr().out == "backend\n"
