"""Decides what is wrong when there is no leader, from what one manager knows. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from attrs import frozen

from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.node_findings import Examined, Norm, node_findings
from swarm.plan.doctor.phrases import LOCKED, START, UNLOCK


@frozen
class Lost:
    """A manager that the answering one cannot reach."""

    name: str
    problem: str
    waits_for_key: bool = False
    """It has told the answering manager that it is locked."""


def findings_alone(me: Examined, lost: Sequence[Lost], voters: int, norm: Norm) -> Iterator[Finding]:
    """The managers that are missing, then what is wrong with the answering one."""
    needed = f"there is no leader until {voters // 2 + 1} of {voters} managers answer"
    for one in lost:
        if one.waits_for_key:
            yield Finding(Check.MANAGERS, f"{needed}, and this one is {LOCKED}", UNLOCK, one.name, on=one.name)
            continue
        remedy = f"{START}; swarm unlock" if norm.is_locked else f"swarm status || {START}"
        yield Finding(Check.MANAGERS, f"{needed}, and this one does not: {one.problem}", remedy, one.name, on=one.name)
    if not lost:
        yield Finding(
            Check.MANAGERS, "there is no leader, though all managers answer: they elect one now", "swarm status"
        )
    for finding in node_findings(me, norm):
        if finding.check != Check.STATE:  # it waits for a leader, too
            yield finding
