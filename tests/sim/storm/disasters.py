"""Simulates disasters from which a cluster cannot recover by itself: all managers are lost, and an operator brings the
cluster back.

Either one manager's disk survives and that manager continues alone (`swarm up --force-new-cluster`), or no disk
survives and the cluster is restored from a backup. The workers keep running throughout. No other faults occur during
the recovery, and the scenario continues afterward.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio
from cryptography.hazmat.primitives.serialization import Encoding

from swarm.ca.certificates import CertificateError, load_certificates, verify_chain
from swarm.runtime.errors import SwarmError
from swarm.testing.faults import pick_manager, remove_lost_node
from swarm.testing.sim_node import SimNode
from swarm.testing.world import ClusterBackup, World

BACK_S = 120.0
"""Seconds for the remaining manager to lead a cluster again and to mark the lost managers as down."""


async def recover_with_new_cluster(world: World) -> None:
    """Force a new cluster on the manager with the newest log. The other managers are removed and rejoin as new machines."""
    managers = _list_nodes_with_logs(world)
    survivor = max(managers, key=_log_sort_key)
    for node in managers:
        await world.crash(node.name, power=True)
    lost = [node for node in managers if node is not survivor]
    ids = [node.node_id for node in lost]
    world.start(survivor.name, force_new_cluster=True)
    with _recovery_deadline(world, survivor):
        await survivor.ready.wait()
        for id in ids:
            await remove_lost_node(world, id)
    for node in lost:
        world.replace(node.name)
        world.start(node.name)


async def take_backup(world: World) -> ClusterBackup:
    """Take a backup, retrying until it succeeds, as an operator would."""
    while True:
        try:
            return await world.backup(pick_manager(world))
        except SwarmError as error:
            world.checkers.probe(f"backup {error.code.value}")
            await trio.sleep(1.0)


async def recover_from_backup(
    world: World, backup: ClusterBackup, on_restore: Callable[[], None] = lambda: None
) -> None:
    """Replace all managers, restore the backup on one new machine, and rejoin every node that the restored cluster does
    not know.

    `on_restore` is called when the store has changed, before any daemon acts on it.
    """
    managers = _list_nodes_with_logs(world)
    first = world.leader or managers[0]  # where it led, the workers look for a manager
    for node in managers:
        await world.crash(node.name, power=True)
        world.replace(node.name)
    await world.restore(first.name, backup)
    on_restore()
    world.start(first.name)
    with _recovery_deadline(world, first):
        await first.ready.wait()
    known = {node.id for node in world.checkers.store.nodes()}
    for node in world.nodes.values():
        if node.node_id in known and not _has_newer_root(world, node):
            continue
        # a worker that joined after the backup, was a manager at that time, or has switched to a later root
        if node.node_id:
            await world.crash(node.name, power=True)
            world.replace(node.name)
        world.start(node.name)


def _has_newer_root(world: World, node: SimNode) -> bool:
    """Return whether a node has left the backup's root CA behind. It must join again (docs/reference/storage.md)."""
    cluster, renewer = world.checkers.store.cluster, node.find_actor("node/renewer")
    if cluster is None or renewer is None:
        return False
    try:
        verify_chain(renewer._credentials.certificate_pem, cluster.trusted_roots, node.machine.clock.now())
    except CertificateError:
        return True
    # Trusting the root of a rotation in progress is not enough: another rotation may replace it before the node connects.
    return not any(root in renewer._credentials.root_pem for root in _split_pem(cluster.root_certificate))


def _split_pem(pem: bytes) -> list[bytes]:
    return [certificate.public_bytes(Encoding.PEM) for certificate in load_certificates(pem)]


def _list_nodes_with_logs(world: World) -> list[SimNode]:
    """Return every node that has a Raft log, so that no part of the old cluster is left running."""
    return [node for node in world.nodes.values() if node.machine.log.entries or node.machine.log.snapshot is not None]


def _log_sort_key(node: SimNode) -> tuple[bool, int, int, int]:
    """Return the key by which a recovery compares logs: whether the node is a member, then the last entry's term and index."""
    log, stored = node.machine.log, node.checkers.store.node(node.node_id)
    last = log.entries[-1] if log.entries else log.snapshot.meta
    return stored is not None and stored.manager is not None, last.term, last.index, log.hard_state.term


@contextmanager
def _recovery_deadline(world: World, node: SimNode) -> Iterator[None]:
    with trio.move_on_after(BACK_S) as scope:
        yield
    if scope.cancelled_caught:
        world.checkers.fail(f"{node.name} did not bring the cluster back within {BACK_S:g} s: {node.waiting}")
