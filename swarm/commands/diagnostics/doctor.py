"""Implements `swarm doctor`: shows the leader's findings about the nodes, with the commands that fix them."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence

from attrs import evolve

import swarm
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, fail, is_unreachable
from swarm.commands.common.daemon_version import find_pending_restart
from swarm.commands.common.progress import ProgressDisplay
from swarm.commands.common.steps import find_servers
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.node_versions import describe_version, iter_outdated_nodes
from swarm.model.objects import Node
from swarm.model.reports.conditions import Step
from swarm.model.reports.incidents import Incident, format_details, group_by_cause
from swarm.model.ssh import Destination
from swarm.model.states import Role
from swarm.model.store.node_names import build_node_names
from swarm.model.text.quantities import pluralize
from swarm.plan.conditions.catalog import describe_alert
from swarm.plan.conditions.phrases import RESTART_COMMAND
from swarm.plan.conditions.steps import convert_remedy
from swarm.plan.doctor.facts import Check, ExaminationFailure, Finding, TimedNodeFacts
from swarm.plan.doctor.leaderless import UnreachableManager, diagnose_without_leader
from swarm.plan.doctor.node_findings import ExaminedNode, NodeBaseline
from swarm.plan.doctor.pairs import ALL_PAIRS_NODES_MAX
from swarm.ports.clock import wall_seconds
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.alerts import ListAlerts
from swarm.wire.messages.control import GetCluster, ListNodes
from swarm.wire.messages.doctor import ExaminationProgress, ExamineCluster, ExamineNode
from swarm.wire.messages.node import GetNodeStatus

LOCAL_DAEMON_TIMEOUT_S = 15.0
"""Seconds to wait for a reply from the local daemon, whose disk may be slow."""
NAMES_SHOWN_MAX = 8
"""The maximum number of nodes listed for one problem. `--format json` lists all of them."""


def run_doctor(context: Context, node: str, all_pairs: bool, images: bool = False) -> None:
    """Run the diagnostic checks and print the findings. Exit with code 1 if any finding is more severe than a suggestion."""
    try:
        result = _run_examination(context, ExamineCluster(node, all_pairs, images))
    except SwarmError as error:
        local_result = None if node or not is_unreachable(error) else _examine_without_leader(context)
        if local_result is None:
            fail(error)
        output.note(f"no leader is reachable, so only one manager was asked: {error.text}")
        result = local_result
    if not node:
        result = evolve(result, findings=_correct_older_leader_findings(context, result.findings))
    if context.json:
        counts = {"nodes": result.nodes, "pairs_tried": result.pairs_tried, "pairs": result.pairs}
        counts |= {"ports_tried": result.ports_tried, "names_tried": result.names_tried}
        incidents = [it for same in _group_findings(result.findings) for it in same]
        output.print_json({"findings": [each for it in incidents for each in (it.cause, *it.effects)], **counts})
    else:
        servers = find_servers(context, (step for it in result.findings for step in _list_steps(it)))
        output.print_lines(_format_findings(result.findings, servers))
        output.flush_stdout()  # the summary comes last, also in a pipe
        output.note(_format_summary(result, covers_all_pairs=all_pairs or result.nodes <= ALL_PAIRS_NODES_MAX))
    if not all(finding.is_suggestion for finding in result.findings):
        raise SystemExit(int(ExitCode.FAILED))


def _run_examination(context: Context, request: ExamineCluster) -> ExaminationProgress:
    """Run the cluster's diagnostic checks and return the final result. Progress is shown if there is a terminal."""
    display = ProgressDisplay(quiet=not sys.stderr.isatty())
    try:
        for item in context.stream(request):
            if item.is_done:
                return item
            status = f"{item.answered} of {pluralize(item.nodes, 'node')} examined"
            display.show(status if item.nodes else "waiting for another examination to finish")
        raise SwarmError(ErrorCode.UNAVAILABLE, "the leader changed during the examination; run the command again")
    finally:
        display.show("")


