"""Raises the cluster's failover delay while daemons restart, and restores it. `plan/servers/failover_delay.py` says why."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, TypeVar

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.servers.members import SWARM, Cluster, Member
from swarm.commands.servers.rolling import ELECTION_TIMEOUT_S, MemberAction, wait_until_clear
from swarm.commands.servers.session import StepFailed
from swarm.model.errors import SwarmError
from swarm.model.failover_delay import DELAY_LABEL, RAISED_DELAY_LIFETIME_S, RAISED_DELAY_S, RENEWAL_LABEL
from swarm.plan.servers.cluster_state import ClusterState
from swarm.plan.servers.failover_delay import (
    FailoverDelay,
    assume_shorter_delay,
    check_unprotected_task,
    describe_restart_risks,
    has_movable_data,
    is_unprotected,
    parse_delay,
    parse_revision_delays,
)
from swarm.plan.servers.reboot_effects import list_failover_volumes, parse_drain_forecast, parse_tasks
from swarm.plan.servers.rolling import NO_LEADER
from swarm.plan.servers.upgrade import Refusal

T = TypeVar("T")

RAISE = evolve(SWARM, title="raising the failover delay")
RESTORE = evolve(SWARM, title="restoring the failover delay")


async def assess_restarts(
    cluster: Cluster, state: ClusterState, node_ids: Collection[str], *, has_old_managers: bool
) -> tuple[list[str], list[Refusal]]:
    """Assess restarting the daemons of these nodes. Return notes for the user, and a refusal for each risk to data."""
    names = {node.id: node.name for node in state.nodes if node.id in node_ids and node.is_ready}
    if not names or not (services := await _ask(cluster, list, "svc", "ls")):
        return [], []
    tasks = [it for it in await _ask(cluster, partial(parse_tasks, services), "task", "ls") if it.node_id in names]
    refusals: list[Refusal] = []
    for task in filter(has_movable_data, tasks):
        if task.at_most_one:
            delays = await _ask(cluster, parse_revision_delays, "svc", "history", task.service)
            task = assume_shorter_delay(task, delays.get(task.revision))
        if is_unprotected(task, has_old_managers=has_old_managers):
            volumes = await _ask(cluster, partial(list_failover_volumes, node_id=task.node_id), "volume", "ls")
            drain = await _ask(cluster, parse_drain_forecast, "node", "drain", "--plan", task.node_id)
            fits_elsewhere = task.name not in dict(drain.unplaced)
            refusals += check_unprotected_task(
                task, names[task.node_id], fails_over=bool(volumes), fits_elsewhere=fits_elsewhere
            )
    return describe_restart_risks(tasks), refusals


@asynccontextmanager
async def delay_failover(cluster: Cluster, *, is_repair: bool) -> AsyncIterator[MemberAction]:
    """Yield the action that raises the delay before a restart, and restore the delay at the end.

    After a failure, the delay stays raised until it expires (`plan/nodes/failover_delay.py`), because a daemon may be
    down. With `is_repair`, as in an undo, a failure to raise it is only a warning.
    """
    raised = FailoverDelay()

    async def prepare(member: Member) -> None:
        nonlocal raised
        try:
            delay = await _raise_delay(cluster)
        except StepFailed as failure:
            if not is_repair:
                raise
            output.warn([f"a slow restart of {member.name} may replace its tasks: {failure.text}"])
            return
        if delay.former_value and not raised.former_value:
            output.note(f"note: until this command has run to its end, {_describe_delay(delay)}")
        raised = delay

    try:
        yield prepare
    except SwarmError:
        if raised.former_value:
            output.warn([_describe_leftover(raised)])
        raise
    await _restore_delay(cluster)


async def _raise_delay(cluster: Cluster) -> FailoverDelay:
    delay = await _read_delay(cluster)
    if delay.labels:
        node_id = min(delay.labels)
        label = f"{RENEWAL_LABEL}={(await _read_renewals(cluster)).get(node_id, 0) + 1}"
        await cluster.observer.server.run(RAISE, "node", "update", node_id, f"--label-add={label}")
        delay = await _read_delay(cluster)  # it may have expired just before the renewal
    if not delay.is_short:
        return delay
    labels = dict.fromkeys([*delay.labels, *(member.node_id for member in cluster.members)], delay.flag_value)
    for node_id, value in labels.items():
        await cluster.observer.server.run(RAISE, "node", "update", node_id, f"--label-add={DELAY_LABEL}={value}")
    await cluster.observer.server.run(RAISE, "cluster", "update", f"--replace-after={RAISED_DELAY_S:g}s")
    return FailoverDelay(RAISED_DELAY_S, labels)


async def _restore_delay(cluster: Cluster) -> None:
    """Restore the delay once the labeled nodes are ready. The managers would replace an absent one's tasks at once."""
    if await cluster.read_state() is None:
        return  # Only an undo that had nothing to restart gets here without a leader.
    delay = await _read_delay(cluster)

    async def find_obstacle() -> str:
        if (state := await cluster.read_state()) is None:
            return NO_LEADER
        return ", ".join(
            f"node {it.name} is not ready" for it in state.nodes if it.id in delay.labels and not it.is_ready
        )

    if delay.former_value:
        if obstacle := await wait_until_clear(cluster.observer, RESTORE.title, find_obstacle, ELECTION_TIMEOUT_S):
            output.warn([f"{obstacle}, so {_describe_leftover(delay)}"])
            return
        await cluster.observer.server.run(RESTORE, "cluster", "update", f"--replace-after={delay.former_value}")
    for node_id in await _read_renewals(cluster):
        await cluster.observer.server.run(RESTORE, "node", "update", node_id, f"--label-rm={RENEWAL_LABEL}")
    for node_id in delay.labels:
        await cluster.observer.server.run(RESTORE, "node", "update", node_id, f"--label-rm={DELAY_LABEL}")
    if delay.labels:
        cluster.observer.server.show("ready")


def _describe_delay(delay: FailoverDelay) -> str:
    return f"the managers wait {(delay.delay_s or 0) / 60:g} minutes before they replace the tasks of a lost node"


def _describe_leftover(delay: FailoverDelay) -> str:
    command = f"swarm cluster update --replace-after {delay.former_value}"
    expiry = f"An upgraded leader also restores the delay after {RAISED_DELAY_LIFETIME_S / 3600:g} hours"
    return f"{_describe_delay(delay)}, until this command succeeds or you run `{command}`. {expiry}"


async def _read_delay(cluster: Cluster) -> FailoverDelay:
    settings = await _ask(cluster, dict, "cluster", "inspect")
    return await _ask(cluster, partial(parse_delay, settings), "node", "ls")


async def _read_renewals(cluster: Cluster) -> dict[str, int]:
    """Return the value of `RENEWAL_LABEL` by node ID."""

    def parse(nodes: Any) -> dict[str, int]:
        values = {view["node"]["id"]: view["node"]["spec"]["labels"].get(RENEWAL_LABEL, "") for view in nodes}
        return {id: int(value) for id, value in values.items() if value.isdecimal()}

    return await _ask(cluster, parse, "node", "ls")


async def _ask(cluster: Cluster, parse: Callable[[Any], T], *arguments: str) -> T:
    """Return the parsed output of a `swarm` command. If the observer cannot answer, try once more with a new one."""
    answer = await cluster.ask(parse, *arguments)
    if answer is None and await cluster.read_state() is not None:
        answer = await cluster.ask(parse, *arguments)
    if answer is None:
        raise StepFailed(cluster.observer.server, f"running `swarm {' '.join(arguments)}`", "", SWARM.remedy)
    return answer
