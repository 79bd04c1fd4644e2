"""Diagnoses a cluster that has no leader, using only what one manager knows. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm.classes import frozen
from swarm.model.released_facts import is_no_leader_note
from swarm.model.reports.conditions import Effect, Level, Step
from swarm.plan.alerts.no_leader import NO_LEADER_KIND
from swarm.plan.conditions.phrases import LOCKED_MESSAGE, START_COMMAND, UNLOCK_COMMAND
from swarm.plan.doctor.facts import Check, Finding, TimedNodeFacts
from swarm.plan.doctor.node_findings import ExaminedNode, NodeBaseline, check_node

STARTED_MANAGERS_MAX = 4
"""The number of unreachable managers for which a command is printed."""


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
    """Yield the lost quorum with its steps, the unreachable managers, and the findings for the responding manager."""
    no_leader_text = f"there is no leader until {voter_count // 2 + 1} of {voter_count} managers are reachable"
    lost = [it.name for it in unreachable_managers if not it.waits_for_key]
    start = f"{START_COMMAND}; {UNLOCK_COMMAND}" if baseline.is_locked else START_COMMAND
    if lost:
        text = f"{no_leader_text}, so nothing can be changed or moved"
        steps = tuple(_list_steps(local_node.name, unreachable_managers, voter_count, start, baseline))
        yield Finding(Check.MANAGERS, text, start, on=lost[0], level=Level.ERROR, key=NO_LEADER_KIND, steps=steps)
    for manager in unreachable_managers:
        name = manager.name
        if manager.waits_for_key:
            text = f"{no_leader_text}, and this manager is {LOCKED_MESSAGE}"
            yield Finding(Check.MANAGERS, text, UNLOCK_COMMAND, name, on=name, level=Level.ERROR)
        else:
            text = f"{no_leader_text}, and this manager is unreachable: {manager.problem}"
            remedy = start if baseline.is_locked else f"swarm status || {start}"
            effect = Effect("manager", name, f"unreachable: {manager.problem}" if manager.problem else "unreachable")
            yield Finding(Check.MANAGERS, text, remedy, name, on=name, cause=NO_LEADER_KIND, effect=effect)
    if not unreachable_managers:
        text = "there is no leader, but all managers are reachable: an election is in progress"
        yield Finding(Check.MANAGERS, text, "swarm status", on=local_node.name)
    for finding in check_node(local_node, baseline) if isinstance(local_node.answer, TimedNodeFacts) else ():
        # This node is waiting for a leader too, and the steps replace its note about that.
        if finding.check != Check.STATE and not (lost and is_no_leader_note(finding.text)):
            yield finding


def _list_steps(
    survivor: str, unreachable: Sequence[UnreachableManager], voter_count: int, start: str, baseline: NodeBaseline
) -> Iterator[Step]:
    yield Step("Do not reboot the servers that still run: their containers would not start without a leader.")
    unlock_text = "Unlock the managers that are waiting for their key, which loses nothing:"
    start_text = (
        "Power the managers on, or repair their network, which loses nothing. If they run, start their daemons:"
    )
    shown = sorted(unreachable, key=lambda it: not it.waits_for_key)[:STARTED_MANAGERS_MAX]
    for is_waiting, text, command in ((True, unlock_text, UNLOCK_COMMAND), (False, start_text, start)):
        names = [it.name for it in shown if it.waits_for_key == is_waiting]
        yield from (Step("" if index else text, command, name) for index, name in enumerate(names))
    if voter_count - sum(not it.waits_for_key for it in unreachable) > voter_count // 2:
        return  # The managers that still exist are a quorum.
    text = (
        f"Only if they are powered off for good, continue with {survivor} alone, and run `swarm doctor` again. This loses "
        "the changes that only they had. Never start them with their old disks, or there can be two clusters"
    )
    text += ". Save the key that is printed first, and unlock the manager with it:" if baseline.is_locked else ":"
    command = "swarm stop && swarm up --force-new-cluster --detach"
    yield Step(text, f"swarm unlock-key && {command}" if baseline.is_locked else command, survivor)
