"""Diagnoses a cluster that has no leader, using only what one manager knows. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm.classes import frozen
from swarm.plan.conditions.phrases import LOCKED_MESSAGE, START_COMMAND, UNLOCK_COMMAND
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.node_findings import ExaminedNode, NodeBaseline, check_node


@frozen
class UnreachableManager:
    """A manager that the responding manager cannot reach."""

    name: str
    problem: str
    waits_for_key: bool = False
    """True if the manager has reported that it is locked and waiting for its unlock key."""


def diagnose_without_leader(
    local_node: ExaminedNode,
    unreachable_managers: Sequence[UnreachableManager],
    voter_count: int,
    baseline: NodeBaseline,
) -> Iterator[Finding]:
    """Yield findings for the unreachable managers, followed by findings for the responding manager itself. Its
    notes include the advice for a lost quorum.
    """
    no_leader_text = f"there is no leader until {voter_count // 2 + 1} of {voter_count} managers are reachable"
    for manager in unreachable_managers:
        if manager.waits_for_key:
            yield Finding(
                Check.MANAGERS,
                f"{no_leader_text}, and this manager is {LOCKED_MESSAGE}",
                UNLOCK_COMMAND,
                manager.name,
                on=manager.name,
            )
            continue
        remedy = f"{START_COMMAND}; swarm unlock" if baseline.is_locked else f"swarm status || {START_COMMAND}"
        yield Finding(
            Check.MANAGERS,
            f"{no_leader_text}, and this manager is unreachable: {manager.problem}",
            remedy,
            manager.name,
            on=manager.name,
        )
    if not unreachable_managers:
        yield Finding(
            Check.MANAGERS,
            "there is no leader, but all managers are reachable: an election is in progress",
            "swarm status",
        )
    for finding in check_node(local_node, baseline):
        if finding.check != Check.STATE:  # this node is waiting for a leader too
            yield finding
