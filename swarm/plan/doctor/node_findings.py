"""Checks individual nodes, using their stored records and their replies. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from attrs import evolve

from swarm.ca.certificates import CERTIFICATE_BACKDATE_S, Validity
from swarm.ca.renewal import compute_renewal_time
from swarm.classes import frozen
from swarm.model.addresses.published_ports import USERSPACE_TUNNEL_PLUGIN
from swarm.model.ids import Instant, NodeId
from swarm.model.node_offers import iter_missing_features
from swarm.model.node_versions import describe_pending_restart, make_version_key
from swarm.model.objects import Node
from swarm.model.released_facts import find_note_runtime, is_limitation
from swarm.model.reports.conditions import Step
from swarm.model.states import Role
from swarm.plan.conditions.phrases import (
    LOCKED_MESSAGE,
    RESTART_COMMAND,
    START_COMMAND,
    UNLOCK_COMMAND,
    quote_for_shell,
    truncate_node_text,
)
from swarm.plan.doctor.facts import READY_STATE, Check, ExaminationFailure, Finding, MachineFacts, TimedNodeFacts
from swarm.plan.doctor.host_findings import check_host
from swarm.plan.firewalls.facts import Denial

CLOCK_SKEW_MAX_S = 1.0
"""The largest acceptable clock skew, in seconds. NTP keeps clocks within milliseconds, and a larger skew visibly
reorders logs and events.
"""
CLOCKS_FOR_MEDIAN_MIN = 3
"""The minimum number of clocks for which the median is used as the reference time. With only two clocks there is no way
to tell which is wrong, so the leader's clock is the reference.
"""
FINDINGS_PER_NODE_MAX = 50
"""The maximum number of findings for one node."""
CERTIFICATE_RENEWAL_GRACE_S = 3600.0
"""Seconds by which a certificate's renewal may be overdue before the doctor reports it. Failed renewals are retried
once an hour.
"""
ENABLE_WATCHDOG_COMMAND = (
    "ls /dev/watchdog || modprobe softdog; mkdir -p /etc/systemd/system.conf.d; "
    "printf '[Manager]\\nRuntimeWatchdogSec=15\\n' >/etc/systemd/system.conf.d/watchdog.conf; systemctl daemon-reexec"
)
"""The shell command that makes systemd send keepalives to the hardware watchdog. If the host has no watchdog device,
the kernel's software watchdog is used.
"""


@frozen
class ExaminedNode:
    """A node's stored record together with its reply to the doctor."""

    node: Node
    name: str
    answer: TimedNodeFacts | ExaminationFailure
    """The node's reply, or the reason why there is none. Disconnected nodes are not queried."""
    waits_for_key: bool = False
    """True if the node has reported to another manager that it is locked."""
    needs_engine: bool = True
    """False if no service in the cluster runs containers."""
    has_lingering_networks: bool = False
    """True if networks that the node no longer uses have been removed from its reply."""

    def make_finding(
        self, check: Check, text: str, remedy: str, *, is_suggestion: bool = False, kind: str = ""
    ) -> Finding:
        """Return a finding for this node, with a remedy to be run on the node itself.

        `kind` is the kind of the node condition that reports the same problem, if there is one.
        """
        key = f"{kind}/{self.node.id}" if kind else ""
        return Finding(check, text, remedy, self.name, on=self.name, is_suggestion=is_suggestion, key=key)

    @property
    def has_mesh(self) -> bool:
        """True if the node's kernel routes published ports to other nodes."""
        return isinstance(self.answer, TimedNodeFacts) and self.answer.facts.machine.has_mesh

    @property
    def has_firewalld(self) -> bool:
        """True if ports on this node must be opened with `firewall-cmd`."""
        return isinstance(self.answer, TimedNodeFacts) and self.answer.facts.machine.has_firewalld

    @property
    def firewalls(self) -> tuple[Denial, ...]:
        """The node's firewalls that are closed by default."""
        return self.answer.facts.firewalls if isinstance(self.answer, TimedNodeFacts) else ()

    @property
    def load(self) -> float:
        """The node's load average per CPU."""
        return self.answer.facts.machine.load if isinstance(self.answer, TimedNodeFacts) else 0.0

    @property
    def networks(self) -> frozenset[int]:
        """The numbers of the networks that the node is attached to."""
        return frozenset(self.answer.facts.machine.networks) if isinstance(self.answer, TimedNodeFacts) else frozenset()


