"""Simulates how a firewall handles the first packet of a connection, for both iptables and nftables rules. Pure.

The main path through the rules is the one taken by a client whose address appears in no rule. A rule that applies only
to some clients, or whose condition is not understood, starts a side path that is followed separately. **A port counts
as closed only if that is certain**, so a side path can show that clients are admitted, but a denial on it is ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import TypeAlias

from attrs import evolve

from swarm.classes import frozen

Network: TypeAlias = IPv4Network | IPv6Network

CLIENT_PORT = 40_000
"""A typical source port."""
NAMED_PORTS_MAX = 100
"""The maximum number of destination ports that a rule can match and still count as port-specific (`Rule.names_port`).

A port-specific rule that admits some clients, such as a load balancer, shows that the port was restricted on purpose,
so the port is not reported as closed. A rule for a wide range, such as 1024-65535, does not show that.
"""
STEPS_MAX = 100_000
"""The maximum number of rules to evaluate for one packet, across all side paths. Beyond it, the port counts as open."""


@frozen
class Packet:
    """The first packet of a connection to the host."""

    protocol: str
    port: int
    interface: str
    destinations: tuple[Network, ...]
    """The interface's addresses in the packet's family. There is at least one."""
    mark: int = 0
    is_translated: bool = False

    @property
    def version(self) -> int:
        return self.destinations[0].version


Condition: TypeAlias = Callable[[Packet], bool | None]
"""A test of a packet. It returns None if the packet may or may not match."""


class Action(Enum):
    ACCEPT = "accept"
    DENY = "deny"
    JUMP = "jump"
    GOTO = "goto"
    RETURN = "return"


@frozen
class Rule:
    action: Action
    target: str = ""
    """The chain of a jump or a goto."""
    conditions: tuple[Condition, ...] = ()
    sources: tuple[Network, ...] | None = None
    """The clients to which the rule applies, or None for all."""
    excludes_sources: bool = False
    """True if the rule applies to all clients except `sources`."""
    names_port: bool = False
    position: int = 0
    """The rule's number in iptables, or its handle in nftables."""
    line: int = 0
    """The rule's line in the text of iptables, from 1."""

    @property
    def is_ban(self) -> bool:
        """Whether the rule denies only the listed sources. Such rules close no port, and a host may have 50,000."""
        return self.action is Action.DENY and self.sources is not None and not self.excludes_sources


_END_OF_CHAIN = Rule(Action.RETURN)


@frozen
class Filter:
    """A chain that sees all incoming packets, and the other chains of its table."""

    chain: str
    denies_by_default: bool
    chains: Mapping[str, Sequence[Rule]]


@frozen
class Refusal:
    """How a filter denies a packet from a client whose address appears in no rule."""

    rule: Rule
    """The last rule of the filter's own chain that the packet reaches. At the chain's end, its position and line are 0."""
    denying_chain: str
    """The chain that has the denying rule, or empty for the policy."""
    visited: tuple[str, ...]
    """The chains that the packet has entered."""
    admitted: tuple[Network, ...]
    """The clients that are admitted by rules that do not name the port."""


@frozen
class _Path:
    """A packet's place in the rules, and the clients that get there."""

    stack: tuple[tuple[str, int], ...]
    """The chains that the packet is in, each with the index of its next rule."""
    sources: tuple[Network, ...] | None = None
    names_port: bool = False
    is_accepted: bool = False
    rejoins_at: int = 0
    """The stack depth at which a side path rejoins the path that it branched from, and need not be followed further."""


def find_refusal(filter: Filter, packet: Packet) -> Refusal | None:
    """Return how the filter denies the packet, or None if the port does not count as closed.

    It does not count as closed if an arbitrary client may be admitted, or if a port-specific rule admits certain
    clients, such as a load balancer.
    """
    walk = _Walk(filter, packet)
    refusal = walk.follow(_Path(((filter.chain, 0),)))
    while refusal and walk.side_paths:
        walk.follow(walk.side_paths.pop())
    if refusal is None or any(path.sources is None or path.names_port for path in walk.accepted):
        return None
    admitted = (source for path in reversed(walk.accepted) for source in path.sources or ())
    return evolve(refusal, admitted=tuple(dict.fromkeys(admitted)))


