"""Messages between the Raft member and the other actors of its manager. Data only.

`actors/raft/member.py` answers the requests. `actors/store/store.py` attaches itself and receives what was committed.
Messages between members are in `wire/messages/raft.py`.
"""

from __future__ import annotations

from enum import StrEnum

from attrs import field, frozen

from swarm.model.ids import NodeId, RaftId
from swarm.raft.recovery import Return
from swarm.runtime.message import Message, Request, Subscribe
from swarm.runtime.ref import Ref
from swarm.wire.messages.node import MemberView
from swarm.wire.messages.raft import RaftPeer


# --- asked of the member -------------------------------------------------------------------------------------------
@frozen
class Propose(Request[int]):
    """Commit `data`. Answered with its index once it is committed and passed to the store.

    NOT_LEADER: nothing was proposed, because another member leads or the term is not `term`. UNAVAILABLE: too much is
    in flight, or leadership was lost in the meantime and the outcome is unknown.
    """

    data: bytes = field(repr=False)
    term: int | None = None


@frozen
class ReadIndex(Request[int]):
    """The index up to which a linearizable read must see the log applied. UNAVAILABLE: no leader with a quorum
    answers."""


@frozen
class TransferLeadership(Request[None]):
    """Hand leadership to `target` (None: the most up-to-date voter). Answered once another member leads.

    PRECONDITION: there is no member to take it. TIMEOUT: it did not happen, and this member still leads.
    """

    target: RaftId | None = None


class MembershipVerb(StrEnum):
    """The kind of a membership change."""

    ADD_LEARNER = "add-learner"
    PROMOTE = "promote"
    """Make a learner a voter."""
    REMOVE = "remove"
    UPDATE = "update"
    """Change a member's address."""


@frozen
class ChangeMembership(Request[None]):
    """Make one membership change. Answered once it is committed. PRECONDITION: another change is under way."""

    verb: MembershipVerb
    member: RaftPeer


@frozen
class Leadership:
    """The leader, as this member knows it."""

    term: int
    leader: RaftId | None
    is_leader: bool
    """This member leads and has applied everything of earlier terms, so leader-only work may begin."""
    leader_node: NodeId = NodeId("")
    leader_address: str = ""
    removed: bool = False
    """This member's removal is committed. It no longer takes part; its manager has to stop and erase the log."""


@frozen
class WatchLeadership(Subscribe[Leadership]):
    """Stream the present leadership, then each change. Only the latest matters."""


@frozen
class RaftStatusView:
    """The member's own state, and what it knows of the others. Only a leader knows their match indexes."""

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
    """Why this member acknowledges nothing at the moment (its disk is full), in words; empty when it works."""
    given_up: tuple[str, ...] = ()
    """After a forced new cluster: node IDs of the members whose logs could not be read."""
    pending_change: bool = False
    """A membership change is not committed yet, or the leader is too new to begin one."""
    last_term: int = 0
    is_silent: bool = False
    """The member may have lost votes or acknowledgements, and takes no part until `TakePart`."""
    has_lost: bool = False
    """The member's log certainly lacks entries that it had acknowledged."""


@frozen
class TakePart(Message):
    """Let a silent member take part again."""

    back: Return


@frozen
class GetRaftStatus(Request[RaftStatusView]):
    """Get the member's present status."""


@frozen
class SetCompaction(Message):
    """The cluster's settings for the log. The store sends them whenever they change."""

    snapshot_interval: int
    """Applied entries between snapshots; 0 disables periodic snapshots."""
    kept_entries: int
    """Entries kept after a snapshot for slow followers."""


# --- told to the store ---------------------------------------------------------------------------------------------
@frozen
class AttachStore(Message):
    """An empty store is ready: send it the newest snapshot, if there is one, then every committed entry after it.

    A restarted store attaches again and starts from the beginning.
    """

    store: Ref


@frozen
class AppliedEntry:
    """A committed entry that the store has to apply."""

    index: int
    term: int
    data: bytes = field(repr=False)


@frozen
class ApplyEntries(Message):
    """Committed entries in order of their index, each exactly once. Raft's own entries are left out.

    `through` is the index up to which everything has been passed on, including entries left out (0: that of the last
    entry). `after` is the index up to which everything was passed on before. A store that has applied less is a new
    one, and the message was meant for its predecessor.
    """

    entries: tuple[AppliedEntry, ...]
    through: int = 0
    after: int = 0


@frozen
class InstallSnapshot(Message):
    """Replace the whole state by this snapshot as of `index`. `chunks` are those that `TakeSnapshot` returned, in
    order."""

    index: int
    term: int
    chunks: tuple[bytes, ...] = field(repr=False)


@frozen
class SnapshotTaken:
    """The store's state as of `index`."""

    index: int
    chunks: tuple[bytes, ...] = field(repr=False)


@frozen
class TakeSnapshot(Request[SnapshotTaken]):
    """Encode the store's present state. The member asks for it, from a job, when its log has grown long enough."""


@frozen
class CheckDemotion(Request[None]):
    """Check whether a manager may be demoted. NOT_FOUND: it is not a member. PRECONDITION: the others would lose their
    quorum."""

    node_id: NodeId