def _list_alert_findings(context: Context) -> list[Finding]:
    """Return a finding for each firing alert, which an older leader's examination does not cover."""
    try:
        alerts = context.ask_or_raise(ListAlerts(), LOCAL_DAEMON_TIMEOUT_S).alerts
    except SwarmError:
        return []  # the leader is too old to have alerts, or has just been lost
    return [Finding(it.check, it.text, it.remedy) for it in map(describe_alert, alerts)]


def _correct_older_leader_findings(context: Context, findings: tuple[Finding, ...]) -> tuple[Finding, ...]:
    """Return the findings, adding the firing alerts and correcting the version checks if the leader is older.

    An early leader compares each node's version number with its own. It therefore reports the upgraded nodes instead
    of the outdated ones, and cannot tell apart the builds that are called 0.1.0.
    """
    try:
        status = context.ask_or_raise(GetNodeStatus(), LOCAL_DAEMON_TIMEOUT_S)
        views = context.ask_or_raise(ListNodes(stale=True), LOCAL_DAEMON_TIMEOUT_S)
    except SwarmError:
        return findings  # The examination itself succeeded, so its findings are still worth showing.
    names = build_node_names(view.node for view in views)
    if any(view.leader and view.node.description.program_version < Feature.CONDITIONS for view in views):
        findings = (*findings, *_list_alert_findings(context))
    if status.version == swarm.__version__ and status.leader == status.node_id:
        return findings
    corrected: dict[str, Finding] = {}
    if any(view.leader and view.node.description.version <= Feature.RELEASES for view in views):
        findings = tuple(finding for finding in findings if finding.check != Check.VERSION)
        for node, newest in iter_outdated_nodes(view.node for view in views):
            text = (
                f"this node runs {describe_version(node.description)}, but {names[newest.id]} runs "
                f"{describe_version(newest.description)}: install that version here, then restart the daemon"
            )
            name = names[node.id]
            corrected[name] = Finding(Check.VERSION, text, f"swarm --version; {RESTART_COMMAND}", name, on=name)
    if text := find_pending_restart(context, status):
        name = names.get(status.node_id, status.hostname)
        corrected[name] = Finding(Check.VERSION, text, RESTART_COMMAND, name, on=name)
    kept = (finding for finding in findings if finding.check != Check.VERSION or finding.node not in corrected)
    return (*kept, *corrected.values())


def _examine_without_leader(context: Context) -> ExaminationProgress | None:
    """Run the diagnostic checks on the local manager only. Used when there is no leader. Return None if this node is a
    worker, is locked, or is down.
    """
    try:
        status = context.ask_or_raise(GetNodeStatus(), LOCAL_DAEMON_TIMEOUT_S)
        if not status.members or status.leader:
            return None
        views = context.ask_or_raise(ListNodes(stale=True), LOCAL_DAEMON_TIMEOUT_S)
        cluster = context.ask_or_raise(GetCluster(stale=True), LOCAL_DAEMON_TIMEOUT_S)
    except SwarmError:
        return None
    answer = _examine_manager(context)
    locked = answer.facts.locked if isinstance(answer, TimedNodeFacts) else ()
    names = build_node_names(view.node for view in views)
    me = next((view.node for view in views if view.node.id == status.node_id), Node(status.node_id, role=Role.MANAGER))
    voters = [member for member in status.members if not member.learner]
    lost = [
        UnreachableManager(names.get(voter.node_id, voter.address), voter.problem, voter.node_id in locked)
        for voter in voters
        if not voter.reachable
    ]
    norm = NodeBaseline(status.version, Instant(wall_seconds()), is_locked=cluster.settings.autolock)
    examined = ExaminedNode(me, status.hostname, answer)
    return ExaminationProgress(1, 1, tuple(diagnose_without_leader(examined, lost, len(voters), norm)), is_done=True)


