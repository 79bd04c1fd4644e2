"""Implements `swarm doctor`: shows what the leader has found out about the nodes, with the commands that help."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence

from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, fail, is_unreachable
from swarm.commands.common.progress import Display
from swarm.model.ids import Instant
from swarm.model.objects import Node
from swarm.model.states import Role
from swarm.model.store.node_names import names_of
from swarm.plan.doctor.facts import Answer, Finding
from swarm.plan.doctor.leaderless import Lost, findings_alone
from swarm.plan.doctor.node_findings import Examined, Norm
from swarm.plan.doctor.pairs import WHOLE_MAX
from swarm.ports.clock import wall_seconds
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import GetCluster, ListNodes
from swarm.wire.messages.doctor import Examination, ExamineCluster, ExamineNode
from swarm.wire.messages.node import GetNodeStatus

OWN_S = 15.0
"""For an answer of this machine's daemon, whose disk may be slow."""
NAMED_MAX = 8
"""Nodes that are named where many have the same problem. `--format json` names all."""


def examine(context: Context, node: str, all_pairs: bool, images: bool = False) -> None:
    """Print the findings, and end with code 1 if there are any besides suggestions."""
    try:
        result = _result(context, ExamineCluster(node, all_pairs, images))
    except SwarmError as error:
        found = None if node or not is_unreachable(error) else _alone(context)
        if found is None:
            fail(error)
        output.note(f"no leader could be asked, so only this manager was examined: {error.text}")
        result = found
    if context.json:
        counts = {"nodes": result.nodes, "pairs_tried": result.pairs_tried, "pairs": result.pairs}
        counts |= {"ports_tried": result.ports_tried, "names_tried": result.names_tried}
        output.print_json({"findings": result.findings, **counts})
    else:
        output.print_lines(_lines(result.findings))
        output.note(_summary(result, has_all=all_pairs or result.nodes <= WHOLE_MAX))
    if not all(finding.is_suggestion for finding in result.findings):
        raise SystemExit(int(ExitCode.FAILED))


def _result(context: Context, request: ExamineCluster) -> Examination:
    """The last item of the examination, whose progress a terminal shows."""
    display = Display(quiet=not sys.stderr.isatty())
    try:
        for item in context.stream(request):
            if item.is_done:
                return item
            asked = f"{item.answered} of {output.counted(item.nodes, 'node')} examined"
            display.show(asked if item.nodes else "waiting for the end of another examination")
        raise SwarmError(ErrorCode.UNAVAILABLE, "the leader changed during the examination; type the command again")
    finally:
        display.show("")


def _alone(context: Context) -> Examination | None:
    """What this manager knows when there is no leader. None if it knows nothing: it is a worker, locked or down."""
    try:
        status = context.ask_quietly(GetNodeStatus(), OWN_S)
        if not status.members or status.leader:
            return None
        views = context.ask_quietly(ListNodes(stale=True), OWN_S)
        cluster = context.ask_quietly(GetCluster(stale=True), OWN_S)
        asked_at = Instant(wall_seconds())
        facts = context.ask_quietly(ExamineNode(), OWN_S)
    except SwarmError:
        return None
    now = Instant(wall_seconds())
    names = names_of(view.node for view in views)
    me = next((view.node for view in views if view.node.id == status.node_id), Node(status.node_id, role=Role.MANAGER))
    voters = [member for member in status.members if not member.learner]
    lost = [
        Lost(names.get(one.node_id, one.address), one.problem, one.node_id in facts.locked)
        for one in voters
        if not one.reachable
    ]
    norm = Norm(facts.release, now, is_locked=cluster.settings.autolock)
    examined = Examined(me, status.hostname, Answer(facts, asked_at, now))
    return Examination(1, 1, tuple(findings_alone(examined, lost, len(voters), norm)), is_done=True)


def _lines(findings: Sequence[Finding]) -> Iterator[str]:
    """Each problem once, with all nodes that have it, then what helps and where to type it. Suggestions come last."""
    nodes: dict[tuple[str, str, str], list[Finding]] = {}
    for finding in sorted(findings, key=lambda finding: finding.is_suggestion):
        nodes.setdefault((finding.check, finding.text, finding.remedy), []).append(finding)
    for (_, text, remedy), same in nodes.items():
        kind = "suggestion for " if same[0].is_suggestion else ""
        yield output.plain(f"{kind}{_named(sorted(finding.node for finding in same))}: {text}")
        place = _named(sorted(finding.on for finding in same)) if same[0].on else "a manager"
        yield output.plain(f"  on {place}:")
        yield from (f"    {output.plain(line)}" for line in remedy.split("\n"))


def _named(names: Sequence[str]) -> str:
    rest = len(names) - NAMED_MAX
    return ", ".join(name or "the cluster" for name in names[:NAMED_MAX]) + (f" and {rest} more" if rest > 0 else "")


def _summary(result: Examination, *, has_all: bool) -> str:
    """What was examined, and what was left out. `has_all`: no pair was left out on purpose."""
    examined = output.counted(result.nodes, "node")
    if result.pairs_tried:
        some = f"{result.pairs_tried:,} of " if result.pairs_tried < result.pairs else ""
        examined += f" and the ways between {some}{output.counted(result.pairs, 'pair')}"
    used = [
        output.counted(count, noun)
        for count, noun in ((result.ports_tried, "published port"), (result.names_tried, "name"))
        if count
    ]
    tried = f"; {' and '.join(used)} tried" if used else ""
    suggestions = sum(finding.is_suggestion for finding in result.findings)
    problems = len(result.findings) - suggestions
    found = output.counted(problems, "finding") if problems else "all is well"
    if suggestions:
        found += f", {output.counted(suggestions, 'suggestion')}"
    hint = ""
    if 0 < result.pairs_tried < result.pairs:
        hint = "; some nodes did not try theirs" if has_all else "; swarm doctor --all tries the other pairs"
    return f"{examined} examined{tried}: {found}{hint}"
