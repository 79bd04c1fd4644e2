"""Where our rules stand among those of other firewalls, tried against a packet's way through all of them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.plan.published_ports.firewall import DOCKER_USER, Admission, changes

OWN = re.compile(r"-m mark --mark 0x42")
PORTS = Admission("INPUT", OWN.pattern)
PUBLISHED, BANNED, OTHER = "published", "banned", "other"
"""Packets: to a published port from somebody, the same from a banned address, and to a closed port."""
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
"""The packets that a rule with this condition is for."""
Rules = dict[str, list[tuple[str, str]]]
"""By chain: conditions and targets."""


def saved(rules: Mapping[str, Sequence[tuple[str, str]]], policy: str = "ACCEPT") -> str:
    """As `iptables-save` prints them."""
    heads = [f":{chain} {policy if chain == 'INPUT' else '-'} [0:0]" for chain in rules]
    lines = [
        " ".join(filter(None, ["-A", chain, condition, f"-j {target}"]))
        for chain in rules
        for condition, target in rules[chain]
    ]
    return "\n".join(["# comment", "*filter", *heads, *lines, "COMMIT", ""])


def applied(rules: Mapping[str, Sequence[tuple[str, str]]], lines: Sequence[str]) -> Rules:
    """The rules after `iptables-restore --noflush`."""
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
    """What happens to the packet, and whether because of a rule about its sender. Empty when it passed the chain."""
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
def test_our_rules_open_nothing_that_a_rule_about_somebody_closes(rules: Rules, policy: str) -> None:
    after = applied(rules, changes(saved(rules, policy), [PORTS], OWN))
    assert changes(saved(after, policy), [PORTS], OWN) == [], "once is enough"
    assert verdict(after, OTHER) == verdict(rules, OTHER)
    for packet in (PUBLISHED, BANNED):
        before, is_personal = verdict(rules, packet)
        if before == "ACCEPT" or is_personal:
            assert verdict(after, packet)[0] == before
    assert applied(after, changes(saved(after, policy), [], OWN)) == rules, "all are removed again"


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
"""By what refuses packets: the policy, the rules, and where ours belong."""


@pytest.mark.parametrize("what", PLACES)
def test_a_published_port_is_open_where_everybody_is_refused(what: str) -> None:
    policy, rules, places = PLACES[what]
    assert changes(saved(rules, policy), [PORTS], OWN) == [f"-I {place} {PORTS.packets} -j ACCEPT" for place in places]


def test_a_rule_that_stands_before_a_refusal_moves_behind_it() -> None:
    rules: Rules = {"INPUT": [(PORTS.packets, "ACCEPT"), (BAN, "DROP")]}
    lines = changes(saved(rules, "DROP"), [PORTS], OWN)
    assert applied(rules, lines) == {"INPUT": [(BAN, "DROP"), (PORTS.packets, "ACCEPT")]}


def test_docker_s_chain_for_its_owner_has_ours_behind_all_others() -> None:
    rules: Rules = {DOCKER_USER: [(BAN, "DROP"), ("-s 10.0.0.0/24", "RETURN"), ("", "RETURN")]}
    wanted = [Admission(DOCKER_USER, PORTS.packets)]
    assert changes(saved(rules), wanted, OWN) == [f"-I {DOCKER_USER} 3 {PORTS.packets} -j ACCEPT"]
    rules[DOCKER_USER].pop()
    assert changes(saved(rules), wanted, OWN) == [f"-I {DOCKER_USER} 3 {PORTS.packets} -j ACCEPT"]


def test_what_passes_all_refusals_comes_first() -> None:
    rules: Rules = {"INPUT": [("-s 10.0.0.0/24", "ACCEPT"), (BAN, "DROP")]}
    first = Admission("INPUT", PORTS.packets, is_first=True)
    assert changes(saved(rules), [first], OWN) == [f"-I INPUT 1 {PORTS.packets} -j ACCEPT"]
    assert changes(saved({"INPUT": []}), [first], OWN) == []
    assert changes("", [first, PORTS], OWN) == [], "the machine has no such rules"
