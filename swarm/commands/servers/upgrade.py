"""Implements `swarm cluster upgrade`, with `--undo` and `--finalize`.

Each run examines the servers, and carries out what `plan/servers/upgrade.py` finds left to do. The order of the steps keeps
every state in between safe, so any of the three commands may follow an interrupted one.
"""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.confirmation import confirm
from swarm.commands.common.context import Context
from swarm.commands.servers import program as programs
from swarm.commands.servers import upgrade_steps as steps
from swarm.commands.servers.failover_delay import assess_restarts, delay_failover
from swarm.commands.servers.members import Cluster, Member, open_cluster, read_status, refuse
from swarm.commands.servers.rolling import ELECTION_TIMEOUT_S, Restart, ServiceChecks, roll, wait_for_return
from swarm.commands.servers.session import Server, StepFailed, for_each, raise_failures, run_session
from swarm.commands.servers.unlocking import Unlocker
from swarm.model.errors import SwarmError
from swarm.model.failover_delay import RAISED_DELAY_S
from swarm.model.holds import parse_hold
from swarm.plan.servers.cluster_state import ClusterState
from swarm.plan.servers.program import Program, parse_facts
from swarm.plan.servers.reboot_progress import PLANNED_REBOOTS_PROTOCOL
from swarm.plan.servers.rolling import (
    describe_quorum_gap,
    describe_services,
    list_degraded_services,
    list_obstacles,
    order_nodes,
)
from swarm.plan.servers.upgrade import (
    Change,
    NodeFacts,
    UpgradePlan,
    has_earlier_upgrade,
    is_finalizing,
    list_staying_nodes,
    list_unready_nodes,
    plan_finalize,
    plan_undo,
    plan_upgrade,
    warn_about_downgrade,
)
from swarm.runtime.errors import flatten_errors

_CHANGE_TEXTS = {
    Change.UPGRADE: "restart with the new program",
    Change.UNDO: "restart with the previous program",
    Change.END_HOLD: "restart without the hold",
}
_EARLIER_UPGRADE_NOTE = (
    "the last upgrade is not finalized, so --undo returns to the program from before it, and no new backup is taken"
)


@frozen
class UpgradeOptions:
    servers: tuple[str, ...] = ()
    sudo_password: str | None = None
    is_plan: bool = False
    ignored_services: tuple[str, ...] = ()


@frozen
class RestartReport:
    node_id: str
    node: str
    server: str
    change: Change


@frozen
class UpgradeReport:
    """What a run has done or, with `--plan`, would do."""

    restarts: tuple[RestartReport, ...] = ()
    held_version: int = 0
    """The protocol version at which the cluster is held afterward, or 0."""
    backup: str = ""
    """The backup that this run takes, as `SERVER:PATH`."""
    notes: tuple[str, ...] = ()
    """The possible effects of the restarts on the cluster and its tasks."""


@frozen
class _Survey:
    state: ClusterState | None
    nodes: tuple[NodeFacts, ...]
    plan: UpgradePlan
    notes: tuple[str, ...] = ()

    def get_node(self, member: Member) -> NodeFacts:
        return next(node for node in self.nodes if node.id == member.node_id)

    @property
    def changing_ids(self) -> list[str]:
        return [change.node_id for change in self.plan.changes]


@frozen
class _Outcome:
    report: UpgradeReport
    lines: tuple[str, ...]
    """The text that is printed without `--format json`."""


Planner = Callable[[Sequence[NodeFacts]], UpgradePlan]


def upgrade(context: Context, options: UpgradeOptions, package: str | None) -> None:
    """Upgrade every node to the package, or to the client's own program, and leave the cluster held."""
    program = programs.load_program(package)
    _show(context, run_session(partial(run_upgrade, options, program)))


def undo(context: Context, options: UpgradeOptions) -> None:
    """Return every node to the program that it ran before the upgrade."""
    _show(context, run_session(partial(run_undo, options)))


def finalize(context: Context, options: UpgradeOptions, is_confirmed: bool) -> None:
    """End the hold, and delete the previous program."""
    _show(context, run_session(partial(run_finalize, options, is_confirmed)))


def _show(context: Context, outcome: _Outcome) -> None:
    node_ids = [restart.node_id for restart in outcome.report.restarts]
    context.show(outcome.report, node_ids, lambda: output.print_lines(outcome.lines))


