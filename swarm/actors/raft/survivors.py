"""Checks the other managers' logs before one manager forces a new cluster and continues alone.

An operator who forces a new cluster sees only one machine, but that machine can ask the others. It continues only if no
manager that answers holds a newer log, and none has a leader. Otherwise forcing would lose changes, or create a second
cluster.
"""

from __future__ import annotations

from collections.abc import Sequence

import trio

from swarm.actors.raft.peers import PeerLinks
from swarm.ports.network.net import DialError
from swarm.raft.messages import Index, Member, RaftId, Term
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.node import GetNodeStatus, NodeStatusView

DIAL_S = 3.0
ANSWER_S = 10.0
"""A manager without a leader takes up to five seconds to answer."""
STEP_DOWN_S = 3.0
"""A leader that has just lost its quorum still considers itself the leader for at most this long (`raft.config`)."""


async def unseen(others: Sequence[Member], links: PeerLinks, last_term: Term, last_index: Index) -> tuple[Member, ...]:
    """The managers whose logs could not be read. PRECONDITION: another manager should be forced instead, or none."""
    views = await statuses_of(others, links)
    if any(has_leader(view) for view in views.values()):
        await trio.sleep(STEP_DOWN_S)
        views = await statuses_of(others, links)
    for member in others:
        view = views.get(member.raft_id)
        if view is not None:
            _check(view, member.address, last_term, last_index)
    return tuple(member for member in others if member.raft_id not in views)


async def statuses_of(others: Sequence[Member], links: PeerLinks) -> dict[RaftId, NodeStatusView]:
    """The status of each manager that answers and has a log, by member ID."""
    views: dict[RaftId, NodeStatusView] = {}

    async def ask(member: Member) -> None:
        try:
            link = await links.to(member.address, timeout_s=DIAL_S)
            if link.peer.node_id == member.node_id:
                view = await link.ref("node").ask(GetNodeStatus(), timeout_s=ANSWER_S)
                if view.last_index:
                    views[member.raft_id] = view
        except (DialError, SwarmError):
            return

    async with trio.open_nursery() as nursery:
        for member in others:
            nursery.start_soon(ask, member)
    return views


def has_leader(view: NodeStatusView) -> bool:
    return any(member.leader for member in view.members)


def _check(view: NodeStatusView, address: str, last_term: Term, last_index: Index) -> None:
    who = f"{view.hostname} at {address}"
    if has_leader(view):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"{who} has a leader: the managers still work, and this would create a second cluster",
            {"hint": "start this manager without --force-new-cluster"},
        )
    if (view.last_term, view.last_index) > (last_term, last_index):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"{who} holds a newer log than this manager: entry {view.last_index} of term {view.last_term} is its last, "
            f"here it is {last_index} of term {last_term}",
            {
                "hint": f"force the new cluster on {view.hostname}; or, to give up the changes that only it has, stop it first"
            },
        )
