"""Waits until a world has converged to its declared state, with no leftovers.

Each check returns a description of the first problem that it finds, or "" if there is none.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

import trio

from swarm.ca.certificates import hash_issuer_key
from swarm.ca.roots import hash_root_key
from swarm.model.ids import NodeId
from swarm.model.states import Role
from swarm.testing.checks.checkers import Checkers
from swarm.testing.checks.convergence import find_convergence_problem
from swarm.testing.checks.ingress import find_proxy_problem
from swarm.testing.checks.networks import find_network_problem
from swarm.testing.checks.open_calls import find_leaked_call
from swarm.testing.checks.published_ports import find_misrouted_port
from swarm.testing.checks.tunnels import find_encryption_problem
from swarm.testing.sim_node import SimNode, find_leader, map_running_tasks
from swarm.testing.unlock_keys import find_lock_problem
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import Links


async def wait_until_settled(
    checkers: Checkers, problem: Callable[[int | None], str], within_s: float, stays_s: float
) -> None:
    """Wait until no problem has been found for `stays_s` seconds. A problem that remains after `within_s` seconds is a
    violation.

    `problem` is called with the store version that managers must have applied, or None for the latest. While clients
    are writing, followers learn of a commit only with the next heartbeat, so they may lag by one check.
    """
    give_up = trio.current_time() + within_s
    since: float | None = None
    before = latest = checkers.store.version
    while True:
        now = trio.current_time()
        reason = problem(before if now <= give_up else None)
        before, latest = latest, checkers.store.version
        if reason:
            since = None
            if now > give_up:
                checkers.fail(f"the cluster has not converged {within_s:g} s after the faults were healed: {reason}")
                await trio.sleep_forever()
        else:
            since = now if since is None else since
            if now - since >= stays_s and not problem(None):
                break
        await trio.sleep(0.25)


def find_unsettled_reason(
    nodes: Collection[SimNode], checkers: Checkers, operators: Links, through: int | None = None
) -> str:
    """Return why the world has not converged, or "" if it has.

    If `through` is given, managers may lack the entries committed after that index.
    """
    tasks = {node.node_id: node.machine.tasks for node in nodes}
    kinds = {kind for machine in tasks.values() for kind in machine.kinds}
    return (
        _find_unready_daemon(nodes, checkers.store.version, through)
        or _find_membership_mismatch(nodes, checkers)
        or _find_stale_runtime_status(nodes, checkers)
        or find_convergence_problem(checkers.store, map_running_tasks(nodes), kinds, checkers.excuses)
        or find_network_problem(checkers.store, tasks)
        or find_encryption_problem(
            checkers.store, [node.machine.tunnels for node in nodes if node.machine.tunnels is not None]
        )
        or find_misrouted_port(checkers.store, {NodeId(node.node_id): node.machine.plane for node in nodes})
        or find_proxy_problem(checkers.store, {NodeId(node.node_id): node.machine.proxy for node in nodes})
        or _find_task_leftovers(nodes, checkers)
        or _find_certificate_role_mismatch(nodes, checkers)
        or _find_stale_root_ca(nodes, checkers)
        or _find_disk_lock_mismatch(nodes, checkers)
        or find_leaked_call(_iter_links(nodes, operators))
    )


def _find_unready_daemon(nodes: Collection[SimNode], commit_index: int, min_applied_index: int | None) -> str:
    """Describe a missing leader, or a daemon that is down, not ready or behind on the log. Return "" if there is none."""
    if find_leader(nodes) is None:
        return "the cluster has no leader"
    least = commit_index if min_applied_index is None else min_applied_index
    for node in nodes:
        if not node.is_up:
            return f"{node.name} is down: {node.waiting}"
        if not node.ready.is_set():
            return f"{node.name} is not ready: {node.waiting}"
        store = node.find_actor("node/manager/store")
        if store is not None and not least <= store.view().version <= commit_index:
            return (
                f"{node.name} has applied the log up to index {store.view().version}, but the commit index is "
                f"{commit_index}"
            )
    return ""


def _find_membership_mismatch(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """Describe how Raft's voting members differ from the desired managers, or return "" if they match."""
    leader = find_leader(nodes)
    assert leader is not None, "the cluster must have a leader once all daemons are ready"
    members = {member.node_id for member in leader.raft.membership.members if not member.learner}
    managers = {node.id for node in checkers.store.nodes() if node.spec.desired_role is Role.MANAGER}
    return (
        ""
        if members == managers
        else (f"the Raft voters are {sorted(members)}, but the desired managers are {sorted(managers)}")
    )


def _find_stale_runtime_status(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """Describe a runtime that has recovered but is still marked as unresponsive by the managers. Return "" if there is
    none.

    Until the managers learn of the recovery, the node gets no new tasks.
    """
    for node in nodes:
        machine, record = node.machine.tasks, checkers.store.node(NodeId(node.node_id))
        if record is None or machine.is_silent or machine.is_stalled:
            continue
        if missed := machine.kinds.intersection((*record.description.silent, *record.description.stalled)):
            return f"the managers do not know yet that runtime {', '.join(sorted(missed))} has recovered on {node.name}"
    return ""


def _find_task_leftovers(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """Describe a container, directory or secret that an unknown task has left on a host, or return "" if there is none.
    A task is unknown if the managers no longer have a record of it.
    """
    for node in nodes:
        machine = node.machine.tasks
        running = [workload.task_id for workload in machine.list_running()]
        if problem := checkers.files.find_memory_mismatch(checkers.store, running, machine.files.get_files_by_task()):
            return f"{node.name}: {problem}"
        leftovers = sorted(id for id in machine.tasks if checkers.store.task(id) is None)
        if leftovers:
            return f"{node.name} still has leftovers of tasks {leftovers}, which are no longer in the store"
    return ""


def _find_certificate_role_mismatch(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """Describe a node whose certificate does not have its desired role, or return ""."""
    for node in nodes:
        record, role = checkers.store.node(NodeId(node.node_id)), node.find_actor("node/renewer")._peer.role
        if record is not None and role.name != record.spec.desired_role.name:
            return (
                f"{node.name} has a {role.value} certificate, but its desired role is {record.spec.desired_role.name}"
            )
    return ""


def _find_stale_root_ca(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """Describe an unfinished root CA rotation, or a node that still uses an outdated root CA. Return "" if there is
    neither.
    """
    cluster = checkers.store.cluster
    if cluster is None or cluster.rotation is not None:
        return "a root CA rotation is still in progress"
    for node in nodes:
        credentials = node.find_actor("node/renewer")._credentials
        if credentials.root_pem != cluster.root_certificate:
            return f"{node.name} trusts a root CA that differs from the cluster's root CA"
        if hash_issuer_key(credentials.certificate_pem, credentials.root_pem) != hash_root_key(credentials.root_pem):
            return f"{node.name} has a certificate that was issued by a different root CA"
    return ""


def _find_disk_lock_mismatch(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """Describe a node whose disk does not match the cluster's autolock state, or return "" if all disks match."""
    cluster = checkers.store.cluster
    if cluster is None or not cluster.lock.generation:
        return ""
    for node in nodes:
        machine, is_manager = node.machine, node.find_actor("node/manager/lock") is not None
        if problem := find_lock_problem(machine.files, len(machine.log.keys), cluster.lock, is_manager=is_manager):
            return f"the disk of {node.name} {problem}"
    return ""


def _iter_links(nodes: Collection[SimNode], operators: Links) -> Iterator[tuple[str, Link]]:
    for link in operators.all:
        yield "an operator", link
    for node in nodes:
        for link in node.find_actor("node/node")._node.links.all:
            yield node.name, link