async def run_upgrade(options: UpgradeOptions, program: Program) -> _Outcome:
    async with open_cluster(options.servers, options.sudo_password, is_plan=options.is_plan) as cluster:
        survey = await _check_cluster(cluster, options, lambda nodes: plan_upgrade(nodes, program))
        output.warn(warn_about_downgrade(survey.nodes, program))
        command, is_final = _format_command(cluster, options), is_finalizing(survey.nodes)
        holds = {change.node_id: change.hold for change in survey.plan.changes}
        held_at = min(filter(None, (holds.get(node.id) or node.hold for node in survey.nodes)), default=0)
        needs_backup = bool(holds) and not any(it.is_held and it.installation.previous_digest for it in survey.nodes)
        keeper = min((it for it in cluster.members if it.is_manager), key=lambda member: member.name)
        backup = f"{keeper.server}:{steps.BACKUP_PATH}" if needs_backup else ""
        if has_earlier_upgrade(survey.nodes, program) and not is_final:
            survey = evolve(survey, notes=(*survey.notes, _EARLIER_UPGRADE_NOTE))
        report = evolve(_build_report(cluster, survey), held_version=held_at, backup=backup)
        is_withheld = 0 < held_at < (program.protocol or 0)
        name = f"swarm {program.version} (protocol {program.protocol})"
        if options.is_plan and holds:
            first = [f"stage {name} on each server", *([f"back up the cluster to {backup}"] if backup else [])]
            last = [f"hold the cluster at protocol {held_at} until --finalize"] if is_withheld and not is_final else []
            return _Outcome(report, (*first, *_describe_restarts(report), *last))
        if not options.is_plan:
            await _stage(cluster, survey, program)
            if needs_backup:
                await _back_up(cluster, keeper, backup)
            remedy = "run the command again to continue" + ("" if is_final else f", or `{command} --undo` to go back")
            stale = [it for it in cluster.members if survey.get_node(it).progress_digest not in ("", program.digest)]
            activate = partial(_activate, program, holds, stale)
            restart = Restart(activate, remedy, ignored_services=options.ignored_services)
            await _roll(cluster, survey, options, restart)
            if held_at and not holds and not is_final:  # An earlier run may have failed on its last node.
                await ServiceChecks(cluster, restart).require_health(cluster.observer)
            if holds or any(node.progress_digest for node in survey.nodes):
                await for_each(cluster.servers, _remove_progress_mark)
        lines = [f"{'upgraded to' if holds else 'every node already runs'} {name}"]
        if is_final:
            lines.append(f"finalizing has begun: complete it with `{command} --finalize`")
        elif held_at:
            hold = f"the cluster is held at protocol {held_at}: newer features stay off, and " if is_withheld else ""
            lines += [
                f"{hold}the upgrade can be undone",
                f"  to keep it:  {command} --finalize",
                f"  to go back:  {command} --undo",
            ]
        return _Outcome(report, tuple(lines))


async def _stage(cluster: Cluster, survey: _Survey, program: Program) -> None:
    """Stage the program on every server. First delete the traces of a finished upgrade or undo."""
    is_final = is_finalizing(survey.nodes)
    nodes = {member.server: survey.get_node(member) for member in cluster.members}

    async def stage(server: Server) -> None:
        if nodes[server].installation.previous_digest and not nodes[server].is_held and not is_final:
            await programs.discard_previous(server)
        if nodes[server].is_marked and not is_final:
            await server.run(steps.REMOVE_MARK, steps.MARK_PATH)
        if nodes[server].undone_digest and nodes[server].id in survey.changing_ids:
            await server.run(steps.REMOVE_MARK, steps.UNDONE_PATH)
        await programs.stage(server, program)
        server.show("waiting for its turn" if nodes[server].id in survey.changing_ids else "up to date")

    await for_each(cluster.servers, stage)


async def _remove_progress_mark(server: Server) -> None:
    await server.run(steps.REMOVE_MARK, steps.PROGRESS_PATH)
    server.show("ready")


