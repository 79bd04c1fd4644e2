"""Decides where to insert our ACCEPT rules among other programs' iptables rules, so that our traffic passes. Pure.

**Each of our rules goes immediately before a catch-all deny**: a chain's policy, or an unconditional rule. A client
that is blocked by a specific rule therefore stays blocked, wherever that rule is. Firewalls that accept by default get
no rules.

A position is expressed as the number of preceding rules that can deny a packet. Other rules, such as those that accept
or log, are not counted, so our rules do not have to move when such rules are added.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

from swarm.classes import frozen

DOCKER_USER_CHAIN = "DOCKER-USER"
"""The name of Docker's iptables chain for user-defined rules. The chain runs before Docker's own rules, which drop
unknown traffic, so swarm appends its rules to this chain.
"""
_DENY_TARGETS = frozenset({"DROP", "REJECT"})
_NON_TERMINATING_TARGETS = frozenset({"", "LOG", "NFLOG", "MARK", "CONNMARK", "SET"})
"""Targets after which a packet continues with the next rule."""
_RULE_PATTERN = re.compile(r"-A (\S+)(.*?)(?: -([jg]) (\S+).*)?")
_COMMENT_PATTERN = re.compile(r' -m comment --comment (?:"(?:[^"\\]|\\.)*"|\S+)')
_POLICY_PATTERN = re.compile(r":(\S+) (\S+).*")
_NO_POLICY = "-"
"""The policy that `iptables-save` prints for a user-defined chain."""
_CATCH_ALL_CONDITION_PATTERN = re.compile(r"(?: ! -i lo| -m (?:conntrack --ct|state --)state (?:\w+,)*NEW(?:,\w+)*)*")
"""Matches iptables rule conditions that hold for the first packet from any remote client, so that the rule is
effectively unconditional.
"""


@frozen
class FirewallOpening:
    """A class of packets that an iptables chain must accept."""

    chain: str
    packets: str
    """The match condition, as `iptables-save` prints it."""
    is_first: bool = False
    """True if the packets must bypass all of the chain's deny rules, not only the catch-all one."""


@frozen
class _IptablesRule:
    condition: str
    target: str
    is_left: bool = False
    """True if the rule uses `--goto`, so that packets do not return from the target chain."""

    @property
    def is_catch_all(self) -> bool:
        return _CATCH_ALL_CONDITION_PATTERN.fullmatch(self.condition) is not None


def plan_iptables_changes(
    iptables_save_output: str, openings: Collection[FirewallOpening], own_rule_pattern: re.Pattern[str]
) -> list[str]:
    """Return the `iptables-restore` lines that put the rules for `openings` in their correct positions.

    `iptables_save_output` is the output of `iptables-save`. ACCEPT rules whose condition matches `own_rule_pattern` are
    removed from all other positions. Return an empty list if nothing needs to change.
    """
    chains = _FilterChains(iptables_save_output)
    desired = [
        (chain, weight, f" {admission.packets}")
        for admission in openings
        for chain, weight in chains.find_positions(admission)
    ]
    desired = list(dict.fromkeys(desired))  # a chain may be used for arriving and for passing packets
    # Separate our rules from those of other programs, and record the current position of each of ours.
    current: list[tuple[str, int, str]] = []
    others: dict[str, list[_IptablesRule]] = {}
    for name, rules in chains.rules.items():
        others[name] = []
        for rule in rules:
            if rule.target == "ACCEPT" and own_rule_pattern.fullmatch(rule.condition[1:]):
                current.append((name, sum(map(chains.can_deny, others[name])), rule.condition))
            else:
                others[name].append(rule)
    if sorted(current) == sorted(desired):
        return []
    # Delete all of our rules first, so that the insert positions depend only on the other programs' rules.
    lines = [f"-D {name}{condition} -j ACCEPT" for name, _, condition in current]
    for name, weight, condition in reversed(desired):
        deny_positions = [index for index, rule in enumerate(others[name], 1) if chains.can_deny(rule)]
        index = deny_positions[weight - 1] if weight else 0
        lines.append(f"-I {name} {index + 1}{condition} -j ACCEPT")
    return lines


class _FilterChains:
    """The chains of the iptables `filter` table. The kernel rejects cycles between chains, so following their jumps
    recursively always terminates.
    """

    def __init__(self, iptables_save_output: str) -> None:
        lines = iptables_save_output.partition("*filter\n")[2].partition("COMMIT")[0].splitlines()
        self._policies = {match[1]: match[2] for line in lines if (match := _POLICY_PATTERN.fullmatch(line))}
        self.rules: dict[str, list[_IptablesRule]] = {name: [] for name in self._policies}
        for line in lines:
            match = _RULE_PATTERN.fullmatch(_COMMENT_PATTERN.sub("", line))
            if match is not None and match[1] in self.rules:
                name, condition, jump, target = match.groups()
                self.rules[name].append(_IptablesRule(condition, target or "", jump == "g"))
        self._conditional_targets = {
            rule.target for rules in self.rules.values() for rule in rules if not rule.is_catch_all
        }
        """The targets of rules that match only some clients."""

    def find_positions(self, opening: FirewallOpening) -> Iterator[tuple[str, int]]:
        """Yield each position at which `opening` needs an ACCEPT rule.

        A position is a pair of a chain name and the number of preceding rules in that chain that can deny packets.
        """
        name = opening.chain
        rules = self.rules.get(name)
        if rules is None:
            return
        if opening.is_first:
            if self._policies[name] != "ACCEPT" or any(map(self.can_deny, rules)):
                yield name, 0
        elif name == DOCKER_USER_CHAIN:
            ends = [index for index, rule in enumerate(rules) if rule.is_catch_all and rule.target == "RETURN"]
            yield name, sum(map(self.can_deny, rules[: min(ends, default=len(rules))]))
        else:
            yield from self._find_catch_all_denies(name)

    def _find_catch_all_denies(self, chain_name: str) -> Iterator[tuple[str, int]]:
        weight = 0
        for rule in self.rules[chain_name]:
            if rule.is_catch_all:
                # Follow a jump only if no conditional rule shares its target: an ACCEPT there would also let in the
                # clients that the conditional rule singles out.
                if rule.target in self.rules and rule.target not in self._conditional_targets:
                    yield from self._find_catch_all_denies(rule.target)
                elif self._denies_unconditionally(rule):
                    yield chain_name, weight
                    return
                if rule.is_left or rule.target not in _NON_TERMINATING_TARGETS | self.rules.keys():
                    return
            elif rule.target == "RETURN" and self._policies[chain_name] == _NO_POLICY:
                return  # the remaining rules apply only to packets that did not return
            weight += self.can_deny(rule)
        if self._policies[chain_name] in _DENY_TARGETS:
            yield chain_name, weight

    def _denies_unconditionally(self, rule: _IptablesRule) -> bool:
        """Return True if the rule's target denies every packet without inspecting it."""
        deciding = [
            nested for nested in self.rules.get(rule.target, ()) if nested.target not in _NON_TERMINATING_TARGETS
        ]
        if deciding:
            return deciding[0].is_catch_all and self._denies_unconditionally(deciding[0])
        return rule.target in _DENY_TARGETS

    def can_deny(self, rule: _IptablesRule) -> bool:
        """Return True if this rule can cause any packet to be dropped or rejected."""
        if rule.target in self.rules:
            return rule.is_left or any(
                nested.target != "RETURN" and self.can_deny(nested) for nested in self.rules[rule.target]
            )
        return rule.target != "ACCEPT" and rule.target not in _NON_TERMINATING_TARGETS
