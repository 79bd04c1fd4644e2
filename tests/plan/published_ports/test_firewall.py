"""Tests where our rules are inserted among those of other firewalls, by simulating a packet's path through all the rules."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.plan.published_ports.firewall import DOCKER_USER_CHAIN, FirewallOpening, plan_iptables_changes

OWN = re.compile(r"-m mark --mark 0x42")
PORTS = FirewallOpening("INPUT", OWN.pattern)
PUBLISHED, BANNED, OTHER = "published", "banned", "other"
"""The test packets: to a published port from an ordinary client, to that port from a banned address, and to a closed port."""
BAN = "-s 10.0.0.9/32"
MEETS: Mapping[str, frozenset[str]] = {
    "": frozenset({PUBLISHED, BANNED, OTHER}),
    "! -i lo": frozenset({PUBLISHED, BANNED, OTHER}),
    "-m conntrack --ctstate NEW": frozenset({PUBLISHED, BANNED, OTHER}),
    "-m conntrack --ctstate INVALID": frozenset(),
    "-p tcp -m tcp --dport 22": frozenset(),
    BAN: frozenset({BANNED}),
    "-s 10.0.0.0/24": frozenset({BANNED, OTHER}),
    OWN.pattern: frozenset({PUBLISHED, BANNED}),
}
"""The packets that match each rule condition."""
Rules = dict[str, list[tuple[str, str]]]
"""The (condition, target) pairs of each chain."""


def format_iptables_save(rules: Mapping[str, Sequence[tuple[str, str]]], policy: str = "ACCEPT") -> str:
    """Format the rules as `iptables-save` prints them."""
    heads = [f":{chain} {policy if chain == 'INPUT' else '-'} [0:0]" for chain in rules]
    lines = [
        " ".join(filter(None, ["-A", chain, condition, f"-j {target}"]))
        for chain in rules
        for condition, target in rules[chain]
    ]
    return "\n".join(["# comment", "*filter", *heads, *lines, "COMMIT", ""])


def apply_iptables_restore(rules: Mapping[str, Sequence[tuple[str, str]]], lines: Sequence[str]) -> Rules:
    """Return the rules that result from passing `lines` to `iptables-restore --noflush`."""
    after = {chain: list(each) for chain, each in rules.items()}
    for line in lines:
        how, chain, rest = line.split(" ", 2)
        if how == "-D":
            after[chain].remove((rest.removesuffix(" -j ACCEPT"), "ACCEPT"))
        else:
            place, condition = rest.removesuffix(" -j ACCEPT").split(" ", 1)
            assert 1 <= int(place) <= len(after[chain]) + 1
            after[chain].insert(int(place) - 1, (condition, "ACCEPT"))
    return after


def verdict(rules: Mapping[str, Sequence[tuple[str, str]]], packet: str, chain: str = "INPUT") -> tuple[str, bool]:
    """Return the verdict for the packet, and whether a source-specific rule caused it.

    The verdict is empty if the packet falls through the chain.
    """
    for condition, target in rules[chain]:
        if packet not in MEETS[condition]:
            continue
        is_personal = condition.startswith("-s")
        if target in ("ACCEPT", "DROP"):
            return target, is_personal
        if target == "RETURN":
            break
        if target in rules:
            found, is_nested = verdict(rules, packet, target)
            if found:
                return found, is_personal or is_nested
    return "", False


CONDITIONS = st.sampled_from([condition for condition in MEETS if condition != OWN.pattern])
TARGETS = ["ACCEPT", "DROP", "LOG", "RETURN"]


def chain(*further: str) -> st.SearchStrategy[list[tuple[str, str]]]:
    return st.lists(st.tuples(CONDITIONS, st.sampled_from([*TARGETS, *further])), max_size=5)


FIREWALLS = st.fixed_dictionaries({"INPUT": chain("one", "two"), "one": chain("two"), "two": chain()})


@given(FIREWALLS, st.sampled_from(["ACCEPT", "DROP"]))
def test_our_rules_never_override_a_source_specific_rule(rules: Rules, policy: str) -> None:
    after = apply_iptables_restore(rules, plan_iptables_changes(format_iptables_save(rules, policy), [PORTS], OWN))
    assert plan_iptables_changes(format_iptables_save(after, policy), [PORTS], OWN) == [], "once is enough"
    assert verdict(after, OTHER) == verdict(rules, OTHER)
    for packet in (PUBLISHED, BANNED):
        before, is_personal = verdict(rules, packet)
        if before == "ACCEPT" or is_personal:
            assert verdict(after, packet)[0] == before
    assert (
        apply_iptables_restore(after, plan_iptables_changes(format_iptables_save(after, policy), [], OWN)) == rules
    ), "all are removed again"


RETURNED = [("-s 10.0.0.0/24", "RETURN"), ("", "DROP")]
PLACES: Mapping[str, tuple[str, Rules, list[str]]] = {
    "nothing is refused": ("ACCEPT", {"INPUT": [(BAN, "DROP")]}, []),
    "a policy": ("DROP", {"INPUT": [(BAN, "DROP"), ("-s 10.0.0.0/24", "ACCEPT")]}, ["INPUT 2"]),
    "a last rule": ("ACCEPT", {"INPUT": [(BAN, "DROP"), ("", "LOG"), ("", "DROP")]}, ["INPUT 2"]),
    "a last rule for new packets": ("ACCEPT", {"INPUT": [("! -i lo", "DROP")]}, ["INPUT 1"]),
    "a chain of the user's own": (
        "ACCEPT",
        {"INPUT": [("", "mine")], "mine": [(BAN, "DROP"), ("-s 10.0.0.0/24", "ACCEPT"), ("", "DROP")]},
        ["mine 2"],
    ),
    "a chain that also refuses somebody": (
        "ACCEPT",
        {"INPUT": [(BAN, "log-drop"), ("", "log-drop")], "log-drop": [("", "LOG"), ("", "DROP")]},
        ["INPUT 2"],
    ),
    "only some return": ("ACCEPT", {"INPUT": [("", "office")], "office": RETURNED}, []),
    "as ufw has it": (
        "DROP",
        {
            "INPUT": [("", "ufw-before-input"), ("", "ufw-after-logging-input"), ("", "ufw-reject-input")],
            "ufw-before-input": [("", "ufw-not-local"), ("", "ufw-user-input")],
            "ufw-after-logging-input": [("", "LOG")],
            "ufw-reject-input": [],
            "ufw-not-local": RETURNED,
            "ufw-user-input": [(BAN, "DROP")],
        },
        ["INPUT 2"],
    ),
}
"""Test cases, named by what rejects packets: the policy, the rules, and the expected positions of our rules."""


@pytest.mark.parametrize("what", PLACES)
def test_published_port_is_opened_ahead_of_a_catch_all_drop(what: str) -> None:
    policy, rules, places = PLACES[what]
    assert plan_iptables_changes(format_iptables_save(rules, policy), [PORTS], OWN) == [
        f"-I {place} {PORTS.packets} -j ACCEPT" for place in places
    ]


def test_our_rule_is_moved_after_a_source_specific_drop() -> None:
    rules: Rules = {"INPUT": [(PORTS.packets, "ACCEPT"), (BAN, "DROP")]}
    lines = plan_iptables_changes(format_iptables_save(rules, "DROP"), [PORTS], OWN)
    assert apply_iptables_restore(rules, lines) == {"INPUT": [(BAN, "DROP"), (PORTS.packets, "ACCEPT")]}


def test_our_rule_follows_all_user_rules_in_the_docker_user_chain() -> None:
    rules: Rules = {DOCKER_USER_CHAIN: [(BAN, "DROP"), ("-s 10.0.0.0/24", "RETURN"), ("", "RETURN")]}
    wanted = [FirewallOpening(DOCKER_USER_CHAIN, PORTS.packets)]
    assert plan_iptables_changes(format_iptables_save(rules), wanted, OWN) == [
        f"-I {DOCKER_USER_CHAIN} 3 {PORTS.packets} -j ACCEPT"
    ]
    rules[DOCKER_USER_CHAIN].pop()
    assert plan_iptables_changes(format_iptables_save(rules), wanted, OWN) == [
        f"-I {DOCKER_USER_CHAIN} 3 {PORTS.packets} -j ACCEPT"
    ]


def test_rule_that_bypasses_all_drops_is_inserted_first() -> None:
    rules: Rules = {"INPUT": [("-s 10.0.0.0/24", "ACCEPT"), (BAN, "DROP")]}
    first = FirewallOpening("INPUT", PORTS.packets, is_first=True)
    assert plan_iptables_changes(format_iptables_save(rules), [first], OWN) == [f"-I INPUT 1 {PORTS.packets} -j ACCEPT"]
    assert plan_iptables_changes(format_iptables_save({"INPUT": []}), [first], OWN) == []
    assert plan_iptables_changes("", [first, PORTS], OWN) == [], "the machine has no such rules"