async def _back_up(cluster: Cluster, keeper: Member, location: str) -> None:
    unlocker = Unlocker(cluster)
    await unlocker.require_key(keeper)
    await keeper.server.run(steps.BACK_UP, steps.BACKUP_PATH, stdin=unlocker.key)
    keeper.server.show("waiting for its turn")
    protection = "its passphrase is the unlock key" if unlocker.key else "it has all secrets, and only root can read it"
    output.note(f"the cluster's state is backed up in {location}; {protection}")


async def _activate(
    program: Program, holds: dict[str, int], stale: list[Member], member: Member, unlock_key: bytes
) -> None:
    """Restart the node with the program.

    Progress marks describe only the last program that reached a node. `stale` lists the members with the mark of an
    earlier program. The first call removes those marks and empties the list.
    """
    if hold := holds[member.node_id]:
        await member.server.run(steps.WRITE_HOLD, steps.HOLD_PATH, str(hold))
    await member.server.run(steps.WRITE_PROGRESS, steps.PROGRESS_PATH, program.digest)
    for other in stale:
        if other.node_id != member.node_id:
            await other.server.run(steps.REMOVE_MARK, steps.PROGRESS_PATH)
            other.server.show("waiting for its turn")
    stale.clear()
    await programs.finish(member.server, await member.server.run(steps.ACTIVATE, stdin=unlock_key))


async def run_undo(options: UpgradeOptions) -> _Outcome:
    """Undo the upgrade on the servers that can be reached. The others stay held, which is safe, and are reported."""
    async with open_cluster(options.servers, options.sudo_password, is_plan=options.is_plan) as cluster:
        cluster.require_manager()
        if not options.is_plan:
            _refuse_plan((await _survey(cluster, plan_undo)).plan)
            await cluster.claim()
        survey = await _survey(cluster, plan_undo)
        _refuse_plan(survey.plan)
        output.warn(failure.text.splitlines()[0] for failure in _list_unreached(cluster, survey.state))
        survey = await _assess_undo(cluster, survey)
        report = _build_report(cluster, survey)
        if staying := ", ".join(node.name for node in list_staying_nodes(survey.nodes)):
            output.warn([f"no previous program is kept on {staying}: the new one stays"])
        if options.is_plan:
            return _Outcome(report, _describe_restarts(report) or ("no node has to restart",))
        for member in cluster.members:
            if (node := survey.get_node(member)).undo_target not in ("", node.undone_digest):
                await member.server.run(steps.WRITE_UNDONE, steps.UNDONE_PATH, node.undo_target)
        printed: dict[Server, str] = {}
        restart = Restart(partial(_revert, printed), "run the command again to continue", is_repair=True)
        await _roll(cluster, survey, options, restart)
        for member in cluster.members:
            await _remove_idle_hold(member)
        await for_each(cluster.servers, partial(_clean_up_after_undo, printed))
        if missing := _list_unreached(cluster, await cluster.read_state()):
            raise_failures([refuse("the upgrade is undone only on the servers that were reached", ""), *missing])
        return _Outcome(report, ("the upgrade is undone" + (f", except on {staying}" if staying else ""),))


async def _assess_undo(cluster: Cluster, survey: _Survey) -> _Survey:
    """Like `_assess`, but if the cluster is unhealthy, only warn about the risks. The undo may be what repairs it."""
    try:
        return await _assess(cluster, survey)
    except* SwarmError as failures:
        if survey.state is not None and all(node.is_ready for node in survey.state.nodes):
            raise
        output.warn(str(failure) for failure in flatten_errors(failures))
    return survey


def _list_unreached(cluster: Cluster, state: ClusterState | None) -> list[SwarmError]:
    return cluster.list_missing(state, [node.id for node in state.nodes]) if state else [*cluster.failures.values()]


async def _revert(printed: dict[Server, str], member: Member, unlock_key: bytes) -> None:
    printed[member.server] = await member.server.run(steps.REVERT, stdin=unlock_key)
    await _remove_idle_hold(member)


async def _remove_idle_hold(member: Member) -> None:
    """Remove the hold, unless the node still runs a program with a newer protocol version."""
    if (await _read_node(member, None)).has_idle_hold:
        await member.server.run(steps.REMOVE_HOLD, steps.HOLD_PATH)


async def _clean_up_after_undo(printed: dict[Server, str], server: Server) -> None:
    """Update dpkg's database, and delete a staged program. This comes last, so that apt cannot delay the quorum's return."""
    installation = await programs.read_installation(server)
    if server in printed or installation.is_unfinished:
        await programs.finish(server, printed.get(server, ""))
    if installation.staged_digest:
        await programs.discard_previous(server)
    server.show("done")


