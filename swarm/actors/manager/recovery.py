"""Brings back a manager whose log may have lost what it had acknowledged. `swarm/raft/recovery.py` has the rules.

It checks the other managers once a second. If they have a leader, its node joins them as a new member and gets
everything from them. If they have none and all of them answer, the newest log counts. Until then it reports what it
waits for.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.manager.handle import ManagerLife
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView, TakePart
from swarm.actors.raft.survivors import has_leader, statuses_of
from swarm.raft.messages import Member, RaftId
from swarm.raft.recovery import MemberLog, ReturnBlocked, way_back
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.node import MemberView, NodeStatusView

log = logging.getLogger(__name__)

CHECK_S = 1.0
STATUS_S = 5.0
ACCEPT = "swarm stop, then swarm up --force-new-cluster"
"""What an operator types to continue with what a log still holds."""


async def bring_back(manager: ManagerContext, life: ManagerLife, join_anew: Callable[[], Awaitable[bool]]) -> None:
    """Return when this manager has joined as a new member, and its old log must go. It may learn late that its log has lost
    something, from a leader that knows what it had."""
    while True:
        if life.leadership is None or life.leadership.leader is None:  # a silent member follows nobody
            try:
                status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_S)
                if status.is_silent and await _ask_others(manager, life, status, join_anew):
                    return
            except SwarmError as error:
                log.warning("the way back to the managers is tried again: %s", error.text)
        await trio.sleep(CHECK_S)


async def _ask_others(
    manager: ManagerContext, life: ManagerLife, status: RaftStatusView, join_anew: Callable[[], Awaitable[bool]]
) -> bool:
    """Ask the others once. Returns whether this manager has joined them as a new member."""
    others = [member for member in status.members if member.raft_id != status.raft_id]
    views = await statuses_of([Member(one.raft_id, one.node_id, one.address) for one in others], manager.node.links)
    if (status.has_lost or any(map(has_leader, views.values()))) and await join_anew():
        log.warning("%s: it joins the managers as a new member", status.problem)
        life.removed()
        return True
    found = way_back(_log_of(status.raft_id, status), [_log_of(raft_id, view) for raft_id, view in views.items()])
    if isinstance(found, ReturnBlocked):
        _tell(life, status.problem, _note(status, found, others))
        return False
    log.warning(
        "%s; %s",
        status.problem,
        "continuing with the newest log of all managers" if others else "continuing with what is left",
    )
    life.note = "" if others else status.problem
    await manager.raft.tell(TakePart(found))
    return False


def _tell(life: ManagerLife, problem: str, note: str) -> None:
    """Log the reason and show it to the operator, once for each reason."""
    if note != life.note:
        life.note = note
        log.error("%s; %s", problem, note)
        life.say(f"{problem}; {note}")


def _log_of(raft_id: RaftId, view: RaftStatusView | NodeStatusView) -> MemberLog:
    voters = frozenset(member.raft_id for member in view.members if not member.learner)
    return MemberLog(raft_id, view.term, view.last_term, view.last_index, voters, view.has_lost)


def _note(status: RaftStatusView, found: ReturnBlocked, others: list[MemberView]) -> str:
    """What the manager waits for, and the way out if that never comes."""
    if not others:
        return f"no other manager has them. To continue without them: {ACCEPT}. To start from a backup: swarm restore"
    if found.missing:
        names = ", ".join(sorted(one.address for one in others if one.raft_id in found.missing)) or "another manager"
        return f"it waits for {names}, which may have them. If that manager is permanently lost: {ACCEPT}"
    return (
        f"{found.lossy} of {len(status.members)} managers have lost writes, and no other has them all. To continue "
        f"with what is left, run on the manager with the longest log: {ACCEPT}"
    )
