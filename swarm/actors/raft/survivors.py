"""Checks the other managers' logs before a manager forces a new single-member cluster.

The operator who forces a new cluster sees only one node, but that node can query the others. It proceeds only if no
responding manager has a newer log or a leader. Otherwise, forcing would lose changes or create a second cluster.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from swarm.actors.raft.peers import PeerLinks
from swarm.ports.network.net import DialError
from swarm.raft.messages import Index, Member, RaftId, Term
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.node import GetNodeStatus, NodeStatusView

DIAL_TIMEOUT_S = 3.0
REPLY_TIMEOUT_S = 10.0
"""Seconds to wait for a manager's status. A manager without a leader can take up to five seconds to reply."""
LEADER_STEP_DOWN_TIMEOUT_S = 3.0
"""The maximum number of seconds for which a leader that has lost its quorum still considers itself the leader (see
`raft.config`).
"""


async def check_other_managers(
    other_members: Sequence[Member], links: PeerLinks, last_term: Term, last_index: Index
) -> tuple[Member, ...]:
    """Check that it is safe to force a new cluster here, and return the managers whose logs could not be read. Raise
    PRECONDITION if another manager has a newer log or a leader.
    """
    views = await fetch_manager_statuses(other_members, links)
    # That leader may have only just lost its quorum, so give it time to step down and ask again.
    if any(has_leader(view) for view in views.values()):
        await trio.sleep(LEADER_STEP_DOWN_TIMEOUT_S)
        views = await fetch_manager_statuses(other_members, links)
    for member in other_members:
        view = views.get(member.raft_id)
        if view is not None:
            _check_safe_to_force_new_cluster(view, member.address, last_term, last_index)
    return tuple(member for member in other_members if member.raft_id not in views)


async def fetch_manager_statuses(other_members: Sequence[Member], links: PeerLinks) -> dict[RaftId, NodeStatusView]:
    """Return the status of each manager that responds and has a log, by Raft ID."""
    views: dict[RaftId, NodeStatusView] = {}

    async def fetch_member_status(member: Member) -> None:
        try:
            link = await links.get_or_dial(member.address, timeout_s=DIAL_TIMEOUT_S)
            if link.peer.node_id == member.node_id:
                view = await link.ref("node").ask(GetNodeStatus(), timeout_s=REPLY_TIMEOUT_S)
                if view.last_index:
                    views[member.raft_id] = view
        except (DialError, SwarmError):
            return

    async with trio.open_nursery() as nursery:
        for member in other_members:
            nursery.start_soon(fetch_member_status, member)
    return views


def has_leader(view: NodeStatusView) -> bool:
    return any(member.leader for member in view.members)


def _check_safe_to_force_new_cluster(view: NodeStatusView, address: str, last_term: Term, last_index: Index) -> None:
    other_manager = f"{view.hostname} at {address}"
    if has_leader(view):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"{other_manager} reports an active leader: the cluster is still working, and --force-new-cluster "
            "would create a second cluster",
            {"hint": "start this manager without --force-new-cluster"},
        )
    if (view.last_term, view.last_index) > (last_term, last_index):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"{other_manager} holds a newer log than this manager: that log ends at entry {view.last_index} of "
            f"term {view.last_term}, and this manager's ends at entry {last_index} of term {last_term}",
            {
                "hint": f"run `swarm up --force-new-cluster` on {view.hostname} instead; or, to discard the newer "
                f"changes, stop {view.hostname} first"
            },
        )