async def run_finalize(options: UpgradeOptions, is_confirmed: bool) -> _Outcome:
    async with open_cluster(options.servers, options.sudo_password, is_plan=options.is_plan) as cluster:

        async def ask(survey: _Survey) -> None:
            if any(node.is_in_upgrade for node in survey.nodes) and not is_finalizing(survey.nodes):
                broken = list_degraded_services((), await cluster.read_services() or ())
                problems = [describe_services([it]) for it in broken if it.name not in options.ignored_services]
                confirm([*problems, "a finalized upgrade cannot be undone"], "Finalize it?", is_confirmed=is_confirmed)

        survey = await _check_cluster(cluster, options, plan_finalize, ask)
        report = _build_report(cluster, survey)
        is_open = any(node.is_in_upgrade for node in survey.nodes)
        if options.is_plan and is_open:
            return _Outcome(report, (*_describe_restarts(report), "delete the previous program on each server"))
        if is_open:
            await for_each(cluster.servers, lambda server: server.run(steps.WRITE_MARK, steps.MARK_PATH, ""))
        if not options.is_plan:
            await _roll(cluster, survey, options, Restart(_end_hold, "run the command again to continue"))
        if is_open:
            await for_each(cluster.servers, lambda server: server.run(steps.REMOVE_HOLD, steps.HOLD_PATH))
            await for_each(cluster.servers, programs.discard_previous)
        if not options.is_plan:
            await for_each(cluster.servers, lambda server: server.run(steps.REMOVE_MARK, steps.MARK_PATH))
        for server in cluster.servers:
            server.show("done")
        return _Outcome(report, ("the upgrade is final" if is_open else "there is no upgrade left to finalize",))


async def _end_hold(member: Member, unlock_key: bytes) -> None:
    await member.server.run(steps.REMOVE_HOLD, steps.HOLD_PATH)
    await member.server.run(steps.RESTART, stdin=unlock_key)


async def _check_cluster(
    cluster: Cluster, options: UpgradeOptions, planner: Planner, ask: Callable[[_Survey], Awaitable[None]] | None = None
) -> _Survey:
    """Check that the cluster is healthy, and return the plan for its nodes. Unless this is `--plan`, call `ask` for the
    user's confirmation, and claim the servers.
    """
    if not options.is_plan:
        await _wait_for_restarted_nodes(cluster)
    survey = await _survey_all_nodes(cluster, planner)
    if options.is_plan:
        return survey
    if ask is not None:
        await ask(survey)
    await cluster.claim()
    await _wait_for_restarted_nodes(cluster)  # Another command may have changed a server until the claim.
    return await _survey_all_nodes(cluster, planner)


async def _wait_for_restarted_nodes(cluster: Cluster) -> None:
    """Give the node that an interrupted run has just restarted some time to return."""
    unlocker = Unlocker(cluster)
    members = {member.server: member for member in cluster.members}

    async def wait(server: Server) -> None:
        if (status := await read_status(members[server])) is not None and not status.is_ready:
            with suppress(StepFailed):  # The survey reports it.
                await wait_for_return(cluster, members[server], ELECTION_TIMEOUT_S, unlocker)

    await for_each(cluster.servers, wait)


async def _survey_all_nodes(cluster: Cluster, planner: Planner) -> _Survey:
    survey = await _survey(cluster, planner)
    state = survey.state or await cluster.require_state()
    failures: list[SwarmError] = cluster.list_missing(state, [node.id for node in state.nodes])
    ready_ids = frozenset(node.id for node in state.nodes if node.is_ready)
    for node in list_unready_nodes(survey.nodes, survey.plan, ready_ids):
        cause = (
            "its daemon does not respond" if node.status is None else "" if node.status.is_ready else node.status.state
        )
        remedy = f"run `swarm status` on it; if the node is gone for good, run `swarm node rm --force {node.id}`"
        failures.append(refuse(f"node {node.name} is not ready" + (f": {cause}" if cause else ""), remedy))
    raise_failures(failures)
    _refuse_plan(survey.plan)
    raise_failures(
        [refuse(it, "repair or remove that manager first") for it in list_obstacles(state, survey.changing_ids)]
    )
    return await _assess(cluster, evolve(survey, state=state))


