"""Lets the packets of networks pass the machine's other firewalls."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from swarm.model.addresses.subnets import BRIDGE_PREFIX, NetworkPlace, bridge_name
from swarm.plan.published_ports.elements import Family
from swarm.plan.published_ports.firewall import Admission
from swarm.ports.network.tools import LinkError
from swarm.ports.published_ports.other_firewalls import OtherFirewalls

_ANSWERED = "-m conntrack ! --ctstate INVALID,NEW,UNTRACKED"
"""Answers, and what else belongs to a known flow. The engine has a rule of its own for them in other words, and needs it."""
_SENT = "-m conntrack --ctstate NEW,RELATED,ESTABLISHED,UNTRACKED"
"""All valid packets. The kernel does not track the questions for neighbours' IPv6 addresses."""


class AdmittedNetworks:
    """The rules for this node's networks."""

    def __init__(self, inside: Sequence[str]) -> None:
        self._firewalls = OtherFirewalls(inside)

    async def admit(self, places: Collection[NetworkPlace], *gone: int) -> str:
        """Let these networks' packets pass, and no longer those of networks that are gone. Returns why that failed."""
        own = admissions_of([*gone, *(place.number for place in places)])
        try:
            await self._firewalls.admit(admissions(places), own)
        except LinkError as error:
            return str(error)
        return ""


def admissions(places: Iterable[NetworkPlace]) -> dict[Family, list[Admission]]:
    """The packets that other firewalls have to let pass: questions for names, those between containers, and those to the
    world with their answers. Without rules of the engine, as for IPv6 in older versions, nothing else accepts them."""
    found: dict[Family, list[Admission]] = {family: [] for family in Family}
    for place in places:
        bridge = bridge_name(place.number)
        names = [Admission("INPUT", f"-i {bridge} -p {kind} -m {kind} --dport 53") for kind in ("udp", "tcp")]
        ways = [f"-i {bridge} {_SENT}", f"-o {bridge} {_ANSWERED}"]
        if place.is_internal:
            ways = [f"-i {bridge} -o {bridge} {_SENT}"]
        passing = [Admission("FORWARD", way) for way in ways]
        found[Family.IPV4] += [*names, *passing]
        found[Family.IPV6] += passing if place.subnet_ipv6 else []
    return found


def admissions_of(numbers: Iterable[int]) -> str:
    """A regular expression for the conditions of `admissions`, whatever the networks' options. The machine's owner may
    have other rules for these bridges."""
    bridges = rf"{BRIDGE_PREFIX}(?:{'|'.join(map(str, sorted(numbers)))})"
    return rf"-[io] {bridges} (?:-p (?:udp|tcp) -m (?:udp|tcp) --dport 53|(?:-o {bridges} )?{_SENT}|{_ANSWERED})"
