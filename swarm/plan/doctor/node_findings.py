"""Decides what is wrong with single nodes, from what the managers have stored and what the nodes answered. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from attrs import evolve, frozen

from swarm.ca.certificates import BACKDATE_S, Validity
from swarm.ca.renewal import renew_at
from swarm.model.addresses.published_ports import SLOW_TUNNEL_PLUGIN
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.states import Role
from swarm.plan.doctor.facts import READY, Answer, Check, Finding, NoAnswer
from swarm.plan.doctor.host_findings import machine_findings
from swarm.plan.doctor.phrases import LOCKED, RESTART, START, UNLOCK, shortened, typed
from swarm.plan.nodes.offers import CHOSEN, lacking
from swarm.plan.nodes.runtimes import silence_note

CLOCK_S_MAX = 1.0
"""Clocks that follow a time server differ by milliseconds. More shows in the order of logs and events."""
CLOCKS_MIN = 3
"""Of two clocks, nobody can tell which one is wrong; the leader's counts then."""
FINDINGS_MAX = 50
"""For one node."""
RENEWAL_S = 3600.0
"""After the last moment for a renewal. Failed attempts are repeated once an hour."""
WATCHDOG = (
    "ls /dev/watchdog || modprobe softdog; mkdir -p /etc/systemd/system.conf.d; "
    "printf '[Manager]\\nRuntimeWatchdogSec=15\\n' >/etc/systemd/system.conf.d/watchdog.conf; systemctl daemon-reexec"
)
"""Has systemd feed the machine's watchdog, or the kernel's own one where there is no device."""


@frozen
class Examined:
    """One node: its record and its answer."""

    node: Node
    name: str
    answer: Answer | NoAnswer
    """A node that is not connected is not asked."""
    waits_for_key: bool = False
    """It has told another manager that it is locked."""
    needs_engine: bool = True
    """False in a cluster where no service runs containers."""

    def finding(self, check: Check, text: str, remedy: str, *, is_suggestion: bool = False) -> Finding:
        """A problem of this node, whose remedy is typed there."""
        return Finding(check, text, remedy, self.name, on=self.name, is_suggestion=is_suggestion)

    @property
    def has_mesh(self) -> bool:
        """Whether published ports lead from it to other nodes through the kernel."""
        return isinstance(self.answer, Answer) and self.answer.facts.machine.has_mesh

    @property
    def has_firewalld(self) -> bool:
        """Whether ports are opened with `firewall-cmd` there."""
        return isinstance(self.answer, Answer) and self.answer.facts.machine.has_firewalld

    @property
    def load(self) -> float:
        """Programs that want a processor there, for each that it has."""
        return self.answer.facts.machine.load if isinstance(self.answer, Answer) else 0.0

    @property
    def networks(self) -> frozenset[int]:
        """The numbers of the networks that it is on."""
        return frozenset(self.answer.facts.machine.networks) if isinstance(self.answer, Answer) else frozenset()


@frozen
class Norm:
    """What nodes are compared with."""

    release: str
    """The leader's version of the program."""
    now: Instant
    """The leader's clock."""
    clock_s: float = 0.0
    """How far the usual clock is ahead of the leader's."""
    is_locked: bool = False
    """Whether managers need a key when they start."""
    holders: frozenset[NodeId] = frozenset()
    """Nodes with tasks that must never run twice."""