async def _assess(cluster: Cluster, survey: _Survey) -> _Survey:
    """Add the notes about the survey's restarts. Refuse them if they put data at risk."""
    if (state := survey.state) is None:
        return survey
    # From `PLANNED_REBOOTS_PROTOCOL` on, a leader restarts a task on the node that has its files. An undo may bring back
    # older managers, so it goes by the held version.
    is_undo = any(change.change is Change.UNDO for change in survey.plan.changes)
    manager_ids = {node.id for node in state.nodes if node.is_manager}
    has_old_managers = any(
        (node.protocol if is_undo or node.status is None else node.status.program_protocol) < PLANNED_REBOOTS_PROTOCOL
        for node in survey.nodes
        if node.id in manager_ids
    )
    notes, refusals = await assess_restarts(cluster, state, survey.changing_ids, has_old_managers=has_old_managers)
    _refuse_plan(UpgradePlan(refusals=tuple(refusals)))
    return evolve(survey, notes=tuple(filter(None, (describe_quorum_gap(state, survey.changing_ids), *notes))))


def _refuse_plan(plan: UpgradePlan) -> None:
    raise_failures([refuse(refusal.text, refusal.remedy) for refusal in plan.refusals])


async def _survey(cluster: Cluster, planner: Planner) -> _Survey:
    state = await cluster.read_state()
    members = {member.server: member for member in cluster.members}
    nodes = tuple(await for_each(cluster.servers, lambda server: _read_node(members[server], state)))
    return _Survey(state, nodes, planner(nodes))


async def _read_node(member: Member, state: ClusterState | None) -> NodeFacts:
    installation = await programs.read_installation(member.server)
    paths = (steps.HOLD_PATH, steps.MARK_PATH, steps.UNDONE_PATH, steps.PROGRESS_PATH)
    traces = parse_facts(await member.server.run(steps.READ_TRACES, *paths))
    status = await read_status(member)
    listed = state.find_node(member.node_id) if state is not None else None
    return NodeFacts(
        id=member.node_id,
        name=listed.name if listed else member.name,
        installation=installation,
        status=status,
        protocol=(status.protocol if status else 0) or (listed.protocol if listed else 0),
        hold=parse_hold(traces["hold"].encode() if "hold" in traces else None).version,
        is_marked="marked" in traces,
        undone_digest=traces.get("undone", ""),
        progress_digest=traces.get("progress", ""),
    )


async def _roll(cluster: Cluster, survey: _Survey, options: UpgradeOptions, restart: Restart) -> None:
    """Carry out the survey's restarts, if any, and restore the failover delay that this or an earlier run has raised."""
    for text in survey.notes:
        output.note(f"note: {text}")
    members = [member for member in cluster.members if member.node_id in survey.changing_ids]
    restart = evolve(restart, ignored_services=options.ignored_services, spared_ids=survey.plan.spared_ids)
    async with delay_failover(cluster, is_repair=restart.is_repair) as raise_delay:
        await roll(cluster, members, evolve(restart, prepare=raise_delay))


def _build_report(cluster: Cluster, survey: _Survey) -> UpgradeReport:
    changes = {change.node_id: change.change for change in survey.plan.changes}
    order = list(changes)
    if survey.state is not None:
        order = [node.id for node in order_nodes(survey.state, changes, survey.plan.spared_ids)]
    members = filter(None, map(cluster.find_member, order))
    restarts = tuple(RestartReport(it.node_id, it.name, str(it.server), changes[it.node_id]) for it in members)
    return UpgradeReport(restarts, notes=survey.notes)


def _describe_restarts(report: UpgradeReport) -> tuple[str, ...]:
    restarts = [f"{restart.node} ({restart.server}): {_CHANGE_TEXTS[restart.change]}" for restart in report.restarts]
    first = [f"raise the failover delay to {RAISED_DELAY_S / 60:g} minutes during the restarts"] if restarts else []
    return (*first, *restarts, *(f"note: {text}" for text in report.notes))


def _format_command(cluster: Cluster, options: UpgradeOptions) -> str:
    """Return the command that reaches the same servers again."""
    return shlex.join(["swarm", "cluster", "upgrade", *(() if cluster.is_remembered else options.servers)])
