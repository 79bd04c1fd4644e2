"""Connects the results of the doctor's probes with the conditions that explain them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.reports.conditions import Level
from swarm.model.store.view import StoreView
from swarm.plan.conditions.causes import CauseFinder, ConditionKey, list_node_suspects
from swarm.plan.conditions.disks import is_full
from swarm.plan.conditions.steps import list_steps
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.node_findings import ExaminedNode

_RUNTIME_EFFECTS = frozenset({Check.RUNTIME, Check.NOTE, Check.OFFER, Check.NAME, Check.IMAGE, Check.PUBLISHED_PORT})
"""The checks that fail on a node whose engine or disk does not work."""


def link_findings(
    view: StoreView, findings: Iterable[Finding], examined_nodes: Sequence[ExaminedNode], now: Instant
) -> list[Finding]:
    """Return the findings, with `cause` set on each probe result that a condition explains.

    A probe result that already has a condition's key reports that same condition, so it gets the condition's level and
    steps instead.
    """
    causes, nodes = CauseFinder(view, now), {it.name: it for it in examined_nodes}
    linked = []
    for finding in findings:
        if finding.level or finding.is_suggestion:
            linked.append(finding)
        elif finding.key:
            key = ConditionKey.parse(finding.key)
            problem = causes.find_problem(key)
            steps = () if problem is None else list_steps(view, key.kind, view.node(nodes[finding.node].node.id), now)
            linked.append(evolve(finding, level=problem.level if problem else "", steps=finding.steps or steps))
        else:
            roots = (_find_root(causes, key) for key in _list_suspects(view, finding, nodes))
            linked.append(evolve(finding, cause=str(next(filter(None, roots), ""))))
    return linked


def _list_suspects(view: StoreView, finding: Finding, nodes: Mapping[str, ExaminedNode]) -> list[ConditionKey]:
    suspects = [ConditionKey("node-down", nodes[it].node.id) for it in (finding.node, *finding.peers) if it in nodes]
    if finding.node in nodes and finding.check in _RUNTIME_EFFECTS:
        node = nodes[finding.node].node
        suspects += [ConditionKey("disk-low", node.id)] if any(map(is_full, node.description.low_disks)) else []
        suspects.append(ConditionKey("runtime-down", node.id))
    if service := view.get_service_by_name(finding.service):
        suspects += [ConditionKey("service-down", service.id), *list_node_suspects(view, service)]
    return suspects


def _find_root(causes: CauseFinder, key: ConditionKey) -> ConditionKey | None:
    """Return the root cause of a condition, which may be the condition itself, or None if it does not hold."""
    if (problem := causes.find_problem(key)) is None:
        return None
    return causes.explain(key, problem).root or (None if problem.level is Level.PENDING else key)
