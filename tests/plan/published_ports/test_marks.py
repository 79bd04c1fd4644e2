"""The rules by which other firewalls know published ports. `tests/ports/test_rule_texts.py` gives them to every `nft`."""

from __future__ import annotations

from swarm.plan.published_ports.marks import DOCKER_TABLE, docker_rules, ipv6_rules

FORWARD = "\tchain filter-FORWARD { # handle 3\n\t\ttype filter hook forward priority filter; policy accept;\n"
OTHER = "\tchain nat { # handle 9\n\t\ttype nat hook postrouting priority srcnat; policy accept;\n\t}\n"


def test_ports_are_marked_by_protocol_and_only_those_of_this_node() -> None:
    rules = ipv6_rules({"udp . 53", "tcp . 443", "tcp . 80"}).splitlines()
    assert [rule.partition(" meta ")[0].partition("arrived ")[2] for rule in rules if " dport " in rule] == [
        "tcp dport { 80, 443 }",
        "udp dport { 53 }",
    ]
    assert any("fib daddr type != local return" in rule for rule in rules)


def test_without_ports_the_table_goes() -> None:
    first, last = ipv6_rules(()).splitlines()
    assert first.startswith("add table") and last.startswith("delete table")


def test_the_engines_table_gets_one_rule_and_loses_it_again() -> None:
    listed = f"{FORWARD}\t}}\n{OTHER}"
    added = docker_rules(listed, is_wanted=True)
    assert added.startswith(f"insert rule ip {DOCKER_TABLE} filter-FORWARD ") and added.count("\n") == 1
    assert docker_rules(listed, is_wanted=False) == ""
    ours = "\t\t" + added.partition("filter-FORWARD ")[2].rstrip("\n") + " # handle 12\n"
    listed = f"{FORWARD}{ours}\t}}\n{OTHER}"
    assert docker_rules(listed, is_wanted=True) == "", "it is there already"
    assert docker_rules(listed, is_wanted=False) == f"delete rule ip {DOCKER_TABLE} filter-FORWARD handle 12\n"