@frozen
class NodeBaseline:
    """The reference values against which nodes are checked."""

    release: str
    """The newest version of swarm that any node runs."""
    now: Instant
    """The current time by the leader's clock."""
    clock_s: float = 0.0
    """Seconds by which the median of the cluster's clocks is ahead of the leader's clock."""
    is_locked: bool = False
    """True if managers need an unlock key when they start."""
    holders: frozenset[NodeId] = frozenset()
    """The nodes that run at-most-one tasks, of which two instances must never run at the same time."""
    protocol_version: int = 0
    """The protocol version of the node that runs `release`. It tells apart builds with the same version number."""
    newest_node: str = "the leader"
    """The name of a node that runs `release`."""


def find_newest_version(baseline: NodeBaseline, examined_nodes: Sequence[ExaminedNode]) -> NodeBaseline:
    """Return the baseline with the newest version that any of the nodes runs, if that is newer than its own.

    The leader is not necessarily upgraded first, and the nodes that need attention are the older ones.
    """
    for examined in examined_nodes:
        if isinstance(examined.answer, TimedNodeFacts):
            release, protocol_version = examined.answer.facts.release, examined.node.description.program_version
            if make_version_key(release, protocol_version) > make_version_key(
                baseline.release, baseline.protocol_version
            ):
                baseline = evolve(
                    baseline, release=release, protocol_version=protocol_version, newest_node=examined.name
                )
    return baseline


