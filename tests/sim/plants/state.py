"""Planted bugs in what lasts and who belongs: snapshots, compaction, membership, backup, certificates, links. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.actors.manager.restore as restoring
import swarm.raft.rules.membership as membership
from swarm.actors.identity.authority import CertificateAuthority
from swarm.actors.manager.admission import Admission
from swarm.actors.store.messages import Committed
from swarm.actors.store.store import StoreActor
from swarm.ca.identity import PeerRole
from swarm.model.store.store import Store
from swarm.model.store.tables import Tables
from swarm.plan.nodes.liveness import Liveness
from swarm.raft.core import Raft
from swarm.raft.messages import EntryKind
from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveService
from swarm.wire.mux.mux import Mux
from swarm.wire.mux.state import MuxState
from tests.sim.scenario_helpers import leader_of, manager_of, spec_of, until_done

Patch = tuple[Any, Any, Any]
SLOW_S = 2.0
"""So long an entry may take to come after a snapshot's last one."""
AWAY_S = 5.0
"""A leader keeps entries for a member that has just answered. After this, it does not."""


def snapshot_is_ahead() -> list[Patch]:
    """A snapshot says that it has the entry after its last one."""
    original = StoreActor._encode

    async def ahead(self: Any, objects: Any, index: int) -> Any:
        taken = await original(self, objects, index)
        with trio.move_on_after(SLOW_S):
            while index >= self._applied:
                await trio.sleep(SLOW_S / 10)
        return evolve(taken, index=min(index + 1, self._applied))

    return [(StoreActor, "_encode", ahead)]


def snapshot_has_newest_members() -> list[Patch]:
    """A snapshot is stored with the members of now, not with those of its moment."""
    original = Raft.describe_snapshot

    def described(self: Any, index: Any) -> Any:
        meta = original(self, index)
        return None if meta is None else evolve(meta, membership=self._state.log.membership)

    return [(Raft, "describe_snapshot", described)]


def snapshot_leaves_the_deleted() -> list[Patch]:
    """Installing a snapshot takes over what is in it, and deletes nothing."""
    original = Store.replace

    def merged(self: Any, tables: Tables, index: Any) -> None:
        before = list(self.services())
        original(self, tables, index)
        for service in before:
            if self.service(service.id) is None and self.service_named(service.spec.name) is None:
                self._put_service(None, service)

    return [(Store, "replace", merged)]


def compacts_too_much() -> list[Patch]:
    """The disk forgets one entry that the snapshot does not cover."""
    original = MemoryLogStore.compact

    async def greedy(self: Any, through: Any) -> None:
        covered = self.snapshot.meta.index if self.snapshot is not None else through
        await original(self, covered + 2)

    return [(MemoryLogStore, "compact", greedy)]


def changes_two_members_at_once() -> list[Patch]:
    """A membership change does not wait for the one before it."""

    def change(state: Any, wanted: Any) -> Any:
        changed = membership.apply_change(state.log.membership, wanted)
        state.append(EntryKind.MEMBERSHIP, [membership.encode_membership(changed)])
        return state.log.last_index

    return [(membership, "change", change)]


def removed_is_admitted() -> list[Patch]:
    """A removed node's certificate is as good as before."""
    handler = Admission.handlers[Committed]
    return [(Admission.handlers, Committed, handler._replace(function=lambda self, committed, turn: None))]


def lost_node_stays_ready() -> list[Patch]:
    """A node that is not heard any more is never given up."""
    return [(Liveness, "due", lambda self, now: [])]


def certificate_keeps_its_role() -> list[Patch]:
    """A node that is demoted gets a manager's certificate again."""
    original, managers = CertificateAuthority._sign, set[str]()

    def sign(self: Any, cluster: Any, csr_pem: Any, node_id: Any, role: PeerRole) -> Any:
        if role is PeerRole.MANAGER:
            managers.add(node_id)
        return original(self, cluster, csr_pem, node_id, PeerRole.MANAGER if node_id in managers else role)

    return [(CertificateAuthority, "_sign", sign)]


def restored_keeps_old_managers() -> list[Patch]:
    """A restored cluster waits for the managers that it had."""
    return [(restoring.restore.__globals__, "departure", lambda *_: ())]


def credit_is_not_returned() -> list[Patch]:
    """A stream ends up standing still, once its first window was read."""
    return [(Mux, "taken", lambda self, call, size: None)]


def cancel_is_not_told() -> list[Patch]:
    """Whoever gives up a call does not say so, and the other side works on."""

    def silent(self: Any, call: Any, reason: str) -> None:
        call.state = MuxState.CANCELLED
        self._held_bytes -= call.bytes
        call.bytes = 0

    return [(Mux, "_cancel", silent)]


async def removed_while_away(world: World) -> None:
    """A service is removed while a manager is down, which learns of it by a snapshot alone."""
    await world.boot(3, 1)
    await world.compact_often(4, 1)
    await world.ask("m1", CreateService(spec_of(1)))
    await world.converge(30, stays_s=1)
    away = next(name for name in ("m1", "m2", "m3") if name != leader_of(world))
    await world.crash(away)
    await trio.sleep(AWAY_S)
    await until_done(world, lambda: world.ask(manager_of(world), RemoveService("web")))
    for number in range(12):
        later = evolve(spec_of(1), name=f"later-{number}")
        await until_done(world, lambda later=later: world.ask(manager_of(world), CreateService(later)))
    world.start(away)
    await world.converge(60)


PLANTS = (
    snapshot_is_ahead, snapshot_has_newest_members, snapshot_leaves_the_deleted, compacts_too_much,
    changes_two_members_at_once, removed_is_admitted, lost_node_stays_ready, certificate_keeps_its_role,
    restored_keeps_old_managers, credit_is_not_returned, cancel_is_not_told,
)  # fmt: skip
