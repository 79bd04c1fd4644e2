"""Implements `swarm node reboot`: checks every node, shows what will be down, and reboots the nodes one at a time."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import trio

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.confirmation import confirm
from swarm.commands.common.context import Context, ExitCode
from swarm.commands.servers.machines import probe_machine, read_machine, read_reboot_age_s
from swarm.commands.servers.members import Cluster, Member, open_cluster, refuse
from swarm.commands.servers.reboot_steps import LOGIN_INTERVAL_S, Rebooter, RebootOptions
from swarm.commands.servers.rolling import QUORUM_TIMEOUT_S, Restart, ServiceChecks, roll, wait_for_return
from swarm.commands.servers.session import ConnectionLost, Step, StepFailed, for_each, raise_failures, run_session
from swarm.commands.servers.unlocking import Unlocker
from swarm.model.errors import SwarmError
from swarm.model.ids import NodeId
from swarm.plan.servers.cluster_state import ClusterState
from swarm.plan.servers.reboot_effects import RebootEffects, describe_effects, describe_outages
from swarm.plan.servers.reboot_progress import (
    REBOOTED_LABEL,
    Stage,
    find_spared_nodes,
    find_stage,
    is_going_down,
    list_machine_obstacles,
    name_run,
)
from swarm.plan.servers.rolling import describe_quorum_gap, list_obstacles, order_nodes

REBALANCE_TIMEOUT_S = 600
FIND_NODE = Step("looking up the nodes", 'timeout 100 swarm node inspect --quiet -- "$1"')
REBALANCE = Step(
    "spreading the tasks again", f"swarm rebalance --timeout {REBALANCE_TIMEOUT_S}s", timeout_s=2 * REBALANCE_TIMEOUT_S
)
# One script ends the run for all nodes, so that a killed client cannot leave some of them looking undone.
END_RUN = Step(
    "recording the end of the run",
    f'for node; do timeout 100 swarm node update "$node" --label-rm {REBOOTED_LABEL} || failed=1; done; exit ${{failed:-0}}',
)
_CONTINUE = "run the same command again to continue: it skips the nodes that are done"
_ACTIONS = {
    Stage.REBOOT: "reboot",
    Stage.FINISH: "wait for it (an unfinished run has rebooted it)",
    Stage.SKIP: "skip (an unfinished run has rebooted it)",
}


@frozen
class RebootRequest:
    """The command line. `names` is None for `--all`."""

    names: tuple[str, ...] | None
    options: RebootOptions
    sudo_password: str | None = None
    is_plan: bool = False
    is_confirmed: bool = False
    ignored_services: tuple[str, ...] = ()


@frozen
class NodeReboot:
    """What the command does to one node, and the effects on its services."""

    id: str
    name: str
    action: Stage
    effects: RebootEffects


@frozen
class RebootPlan:
    """The nodes in the order of their reboots, and what else the user should know."""

    nodes: tuple[NodeReboot, ...]
    notes: tuple[str, ...]


def reboot(context: Context, request: RebootRequest) -> None:
    """Reboot the nodes, or with `--plan` only show what that would do."""
    plan = run_session(partial(run_reboot, request))
    names = ", ".join(node.name for node in plan.nodes)
    lines = _format_plan(plan, request.options) if request.is_plan else [f"rebooted {names}"]
    context.show(plan, [node.id for node in plan.nodes], lambda: output.print_lines(lines))


async def run_reboot(request: RebootRequest) -> RebootPlan:
    """Carry out the request, and return its plan."""
    async with open_cluster((), request.sudo_password, is_plan=request.is_plan) as cluster:
        if not request.is_plan:
            await _wait_for_earlier_reboots(cluster, request.options.timeout_s)
        state = await cluster.require_state()
        node_ids = await _resolve_names(cluster, state, request.names)
        members = {str(member.node_id): member for member in cluster.require_members(state, node_ids)}
        run = name_run(None if request.names is None else node_ids)
        rebooter = Rebooter(cluster, request.options, run, request.ignored_services)
        spared_ids = await _read_spared_nodes(cluster, rebooter)
        ordered = [members[node.id] for node in order_nodes(state, node_ids, spared_ids)]
        plan = await _build_plan(cluster, state, ordered, rebooter, run)
        if not request.is_plan:
            _confirm_plan(plan, request)
            await cluster.claim()
            await _carry_out(cluster, ordered, rebooter, run, request)
        return plan


async def _read_spared_nodes(cluster: Cluster, rebooter: Rebooter) -> frozenset[str]:
    return find_spared_nodes(await rebooter.read_settings(), (await probe_machine(cluster.observer.server)).now)


async def _wait_for_earlier_reboots(cluster: Cluster, timeout_s: float) -> None:
    """Wait for the machines that another run is rebooting, or has left rebooting. Without a leader, any may be one."""
    deadline, noted = trio.current_time() + min(QUORUM_TIMEOUT_S, timeout_s), ""
    while True:
        if (state := await cluster.read_state()) is not None:
            awaited = await _name_rebooting_nodes(cluster, state, timeout_s)
        else:
            awaited = "the managers" if trio.current_time() < deadline else ""
        if not awaited:
            return
        try:
            await Unlocker(cluster).unlock_all()
        except StepFailed as failure:
            if not cluster.failures and not isinstance(failure, ConnectionLost):
                raise  # No manager that is yet to be reached could provide the key.
        if awaited != noted:
            output.note(f"waiting for {awaited}: an earlier reboot may still be under way")
            noted = awaited
        await trio.sleep(LOGIN_INTERVAL_S)
        await cluster.reconnect()


async def _name_rebooting_nodes(cluster: Cluster, state: ClusterState, timeout_s: float) -> str:
    """Name the nodes that are going down or have not returned, and whose reboot began less than `timeout_s` ago."""
    names = []
    for node in (node for node in state.nodes if node.reboot_announced_at is not None):
        if node.id in cluster.failures and not isinstance(cluster.failures[NodeId(node.id)], ConnectionLost):
            continue  # Waiting does not help with a wrong sudo password, for example.
        machine = await read_machine(cluster.find_member(node.id))
        age_s = await read_reboot_age_s(cluster, node, machine)
        if age_s is not None and age_s < timeout_s and (is_going_down(machine, age_s) or not node.is_ready):
            names.append(node.name)
    return ", ".join(names)


async def _resolve_names(cluster: Cluster, state: ClusterState, names: Sequence[str] | None) -> list[str]:
    """Return the IDs of the named nodes. A name that no node has may be the SSH destination of one."""
    if names is None:
        return [node.id for node in state.nodes]
    node_ids, refusals = [], []
    for name in names:
        if name == "self":  # The manager that is asked would take it for its own name.
            refusals.append(refuse("a node cannot reboot itself with this command", "run it on another machine"))
            continue
        result = await cluster.observer.server.attempt(FIND_NODE, name)
        by_server = [it.node_id for it in cluster.members if name in (it.server.name, it.server.destination.host)]
        if result.exit_code == ExitCode.DONE:
            node_ids.append(result.stdout.strip())
        elif len(by_server) == 1:
            node_ids += by_server
        else:
            text = result.stderr.strip().partition("\n")[0].removeprefix("error: ")
            refusals.append(refuse(text or f"cannot look up node {name}", "see `swarm node ls`"))
    raise_failures(refusals)
    return list(dict.fromkeys(node_ids))


async def _build_plan(
    cluster: Cluster, state: ClusterState, members: Sequence[Member], rebooter: Rebooter, run: str
) -> RebootPlan:
    """Return the plan for the members, in their order. Raise every reason that forbids one of the reboots."""
    settings = await rebooter.read_settings()
    machines = await for_each([member.server for member in members], probe_machine)
    nodes, obstacles = [], []
    for member, machine in zip(members, machines, strict=True):
        node, effects = settings[member.node_id], RebootEffects()
        if (stage := find_stage(node, machine, run)) is Stage.REBOOT:
            forecast = await rebooter.predict(member)
            effects = forecast.effects
            obstacles += [*list_machine_obstacles(member.name, node, machine), *forecast.obstacles]
        nodes.append(NodeReboot(member.node_id, member.name, stage, effects))
    pending = [node.id for node in nodes if node.action is not Stage.SKIP]
    due = [node.id for node in nodes if node.action is Stage.REBOOT]
    obstacles += [(text, "repair or remove that manager first") for text in list_obstacles(state, pending)]
    raise_failures([refuse(text, remedy) for text, remedy in obstacles])
    nodes.sort(key=lambda node: node.action is Stage.REBOOT)
    return RebootPlan(tuple(nodes), await _list_notes(cluster, state, due))


async def _list_notes(cluster: Cluster, state: ClusterState, node_ids: Sequence[str]) -> tuple[str, ...]:
    notes = [describe_quorum_gap(state, node_ids)]
    if len(state.voters) == 1 and state.voters[0].id in node_ids:
        unlocker = Unlocker(cluster)
        await unlocker.fetch_key()
        if unlocker.key:
            notes.append(
                "if this command is interrupted, the manager stays locked; save the key from `swarm unlock-key`"
            )
    if node_ids and len(state.nodes) > 1:
        notes.append("a node's own address does not answer during its reboot; DNS records are not changed")
    return tuple(filter(None, notes))


def _format_plan(plan: RebootPlan, options: RebootOptions) -> list[str]:
    lines = []
    for number, node in enumerate(plan.nodes, 1):
        effects = describe_effects(node.effects, waits_for_jobs=options.waits_for_jobs)
        if node.action is Stage.REBOOT and not (node.effects.down or node.effects.ended or node.effects.moved_volumes):
            effects.append("no service goes down")
        lines += [f"{number}. {node.name}: {_ACTIONS[node.action]}", *(f"     {line}" for line in effects)]
    return [
        *lines,
        "Then the tasks without local data are spread over the nodes again.",
        *(f"note: {it}" for it in plan.notes),
    ]


def _confirm_plan(plan: RebootPlan, request: RebootRequest) -> None:
    for node in plan.nodes:
        if node.action is not Stage.REBOOT:
            output.note(f"{node.name}: {_ACTIONS[node.action]}")
    for text in plan.notes:
        output.note(f"note: {text}")
    waits_for_jobs = request.options.waits_for_jobs
    outages = [
        it for node in plan.nodes for it in describe_outages(node.name, node.effects, waits_for_jobs=waits_for_jobs)
    ]
    confirm(outages, "Reboot anyway?", is_confirmed=request.is_confirmed)


async def _carry_out(
    cluster: Cluster, members: Sequence[Member], rebooter: Rebooter, run: str, request: RebootRequest
) -> None:
    options = request.options
    # Until the claim, another client may have been making progress.
    await _wait_for_earlier_reboots(cluster, options.timeout_s)
    settings = await rebooter.read_settings()
    machines = await for_each([member.server for member in members], probe_machine)
    stages = {it: find_stage(settings[it.node_id], machine, run) for it, machine in zip(members, machines, strict=True)}
    for member in (member for member in members if stages[member] is Stage.FINISH):
        await rebooter.wait_for_boot(member)
        await wait_for_return(cluster, member, options.timeout_s, Unlocker(cluster))
        await rebooter.restore_availability(member)
        await rebooter.complete(member)
        member.server.show("ready")
    restart = Restart(
        rebooter.reboot,
        _CONTINUE,
        prepare=rebooter.prepare,
        finish=rebooter.restore_availability,
        done=rebooter.complete,
        return_timeout_s=options.timeout_s,
        excused=rebooter.ended_services,
        ignored_services=request.ignored_services,
        spared_ids=await _read_spared_nodes(cluster, rebooter),
    )
    due = [member for member in members if stages[member] is Stage.REBOOT]
    if not due:  # Ending the run would erase the labels that keep the next command from spreading a failure.
        await ServiceChecks(cluster, restart).require_health(cluster.observer)
    try:
        await roll(cluster, due, restart)
    except* (SwarmError, KeyboardInterrupt):
        await rebooter.call_off()
        raise
    await _end_run(cluster, members, rebooter)


async def _end_run(cluster: Cluster, members: Sequence[Member], rebooter: Rebooter) -> None:
    """Spread the tasks that the reboots have moved, and remove the run's labels."""
    settings = await rebooter.read_settings()
    server = cluster.observer.server
    if (await server.attempt(REBALANCE)).exit_code:
        output.warn(["the tasks could not be spread over the nodes again; run `swarm rebalance`"])
    await server.run(END_RUN, *(member.node_id for member in members if settings[member.node_id].rebooted))
    server.show("ready")
