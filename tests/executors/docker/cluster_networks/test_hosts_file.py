"""Tests the hosts file that the node writes for a container, and the choice of the addresses in it."""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import Workload
from swarm.executors.docker.cluster_networks.config import build_network_config, find_reachable_address, rank_networks
from swarm.executors.docker.cluster_networks.hosts_file import build_hosts_file, choose_free_address, needs_hosts_file
from swarm.executors.docker.config import build_container_config
from swarm.executors.docker.confinement import find_privileged_settings
from swarm.model.access.privileges import Privilege
from swarm.model.addresses.subnets import NodeNetwork, format_bridge_name
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import Confinement, ContainerSpec, Mount, Port, Route, ServiceSpec, TaskSpec
from swarm.model.states import MountType, PublishMode

FRONT = NodeNetwork("front", 1, "10.64.0.0/16", "10.64.1.0/29", "10.64.1.1")
BACK = NodeNetwork("back", 2, "10.65.0.0/16", "10.65.1.0/29", "10.65.1.1")
DUAL = evolve(FRONT, subnet_ipv6="fd00::/64", range_ipv6="fd00::1:0/112", gateway_ipv6="fd00::1:1")
PLAIN = ContainerSpec("x")
PORTS = (Port(80, 8080, mode=PublishMode.INGRESS),)


def build_workload(*networks: NodeNetwork, **settings: Any) -> Workload:
    ids = TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n")
    return Workload(*ids, "here", ServiceSpec("web", TaskSpec(PLAIN), **settings), networks=networks)


@pytest.mark.parametrize(
    ("workload", "spec", "expected"),
    [
        (build_workload(FRONT, BACK, ports=PORTS), PLAIN, True),
        (build_workload(FRONT, BACK, routes=(Route("shop.test", 80, hidden_port=61000),)), PLAIN, True),
        (build_workload(DUAL, ports=PORTS), PLAIN, True),
        (build_workload(FRONT, BACK, ports=(Port(80, 8080, mode=PublishMode.HOST),)), PLAIN, False),
        (build_workload(FRONT, ports=PORTS), PLAIN, False),
        (build_workload(FRONT, BACK), PLAIN, False),
        (build_workload(FRONT, BACK, ports=PORTS), evolve(PLAIN, hosts=("host:host-gateway",)), False),
        (build_workload(DUAL, ports=PORTS), evolve(PLAIN, mounts=(Mount("/etc//hosts", "/a", MountType.BIND),)), False),
    ],
)
def test_which_containers_need_a_hosts_file(workload: Workload, spec: ContainerSpec, expected: bool) -> None:
    assert needs_hosts_file(workload, spec) == expected


@given(st.dictionaries(st.integers(1, 30), st.booleans(), min_size=1), st.randoms())
def test_hostname_resolves_first_to_the_address_of_the_mesh(is_internal: dict[int, bool], random: Any) -> None:
    networks = [evolve(FRONT, number=number, is_internal=flag) for number, flag in is_internal.items()]
    addresses = {format_bridge_name(number): f"10.{number}.1.6" for number in is_internal}
    hosts = build_hosts_file(PLAIN, "a" * 64, [addresses[name] for name in rank_networks(addresses, networks)])
    first = next(line.split()[0] for line in hosts.splitlines() if line.split()[1:] == ["a" * 12])
    listed = {name: {"IPAddress": addresses[name]} for name in random.sample(list(addresses), len(addresses))}
    assert find_reachable_address({"NetworkSettings": {"Networks": listed}}, networks) == first
    assert is_internal[int(first.split(".")[1])] == all(is_internal.values())


def test_hosts_file_has_the_entries_that_the_engine_would_write() -> None:
    spec = evolve(PLAIN, hostname="web.shop.test", hosts=("db:fd00::7", "192.0.2.1 cache"))
    lines = build_hosts_file(spec, "a" * 64, ["10.64.1.6"]).splitlines()
    assert lines[:2] == ["127.0.0.1\tlocalhost", "::1\tlocalhost ip6-localhost ip6-loopback"]
    assert lines[-3:] == ["fd00::7\tdb", "192.0.2.1\tcache", "10.64.1.6\tweb.shop.test web"]
    assert build_hosts_file(evolve(PLAIN, sysctls={"net.ipv6.conf.all.disable_ipv6": "1"})) == "127.0.0.1\tlocalhost\n"


def inspect_network(network: NodeNetwork, used: Iterable[int] = ()) -> dict[str, Any]:
    return {
        "IPAM": {"Config": build_network_config(network, NodeId("n"), 1400)["ipam"]["Config"][::-1]},
        "Containers": {str(number): {"IPv4Address": f"10.64.1.{number}/16"} for number in used},
    }


@given(st.sets(st.integers(2, 6)), st.sets(st.integers(2, 6)), st.binary(min_size=32, max_size=32))
def test_free_address_is_found_if_there_is_one(used: set[int], excluded: set[int], id: bytes) -> None:
    free = {f"10.64.1.{number}" for number in set(range(2, 7)) - used - excluded}
    chosen = choose_free_address(inspect_network(DUAL, used), {f"10.64.1.{number}" for number in excluded}, id.hex())
    assert chosen in (free or {""})


def test_nodes_on_one_engine_do_not_all_choose_the_same_address() -> None:
    found = inspect_network(evolve(FRONT, range="10.64.1.0/24"))
    ids = [sha256(bytes(number)).hexdigest() for number in range(20)]
    assert len({choose_free_address(found, (), id) for id in ids}) > 15


@pytest.mark.parametrize("read_only", [False, True])
def test_confined_task_may_mount_only_its_own_hosts_file(read_only: bool) -> None:
    workload = build_workload(FRONT, BACK, confinement=Confinement("shop"))

    def list_privileges(hosts_file: str) -> list[Privilege]:
        spec = evolve(PLAIN, read_only=read_only)
        config: Any = build_container_config(workload, spec, "swarm-1", "/state/resolv.conf", hosts_file)
        assert f"{hosts_file}:/etc/hosts:{'ro' if read_only else 'rw'},z" in config["HostConfig"]["Binds"]
        return [found for _, found in find_privileged_settings(workload, config, "/state/resolv.conf", "/state/hosts")]

    assert list_privileges("/state/hosts") == []
    assert list_privileges("/etc/shadow") == [Privilege.BINDS]
