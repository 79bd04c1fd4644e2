"""Tests the rules that mark published ports for other firewalls. `tests/ports/test_rule_texts.py` runs them against
every `nft`.
"""

from __future__ import annotations

from swarm.plan.published_ports.marks import DOCKER_TABLE, build_ipv6_mark_rules, plan_docker_table_changes

FORWARD = "\tchain filter-FORWARD { # handle 3\n\t\ttype filter hook forward priority filter; policy accept;\n"
OTHER = "\tchain nat { # handle 9\n\t\ttype nat hook postrouting priority srcnat; policy accept;\n\t}\n"


def test_ports_are_marked_per_protocol_and_only_for_local_destinations() -> None:
    rules = build_ipv6_mark_rules({"udp . 53", "tcp . 443", "tcp . 80"}).splitlines()
    assert [rule.partition(" meta ")[0].partition("arrived ")[2] for rule in rules if " dport " in rule] == [
        "tcp dport { 80, 443 }",
        "udp dport { 53 }",
    ]
    assert any("fib daddr type != local return" in rule for rule in rules)


def test_table_is_deleted_when_there_are_no_ports() -> None:
    first, last = build_ipv6_mark_rules(()).splitlines()
    assert first.startswith("add table") and last.startswith("delete table")


def test_one_rule_is_added_to_and_removed_from_the_engine_table() -> None:
    listed = f"{FORWARD}\t}}\n{OTHER}"
    added = plan_docker_table_changes(listed, is_wanted=True)
    assert added.startswith(f"insert rule ip {DOCKER_TABLE} filter-FORWARD ") and added.count("\n") == 1
    assert plan_docker_table_changes(listed, is_wanted=False) == ""
    ours = "\t\t" + added.partition("filter-FORWARD ")[2].rstrip("\n") + " # handle 12\n"
    listed = f"{FORWARD}{ours}\t}}\n{OTHER}"
    assert plan_docker_table_changes(listed, is_wanted=True) == "", "it is there already"
    assert (
        plan_docker_table_changes(listed, is_wanted=False)
        == f"delete rule ip {DOCKER_TABLE} filter-FORWARD handle 12\n"
    )
