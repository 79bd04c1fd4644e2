"""Plans `swarm cluster upgrade`, `--undo` and `--finalize` from what the servers have now. Pure.

No journal records how far an earlier run got. Each server has up to four traces of an upgrade instead:

    the hold             written before the new program starts; removed when the node no longer needs it
    the previous program kept by the first switch under that hold
    the progress mark    written before the node restarts with a new program; removed once all nodes have, or
                         once another program reaches its first node
    the finalizing mark  written on every server before any hold ends, and removed last

A previous program may return only while its hold has lasted without a break: the node has then stored nothing that the
program cannot read. So a previous program without a hold is never used, and one finalizing mark rules out an undo.
An undo also records the program that it returns to, so that repeating it succeeds, while an undo after `--finalize` fails.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum

from swarm.classes import frozen
from swarm.model.holds import OLDEST_HELD_VERSION
from swarm.model.node_versions import make_version_key
from swarm.plan.servers.cluster_state import DaemonStatus
from swarm.plan.servers.program import Installation, Program, check_program

_BY_HAND = "upgrade by hand (docs/upgrade-notes.md#upgrade-by-hand)"


class Change(StrEnum):
    """What a command does to the program of a node. Each restarts its daemon."""

    UPGRADE = "upgrade"
    UNDO = "undo"
    END_HOLD = "end-hold"


@frozen
class NodeFacts:
    """What an upgrade needs to know about one node and its server."""

    id: str
    name: str
    installation: Installation
    status: DaemonStatus | None
    protocol: int
    """The protocol version that the node advertises, or last advertised. 0 if nobody can tell."""
    hold: int = 0
    """The protocol version in the file `held-version`, or 0 without the file."""
    is_marked: bool = False
    """Whether the server has the finalizing mark."""
    undone_digest: str = ""
    """The digest of the program to which the last undo returned, or "" if there was no undo."""
    progress_digest: str = ""
    """The digest of the program in the progress mark, or "" without the mark."""

    @property
    def is_held(self) -> bool:
        """Whether the server has a hold, and the daemon advertises no newer protocol version than the held one."""
        return self.hold > 0 and self.protocol <= self.hold

    @property
    def is_withholding(self) -> bool:
        """Whether the running daemon advertises an older protocol version than its own."""
        return self.status is not None and self.status.protocol < self.status.program_protocol

    @property
    def has_idle_hold(self) -> bool:
        """Whether removing the hold changes nothing, because the installed program has no newer protocol version."""
        is_known = self.status is not None and self.installation.is_daemon_current
        return self.hold > 0 and is_known and self.status is not None and self.status.program_protocol <= self.hold

    @property
    def is_in_upgrade(self) -> bool:
        return bool(self.hold or self.installation.previous_digest or self.is_withholding)

    @property
    def is_undone(self) -> bool:
        """Whether the installed program is the one to which the last undo returned."""
        return bool(self.undone_digest) and self.undone_digest == self.installation.digest

    @property
    def undo_target(self) -> str:
        """The digest of the program that the node runs after an undo, or "" if the node has nothing to undo."""
        installation = self.installation
        has_not_switched = installation.staged_digest or (self.hold and not self.is_withholding)
        return installation.previous_digest or (installation.digest if has_not_switched else "")


@frozen
class Refusal:
    text: str
    remedy: str = ""


@frozen
class NodeChange:
    node_id: str
    change: Change
    hold: int = 0
    """The hold to write before an upgrade, or 0 to leave the file as it is."""


@frozen
class UpgradePlan:
    """The changes of one run. If there is any refusal, none of them may be made."""

    changes: tuple[NodeChange, ...] = ()
    refusals: tuple[Refusal, ...] = ()
    spared_ids: frozenset[str] = frozenset()
    """The nodes that an unfinished run has not reached, if it has restarted any other (`rolling.py`)."""


def is_finalizing(nodes: Sequence[NodeFacts]) -> bool:
    """Return True if `--finalize` has begun, and has more left to do than to remove its marks."""
    return any(node.is_marked for node in nodes) and any(node.is_in_upgrade for node in nodes)


def plan_upgrade(nodes: Sequence[NodeFacts], program: Program) -> UpgradePlan:
    """Plan the upgrade of all nodes to the program. Once finalizing has begun, no new hold is written."""
    is_final = is_finalizing(nodes)
    outdated = [node for node in nodes if not _runs(node, program.digest)]
    changes = [NodeChange(it.id, Change.UPGRADE, 0 if is_final or it.is_held else it.protocol) for it in outdated]
    refusals = list(_check_protocol(nodes, program, is_final)) if outdated else []
    for node in outdated:
        refusals += [Refusal(f"{node.name}: {problem}") for problem in check_program(program, node.installation)]
        refusals += _check_starting_point(node, program, is_final)
    switched = [it for it in nodes if it.installation.previous_digest and (it.is_held or is_final)]
    # Without any progress mark, the last run has either finished, or was made by a client that writes none.
    marked = [it for it in switched if it.progress_digest] or switched
    reached = [it for it in marked if it.progress_digest == program.digest] or marked
    spared_ids = frozenset(it.id for it in outdated if reached and it not in reached)
    return UpgradePlan(tuple(changes), tuple(refusals), spared_ids)


def warn_about_downgrade(nodes: Sequence[NodeFacts], program: Program) -> Iterator[str]:
    """Yield a warning if a node runs a newer release than the program. `plan_upgrade` refuses only an older protocol."""
    newest = max([program.version, *(it.status.version for it in nodes if it.status)], key=make_version_key)
    if program.version and newest != program.version:
        yield (
            f"this is a downgrade from swarm {newest} to {program.version}; to upgrade, use a newer `swarm` command "
            "or --package"
        )


def _runs(node: NodeFacts, digest: str) -> bool:
    return node.installation.digest == digest and node.installation.is_daemon_current


def _check_protocol(nodes: Sequence[NodeFacts], program: Program, is_final: bool) -> Iterator[Refusal]:
    """Refuse a program that might not be able to read what a node has stored."""

    def get_stored_protocol(node: NodeFacts) -> int:
        unheld = node.status.program_protocol if is_final and node.status is not None else 0
        return max(node.protocol or node.hold, unheld)

    newest = max(nodes, key=get_stored_protocol)
    if program.protocol is None:
        yield Refusal("the protocol version of the package is unknown", "pass a package that `make package` built")
    elif program.protocol < get_stored_protocol(newest):
        yield Refusal(
            f"the program to install has protocol {program.protocol}, and could not read the state of {newest.name}, "
            f"which has protocol {get_stored_protocol(newest)}",
            "use a newer `swarm` command or --package; to go back, see docs/upgrade-notes.md#downgrade",
        )


def _check_starting_point(node: NodeFacts, program: Program, is_final: bool) -> Iterator[Refusal]:
    """Refuse a node whose upgrade could not be undone."""
    held_at = node.hold if node.is_held else node.protocol
    if not node.is_held and not is_final and not node.installation.is_daemon_current:
        yield Refusal(f"{node.name} does not run the program that is installed", "run `systemctl restart swarm` there")
    elif not node.is_held and not is_final and node.is_withholding:
        yield Refusal(f"the hold of {node.name} was removed by hand", "run `swarm cluster upgrade --finalize` first")
    elif is_final and not node.is_held:
        return
    elif held_at < OLDEST_HELD_VERSION:
        yield Refusal(
            f"{node.name} has protocol {held_at}, which is too old for an upgrade that can be undone",
            "run `swarm cluster upgrade --finalize` first" if node.is_withholding else _BY_HAND,
        )
    elif not program.can_hold and (program.protocol or 0) > held_at:
        yield Refusal(
            f"the package cannot keep {node.name} at protocol {held_at}, so the upgrade could not be undone",
            f"use a newer package, or {_BY_HAND}",
        )


def plan_undo(nodes: Sequence[NodeFacts]) -> UpgradePlan:
    """Plan the return of each node to its previous program. A held node whose daemon is stopped is started too."""
    if is_finalizing(nodes):
        remedy = "complete it with `swarm cluster upgrade --finalize`; to go back, see docs/upgrade-notes.md#downgrade"
        return UpgradePlan(refusals=(Refusal("the upgrade cannot be undone, because finalizing has begun", remedy),))
    if not any(node.undo_target or node.is_undone for node in nodes):
        text = "there is no upgrade to undo: no node has kept a previous program"
        remedy = "an upgrade that was finalized, or done by hand, cannot be undone; see docs/upgrade-notes.md#downgrade"
        return UpgradePlan(refusals=(Refusal(text, remedy),))
    refusals = [
        Refusal(
            f"{node.name} is not held, and may have stored data that its previous program cannot read",
            "see docs/upgrade-notes.md#downgrade",
        )
        for node in nodes
        if node.installation.previous_digest and not node.is_held
    ]
    returning = [
        it for it in nodes if it.hold and (it.installation.previous_digest or not it.installation.is_daemon_current)
    ]
    # A node with a staged program never switched, so the undo has not restarted it.
    has_begun = any(it.is_undone and not it.installation.staged_digest and it not in returning for it in nodes)
    spared_ids = frozenset(it.id for it in returning if has_begun)
    return UpgradePlan(tuple(NodeChange(node.id, Change.UNDO) for node in returning), tuple(refusals), spared_ids)


def list_staying_nodes(nodes: Sequence[NodeFacts]) -> list[NodeFacts]:
    """Return the nodes that an undo leaves on the new program, because they joined with it and have no previous one."""
    new = {node.installation.digest for node in nodes if node.installation.previous_digest}
    return [
        node
        for node in nodes
        if not node.installation.previous_digest and (node.is_withholding or node.installation.digest in new)
    ]


def has_earlier_upgrade(nodes: Sequence[NodeFacts], program: Program) -> bool:
    """Return True if an earlier upgrade, to a program other than this one, has been neither finalized nor undone."""
    return any(
        it.is_held and it.installation.previous_digest and it.installation.digest != program.digest for it in nodes
    )


def plan_finalize(nodes: Sequence[NodeFacts]) -> UpgradePlan:
    """Plan the end of the hold. Only a daemon whose program has a newer protocol version than the hold has to restart."""
    if not any(node.is_in_upgrade for node in nodes):
        return UpgradePlan()
    # The nodes that were upgraded tell which program is the new one.
    newest = max(nodes, key=lambda node: (bool(node.installation.previous_digest), node.is_withholding))
    is_begun = is_finalizing(nodes) or bool(newest.installation.previous_digest) or newest.is_withholding
    digest = newest.installation.digest
    behind = [
        it.name
        for it in nodes
        if not (is_begun and _runs(it, digest) and it.installation.staged_digest in ("", digest))
    ]
    if behind:
        remedy = "complete the upgrade with `swarm cluster upgrade`" + (
            "" if is_finalizing(nodes) else ", or add --undo"
        )
        return UpgradePlan(refusals=(Refusal(f"the new program is not running on {', '.join(behind)}", remedy),))
    changes = tuple(NodeChange(node.id, Change.END_HOLD) for node in nodes if node.is_withholding)
    if is_finalizing(nodes) and len(changes) < len(nodes):
        return UpgradePlan(changes, spared_ids=frozenset(change.node_id for change in changes))
    return UpgradePlan(changes)


def list_unready_nodes(nodes: Sequence[NodeFacts], plan: UpgradePlan, ready_ids: frozenset[str]) -> list[NodeFacts]:
    """Return the nodes that must become ready before an upgrade or its finalization.

    A node that an unfinished upgrade may have broken is exempt if it is about to get another program, which may repair it.
    """
    upgrading = {change.node_id for change in plan.changes if change.change is Change.UPGRADE}
    repairable = {node.id for node in nodes if node.id in upgrading and (node.is_held or is_finalizing(nodes))}
    return [
        node
        for node in nodes
        if node.id not in repairable and not (node.id in ready_ids and node.status is not None and node.status.is_ready)
    ]