def compute_median_clock_offset_s(examined_nodes: Sequence[ExaminedNode]) -> float:
    """Return the number of seconds by which the median of the nodes' clocks is ahead of the leader's clock.

    The median serves as the reference because the leader's clock may itself be wrong.
    """
    clocks = sorted(
        examined.answer.ahead_s for examined in examined_nodes if isinstance(examined.answer, TimedNodeFacts)
    )
    return clocks[(len(clocks) - 1) // 2] if len(clocks) >= CLOCKS_FOR_MEDIAN_MIN else 0.0


def mark_locked_managers(examined_nodes: Sequence[ExaminedNode]) -> list[ExaminedNode]:
    """Return the nodes, with `waits_for_key` set on unresponsive managers that have reported being locked."""
    managers = [examined for examined in examined_nodes if examined.node.role is Role.MANAGER]
    reported = {
        id for manager in managers if isinstance(manager.answer, TimedNodeFacts) for id in manager.answer.facts.locked
    }
    locked = {manager.node.id for manager in managers if isinstance(manager.answer, ExaminationFailure)} & reported
    return [
        evolve(examined, waits_for_key=True) if examined.node.id in locked else examined for examined in examined_nodes
    ]


def check_node(examined_node: ExaminedNode, baseline: NodeBaseline) -> Iterator[Finding]:
    """Yield the findings for a node, limited in number and length so that one node cannot flood the report."""
    for finding in islice(_run_node_checks(examined_node, baseline), FINDINGS_PER_NODE_MAX):
        yield evolve(finding, text=truncate_node_text(finding.text))


def _run_node_checks(examined_node: ExaminedNode, baseline: NodeBaseline) -> Iterator[Finding]:
    is_manager = examined_node.node.role is Role.MANAGER
    yield from _check_stored_state(examined_node)
    if isinstance(examined_node.answer, ExaminationFailure):
        yield _build_examination_failure_finding(
            examined_node, examined_node.answer, is_locked=baseline.is_locked and is_manager
        )
        return
    yield from _check_reported_state(examined_node, examined_node.answer, baseline)
    yield from _check_clock_and_certificate(examined_node, examined_node.answer, baseline)
    uses_networks = bool(examined_node.node.number) and "docker" in examined_node.node.description.executors
    machine = examined_node.answer.facts.machine
    findings = list(check_host(machine, examined_node.name, is_manager=is_manager, uses_networks=uses_networks))
    for finding in findings:
        is_disk = finding.check in (Check.DISK_ROOM, Check.DISK_FILES)
        yield evolve(finding, key=f"disk-low/{examined_node.node.id}") if is_disk else finding
    if examined_node.node.id in baseline.holders and not machine.has_watchdog:
        text = (
            "this host has no watchdog: if it hangs and later resumes, an --at-most-one task could run concurrently "
            "with its replacement"
        )
        yield examined_node.make_finding(Check.WATCHDOG, text, ENABLE_WATCHDOG_COMMAND, is_suggestion=True)
    yield from _check_upgrade_backup(examined_node.name, machine, is_locked=baseline.is_locked)
    # A missing tool already explains the missing capabilities.
    if not any(finding.check == Check.PROGRAM and not finding.is_suggestion for finding in findings):
        yield from _check_capabilities(examined_node)


def _check_upgrade_backup(node: str, machine: MachineFacts, *, is_locked: bool) -> Iterator[Finding]:
    """Yield a finding for a backup that an upgrade has left behind, or that defeats autolock."""
    defeats_autolock = is_locked and machine.has_plain_backup
    if machine.has_leftover_backup or defeats_autolock:
        text = "this node still has the backup from before an upgrade, with the cluster's keys and secrets of that time"
        text += "; it is not encrypted, which defeats autolock" if defeats_autolock else ""
        text += ". Delete it, but first copy it to a safe place if you may need a downgrade"
        remedy = "rm /var/backups/swarm/before-upgrade.backup"
        yield Finding(Check.BACKUP, text, remedy, node, on=node, is_suggestion=not defeats_autolock)


def _check_capabilities(examined_node: ExaminedNode) -> Iterator[Finding]:
    """Yield a finding for each capability that the node lacks and that the cluster needs."""
    for feature, reason in iter_missing_features(examined_node.node.description) if examined_node.node.number else ():
        text = f"this node cannot run tasks with {feature}: {reason}"
        remedy = "nft --version; uname -r; swarm status"
        is_intended = is_limitation(examined_node.node.description, reason)
        yield examined_node.make_finding(Check.OFFER, text, remedy, is_suggestion=is_intended)


def _build_examination_failure_finding(
    examined_node: ExaminedNode, failure: ExaminationFailure, *, is_locked: bool
) -> Finding:
    if failure.is_old:
        text = (
            "this node's version of swarm is too old to be examined: install the version that the managers "
            "run, then restart the daemon"
        )
        return examined_node.make_finding(Check.VERSION, text, failure.remedy)
    if examined_node.waits_for_key:
        text, step = f"this manager is {LOCKED_MESSAGE}", Step("", UNLOCK_COMMAND, examined_node.name)
        return evolve(examined_node.make_finding(Check.STATE, text, UNLOCK_COMMAND, kind="node-down"), steps=(step,))
    remedy = failure.remedy or f"swarm status || {START_COMMAND}"
    if examined_node.node.status.state.is_unreachable and is_locked:
        remedy = f"{START_COMMAND}; swarm unlock"
    return examined_node.make_finding(Check.STATE, failure.text, remedy, kind="node-down")


def _check_stored_state(examined_node: ExaminedNode) -> Iterator[Finding]:
    """Yield the findings that are based on the node's description in the store."""
    described = examined_node.node.description
    has_engine = isinstance(examined_node.answer, ExaminationFailure) or examined_node.answer.facts.machine.has_engine
    for kind in described.silent:
        if kind == "docker" and not has_engine:
            continue
        remedy = "systemctl restart docker" if kind == "docker" else "swarm status"
        text = f"{kind} is not responding, so the state of its tasks is unknown"
        is_unused = kind == "docker" and not examined_node.needs_engine
        if is_unused:
            text = "docker is not responding, so no containers can run here; no service currently uses containers"
        yield examined_node.make_finding(Check.RUNTIME, text, remedy, is_suggestion=is_unused, kind="runtime-down")
    for kind in described.stalled:
        # The remedy only looks, because restarting an engine stops its containers.
        remedy = "uptime; free -h; systemctl status docker" if kind == "docker" else "swarm status"
        text = f"{kind} is not responding, but its tasks keep running; it is overloaded, or has exited without them"
        yield examined_node.make_finding(Check.RUNTIME, text, remedy, kind="runtime-down")
    for port, reason in described.refused_ports:
        if is_limitation(described, reason):
            continue  # `check_routes` reports it with the route's service
        number = port.partition("/")[0]
        remedy = f"ss -lntup {quote_for_shell(f'sport = :{number}')}"
        yield examined_node.make_finding(
            Check.PUBLISHED_PORT, f"this node cannot serve the published port {port}: {reason}", remedy
        )
    if USERSPACE_TUNNEL_PLUGIN in described.plugins and examined_node.node.number:
        text = (
            "this node encrypts packets with wireguard-go, which is slow: its kernel lacks WireGuard (included since "
            "Linux 5.6)"
        )
        remedy = f"modprobe wireguard && {RESTART_COMMAND}"
        yield examined_node.make_finding(Check.PROGRAM, text, remedy, is_suggestion=True)


def _check_reported_state(
    examined_node: ExaminedNode, timed_facts: TimedNodeFacts, baseline: NodeBaseline
) -> Iterator[Finding]:
    """Yield findings for the state, notes and version that the node reports."""
    facts = timed_facts.facts
    if facts.state != READY_STATE:
        yield examined_node.make_finding(Check.STATE, facts.state, "swarm status")
    # Unresponsive executors are already reported by `_check_stored_state`.
    described = examined_node.node.description
    for note in facts.notes:
        if find_note_runtime(note, facts.runtime_notes) not in (*described.silent, *described.stalled):
            yield examined_node.make_finding(Check.NOTE, note, "swarm status")
    own, newest, protocol_version = facts.release, baseline.release, described.program_version
    if own == newest and protocol_version < baseline.protocol_version:
        own, newest = f"{own} (protocol {protocol_version})", f"{newest} (protocol {baseline.protocol_version})"
    if facts.machine.installed_version not in ("", facts.release):
        text = describe_pending_restart(facts.release, facts.machine.installed_version)
        yield examined_node.make_finding(Check.VERSION, text, RESTART_COMMAND)
    elif own != newest:
        text = (
            f"this node runs swarm {own}, but {baseline.newest_node} runs {newest}: install that version here, then "
            "restart the daemon"
        )
        yield examined_node.make_finding(Check.VERSION, text, f"swarm --version; {RESTART_COMMAND}")


def _check_clock_and_certificate(
    examined_node: ExaminedNode, timed_facts: TimedNodeFacts, baseline: NodeBaseline
) -> Iterator[Finding]:
    """Yield findings for clock skew and for a certificate that was not renewed. Expiry is evaluated by the cluster's
    median clock.
    """
    ahead_s, error_s = timed_facts.ahead_s - baseline.clock_s, timed_facts.error_s
    validity = Validity(timed_facts.facts.certificate_from, timed_facts.facts.certificate_until)
    now = baseline.now + baseline.clock_s
    if abs(ahead_s) > CLOCK_SKEW_MAX_S + error_s:
        direction = "ahead of" if ahead_s > 0 else "behind"
        text = (
            f"this node's clock is {abs(ahead_s):,.1f} s {direction} the other nodes (margin of error: {error_s:.2g} s)"
        )
        if ahead_s < -CERTIFICATE_BACKDATE_S or now + ahead_s > validity.not_after:
            text += "; as a result, the node rejects valid certificates as expired or not yet valid"
        yield examined_node.make_finding(Check.CLOCK, text, "timedatectl set-ntp true")
    if now >= validity.not_after:
        text = "this node's certificate has expired, so it cannot connect to other nodes"
        yield examined_node.make_finding(Check.CERTIFICATE, text, RESTART_COMMAND)
        return
    last = compute_renewal_time(validity, 1.0)
    if now > last + min(CERTIFICATE_RENEWAL_GRACE_S, (validity.not_after - last) / 2):
        time_left = f"{(validity.not_after - now) / 3600:,.1f} hours"
        text = f"this node's certificate expires in {time_left} and should have been renewed by now"
        yield examined_node.make_finding(Check.CERTIFICATE, text, RESTART_COMMAND)