def _examine_manager(context: Context) -> TimedNodeFacts | ExaminationFailure:
    """Run the checks on the connected manager and return its measurements, or the failure.

    The manager denies this request to a user who is connected through a login.
    """
    asked_at = Instant(wall_seconds())
    try:
        facts = context.ask_or_raise(ExamineNode(), LOCAL_DAEMON_TIMEOUT_S)
    except SwarmError as error:
        return ExaminationFailure(error.text)
    return TimedNodeFacts(facts, asked_at, Instant(wall_seconds()))


def _group_findings(findings: Iterable[Finding]) -> list[list[Incident[Finding]]]:
    """Return the incidents in report order, with suggestions last. Incidents that differ only by node are grouped."""
    groups: dict[tuple[str, str, object], list[Incident[Finding]]] = {}
    for incident in sorted(group_by_cause(findings), key=_is_suggestion):
        cause = incident.cause
        groups.setdefault(
            (cause.check, cause.text, (cause.node, cause.steps) if cause.steps else cause.remedy), []
        ).append(incident)
    return list(groups.values())


def _is_suggestion(incident: Incident[Finding]) -> bool:
    return all(it.is_suggestion for it in (incident.cause, *incident.effects))


def _list_steps(finding: Finding) -> tuple[Step, ...]:
    return finding.steps or convert_remedy(finding.remedy, finding.on)


def _format_findings(findings: Sequence[Finding], servers: Mapping[str, Destination | None] = {}) -> Iterator[str]:
    """Yield the report's lines: each cause once, with its effects and its steps."""
    for index, same in enumerate(_group_findings(findings)):
        same.sort(key=lambda it: it.cause.node)
        first, *others = [it.cause for it in same]
        # A condition's text already names its object, so it needs no node prefix.
        place = "" if first.effect and not first.service else _format_node_names([it.cause.node for it in same])
        title = " for ".join(filter(None, ("suggestion" if _is_suggestion(same[0]) else "", place)))
        steps = _list_steps(first)
        if hosts := sorted({it.on for it in others} - {first.on}):
            steps = (*steps, Step(f"Do the same on {_format_node_names(hosts)}."))
        lines = format_details([effect for it in same for effect in it.effects], steps, servers)
        if index:
            yield ""
        lines.insert(0, f"{title}: {first.text}" if title else first.text)
        yield from map(output.sanitize, map(output.direct_commands, lines))


def _format_node_names(names: Sequence[str]) -> str:
    rest = len(names) - NAMES_SHOWN_MAX
    return ", ".join(name or "the cluster" for name in names[:NAMES_SHOWN_MAX]) + (
        f" and {rest} more" if rest > 0 else ""
    )


def _format_summary(result: ExaminationProgress, *, covers_all_pairs: bool) -> str:
    """Summarize which checks were run and which were skipped. `covers_all_pairs` is True if the checks were meant to
    cover every pair of nodes.
    """
    examined = pluralize(result.nodes, "node")
    if result.pairs_tried:
        probed_prefix = f"{result.pairs_tried:,} of " if result.pairs_tried < result.pairs else ""
        examined += f" and the network paths between {probed_prefix}{pluralize(result.pairs, 'pair')}"
    used = [
        pluralize(count, noun)
        for count, noun in ((result.ports_tried, "published port"), (result.names_tried, "name"))
        if count
    ]
    tried = f"; {' and '.join(used)} tried" if used else ""
    groups = _group_findings(result.findings)
    suggestions = sum(_is_suggestion(same[0]) for same in groups)
    problems = len(groups) - suggestions
    outcome = pluralize(problems, "finding") if problems else "all is well"
    if suggestions:
        outcome += f", {pluralize(suggestions, 'suggestion')}"
    hint = ""
    if 0 < result.pairs_tried < result.pairs:
        hint = (
            "; some nodes did not run their probes"
            if covers_all_pairs
            else "; run `swarm doctor --all` to probe the other pairs"
        )
    return f"{examined} examined{tried}: {outcome}{hint}"
