"""Decides where our rules belong among other programs' iptables rules, so that our packets pass. Pure.

**A rule of ours stands right before a refusal that meets everybody**: the policy of a chain, or a rule without
conditions. So whoever is refused by a rule about him stays refused, wherever that rule is. Firewalls that refuse nobody
by default get no rules.

Rules that cannot refuse anything, such as those that accept or log, have no influence on the right place. Only the
others before it count, so ours need not move when such rules are added.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

from attrs import frozen

DOCKER_USER = "DOCKER-USER"
"""Docker's chain for the rules of the machine's owner, before its own, which refuse what they do not know. So ours are
the last ones there."""
_REFUSALS = frozenset({"DROP", "REJECT"})
_PASSED = frozenset({"", "LOG", "NFLOG", "MARK", "CONNMARK", "SET"})
"""Targets after which a packet meets the next rule."""
_RULE = re.compile(r"-A (\S+)(.*?)(?: -([jg]) (\S+).*)?")
_COMMENT = re.compile(r' -m comment --comment (?:"(?:[^"\\]|\\.)*"|\S+)')
_POLICY = re.compile(r":(\S+) (\S+).*")
_NONE = "-"
"""The policy of a chain that others jump to."""
_EVERYBODY = re.compile(r"(?: ! -i lo| -m (?:conntrack --ct|state --)state (?:\w+,)*NEW(?:,\w+)*)*")
"""Conditions that the first packet of every client on another machine meets."""


@frozen
class Admission:
    """Packets that have to pass a chain."""

    chain: str
    packets: str
    """The condition, as `iptables-save` prints it."""
    is_first: bool = False
    """They pass all of the chain's refusals."""


@frozen
class _Rule:
    condition: str
    target: str
    is_left: bool = False
    """Packets do not come back from the target (`--goto`)."""

    @property
    def is_general(self) -> bool:
        return _EVERYBODY.fullmatch(self.condition) is not None


def changes(saved: str, wanted: Collection[Admission], own: re.Pattern[str]) -> list[str]:
    """Lines for `iptables-restore` that put the rules for `wanted` into their places, from the output of
    `iptables-save`. Empty if they are there. Rules whose condition is `own` are removed from everywhere else."""
    chains = _Chains(saved)
    right = [
        (chain, weight, f" {admission.packets}") for admission in wanted for chain, weight in chains.places(admission)
    ]
    right = list(dict.fromkeys(right))  # a chain may be used for arriving and for passing packets
    present: list[tuple[str, int, str]] = []
    others: dict[str, list[_Rule]] = {}
    for name, rules in chains.rules.items():
        others[name] = []
        for rule in rules:
            if rule.target == "ACCEPT" and own.fullmatch(rule.condition[1:]):
                present.append((name, sum(map(chains.may_refuse, others[name])), rule.condition))
            else:
                others[name].append(rule)
    if sorted(present) == sorted(right):
        return []
    lines = [f"-D {name}{condition} -j ACCEPT" for name, _, condition in present]
    for name, weight, condition in reversed(right):
        heavy = [index for index, rule in enumerate(others[name], 1) if chains.may_refuse(rule)]
        index = heavy[weight - 1] if weight else 0
        lines.append(f"-I {name} {index + 1}{condition} -j ACCEPT")
    return lines


class _Chains:
    """The chains of the table `filter`. The kernel refuses circles of them."""

    def __init__(self, saved: str) -> None:
        lines = saved.partition("*filter\n")[2].partition("COMMIT")[0].splitlines()
        self._policies = {found[1]: found[2] for line in lines if (found := _POLICY.fullmatch(line))}
        self.rules: dict[str, list[_Rule]] = {name: [] for name in self._policies}
        for line in lines:
            found = _RULE.fullmatch(_COMMENT.sub("", line))
            if found is not None and found[1] in self.rules:
                name, condition, how, target = found.groups()
                self.rules[name].append(_Rule(condition, target or "", how == "g"))
        self._for_some = {rule.target for rules in self.rules.values() for rule in rules if not rule.is_general}
        """The targets of rules with conditions."""

    def places(self, admission: Admission) -> Iterator[tuple[str, int]]:
        """Chains, and how many rules that may refuse packets stand before the right place."""
        name = admission.chain
        rules = self.rules.get(name)
        if rules is None:
            return
        if admission.is_first:
            if self._policies[name] != "ACCEPT" or any(map(self.may_refuse, rules)):
                yield name, 0
        elif name == DOCKER_USER:
            ends = [index for index, rule in enumerate(rules) if rule.is_general and rule.target == "RETURN"]
            yield name, sum(map(self.may_refuse, rules[: min(ends, default=len(rules))]))
        else:
            yield from self._before_refusals(name)

    def _before_refusals(self, name: str) -> Iterator[tuple[str, int]]:
        weight = 0
        for rule in self.rules[name]:
            if rule.is_general:
                if rule.target in self.rules and rule.target not in self._for_some:
                    yield from self._before_refusals(rule.target)
                elif self._refuses_all_alike(rule):
                    yield name, weight
                    return
                if rule.is_left or rule.target not in _PASSED | self.rules.keys():
                    return
            elif rule.target == "RETURN" and self._policies[name] == _NONE:
                return  # what follows meets only those who have not returned
            weight += self.may_refuse(rule)
        if self._policies[name] in _REFUSALS:
            yield name, weight

    def _refuses_all_alike(self, rule: _Rule) -> bool:
        """Whether the rule's target refuses every packet, and looks at none of them."""
        deciding = [each for each in self.rules.get(rule.target, ()) if each.target not in _PASSED]
        if deciding:
            return deciding[0].is_general and self._refuses_all_alike(deciding[0])
        return rule.target in _REFUSALS

    def may_refuse(self, rule: _Rule) -> bool:
        """Whether some packet may be refused because of this rule."""
        if rule.target in self.rules:
            return rule.is_left or any(
                each.target != "RETURN" and self.may_refuse(each) for each in self.rules[rule.target]
            )
        return rule.target != "ACCEPT" and rule.target not in _PASSED
