"""What a network's table holds, so that virtual addresses lead to tasks."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import PICKED
from swarm.plan.published_ports.addresses import address_rules, content_of_services
from swarm.plan.published_ports.elements import Family, Map

TASKS = [f"10.64.1.{last}" for last in range(2, 9)]

FOUR, SIX = ("10.64.0.1", "10.64.1.2"), ("fd00:64::1", "fd00:64:1::2")


@given(st.dictionaries(st.sampled_from(["10.64.0.1", "10.64.0.2"]), st.lists(st.sampled_from(TASKS), unique=True)))
def test_every_number_that_can_be_picked_leads_to_another_task(services: dict[str, list[str]]) -> None:
    content = content_of_services(services)
    for address, tasks in services.items():
        verdict = content.pop((Map.VIPS, address))
        assert verdict == (f"goto vip-{len(tasks)}" if tasks else "drop")
        picked = [content.pop((Map.MEMBERS, f"{address} . {PICKED + index:#x}")) for index in range(len(tasks))]
        assert picked == tasks
    assert content == {(Map.SELVES, f"{task} . {task}"): "" for tasks in services.values() for task in tasks}


def test_only_containers_of_the_network_reach_its_addresses() -> None:
    rules = address_rules("swarm-7", "10.64.0.0/24", ("swarm4-7", "swarm6-7"))
    assert 'iifname "swarm-7" ip daddr vmap @vips' in rules
    assert "arp daddr ip 10.64.0.0/24 drop" in rules and "swarm-mesh" not in rules


def test_each_family_has_the_addresses_of_its_own_kind() -> None:
    services = {address: [task] for address, task in (FOUR, SIX)}
    for family, address, task in ((Family.IPV4, *FOUR), (Family.IPV6, *SIX)):
        assert content_of_services(services, family) == {
            (Map.VIPS, address): "goto vip-1",
            (Map.MEMBERS, f"{address} . {PICKED:#x}"): task,
            (Map.SELVES, f"{task} . {task}"): "",
        }


def test_questions_for_virtual_addresses_stay_on_the_node_in_both_families() -> None:
    rules = address_rules("swarm-7", "10.64.0.0/24", ("swarm4-7", "swarm6-7"), "fd00:64::/64")
    assert "arp daddr ip 10.64.0.0/24 drop" in rules
    assert "icmpv6 type nd-neighbor-solicit @th,64,64 0xfd00006400000000 drop" in rules
    assert "table ip6 swarm-7 {" in rules
