"""Waits until a world is at rest in its declared state, with nothing left behind.

Each rule returns the first problem that it finds, in words, or an empty text.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

import trio

from swarm.ca.certificates import issuer_key_hash
from swarm.ca.roots import root_key_hash
from swarm.model.ids import NodeId
from swarm.model.states import Role
from swarm.testing.checks.checkers import Checkers
from swarm.testing.checks.convergence import unconverged
from swarm.testing.checks.networks import wrong_names
from swarm.testing.checks.open_calls import forgotten_call
from swarm.testing.checks.published_ports import wrong_ports
from swarm.testing.checks.tunnels import unencrypted
from swarm.testing.sim_node import SimNode, leader_of, running_on
from swarm.testing.unlock_keys import lock_problem
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import Links


async def settle(checkers: Checkers, problem: Callable[[int | None], str], within_s: float, stays_s: float) -> None:
    """Wait until there has been no problem for `stays_s`. One that lasts longer than `within_s` is a violation.

    `problem` is called with the version that managers must have applied; None: the latest one. While clients write,
    followers learn of a commit with the next heartbeat, so they may be one check behind.
    """
    give_up = trio.current_time() + within_s
    since: float | None = None
    before = latest = checkers.store.version
    while True:
        now = trio.current_time()
        found = problem(before if now <= give_up else None)
        before, latest = latest, checkers.store.version
        if found:
            since = None
            if now > give_up:
                checkers.fail(f"not converged {within_s:g} s after healing: {found}")
                await trio.sleep_forever()
        else:
            since = now if since is None else since
            if now - since >= stays_s and not problem(None):
                break
        await trio.sleep(0.25)


def unsettled(nodes: Collection[SimNode], checkers: Checkers, operators: Links, through: int | None = None) -> str:
    """Why the world has not converged; empty when it has.

    With `through`, managers may lack entries committed after it.
    """
    tasks = {node.node_id: node.machine.tasks for node in nodes}
    kinds = {kind for machine in tasks.values() for kind in machine.kinds}
    return (
        _not_up(nodes, checkers.store.version, through)
        or _wrong_members(nodes, checkers)
        or _missed_runtime(nodes, checkers)
        or unconverged(checkers.store, running_on(nodes), kinds, checkers.excuses)
        or wrong_names(checkers.store, tasks)
        or unencrypted(checkers.store, [node.machine.tunnels for node in nodes if node.machine.tunnels is not None])
        or wrong_ports(checkers.store, {NodeId(node.node_id): node.machine.plane for node in nodes})
        or _left_behind(nodes, checkers)
        or _wrong_certificate(nodes, checkers)
        or _old_root(nodes, checkers)
        or _wrong_lock(nodes, checkers)
        or forgotten_call(_all_links(nodes, operators))
    )


def _not_up(nodes: Collection[SimNode], committed: int, through: int | None) -> str:
    """A daemon that is not running, not ready, or behind the others."""
    if leader_of(nodes) is None:
        return "nobody leads"
    least = committed if through is None else through
    for node in nodes:
        if not node.is_up:
            return f"{node.name} is down: {node.waiting}"
        if not node.ready.is_set():
            return f"{node.name} is not ready: {node.waiting}"
        store = node.actor("node/manager/store")
        if store is not None and not least <= store.view().version <= committed:
            return f"{node.name} has applied {store.view().version} of {committed}"
    return ""


def _wrong_members(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """A difference between the voting members and the desired managers."""
    leader = leader_of(nodes)
    assert leader is not None, "a world without a leader is not up"
    members = {member.node_id for member in leader.raft.membership.members if not member.learner}
    managers = {node.id for node in checkers.store.nodes() if node.spec.desired_role is Role.MANAGER}
    return "" if members == managers else f"Raft has {sorted(members)}, and the managers are {sorted(managers)}"


def _missed_runtime(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """A runtime that answers again, which the managers do not know yet: until then its node gets no new tasks."""
    for node in nodes:
        machine, record = node.machine.tasks, checkers.store.node(NodeId(node.node_id))
        if record is None or machine.is_silent:
            continue
        if missed := machine.kinds.intersection(record.description.silent):
            return f"the managers do not know yet that {', '.join(sorted(missed))} answers again on {node.name}"
    return ""


def _left_behind(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """Leftovers on a machine of tasks that no manager knows any more: a container, a directory, a secret."""
    for node in nodes:
        machine = node.machine.tasks
        running = [workload.task_id for workload in machine.running()]
        if problem := checkers.files.unsettled(checkers.store, running, machine.files.by_task()):
            return f"{node.name}: {problem}"
        left = sorted(id for id in machine.tasks if checkers.store.task(id) is None)
        if left:
            return f"{node.name} still has something of {left}, which nobody knows"
    return ""


def _wrong_certificate(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """A node whose certificate has another role than desired."""
    for node in nodes:
        record, role = checkers.store.node(NodeId(node.node_id)), node.actor("node/renewer")._peer.role
        if record is not None and role.name != record.spec.desired_role.name:
            return f"{node.name} has the certificate of a {role.value}, and is to be a {record.spec.desired_role.name}"
    return ""


def _old_root(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """A root that is still being replaced, or a node that trusts another one."""
    cluster = checkers.store.cluster
    if cluster is None or cluster.rotation is not None:
        return "the root is being replaced"
    for node in nodes:
        mine = node.actor("node/renewer")._credentials
        if mine.root_pem != cluster.root_certificate:
            return f"{node.name} trusts another root than the cluster's"
        if issuer_key_hash(mine.certificate_pem, mine.root_pem) != root_key_hash(mine.root_pem):
            return f"{node.name} has a certificate of another root"
    return ""


def _wrong_lock(nodes: Collection[SimNode], checkers: Checkers) -> str:
    """A disk that is not locked as the cluster demands."""
    cluster = checkers.store.cluster
    if cluster is None or not cluster.lock.generation:
        return ""
    for node in nodes:
        machine, is_manager = node.machine, node.actor("node/manager/lock") is not None
        if problem := lock_problem(machine.files, len(machine.log.keys), cluster.lock, is_manager=is_manager):
            return f"the disk of {node.name} {problem}"
    return ""


def _all_links(nodes: Collection[SimNode], operators: Links) -> Iterator[tuple[str, Link]]:
    for link in operators.all:
        yield "an operator", link
    for node in nodes:
        for link in node.actor("node/node")._node.links.all:
            yield node.name, link
