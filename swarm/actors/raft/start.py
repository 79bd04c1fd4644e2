"""Decides how a Raft member starts: from its own log, by bootstrapping a cluster, or by joining one.

If there is a log on disk, it is used. Otherwise the member bootstraps a cluster or waits for entries from the leader. A
member that should have a log but does not refuses to start, so that a lost log never results in a second cluster.
"""

from __future__ import annotations

import logging

import trio
from attrs import evolve, field

from swarm.actors.raft.log.disk import WRITE_RETRY_DELAY_S
from swarm.actors.raft.peers import PeerLinks
from swarm.actors.raft.survivors import check_other_managers
from swarm.classes import frozen
from swarm.ports.storage.raft_log.store import LogBatch, LogStore, LogWriteFailed, RecoveredLog
from swarm.raft import messages as raft
from swarm.raft.bootstrap import bootstrap_cluster, force_new_cluster
from swarm.raft.messages import RaftSnapshot
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.raft import RaftPeer

log = logging.getLogger(__name__)


class LogMissing(SwarmError):
    """The Raft log should exist but is missing. Bootstrapping a new cluster instead would lose the old one."""

    def __init__(self) -> None:
        super().__init__(
            ErrorCode.PRECONDITION,
            "this manager's Raft log is missing; refusing to start a new, empty cluster. "
            "If other managers are running, run `swarm node rm --force` on one of them to remove this "
            "node, and join again; otherwise restore a backup",
        )


@frozen
class MemberStartOptions:
    """The startup options of a Raft member. If a log exists on disk, the member starts from that log. It contacts other
    managers during startup only when a new cluster is being forced.
    """

    me: RaftPeer
    found: bool = False
    """Whether to bootstrap a new cluster if there is no log. If this is False and `members` is empty, a log must exist."""
    members: tuple[RaftPeer, ...] = ()
    """The members of the cluster to join if there is no log."""
    force_new_cluster: bool = False
    """Whether to force a new single-member cluster from the existing log. This fails if another manager has a newer log
    or a leader.
    """


@frozen
class InitialRaftState:
    """The state with which the Raft core starts."""

    recovered: RecoveredLog
    given_up: tuple[str, ...] = ()
    """The node IDs of the members that a forced new cluster dropped without being able to read their logs."""
    snapshot: RaftSnapshot | None = field(default=None, repr=False)
    """The saved snapshot. It is loaded at startup so that corruption is reported right away."""


def to_core_member(member: RaftPeer) -> raft.Member:
    """Convert a `RaftPeer` to the core's `Member` type."""
    return raft.Member(member.raft_id, member.node_id, member.address)


JOINED_HARD_STATE = raft.HardState(term=1)
"""The hard state that a joining member writes before anything else. Because of this write, a log that is later found
empty must have been lost.
"""


async def load_initial_state(start_options: MemberStartOptions, disk: LogStore, links: PeerLinks) -> InitialRaftState:
    """Open the log store and return the member's initial state. Raises `LogDamaged`, `LogMissing`, or PRECONDITION if a
    new cluster cannot be forced on this manager.
    """
    recovered = await disk.open()
    if recovered.repaired:
        log.warning("repaired the Raft log: %s", recovered.repaired)
    if not recovered.is_empty:
        snapshot = await disk.load_snapshot()
        begun = (
            await _force_new_cluster_from_log(start_options, disk, recovered, links)
            if start_options.force_new_cluster
            else InitialRaftState(recovered)
        )
        return evolve(begun, snapshot=snapshot)
    if start_options.found:
        hard_state, entries = bootstrap_cluster([to_core_member(start_options.me)])
        await disk.write(LogBatch(hard_state, None, tuple(entries)))
        return InitialRaftState(RecoveredLog(hard_state, entries=tuple(entries)))
    if not start_options.members:
        raise LogMissing
    await _write_joined_hard_state(disk)
    return InitialRaftState(RecoveredLog(JOINED_HARD_STATE))


async def _write_joined_hard_state(disk: LogStore) -> None:
    """Write the initial hard state, retrying while the disk is full. Meanwhile, a node that is being promoted keeps
    running as a worker.
    """
    while True:
        try:
            await disk.write(LogBatch(JOINED_HARD_STATE, None, ()))
            return
        except LogWriteFailed as error:
            log.warning("cannot write the Raft log while joining the cluster, retrying: %s", error.text)
            await trio.sleep(WRITE_RETRY_DELAY_S)


async def _force_new_cluster_from_log(
    start_options: MemberStartOptions, disk: LogStore, recovered: RecoveredLog, links: PeerLinks
) -> InitialRaftState:
    if not recovered.entries and not recovered.snapshot.index:
        raise SwarmError(
            ErrorCode.PRECONDITION,
            "cannot start a new cluster from this manager: it never finished joining, and its Raft log is empty",
            {"hint": "run `swarm up --force-new-cluster` on another surviving manager, or restore a backup"},
        )
    forced = force_new_cluster(
        recovered.hard_state, recovered.snapshot, recovered.entries, to_core_member(start_options.me)
    )
    last = recovered.entries[-1] if recovered.entries else recovered.snapshot
    lost = await check_other_managers(forced.lost, links, last.term, last.index)
    await disk.write(LogBatch(forced.hard_state, None, (forced.entry,)))
    if recovered.gap:
        log.warning("continuing without the entries that this manager's log has lost")
        await disk.clear_gap()
    given_up = tuple(member.node_id for member in lost)
    log.warning(
        "this manager is now the only member of the Raft cluster; managers whose logs could not be read: %s",
        ", ".join(given_up) or "none",
    )
    return InitialRaftState(
        RecoveredLog(forced.hard_state, recovered.snapshot, (*recovered.entries, forced.entry)), given_up
    )