def usual_clock_s(examined: Sequence[Examined]) -> float:
    """How far the middle one of all clocks is ahead of the leader's, which may itself be wrong."""
    clocks = sorted(one.answer.ahead_s for one in examined if isinstance(one.answer, Answer))
    return clocks[(len(clocks) - 1) // 2] if len(clocks) >= CLOCKS_MIN else 0.0


def with_locked(examined: Sequence[Examined]) -> list[Examined]:
    """The same nodes, with those marked that have told a manager that they are locked."""
    managers = [one for one in examined if one.node.role is Role.MANAGER]
    said = {id for one in managers if isinstance(one.answer, Answer) for id in one.answer.facts.locked}
    locked = {one.node.id for one in managers if isinstance(one.answer, NoAnswer)} & said
    return [evolve(one, waits_for_key=True) if one.node.id in locked else one for one in examined]


def node_findings(one: Examined, norm: Norm) -> Iterator[Finding]:
    """What is wrong with a node. However much it says about itself, the others stay readable."""
    for finding in islice(_node_findings(one, norm), FINDINGS_MAX):
        yield evolve(finding, text=shortened(finding.text))


def _node_findings(one: Examined, norm: Norm) -> Iterator[Finding]:
    is_manager = one.node.role is Role.MANAGER
    yield from _stored(one)
    if isinstance(one.answer, NoAnswer):
        yield _unexamined(one, one.answer, is_locked=norm.is_locked and is_manager)
        return
    yield from _reported(one, one.answer, norm.release)
    yield from _clock(one, one.answer, norm)
    uses_networks = bool(one.node.number) and "docker" in one.node.description.executors
    machine = one.answer.facts.machine
    found = list(machine_findings(machine, one.name, is_manager=is_manager, uses_networks=uses_networks))
    yield from found
    if one.node.id in norm.holders and not machine.has_watchdog:
        text = (
            "no watchdog restarts it when it hangs, and a task that must never run twice could go on there afterwards"
        )
        yield one.finding(Check.WATCHDOG, text, WATCHDOG, is_suggestion=True)
    if not any(finding.check == Check.PROGRAM and not finding.is_suggestion for finding in found):
        yield from _lacks(one)


def _lacks(one: Examined) -> Iterator[Finding]:
    """What the node cannot do for tasks, on a cluster that needs it."""
    for what, why in lacking(one.node.description) if one.node.number else ():
        text = f"it takes no tasks with {what}: {why}"
        remedy = "nft --version; uname -r; swarm status"
        yield one.finding(Check.OFFER, text, remedy, is_suggestion=why in CHOSEN)


def _unexamined(one: Examined, why: NoAnswer, *, is_locked: bool) -> Finding:
    if why.is_old:
        text = "its version of swarm is too old to be examined: install that of the managers, then restart it"
        return one.finding(Check.VERSION, text, why.remedy)
    if one.waits_for_key:
        return one.finding(Check.STATE, f"it is {LOCKED}", UNLOCK)
    remedy = why.remedy or f"swarm status || {START}"
    if one.node.status.state.is_away and is_locked:
        remedy = f"{START}; swarm unlock"
    return one.finding(Check.STATE, why.text, remedy)


def _stored(one: Examined) -> Iterator[Finding]:
    """What the managers know without asking."""
    described = one.node.description
    has_engine = isinstance(one.answer, NoAnswer) or one.answer.facts.machine.has_engine
    for kind in described.silent:
        if kind == "docker" and not has_engine:
            continue
        remedy = "systemctl restart docker" if kind == "docker" else "swarm status"
        text = f"{kind} does not answer, so the state of its tasks is unknown"
        is_unused = kind == "docker" and not one.needs_engine
        if is_unused:
            text = "docker does not answer, so no containers can run here; no service has any"
        yield one.finding(Check.RUNTIME, text, remedy, is_suggestion=is_unused)
    for port, why in described.refused_ports:
        number = port.partition("/")[0]
        remedy = f"ss -lntup {typed(f'sport = :{number}')}"
        yield one.finding(Check.PUBLISHED_PORT, f"it cannot serve the published port {port}: {why}", remedy)
    if SLOW_TUNNEL_PLUGIN in described.plugins and one.node.number:
        text = "it encrypts packets with wireguard-go, which is slow: its kernel lacks WireGuard, which Linux has since 5.6"
        remedy = f"modprobe wireguard && {RESTART}"
        yield one.finding(Check.PROGRAM, text, remedy, is_suggestion=True)


def _reported(one: Examined, answer: Answer, release: str) -> Iterator[Finding]:
    """What the node says about itself."""
    facts = answer.facts
    if facts.state != READY:
        yield one.finding(Check.STATE, facts.state, "swarm status")
    known = tuple(map(silence_note, one.node.description.silent))
    for note in facts.notes:
        if not note.startswith(known):
            yield one.finding(Check.NOTE, note, "swarm status")
    if facts.release != release:
        text = f"it runs swarm {facts.release}, the leader {release}: install the newer one, then restart it"
        yield one.finding(Check.VERSION, text, f"swarm --version; {RESTART}")


def _clock(one: Examined, answer: Answer, norm: Norm) -> Iterator[Finding]:
    """A wrong clock, and a certificate that was not renewed. The end of a certificate is judged by the usual clock."""
    ahead_s, error_s = answer.ahead_s - norm.clock_s, answer.error_s
    validity = Validity(answer.facts.certificate_from, answer.facts.certificate_until)
    at = norm.now + norm.clock_s
    if abs(ahead_s) > CLOCK_S_MAX + error_s:
        way = "ahead of" if ahead_s > 0 else "behind"
        text = f"its clock is {abs(ahead_s):,.1f} s {way} the others (within {error_s:.2g} s)"
        if ahead_s < -BACKDATE_S or at + ahead_s > validity.not_after:
            text += ", so it refuses valid certificates"
        yield one.finding(Check.CLOCK, text, "timedatectl set-ntp true")
    if at >= validity.not_after:
        text = "its certificate has expired, so it cannot connect to other nodes"
        yield one.finding(Check.CERTIFICATE, text, RESTART)
        return
    last = renew_at(validity, 1.0)
    if at > last + min(RENEWAL_S, (validity.not_after - last) / 2):
        left = f"{(validity.not_after - at) / 3600:,.1f} hours"
        text = f"its certificate expires in {left} and should have been renewed by now"
        yield one.finding(Check.CERTIFICATE, text, RESTART)
