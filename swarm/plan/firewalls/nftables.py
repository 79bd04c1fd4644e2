"""Parses a table in the output of `nft --json list table`, whose format libnftables-json(5) describes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network, summarize_address_range
from typing import Any

from attrs import evolve

from swarm.plan.firewalls.rules import (
    CLIENT_PORT,
    NAMED_PORTS_MAX,
    Action,
    Condition,
    Filter,
    Packet,
    Rule,
    match_destinations,
    match_interface,
    match_perhaps,
    negate,
    parse_sources,
)

_ACTIONS = {
    "accept": Action.ACCEPT,
    "queue": Action.ACCEPT,  # Another program decides.
    "drop": Action.DENY,
    "reject": Action.DENY,
    "jump": Action.JUMP,
    "goto": Action.GOTO,
    "return": Action.RETURN,
}
_PROTOCOL_NUMBERS = {"tcp": 6, "udp": 17}


def parse_nftables(document: Any) -> list[Filter]:
    """Return the table's chains that filter incoming packets."""
    objects = [item for entry in document["nftables"] for item in entry.items()]
    sets = {f"@{it['name']}": it.get("elem", []) for kind, it in objects if kind in ("set", "map")}
    chains: dict[str, list[Rule]] = {it["name"]: [] for kind, it in objects if kind == "chain"}
    for kind, it in objects:
        if kind == "rule":
            rules = _parse_statements(it["expr"], Rule(Action.RETURN, position=it["handle"]), sets)
            chains[it["chain"]] += [rule for rule in rules if not rule.is_ban]
    return [
        Filter(it["name"], it.get("policy") == "drop", chains)
        for kind, it in objects
        if kind == "chain" and (it.get("type"), it.get("hook")) == ("filter", "input")
    ]


def _parse_statements(statements: list[Any], rule: Rule, sets: Mapping[str, Any]) -> Iterator[Rule]:
    """Yield a rule for each verdict in the statements. A verdict map has several."""
    for kind, body in (item for statement in statements for item in statement.items()):
        if kind in _ACTIONS:
            yield evolve(rule, action=_ACTIONS[kind], target=body["target"] if kind in ("jump", "goto") else "")
        elif kind == "vmap":
            for key, verdict in _list_values(body["data"], sets):
                match = {"op": "==", "left": body["key"], "right": key}
                yield from _parse_statements([{"match": match}, verdict], rule, sets)
        elif kind == "match":
            rule = _add_match(rule, body, sets)
        elif kind == "xt" and (body or {}).get("type") != "match":
            yield evolve(rule, action=Action.ACCEPT, conditions=(*rule.conditions, match_perhaps))
        elif kind not in ("counter", "log"):
            rule = evolve(rule, conditions=(*rule.conditions, match_perhaps))


def _list_values(value: Any, sets: Mapping[str, Any]) -> list[Any]:
    """Return the elements of a set, a list or a single value."""
    if isinstance(value, str):
        value = sets.get(value, value)
    elif isinstance(value, dict):
        value = value.get("set", value)
    values = value if isinstance(value, list) else [value]
    return [it["elem"]["val"] if isinstance(it, dict) and "elem" in it else it for it in values]


def _add_match(rule: Rule, match: Any, sets: Mapping[str, Any]) -> Rule:
    left, values, is_negated = match["left"], _list_values(match["right"], sets), match["op"] == "!="
    payload = left.get("payload", {}) if isinstance(left, dict) else {}
    if header := payload.get("protocol"):  # A test of a header's field implies that the packet has the header.
        rule = evolve(rule, conditions=(*rule.conditions, lambda packet: header in _list_headers(packet)))
    condition: Condition = match_perhaps
    with suppress(ValueError, TypeError, LookupError):
        if match["op"] not in ("==", "!=", "in"):
            raise ValueError("not a comparison for equality")
        if header in ("ip", "ip6") and payload["field"] == "saddr" and rule.sources is None:
            return evolve(rule, sources=parse_sources(list(_iter_networks(values))), excludes_sources=is_negated)
        condition = _parse_condition(left, values)
        if payload.get("field") == "dport" and not is_negated:
            rule = evolve(rule, names_port=sum(map(len, _parse_ports(values))) <= NAMED_PORTS_MAX)
    return evolve(rule, conditions=(*rule.conditions, negate(condition) if is_negated else condition))


def _list_headers(packet: Packet) -> tuple[str, ...]:
    return "ether", "ip" if packet.version == 4 else "ip6", "th", packet.protocol


def _parse_condition(left: Any, values: list[Any]) -> Condition:
    match left:
        case {"payload": {"field": "dport"}}:
            ports = _parse_ports(values)
            return lambda packet: any(packet.port in it for it in ports)
        case {"payload": {"field": "sport"}}:
            is_client = any(CLIENT_PORT in it for it in _parse_ports(values))
            return lambda _: is_client
        case {"payload": {"field": "daddr"}}:
            return match_destinations([ip_network(text, strict=False) for text in _iter_networks(values)])
        case {"payload": {"field": "protocol" | "nexthdr"}} | {"meta": {"key": "l4proto"}}:
            return lambda packet: packet.protocol in values or _PROTOCOL_NUMBERS[packet.protocol] in values
        case {"meta": {"key": "nfproto"}}:
            return lambda packet: f"ipv{packet.version}" in values
        case {"meta": {"key": "iifname" | "iif"}}:
            names = [match_interface(str(name), "*") for name in values]
            return lambda packet: any(name(packet) for name in names)
        case {"meta": {"key": "pkttype"}}:
            return lambda _: "host" in values or "unicast" in values
        case {"meta": {"key": "mark"}}:
            return lambda packet: packet.mark in values
        case {"&": [{"meta": {"key": "mark"}}, int(mask)]}:
            return lambda packet: packet.mark & mask in values
        case {"ct": {"key": "state"}}:
            return lambda _: "new" in values
        case {"ct": {"key": "status"}}:
            return lambda packet: packet.is_translated and "dnat" in values
    return match_perhaps


def _parse_ports(values: list[Any]) -> list[range]:
    bounds = [it["range"] if isinstance(it, dict) else (it, it) for it in values]
    return [range(first, last + 1) for first, last in bounds]


def _iter_networks(values: list[Any]) -> Iterator[str]:
    for value in values:
        match value:
            case {"prefix": {"addr": address, "len": length}}:
                yield f"{address}/{length}"
            case {"range": [first, last]}:
                yield from map(str, summarize_address_range(ip_address(first), ip_address(last)))
            case _:
                yield str(value)
