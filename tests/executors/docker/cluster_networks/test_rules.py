"""The pure parts of networks between engines, and the machines where there can be none."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.docker.cluster_networks.config import (
    Fit,
    check_routes,
    is_joined,
    judge_fit,
    network_config,
    plain_hosts,
    resolver_text,
    tunnel_source,
)
from swarm.executors.docker.cluster_networks.firewall_exceptions import admissions, admissions_of
from swarm.executors.docker.cluster_networks.networks import Networks
from swarm.executors.docker.config import container_config
from swarm.executors.docker.connection.engine import Engine
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import MountType, NetworkMode
from swarm.ports.network.devices import Device
from swarm.ports.network.links import Devices, IpRoute, consulted_tables, parse_routes
from swarm.ports.network.tools import LinkError

PLACE = NetworkPlace("backend", 7, "10.64.0.0/16", "10.64.3.0/24", "10.64.3.1")
NODE = NodeId("n1")


def made(place: NetworkPlace = PLACE, node: NodeId = NODE, *containers: str) -> dict[str, Any]:
    """The engine's network for that place, as it tells it."""
    config = network_config(place, node, 1430)
    inside = {str(number): {"Name": name} for number, name in enumerate(containers)}
    return {"Name": config["name"], "Labels": config["labels"], "IPAM": config["ipam"], "Containers": inside}


def test_the_engines_network() -> None:
    assert network_config(PLACE, NODE, 1430) == {
        "name": "swarm-7",
        "driver": "bridge",
        "check_duplicate": True,
        "internal": False,
        "options": {"com.docker.network.bridge.name": "swarm-7", "com.docker.network.driver.mtu": "1430"},
        "enable_ipv6": False,
        "ipam": {
            "Driver": "default",
            "Config": [
                {
                    "Subnet": "10.64.0.0/16",
                    "IPRange": "10.64.3.0/24",
                    "Gateway": "10.64.3.1",
                    "AuxiliaryAddresses": {"first": "10.64.3.0", "last": "10.64.3.255"},
                }
            ],
        },
        "labels": {"swarm.network.number": "7", "swarm.network.name": "backend", "swarm.node.id": "n1"},
    }


def test_which_network_of_the_engine_fits() -> None:
    renumbered = evolve(PLACE, range="10.64.9.0/24", gateway="10.64.9.1")
    renamed = evolve(PLACE, name="other")
    assert judge_fit(made(PLACE, NODE, "web"), PLACE, NODE) is Fit.GOOD
    assert judge_fit(made(renumbered), PLACE, NODE) is Fit.OTHER_RANGE
    assert judge_fit(made(renamed), PLACE, NODE) is Fit.WRONG
    assert judge_fit(made(renumbered, NodeId("n2"), "web"), PLACE, NODE) is Fit.GOOD  # another node of this machine
    for other, node in ((renumbered, NODE), (renamed, NodeId("n2"))):
        with pytest.raises(TemporaryError, match="addresses of a former network in swarm-7: db, web"):
            judge_fit(made(other, node, "web", "db"), PLACE, NODE)
    for labels in (None, {}, {"mine": "1"}):
        with pytest.raises(ExecutorError, match="`docker network rm swarm-7`"):
            judge_fit({**made(), "Labels": labels}, PLACE, NODE)


@pytest.mark.parametrize(
    ("to", "device", "is_direct"),
    [
        ("10.0.0.0/8", "eth0", False),
        ("0.0.0.0/1", "tun0", True),
        ("10.65.0.0/16", "eth0", True),
        ("10.64.0.0/16", "swarm-7", True),
        ("10.0.0.0/8", "", False),
    ],
)
def test_routes_that_stay_good(to: str, device: str, is_direct: bool) -> None:
    check_routes(PLACE, [IpRoute(to, device, is_direct)])


def test_routes_that_a_network_would_cut() -> None:
    for route in (
        IpRoute("10.0.0.0/8", "eth0", True),
        IpRoute("10.64.3.9", "eth0", False),
        IpRoute("10.64.8.0/24", "", False),
    ):
        with pytest.raises(ExecutorError, match=r"already has a route to: 10.*; create it with another --subnet"):
            check_routes(PLACE, [route])
    with pytest.raises(TemporaryError, match="on swarm-6, until that network is removed"):
        check_routes(PLACE, [IpRoute("10.64.0.0/16", "swarm-6", True)])


