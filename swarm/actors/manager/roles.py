"""The actor `roles`, on the leader: carries out the steps of `plan/nodes/roles.py` whenever nodes or members change.

To demote the leader itself, it hands leadership over first, and the next leader's `roles` continues from the stored
state. Managers are not replaced faster than nodes can follow: a node that knows only managers that are gone could not
find another one.
"""

from __future__ import annotations

import logging
import math

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import CheckDemotion, GetRaftStatus, RaftStatusView, TransferLeadership
from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.backoff import growing_pause_s
from swarm.model.changes import Kind
from swarm.model.ids import RaftId
from swarm.model.objects import Node
from swarm.model.store.view import StoreView
from swarm.plan.nodes.roles import KnownMember, RemoveMember, RoleStep, node_steps, role_steps
from swarm.runtime.actor import Actor
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet
from swarm.wire.messages.raft import LeaveRaft

log = logging.getLogger(__name__)

RETRY_S = 1.0
"""Seconds between attempts at steps that failed, and between checks of the members."""
ASK_TIMEOUT_S = 20.0
BUG_PAUSE_S_MAX = 60.0
KNOWN_S = 5.0
"""Seconds that nodes have to learn of a new manager before it may be the only one left. A node between two sessions
needs seconds."""
WATCHED = WatchStore(frozenset({Kind.NODE}))
WATCH_WINDOW = 64


class RoleManager(Actor):
    """Makes the actual roles of nodes match the desired ones."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        self._store = manager.store
        self._raft = manager.raft
        self._membership = manager.membership
        self._clock = manager.clock
        self._began = manager.began
        self._term = term
        self._members: tuple[KnownMember, ...] | None = None
        self._since: dict[RaftId, float] = {}
        """When this leader first saw each member, in seconds of the monotonic clock."""
        self._said = ""
        """The problem that was logged last. Steps are retried every second, but a problem is logged once."""

    async def started(self) -> None:
        self.job(self._follow, name="follow")

    async def _follow(self) -> None:
        failures = 0
        while True:
            try:
                async with self._store.stream(WATCHED, window=WATCH_WINDOW) as inlet:
                    await self._follow_stream(inlet)
            except SwarmError as error:
                log.info("roles: watching again: %s", error.text)
                await trio.sleep(RETRY_S)
            except Exception as bug:  # of one node or member: the manager keeps leading
                failures += 1
                pause_s = growing_pause_s(RETRY_S, BUG_PAUSE_S_MAX, failures)
                log.error("roles: hit a bug, checking again in %g s", pause_s, exc_info=bug)
                await trio.sleep(pause_s)

    async def _follow_stream(self, inlet: Inlet[Committed]) -> None:
        view: StoreView | None = None
        again = False
        while True:
            committed: Committed | None = None
            with trio.move_on_after(math.inf if view is None else RETRY_S):
                committed = await inlet.receive()
            if committed is not None:
                view = committed.view
            assert view is not None, "the first item is waited for"
            status = await self._raft.ask(GetRaftStatus(), timeout_s=ASK_TIMEOUT_S)
            members = members_of(status)
            if committed is None and not again and members == self._members:
                continue
            changed = None if committed is None or again or members != self._members else _changed(committed)
            now = self._clock.monotonic()
            self._since = {one.raft_id: self._since.get(one.raft_id, now) for one in members}
            self._since[status.raft_id] = self._began
            self._members = members
            steps = role_steps(view.nodes(), members) if changed is None else node_steps(changed, members)
            again = not await self._carry_out(list(steps), status.raft_id)

    async def _carry_out(self, steps: list[RoleStep], self_id: RaftId) -> bool:
        """Do every step. False when one failed and has to be retried."""
        done = True
        for step in steps:
            try:
                if isinstance(step, RemoveMember):
                    await self._remove(step, self_id)
                else:
                    await self._store.ask(ProposeChanges(((step,),), term=self._term), timeout_s=ASK_TIMEOUT_S)
            except SwarmError as error:
                if error.text != self._said:
                    log.warning("roles: not done yet: %s", error.text)
                self._said = error.text
                done = False
        return done

    async def _remove(self, step: RemoveMember, self_id: RaftId) -> None:
        member = step.member
        others = [since for raft_id, since in self._since.items() if raft_id != member.raft_id]
        if others and self._clock.monotonic() < min(others) + KNOWN_S:
            text = f"node {member.node_id} leaves once the nodes know the remaining managers, in a few seconds"
            raise SwarmError(ErrorCode.UNAVAILABLE, text)
        if member.raft_id == self_id:
            await self._membership.ask(CheckDemotion(member.node_id), timeout_s=ASK_TIMEOUT_S)
            await self._raft.ask(TransferLeadership(), timeout_s=ASK_TIMEOUT_S)
            return
        await self._membership.ask(LeaveRaft(member.raft_id), timeout_s=ASK_TIMEOUT_S)
        log.info("roles: member %x of node %s left Raft: %s", member.raft_id, member.node_id, step.why)


def members_of(status: RaftStatusView) -> tuple[KnownMember, ...]:
    """The members that the leader knows, including learners."""
    return tuple(KnownMember(RaftId(one.raft_id), one.node_id, one.address) for one in status.members)


def _changed(committed: Committed) -> list[Node] | None:
    """The nodes that have changed. None when all have to be looked at: the watch has begun, or a node was removed."""
    if committed.opens:
        return None
    latest = {event.object.id: event.after for event in committed.events if event.kind is Kind.NODE}
    nodes = [node for node in latest.values() if isinstance(node, Node)]
    return nodes if len(nodes) == len(latest) else None
