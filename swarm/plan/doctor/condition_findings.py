"""Converts conditions to `swarm doctor` findings. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm.model.alerts import AlertKind
from swarm.model.reports.conditions import Condition, Level, ObjectHealth, SubjectType
from swarm.plan.conditions.disks import lacks_inodes, lacks_space
from swarm.plan.conditions.routes import ROUTE_FAILED
from swarm.plan.doctor.facts import ExaminationFailure, Finding
from swarm.plan.doctor.node_findings import ExaminedNode


def convert_conditions(health: ObjectHealth, examined: ExaminedNode | None = None) -> Iterator[Finding]:
    """Yield a finding for each condition that is not pending. For a node, `examined` is the result of its examination."""
    node = health.name if health.subject == SubjectType.NODE else ""
    for it in health.conditions:
        if it.kind == ROUTE_FAILED:
            continue  # `check_routes` reports each of the problems
        if it.level != Level.PENDING and not (examined is not None and _is_found_by_examination(it, examined)):
            yield Finding(
                it.check,
                it.text,
                it.remedy,
                node,
                node,
                it.nodes,
                not it.needs_attention,
                it.level,
                it.key,
                it.cause,
                it.effect,
                it.steps,
            )


def _is_found_by_examination(condition: Condition, examined: ExaminedNode) -> bool:
    """Return True if `check_node` reports the same problem, with its cause or with newer figures."""
    if condition.kind == "runtime-down":
        return True
    if isinstance(examined.answer, ExaminationFailure):
        return condition.kind == AlertKind.NODE_DOWN and not examined.answer.is_old
    disk, paths = examined.answer.facts.machine.disk, [it.path for it in examined.node.description.low_disks]
    return condition.kind == AlertKind.DISK_LOW and paths == [disk.path] and (lacks_space(disk) or lacks_inodes(disk))


def drop_repeated(findings: Sequence[Finding]) -> list[Finding]:
    """Return the findings without duplicates, which have the same node, text and remedy. The first one is kept."""
    first: dict[tuple[str, ...], Finding] = {}
    for finding in findings:
        first.setdefault((finding.node, finding.text, finding.remedy), finding)
    return list(first.values())