def test_peers_are_the_other_machines() -> None:
    peers = ["192.0.2.1", "192.0.2.2", "::ffff:192.0.2.3", "127.0.0.1"]
    assert plain_hosts(PLACE, peers, {"192.0.2.1"}) == {"192.0.2.2", "192.0.2.3"}
    assert plain_hosts(PLACE, ["FD00::0:5"], ()) == {"fd00::5"}
    with pytest.raises(ExecutorError, match=r"all have IPv4 or all have IPv6 addresses, not 192.0.2.1, fd00::5"):
        plain_hosts(PLACE, ["192.0.2.1", "fd00::5"], ())
    with pytest.raises(ExecutorError, match=r"other nodes' own \(10.64.200.1\)"):
        plain_hosts(PLACE, ["10.64.200.1"], ())
    with pytest.raises(ExecutorError, match=r"'m1.example', which is not an IP address"):
        plain_hosts(PLACE, ["m1.example"], ())


def test_what_a_joined_network_has() -> None:
    bridge = Device("swarm-7", 1430, is_up=True, bridge="", addresses=frozenset({"10.64.3.1"}))
    tunnel = Device("swarm4-7", 1430, is_up=True, bridge="swarm-7", addresses=frozenset())
    assert is_joined({"swarm-7": bridge, "swarm4-7": tunnel}, PLACE)
    assert is_joined({"swarm-7": bridge, "swarm6-7": tunnel}, PLACE)
    assert not is_joined({"swarm-7": bridge}, PLACE)
    assert not is_joined({"swarm4-7": tunnel}, PLACE)
    assert not is_joined({"swarm-7": evolve(bridge, addresses=frozenset()), "swarm4-7": tunnel}, PLACE)
    for broken in (evolve(tunnel, is_up=False), evolve(tunnel, bridge="")):
        assert not is_joined({"swarm-7": bridge, "swarm4-7": broken}, PLACE)


def test_a_containers_resolver_file() -> None:
    other = evolve(PLACE, gateway="10.65.3.1")
    assert resolver_text([PLACE] * 4, ()).count("nameserver") == 3
    assert resolver_text([PLACE, other], ["timeout:2"]).splitlines() == [
        "nameserver 10.64.3.1",
        "nameserver 10.65.3.1",
        "search .",
        "options ndots:0 timeout:2",
    ]


def test_a_container_on_a_network() -> None:
    def host(spec: ContainerSpec) -> Any:
        ids = TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NODE
        workload = Workload(*ids, "here", ServiceSpec("web", TaskSpec(spec)))
        found: Any = container_config(workload, spec, "swarm-7", "/state/resolv.conf")["HostConfig"]
        return found["NetworkMode"], found.get("Binds")

    assert host(ContainerSpec("x")) == ("swarm-7", ["/state/resolv.conf:/etc/resolv.conf:ro,z"])
    own = Mount("/etc/resolv.conf", "/mine", MountType.BIND)
    assert host(ContainerSpec("x", mounts=(own,))) == ("swarm-7", None)
    assert host(ContainerSpec("x", network=NetworkMode.HOST)) == ("host", None)


def test_what_the_commands_tell() -> None:
    found = [
        {"dst": "10.0.0.0/8", "dev": "a"},
        {"dst": "10.0.0.0/8", "dev": "a", "gateway": "192.0.2.1"},
        {"type": "blackhole", "dst": "10.9.8.7"},
        {"dst": "default", "dev": "a"},
        {"dst": "10.0.0.0/8", "dev": "b", "table": "other"},
    ]
    assert parse_routes(["main"], found) == [
        IpRoute("10.0.0.0/8", "a", True),
        IpRoute("10.0.0.0/8", "a", False),
        IpRoute("10.9.8.7/32", "", False),
    ]


