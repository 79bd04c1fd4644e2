"""Defines the messages between the Raft member and the other actors on the same manager.

`actors/raft/member.py` handles the requests. `actors/store/store.py` attaches itself and receives the committed
entries. Messages between members are in `wire/messages/raft.py`.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import NodeId, RaftId
from swarm.model.released_phrases import ReleasedPhrase
from swarm.runtime.message import Message, Request, Subscribe
from swarm.runtime.ref import Ref
from swarm.wire.messages.node import MemberView
from swarm.wire.messages.raft import RaftPeer

if TYPE_CHECKING:
    from swarm.raft.recovery import RecoveryConditions

NO_QUORUM_TEXT = ReleasedPhrase.NO_QUORUM.value
"""The text that every "no leader" error contains. A starting node uses it to show a milder message at first."""


# --- requests to the member ----------------------------------------------------------------------------------------
@frozen
class Propose(Request[int]):
    """A request to commit `data`. The reply is the entry's index, sent once it is committed and passed to the store.

    Fails with NOT_LEADER if nothing was proposed, because another member is the leader or the current term is not
    `term`. Fails with UNAVAILABLE if too much is in flight, or if leadership was lost and the outcome is unknown.
    """

    data: bytes = field(repr=False)
    term: int | None = None


@frozen
class ReadIndex(Request[int]):
    """A request for the index that must be applied before a linearizable read. Fails with UNAVAILABLE if no leader with
    a quorum responds.
    """


@frozen
class TransferLeadership(Request[None]):
    """A request to transfer leadership to `target`, or to the most up-to-date voter if None. The reply is sent once
    another member is the leader.

    Fails with PRECONDITION if no member can take over, or with TIMEOUT if the transfer did not complete and this member
    is still the leader.
    """

    target: RaftId | None = None


class MembershipAction(StrEnum):
    """The kind of a membership change."""

    ADD_LEARNER = "add-learner"
    PROMOTE = "promote"
    """Promote a learner to voter."""
    REMOVE = "remove"
    UPDATE = "update"
    """Change a member's address."""


@frozen
class ChangeMembership(Request[None]):
    """A request for one membership change. The reply is sent once it is committed. Fails with PRECONDITION if another
    change is pending.
    """

    verb: MembershipAction
    member: RaftPeer


@frozen
class Leadership:
    """A member's view of the current term and its leader."""

    term: int
    leader: RaftId | None
    is_leader: bool
    """True if this member is the leader and has applied all entries from earlier terms, so leader-only work may start."""
    leader_node: NodeId = NodeId("")
    leader_address: str = ""
    removed: bool = False
    """True if this member's removal is committed. It no longer participates, and its manager must stop and erase the log."""


@frozen
class WatchLeadership(Subscribe[Leadership]):
    """A subscription to the current leadership state and every change to it. Each update supersedes the earlier updates."""


@frozen
class RaftStatusView:
    """The status of a Raft member, including its view of the other members. Only the leader knows their match indexes."""

    raft_id: RaftId
    role: str
    term: int
    leader: RaftId | None
    commit_index: int
    applied_index: int
    first_index: int = 0
    last_index: int = 0
    members: tuple[MemberView, ...] = ()
    problem: str = ""
    """The reason why this member is not acknowledging entries, such as a full disk. Empty if it is healthy."""
    given_up: tuple[str, ...] = ()
    """The node IDs of the members that were dropped when a new cluster was forced, and whose logs could not be read."""
    pending_change: bool = False
    """True if a membership change is not yet committed, or the leader was elected too recently to start one."""
    last_term: int = 0
    is_silent: bool = False
    """True if the member may have lost votes or acknowledgments, and does not participate until it receives
    `FinishRecovery`.
    """
    has_lost: bool = False
    """True if the member's log is known to be missing entries that it had acknowledged."""
    silences_s: dict[NodeId, float] = field(factory=dict)
    """The seconds since the last message from each peer. A peer is omitted if its link has closed since that message."""


@frozen
class FinishRecovery(Message):
    """A message that lets a recovering member participate again."""

    back: RecoveryConditions


@frozen
class GetRaftStatus(Request[RaftStatusView]):
    """A request for the member's current status."""


@frozen
class SetCompactionSettings(Message):
    """The cluster's snapshot and compaction settings. The store sends them whenever they change."""

    snapshot_interval: int
    """The number of applied entries between snapshots. 0 disables periodic snapshots."""
    kept_entries: int
    """The number of entries to keep after a snapshot, for slow followers."""


# --- messages to and from the store --------------------------------------------------------------------------------
@frozen
class AttachStore(Message):
    """A message that attaches an empty store. The member sends it the latest snapshot, if any, and then every later
    committed entry.

    A restarted store attaches again and starts from scratch.
    """

    store: Ref


@frozen
class AppliedEntry:
    """A committed entry for the store to apply."""

    index: int
    term: int
    data: bytes = field(repr=False)


@frozen
class ApplyEntries(Message):
    """A batch of committed entries in index order, each delivered exactly once. Raft's internal entries are omitted.

    `through` is the last index that the batch covers, including omitted entries (0 means the index of the last entry).
    `after` is the last index covered by earlier batches. A store that has applied less than `after` has been restarted,
    and the message was meant for its predecessor.
    """

    entries: tuple[AppliedEntry, ...]
    through: int = 0
    after: int = 0


@frozen
class InstallSnapshot(Message):
    """A message that replaces the store's entire state with the snapshot at `index`. `chunks` are those returned by
    `TakeSnapshot`, in order.
    """

    index: int
    term: int
    chunks: tuple[bytes, ...] = field(repr=False)


@frozen
class SnapshotTaken:
    """The store's encoded state as of `index`."""

    index: int
    chunks: tuple[bytes, ...] = field(repr=False)


@frozen
class TakeSnapshot(Request[SnapshotTaken]):
    """A request to encode the store's current state as a snapshot. The Raft member sends this request from a background
    job once its log is long enough to need a snapshot.
    """


@frozen
class CheckDemotion(Request[None]):
    """A request to check whether a manager can be demoted. Fails with NOT_FOUND if the manager is not a Raft member, or
    with PRECONDITION if the remaining managers would lose quorum.
    """

    node_id: NodeId
