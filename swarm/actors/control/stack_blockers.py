"""Looks for the blockers of a validated deploy: forecasts its placement, and asks the nodes about their hosts."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.messages import ReadUnmarkedVolumes
from swarm.actors.control.slices import run_in_slices
from swarm.actors.node_calls import CONCURRENT_NODES_MAX, ask_nodes
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.reports.blockers import Blocker, BlockerPolicy
from swarm.model.reports.host_checks import FindingKind, HostFinding, PathFacts, TaskCheck
from swarm.model.reports.releases import DeployResult
from swarm.model.store.view import StoreView
from swarm.plan.blockers import hosts
from swarm.plan.blockers.forecast import StackForecast, forecast_stack
from swarm.plan.blockers.placement import find_full_networks, find_placement_blockers, find_undetected_gpu
from swarm.plan.nodes.host_paths import can_check_host
from swarm.plan.stacks.validation import PROBLEMS_LISTED_MAX
from swarm.plan.volumes.first_use import UnmarkedVolumes
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.host_checks import CheckTasks
from swarm.wire.messages.stacks import DeployStack

REPLY_TIMEOUT_S = 7.0
"""Seconds for which the leader waits for the nodes, in each of two rounds."""
CHECKED_SERVICES_MAX = 200
"""The maximum number of services about which the nodes are asked, so that a request stays small."""

_Findings = dict[str, dict[NodeId, list[HostFinding]]]
"""The findings by service name and node."""


async def add_blockers(
    manager: ManagerContext,
    scratch: StoreView,
    request: DeployStack,
    result: DeployResult,
    facts: Mapping[NodeId, PathFacts],
) -> DeployResult:
    """Return the result with its blockers, and the related warnings and losses. `scratch` is the state after validation."""
    view, now, ids = manager.view(), manager.clock.now(), manager.entropy
    names = [spec.name for spec in request.declaration.services]
    stack = await run_in_slices(forecast_stack(view, scratch, names, result.steps, facts, now, ids))
    if not stack.services:
        return result
    findings, unmarked = await _fetch_findings(manager, stack, request.resolved_images), await _read_unmarked(manager)
    if request.on_blockers is BlockerPolicy.REPORT_FOR_IMPORT:
        findings, unmarked = _omit_project_conflicts(findings), None
    blockers: list[Blocker] = []
    losses, refused = list(result.losses), {loss.name for loss in result.losses if loss.is_refused}
    warnings = [*result.warnings, *hosts.warn_about_engine_sockets(stack)]
    for forecast in stack.services:
        spec = forecast.service.spec
        outcomes = [
            *forecast.warnings,
            *find_placement_blockers(stack.view, forecast),
            *find_full_networks(stack.view, forecast),
            *find_undetected_gpu(stack.view, spec),
            *hosts.judge_findings(stack.view, forecast, findings.get(spec.name, {})),
            *(hosts.find_volume_choices(view, forecast, unmarked, now, ids) if unmarked else ()),
        ]
        warnings += [outcome for outcome in outcomes if isinstance(outcome, str)]
        if forecast.is_changed and spec.name not in refused:
            losses += hosts.find_version_losses(view, spec, findings.get(spec.name, {}))
        # A service that is broken already must not hold up the others, and no release waits for a scheduled run.
        is_awaited = forecast.is_changed and spec.schedule is None
        blockers += [
            evolve(it, stops_deploy=it.stops_deploy and is_awaited) for it in outcomes if isinstance(it, Blocker)
        ]
    blockers.sort(key=lambda blocker: not blocker.stops_deploy)
    warnings += [loss.text for loss in losses[len(result.losses) :]]
    return evolve(
        result, blockers=tuple(blockers[:PROBLEMS_LISTED_MAX]), warnings=tuple(warnings), losses=tuple(losses)
    )


def _omit_project_conflicts(findings: _Findings) -> _Findings:
    """Return the findings without those that an import ends by stopping its project. It looks for other writers itself."""
    omitted = FindingKind.PROJECT_PORT, FindingKind.WRITER
    return {
        name: {id: [it for it in found if it.kind not in omitted] for id, found in by_node.items()}
        for name, by_node in findings.items()
    }


async def _read_unmarked(manager: ManagerContext) -> UnmarkedVolumes | None:
    if (actor := manager.router.find_local_actor("volume-moves")) is not None:
        with suppress(SwarmError):
            return await actor.ask(ReadUnmarkedVolumes(), timeout_s=REPLY_TIMEOUT_S)
    return None


async def _fetch_findings(manager: ManagerContext, stack: StackForecast, resolved_images: Collection[str]) -> _Findings:
    """Ask the most likely node about each service, and those that must get its image. Ask the others only if that does
    not settle it. Registries count each question as a pull.
    """
    first: list[tuple[TaskCheck, Sequence[Node]]] = []
    rest: list[tuple[TaskCheck, Sequence[Node], bool]] = []
    for forecast in stack.services[:CHECKED_SERVICES_MAX]:
        check = hosts.build_task_check(manager.view(), stack.view, forecast.service.spec, resolved_images)
        nodes = [*filter(can_check_host, hosts.list_candidates(stack.view, forecast))][:CONCURRENT_NODES_MAX]
        if check is not None:
            pulling = filter(None, map(stack.view.node, sorted(forecast.image_nodes) if check.checks_image else ()))
            asked = {it.id: it for it in [*nodes[:1], *filter(can_check_host, pulling)][:CONCURRENT_NODES_MAX]}
            first.append((check, [*asked.values()]))
            rest.append((check, [it for it in nodes if it.id not in asked], hosts.needs_all_nodes(forecast, check)))
    findings: _Findings = {}
    await _ask_round(manager, first, findings)
    second = [
        (check if check.spec.name in findings else evolve(check, checks_image=False), nodes)
        for check, nodes, needs_all in rest
        if needs_all or check.spec.name in findings
    ]
    await _ask_round(manager, second, findings)
    return findings


async def _ask_round(
    manager: ManagerContext, questions: Sequence[tuple[TaskCheck, Sequence[Node]]], findings: _Findings
) -> None:
    checks: dict[NodeId, list[TaskCheck]] = {}
    for check, nodes in questions:
        for node in nodes:
            checks.setdefault(node.id, []).append(check)

    def add_reply(node_id: NodeId, reply: tuple[HostFinding, ...]) -> None:
        for finding in reply:
            findings.setdefault(finding.service, {}).setdefault(node_id, []).append(finding)

    if requests := {id: CheckTasks(tuple(node_checks)) for id, node_checks in checks.items()}:
        await ask_nodes(manager, requests, add_reply, timeout_s=REPLY_TIMEOUT_S, total_timeout_s=REPLY_TIMEOUT_S)
