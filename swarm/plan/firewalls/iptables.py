"""Parses the `filter` table in the output of `iptables-save`, or in a file for `iptables-restore`. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from ipaddress import ip_network

from attrs import evolve

from swarm.plan.firewalls.rules import (
    CLIENT_PORT,
    NAMED_PORTS_MAX,
    Action,
    Condition,
    Filter,
    Rule,
    match_destinations,
    match_interface,
    match_perhaps,
    negate,
    parse_sources,
)

_QUOTED_PATTERN = re.compile(r'"(?:[^"\\]|\\.)*"')
_OPTION_PATTERN = re.compile(r"(! +)?(--?[a-zA-Z][\w-]*)((?: +[^-! ]\S*)*)")
_ACTIONS = {
    "ACCEPT": Action.ACCEPT,
    "NFQUEUE": Action.ACCEPT,  # Another program decides.
    "DROP": Action.DENY,
    "REJECT": Action.DENY,
    "RETURN": Action.RETURN,
}
_PORT_OPTIONS = ("--dport", "--dports")


def parse_iptables(lines: Sequence[str]) -> Filter | None:
    """Return the INPUT chain of the `filter` table, or None if the text lacks that table or its end."""
    lines = [line.strip() for line in lines]
    if "*filter" not in lines or "COMMIT" not in lines[(start := lines.index("*filter")) :]:
        return None
    table = lines[start : lines.index("COMMIT", start)]
    policies = dict(line[1:].split()[:2] for line in table if re.match(r":\S+ +\S", line))
    chains: dict[str, list[Rule]] = {name: [] for name in ("INPUT", *policies)}
    counts = Counter[str]()
    for number, line in enumerate(table, start + 1):
        match = re.match(r"(?:\[\d+:\d+\] )?-([AI]) +(\S+)(.*)", line)
        if match is None or match[2] not in chains:
            continue
        counts[match[2]] += 1
        if (rule := _parse_rule(match[3], chains)) is not None and not rule.is_ban:
            rules = chains[match[2]]
            rules.insert(len(rules) if match[1] == "A" else 0, evolve(rule, position=counts[match[2]], line=number))
    return Filter("INPUT", policies.get("INPUT") == "DROP", chains)


def _parse_rule(text: str, chains: dict[str, list[Rule]]) -> Rule | None:
    """Return the rule, or None if every packet continues with the next one."""
    options = [
        (bool(negation), option, value.strip())
        for negation, option, value in _OPTION_PATTERN.findall(_QUOTED_PATTERN.sub("text", text))
    ]
    verb, target = next(((option, value) for _, option, value in options if option in ("-j", "-g")), ("", ""))
    if target in chains:
        rule = Rule(Action.JUMP if verb == "-j" else Action.GOTO, target)
    elif target in _ACTIONS:
        rule = Rule(_ACTIONS[target])
    else:
        return None
    for is_negated, option, value in options:
        if option in ("-j", "-g", "--comment", "--reject-with") or (option == "-m" and value != "limit"):
            continue
        try:
            if option == "-s":
                rule = evolve(rule, sources=parse_sources(value.split(",")), excludes_sources=is_negated)
                continue
            condition = _parse_condition(option, value)
            if option in _PORT_OPTIONS and not is_negated:
                rule = evolve(rule, names_port=sum(map(len, _parse_ports(value))) <= NAMED_PORTS_MAX)
        except ValueError:  # A saved rules file may contain host and service names, which are not resolved.
            condition = match_perhaps
        rule = evolve(rule, conditions=(*rule.conditions, negate(condition) if is_negated else condition))
    return rule


def _parse_condition(option: str, value: str) -> Condition:
    words = value.split(",")
    match option:
        case "-p":
            return lambda packet: value in ("all", packet.protocol, {"tcp": "6", "udp": "17"}[packet.protocol])
        case "-i":
            return match_interface(value, "+")
        case "-d":
            return match_destinations([ip_network(word, strict=False) for word in words])
        case "--dport" | "--dports":
            ports = _parse_ports(value)
            return lambda packet: any(packet.port in it for it in ports)
        case "--sport" | "--sports":
            is_client = any(CLIENT_PORT in it for it in _parse_ports(value))
            return lambda _: is_client
        case "--state" | "--ctstate":
            return lambda packet: "NEW" in words or (packet.is_translated and "DNAT" in words)
        case "--dst-type":
            return lambda _: "LOCAL" in words
        case "--mark":
            mark, _, mask = value.partition("/")
            wanted, bits = int(mark, 0), int(mask or "0xffffffff", 0)
            return lambda packet: packet.mark & bits == wanted
        case "--syn":
            return lambda _: True
        case "--tcp-flags":
            tested, expected = value.split()
            return lambda _: expected == ("SYN" if re.search("SYN|ALL", tested) else "NONE")
    return match_perhaps


def _parse_ports(text: str) -> list[range]:
    bounds = [word.split(":") for word in text.split(",")]
    return [range(int(it[0] or 0), int(it[-1] or 65535) + 1) for it in bounds]
