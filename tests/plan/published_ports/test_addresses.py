"""Tests the nftables content that routes a network's virtual IPs to tasks."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import BACKEND_MARK_BASE
from swarm.plan.published_ports.addresses import build_vip_elements, build_vip_rules
from swarm.plan.published_ports.elements import NftFamily, NftMap

TASKS = [f"10.64.1.{last}" for last in range(2, 9)]

FOUR, SIX = ("10.64.0.1", "10.64.1.2"), ("fd00:64::1", "fd00:64:1::2")


@given(st.dictionaries(st.sampled_from(["10.64.0.1", "10.64.0.2"]), st.lists(st.sampled_from(TASKS), unique=True)))
def test_each_load_balancing_index_routes_to_a_distinct_task(services: dict[str, list[str]]) -> None:
    content = build_vip_elements(services)
    for address, tasks in services.items():
        verdict = content.pop((NftMap.VIPS, address))
        assert verdict == (f"goto vip-{len(tasks)}" if tasks else "drop")
        picked = [
            content.pop((NftMap.MEMBERS, f"{address} . {BACKEND_MARK_BASE + index:#x}")) for index in range(len(tasks))
        ]
        assert picked == tasks
    assert content == {(NftMap.SELVES, f"{task} . {task}"): "" for tasks in services.values() for task in tasks}


def test_only_containers_on_the_network_reach_its_virtual_ips() -> None:
    rules = build_vip_rules("swarm-7", "10.64.0.0/24", ("swarm4-7", "swarm6-7"))
    assert 'iifname "swarm-7" ip daddr vmap @vips' in rules
    assert "arp daddr ip 10.64.0.0/24 drop" in rules and "swarm-mesh" not in rules


def test_each_address_family_contains_only_its_own_addresses() -> None:
    services = {address: [task] for address, task in (FOUR, SIX)}
    for family, address, task in ((NftFamily.IPV4, *FOUR), (NftFamily.IPV6, *SIX)):
        assert build_vip_elements(services, family) == {
            (NftMap.VIPS, address): "goto vip-1",
            (NftMap.MEMBERS, f"{address} . {BACKEND_MARK_BASE:#x}"): task,
            (NftMap.SELVES, f"{task} . {task}"): "",
        }


def test_arp_and_neighbor_discovery_for_virtual_ips_stay_on_the_node() -> None:
    rules = build_vip_rules("swarm-7", "10.64.0.0/24", ("swarm4-7", "swarm6-7"), "fd00:64::/64")
    assert "arp daddr ip 10.64.0.0/24 drop" in rules
    assert "icmpv6 type nd-neighbor-solicit @th,64,64 0xfd00006400000000 drop" in rules
    assert "table ip6 swarm-7 {" in rules