class _Walk:
    """The paths of one packet through one filter."""

    def __init__(self, filter: Filter, packet: Packet) -> None:
        self._filter = filter
        self._packet = packet
        self._steps = iter(range(STEPS_MAX))
        self.side_paths: list[_Path] = []
        """The paths that are yet to be followed."""
        self.accepted: list[_Path] = []

    def follow(self, path: _Path) -> Refusal | None:
        """Follow a path to its end, and return the refusal if it is denied."""
        visited: list[str] = []
        entry = _END_OF_CHAIN
        for _ in self._steps:
            if path.is_accepted or not (path.stack or self._filter.denies_by_default):
                self.accepted.append(path)
                return None
            if not path.stack:
                return Refusal(entry, "", tuple(visited), ())
            if len(path.stack) <= path.rejoins_at:
                return None
            *callers, (chain, index) = path.stack
            rules = self._filter.chains.get(chain, ())
            rule = rules[index] if index < len(rules) else _END_OF_CHAIN
            entry = rule if chain == self._filter.chain else entry
            path = evolve(path, stack=(*callers, (chain, index + 1)))
            if self._match(rule, path):
                if rule.action is Action.DENY:
                    return Refusal(entry, chain, tuple(visited), ())
                visited.append(rule.target)
                path = _apply_rule(rule, path)
        self.accepted.append(_Path(()))
        return None

    def _match(self, rule: Rule, path: _Path) -> bool:
        """Return whether the rule applies to the path. Start a side path for clients that it may treat differently."""
        results = [condition(self._packet) for condition in rule.conditions]
        if False in results:
            return False
        is_limited = rule.sources is not None and not rule.excludes_sources
        listed = self._narrow_sources(rule.sources or (), path)
        # The rule applies to everybody, or to all but the listed clients.
        if None not in results and not is_limited:
            if listed:
                self.side_paths.append(evolve(path, sources=listed, names_port=path.names_port or rule.names_port))
            return True
        # The rule applies only to the listed clients, or it has a condition that may or may not match.
        if rule.action is not Action.DENY and (listed or not is_limited):
            rejoins_at = len(path.stack) if rule.action is Action.JUMP else path.rejoins_at
            side_path = evolve(path, sources=listed if is_limited else path.sources, rejoins_at=rejoins_at)
            self.side_paths.append(_apply_rule(rule, side_path))
        return False

    def _narrow_sources(self, sources: Sequence[Network], path: _Path) -> tuple[Network, ...]:
        """Return those of the sources that can be remote clients on the path."""
        remote = [
            it
            for it in sources
            if it.version == self._packet.version and not (it.is_loopback or it.is_link_local or it.is_multicast)
        ]
        if path.sources is None:
            return tuple(remote)
        pairs = ((one, other) for one in remote for other in path.sources if one.overlaps(other))
        return tuple([one if one.prefixlen > other.prefixlen else other for one, other in pairs])


def _apply_rule(rule: Rule, path: _Path) -> _Path:
    stack = path.stack[:-1] if rule.action in (Action.GOTO, Action.RETURN) else path.stack
    if rule.action in (Action.JUMP, Action.GOTO):
        stack += ((rule.target, 0),)
    is_accepted = rule.action is Action.ACCEPT
    return evolve(path, stack=stack, names_port=path.names_port or rule.names_port, is_accepted=is_accepted)


def match_perhaps(_packet: Packet) -> None:
    """Return None, for "may match". This replaces a condition that the parser does not understand."""


def negate(condition: Condition) -> Condition:
    return lambda packet: None if (result := condition(packet)) is None else not result


def match_destinations(networks: Sequence[Network]) -> Condition:
    """Return the condition that the packet is sent to an address in one of the networks."""

    def match(packet: Packet) -> bool | None:
        results = {any(map(address.overlaps, networks)) for address in packet.destinations}
        return results.pop() if len(results) == 1 else None

    return match


def match_interface(name: str, wildcard: str) -> Condition:
    """Return the condition that the packet arrives on the interface. A name that ends in `wildcard` is a prefix."""
    if name.endswith(wildcard):
        return lambda packet: packet.interface.startswith(name[:-1])
    return lambda packet: packet.interface == name


def parse_sources(texts: Sequence[str]) -> tuple[Network, ...] | None:
    """Parse a rule's source ranges. Return None if one of them contains all addresses. Raises ValueError."""
    networks = tuple([ip_network(text, strict=False) for text in texts])
    return networks if all(network.prefixlen for network in networks) else None
