"""Recovers a manager whose log may have lost writes that it had acknowledged. The rules are in `swarm/raft/recovery.py`.

The manager polls the other managers once a second. If they have a leader, it joins them as a new member and receives
the full state from them. If they have no leader and all of them respond, the newest log wins. Until then, it reports
what it is waiting for.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.manager.handle import ManagerHandle
from swarm.actors.raft.messages import FinishRecovery, GetRaftStatus, RaftStatusView
from swarm.actors.raft.survivors import fetch_manager_statuses, has_leader
from swarm.raft.messages import Member, RaftId
from swarm.raft.recovery import MemberLogReport, RecoveryBlocked, evaluate_recovery
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.node import MemberView, NodeStatusView

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 1.0
STATUS_TIMEOUT_S = 5.0
FORCE_NEW_CLUSTER_HINT = "`swarm stop`, then `swarm up --force-new-cluster`"
"""The commands that an operator runs to accept the loss of writes and continue from the entries that remain in a
manager's log.
"""


async def recover_member(manager: ManagerContext, handle: ManagerHandle, rejoin: Callable[[], Awaitable[bool]]) -> None:
    """Watch for lost writes and recover from them. Return once this manager has rejoined as a new member, after which
    its old log must be erased.

    The manager may only learn of a loss later, from a leader that knows what it had acknowledged.
    """
    while True:
        # A silent member follows no leader, so there is nothing to check while a leader is known.
        if handle.leadership is None or handle.leadership.leader is None:
            try:
                status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_TIMEOUT_S)
                if status.is_silent and await _attempt_recovery(manager, handle, status, rejoin):
                    return
            except SwarmError as error:
                log.warning("could not rejoin the Raft cluster, retrying: %s", error.text)
        await trio.sleep(CHECK_INTERVAL_S)


async def _attempt_recovery(
    manager: ManagerContext, handle: ManagerHandle, status: RaftStatusView, rejoin: Callable[[], Awaitable[bool]]
) -> bool:
    """Poll the other managers once. Return True if this manager has joined them as a new member."""
    others = [member for member in status.members if member.raft_id != status.raft_id]
    views = await fetch_manager_statuses(
        [Member(member.raft_id, member.node_id, member.address) for member in others], manager.node.links
    )
    if (status.has_lost or any(map(has_leader, views.values()))) and await rejoin():
        log.warning("%s: rejoining the Raft cluster as a new member", status.problem)
        handle.removed()
        return True
    decision = evaluate_recovery(
        _summarize_log(status.raft_id, status), [_summarize_log(raft_id, view) for raft_id, view in views.items()]
    )
    if isinstance(decision, RecoveryBlocked):
        _report_blocked_recovery(handle, status.problem, _describe_blocked_recovery(status, decision, others))
        return False
    log.warning(
        "%s; %s",
        status.problem,
        "recovering from the most up-to-date Raft log among the managers"
        if others
        else "recovering from the entries that remain in this manager's Raft log",
    )
    handle.note = "" if others else status.problem
    await manager.raft.tell(FinishRecovery(decision))
    return False


def _report_blocked_recovery(handle: ManagerHandle, problem: str, note: str) -> None:
    """Log why recovery is blocked and show it to the operator, once per distinct reason."""
    if note != handle.note:
        handle.note = note
        log.error("%s; %s", problem, note)
        handle.say(f"{problem}; {note}")


def _summarize_log(raft_id: RaftId, view: RaftStatusView | NodeStatusView) -> MemberLogReport:
    voters = frozenset(member.raft_id for member in view.members if not member.learner)
    return MemberLogReport(raft_id, view.term, view.last_term, view.last_index, voters, view.has_lost)


def _describe_blocked_recovery(
    status: RaftStatusView, blocked: RecoveryBlocked, other_members: list[MemberView]
) -> str:
    """Describe what the manager is waiting for, and what the operator can do if that never happens."""
    if not other_members:
        return (
            "there is no other manager from which to recover the lost writes. To continue without them, run "
            f"{FORCE_NEW_CLUSTER_HINT}. To start from a backup, run `swarm restore`"
        )
    if blocked.missing:
        names = (
            ", ".join(sorted(member.address for member in other_members if member.raft_id in blocked.missing))
            or "another manager"
        )
        return (
            f"waiting for {names}, whose log may contain the lost writes. If that manager will not return, run "
            f"{FORCE_NEW_CLUSTER_HINT}"
        )
    return (
        f"{blocked.lossy} of {len(status.members)} managers lost writes, and no remaining manager has all of "
        "those writes. To continue with the remaining data, go to the manager with the longest log and run "
        f"{FORCE_NEW_CLUSTER_HINT}"
    )
