"""What no cluster survives by itself: all managers are lost for good, and an operator brings the cluster back.

Either one manager's disk is left, and it goes on alone (`swarm up --force-new-cluster`), or none is, and the cluster is restored
from a backup. The workers run on all the while. Nothing else breaks meanwhile; the story goes on afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio
from cryptography.hazmat.primitives.serialization import Encoding

from swarm.ca.certificates import CertificateError, load_certificates, verify_chain
from swarm.runtime.errors import SwarmError
from swarm.testing.faults import manager, remove
from swarm.testing.sim_node import SimNode
from swarm.testing.world import Backup, World

BACK_S = 120.0
"""For the one manager to lead a cluster again, and to take the lost ones for lost."""


async def founded_anew(world: World) -> None:
    """The manager whose log is the newest goes on alone; the others are lost, removed, and join as new machines."""
    managers = _managers(world)
    survivor = max(managers, key=_newest)
    for node in managers:
        await world.crash(node.name, power=True)
    lost = [node for node in managers if node is not survivor]
    ids = [node.node_id for node in lost]
    world.start(survivor.name, force_new_cluster=True)
    with _within(world, survivor):
        await survivor.ready.wait()
        for id in ids:
            await remove(world, id)
    for node in lost:
        world.replace(node.name)
        world.start(node.name)


async def take_backup(world: World) -> Backup:
    """As an operator does, until it works."""
    while True:
        try:
            return await world.backup(manager(world))
        except SwarmError as error:
            world.checkers.probe(f"backup {error.code.value}")
            await trio.sleep(1.0)


async def restored(world: World, backup: Backup, on_restore: Callable[[], None] = lambda: None) -> None:
    """All managers are lost: one new machine begins with the backup, and whomever the cluster does not know joins anew.

    `on_restore` is called when the store has changed, before any daemon acts on it.
    """
    managers = _managers(world)
    first = world.leader or managers[0]  # where it led, the workers look for a manager
    for node in managers:
        await world.crash(node.name, power=True)
        world.replace(node.name)
    await world.restore(first.name, backup)
    on_restore()
    world.start(first.name)
    with _within(world, first):
        await first.ready.wait()
    known = {node.id for node in world.checkers.store.nodes()}
    for node in world.nodes.values():
        if node.node_id in known and not _has_newer_root(world, node):
            continue
        if node.node_id:  # a worker that came after the backup, was a manager then, or has moved to a later root
            await world.crash(node.name, power=True)
            world.replace(node.name)
        world.start(node.name)


def _has_newer_root(world: World, node: SimNode) -> bool:
    """Return whether a node has left the backup's root CA behind. It must join again (docs/backup.md)."""
    cluster, renewer = world.checkers.store.cluster, node.actor("node/renewer")
    if cluster is None or renewer is None:
        return False
    try:
        verify_chain(renewer._credentials.certificate_pem, cluster.trusted_roots, node.machine.clock.now())
    except CertificateError:
        return True
    return not any(root in renewer._credentials.root_pem for root in _split_pem(cluster.trusted_roots))


def _split_pem(pem: bytes) -> list[bytes]:
    return [certificate.public_bytes(Encoding.PEM) for certificate in load_certificates(pem)]


def _managers(world: World) -> list[SimNode]:
    """Everybody who has a log, so that nothing of the old cluster is left to go on."""
    return [node for node in world.nodes.values() if node.machine.log.entries or node.machine.log.snapshot is not None]


def _newest(node: SimNode) -> tuple[bool, int, int, int]:
    """By what a recovery compares logs: a member's, then the last entry's term and index."""
    log, stored = node.machine.log, node.checkers.store.node(node.node_id)
    last = log.entries[-1] if log.entries else log.snapshot.meta
    return stored is not None and stored.manager is not None, last.term, last.index, log.hard_state.term


@contextmanager
def _within(world: World, node: SimNode) -> Iterator[None]:
    with trio.move_on_after(BACK_S) as scope:
        yield
    if scope.cancelled_caught:
        world.checkers.fail(f"{node.name} did not bring the cluster back within {BACK_S:g} s: {node.waiting}")