def test_which_tables_of_routes_come_first() -> None:
    rules = [
        {"priority": 32766, "src": "all", "table": "main"},
        {"priority": 32767, "src": "all", "table": "default"},
        {"priority": 0, "src": "all", "table": "local"},
        {"priority": 1000, "src": "192.0.2.7", "table": "uplink"},
        {"priority": 5210, "src": "all", "fwmark": "0x80000", "table": "marked"},
        {"priority": 5220, "src": "all", "iif": "eth0", "table": "arrived"},
        {"priority": 5230, "src": "all", "dst": "10.9.0.0", "dstlen": 16, "table": "main"},
        {"priority": 5270, "src": "all", "table": "52"},
        {"priority": 5280, "src": "all", "dst": "10.64.0.0", "dstlen": 16, "table": "vpn"},
        {"priority": 32000, "not": None, "src": "all", "fwmark": "0xca6c", "table": "51820"},
        {"priority": 32768, "src": "all", "table": "late"},
    ]
    assert consulted_tables(rules) == {"52", "vpn", "51820", "main"}


# --- where there can be none --------------------------------------------------------------------------------------------
def networks(tmp_path: Path, links: Devices, host: str = "") -> Networks:
    return Networks(Engine({"DOCKER_HOST": host or f"unix://{tmp_path}/none"}), NODE, str(tmp_path), links)


class Allowed(Devices):
    """As on a machine where this process may do all."""

    def may_change(self) -> bool:
        return True


async def test_who_is_not_root_has_no_networks(
    tmp_path: Path, ordinary_user: Callable[[], AbstractContextManager[None]]
) -> None:
    with ordinary_user():
        assert await networks(tmp_path, Devices()).why_not() == "the node does not run as root"


async def test_machines_without_networks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    there = networks(tmp_path, Allowed(), "tcp://192.0.2.1:2375")
    if not Allowed().why_not("ip", "bridge"):
        assert await there.why_not() == "the Docker Engine may run on another machine"
    monkeypatch.setattr("shutil.which", lambda name, path: None)
    assert await there.why_not() == "ip, bridge is not installed (Debian: apt-get install iproute2)"
    with pytest.raises(LinkError, match="ip is not installed"):
        await Devices().routes()


class Neighbours(Allowed):
    """A machine that remembers that many neighbours."""

    def __init__(self, most: int) -> None:
        super().__init__()
        self.most = most

    async def neighbours_max(self) -> int:
        if not self.most:
            raise LinkError("a container shares its host's table")
        return self.most

    async def set_neighbours_max(self, few: int, many: int, most: int) -> None:
        self.most = most


@pytest.mark.parametrize(("before", "after"), [(1_024, 65_536), (100_000, 100_000), (0, 0)])
async def test_a_machine_with_networks_remembers_enough_neighbours(tmp_path: Path, before: int, after: int) -> None:
    links = Neighbours(before)
    with pytest.raises(TemporaryError):  # there is no engine
        await networks(tmp_path, links).connect(PLACE, frozenset())
    assert links.most == after


def test_a_tunnel_comes_from_the_address_that_others_know() -> None:
    own = {"192.0.2.1", "192.0.2.9", "fd00::5", "127.0.0.1"}
    known = {host: tunnel_source(evolve(PLACE, host=host), ["192.0.2.2"], own) for host in own}
    assert known == {"192.0.2.1": "192.0.2.1", "192.0.2.9": "192.0.2.9", "fd00::5": "", "127.0.0.1": ""}
    assert tunnel_source(evolve(PLACE, host="FD00:0::5"), ["fd00::6"], own) == "fd00::5"
    for host in ("", "203.0.113.5"):  # not known yet; a router's, before this machine
        assert tunnel_source(evolve(PLACE, host=host), [], own) == ""


@pytest.mark.parametrize("is_internal", [True, False])
def test_rules_in_other_firewalls_are_recognised_and_those_of_others_are_not(is_internal: bool) -> None:
    place = evolve(PLACE, is_internal=is_internal, subnet_ipv6="fd12:3456:789a:7::/64")
    rules = [each.packets for family in admissions([place]).values() for each in family]
    assert rules and all(re.fullmatch(admissions_of([1, 7]), rule) for rule in rules)
    assert not any(re.fullmatch(admissions_of([1]), rule) for rule in rules), "another node's network"
    of_engines = (
        "-o swarm-7 -m conntrack --ctstate RELATED,ESTABLISHED",
        "-i swarm-7 ! -o swarm-7",
        "-i swarm-7 -o swarm-7",
    )
    assert not any(re.fullmatch(admissions_of([7]), rule) for rule in ("-i swarm-7", *of_engines))
