"""Defines planted bugs in durable state and membership: snapshots, compaction, backup, certificates, and links. See
`plants.py`.
"""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.actors.manager.restore as restoring
import swarm.raft.rules.membership as membership
from swarm.actors.identity.authority import CertificateAuthorityActor
from swarm.actors.manager.admission import PeerAdmission
from swarm.actors.store.messages import Committed
from swarm.actors.store.store import StoreActor
from swarm.ca.identity import PeerRole
from swarm.model.store.store import Store
from swarm.model.store.tables import StoreTables
from swarm.plan.nodes.liveness import LivenessTracker
from swarm.raft.core import Raft
from swarm.raft.messages import EntryKind
from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveService
from swarm.wire.mux.mux import Mux
from swarm.wire.mux.state import MuxState
from tests.sim.scenario_helpers import find_live_manager, get_leader_name, make_web_spec, retry_until_done

Patch = tuple[Any, Any, Any]
SLOW_S = 2.0
"""Seconds to wait for the entry that follows a snapshot's last one."""
AWAY_S = 5.0
"""Seconds after which a leader no longer retains log entries for a member that has stopped responding."""


def snapshot_is_ahead() -> list[Patch]:
    """A snapshot claims to include the entry after its last one."""
    original = StoreActor._encode_snapshot_reply

    async def ahead(self: Any, objects: Any, index: int) -> Any:
        taken = await original(self, objects, index)
        with trio.move_on_after(SLOW_S):
            while index >= self._applied:
                await trio.sleep(SLOW_S / 10)
        return evolve(taken, index=min(index + 1, self._applied))

    return [(StoreActor, "_encode_snapshot_reply", ahead)]


def snapshot_has_newest_members() -> list[Patch]:
    """A snapshot is stored with the current membership instead of the membership at its index."""
    original = Raft.make_snapshot_meta

    def described(self: Any, index: Any) -> Any:
        meta = original(self, index)
        return None if meta is None else evolve(meta, membership=self._state.log.membership)

    return [(Raft, "make_snapshot_meta", described)]


def snapshot_leaves_the_deleted() -> list[Patch]:
    """Installing a snapshot adds its objects but does not delete the objects that it lacks."""
    original = Store.replace

    def merged(self: Any, tables: StoreTables, index: Any) -> None:
        before = list(self.services())
        original(self, tables, index)
        for service in before:
            if self.service(service.id) is None and self.get_service_by_name(service.spec.name) is None:
                self._put_service(None, service)

    return [(Store, "replace", merged)]


def compacts_too_much() -> list[Patch]:
    """Compaction discards an entry that the snapshot does not cover."""
    original = MemoryLogStore.compact

    async def greedy(self: Any, through: Any) -> None:
        covered = self.snapshot.meta.index if self.snapshot is not None else through
        await original(self, covered + 2)

    return [(MemoryLogStore, "compact", greedy)]


def changes_two_members_at_once() -> list[Patch]:
    """A membership change does not wait for the previous one to commit."""

    def change(state: Any, wanted: Any) -> Any:
        changed = membership.apply_change(state.log.membership, wanted)
        state.append(EntryKind.MEMBERSHIP, [membership.encode_membership(changed)])
        return state.log.last_index

    return [(membership, "propose_change", change)]


def removed_is_admitted() -> list[Patch]:
    """A removed node's certificate is still accepted."""
    handler = PeerAdmission.handlers[Committed]
    return [(PeerAdmission.handlers, Committed, handler._replace(function=lambda self, committed, turn: None))]


def lost_node_stays_ready() -> list[Patch]:
    """A node that stops sending heartbeats is never marked as down."""
    return [(LivenessTracker, "pop_due_transitions", lambda self, now: [])]


def certificate_keeps_its_role() -> list[Patch]:
    """A demoted node is issued a manager certificate again."""
    original, managers = CertificateAuthorityActor._sign_csr, set[str]()

    def sign(self: Any, cluster: Any, csr_pem: Any, node_id: Any, role: PeerRole) -> Any:
        if role is PeerRole.MANAGER:
            managers.add(node_id)
        return original(self, cluster, csr_pem, node_id, PeerRole.MANAGER if node_id in managers else role)

    return [(CertificateAuthorityActor, "_sign_csr", sign)]


def restored_keeps_old_managers() -> list[Patch]:
    """A restored cluster waits for its former managers."""
    return [(restoring.restore_cluster_state.__globals__, "build_node_removal", lambda *_: ())]


def credit_is_not_returned() -> list[Patch]:
    """Flow-control credit is never returned, so a stream stalls after its first window."""
    return [(Mux, "mark_consumed", lambda self, call, size: None)]


def cancel_is_not_told() -> list[Patch]:
    """A canceled call is not reported to the peer, which keeps working on it."""

    def silent(self: Any, call: Any, reason: str) -> None:
        call.state = MuxState.CANCELLED
        self._held_bytes -= call.bytes
        call.bytes = 0

    return [(Mux, "_cancel_call", silent)]


async def remove_service_while_manager_down(world: World) -> None:
    """Remove a service while a manager is down, so that the manager learns of the removal only from a snapshot."""
    await world.boot(3, 1)
    await world.compact_often(4, 1)
    await world.ask("m1", CreateService(make_web_spec(1)))
    await world.converge(30, stays_s=1)
    away = next(name for name in ("m1", "m2", "m3") if name != get_leader_name(world))
    await world.crash(away)
    await trio.sleep(AWAY_S)
    await retry_until_done(world, lambda: world.ask(find_live_manager(world), RemoveService("web")))
    for number in range(12):
        later = evolve(make_web_spec(1), name=f"later-{number}")
        await retry_until_done(world, lambda later=later: world.ask(find_live_manager(world), CreateService(later)))
    world.start(away)
    await world.converge(60)


PLANTS = (
    snapshot_is_ahead, snapshot_has_newest_members, snapshot_leaves_the_deleted, compacts_too_much,
    changes_two_members_at_once, removed_is_admitted, lost_node_stays_ready, certificate_keeps_its_role,
    restored_keeps_old_managers, credit_is_not_returned, cancel_is_not_told,
)  # fmt: skip
