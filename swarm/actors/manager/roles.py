"""Implements the leader's `roles` actor, which executes the steps from `plan/nodes/roles.py` whenever nodes or Raft
members change.

To demote the leader itself, the actor first transfers leadership, and the next leader's `roles` actor continues from
the stored state. Managers are not replaced faster than nodes can learn about it, because a node that knows only former
managers could not find a new one.
"""

from __future__ import annotations

import logging
import math

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import CheckDemotion, GetRaftStatus, RaftStatusView, TransferLeadership
from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.backoff import compute_backoff_delay_s
from swarm.model.changes import Kind
from swarm.model.ids import RaftId
from swarm.model.objects import Node
from swarm.model.store.view import StoreView
from swarm.plan.nodes.roles import (
    RaftMemberSummary,
    RemoveRaftMemberStep,
    RoleStep,
    plan_node_role_steps,
    plan_role_steps,
)
from swarm.runtime.actor import Actor
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet
from swarm.wire.messages.raft import LeaveRaft

log = logging.getLogger(__name__)

RETRY_DELAY_S = 1.0
"""Seconds between retries of failed steps, and between checks of the Raft members."""
REQUEST_TIMEOUT_S = 20.0
BUG_BACKOFF_MAX_S = 60.0
NEW_MANAGER_PROPAGATION_DELAY_S = 5.0
"""Seconds that nodes are given to learn of a new manager before that manager may become the only manager. A node that
is currently reconnecting needs several seconds.
"""
STORE_WATCH_REQUEST = WatchStore(frozenset({Kind.NODE}))
STORE_WATCH_WINDOW = 64


class RoleManager(Actor):
    """The actor that reconciles the actual roles of nodes with their desired roles."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        self._store = manager.store
        self._raft = manager.raft
        self._membership = manager.membership
        self._clock = manager.clock
        self._began = manager.began
        self._term = term
        self._members: tuple[RaftMemberSummary, ...] | None = None
        self._first_seen: dict[RaftId, float] = {}
        """The time at which this leader first saw each member, in seconds on the monotonic clock."""
        self._last_error = ""
        """The last error that was logged. Steps are retried every second, but each error is logged only once."""

    async def on_start(self) -> None:
        self.job(self._watch_and_reconcile, name="follow")

    async def _watch_and_reconcile(self) -> None:
        failures = 0
        while True:
            try:
                async with self._store.stream(STORE_WATCH_REQUEST, window=STORE_WATCH_WINDOW) as store_changes:
                    await self._follow_store_changes(store_changes)
            except SwarmError as error:
                log.info("role manager: restarting the store watch: %s", error.text)
                await trio.sleep(RETRY_DELAY_S)
            except Exception as bug:  # A bug that concerns one node or member must not end this manager's leadership.
                failures += 1
                pause_s = compute_backoff_delay_s(RETRY_DELAY_S, BUG_BACKOFF_MAX_S, failures)
                log.error("role manager: internal error, retrying in %g s", pause_s, exc_info=bug)
                await trio.sleep(pause_s)

    async def _follow_store_changes(self, store_changes: Inlet[Committed]) -> None:
        view: StoreView | None = None
        again = False
        while True:
            committed: Committed | None = None
            with trio.move_on_after(math.inf if view is None else RETRY_DELAY_S):
                committed = await store_changes.receive()
            if committed is not None:
                view = committed.view
            assert view is not None, "the store watch must deliver its initial view before roles are reconciled"
            status = await self._raft.ask(GetRaftStatus(), timeout_s=REQUEST_TIMEOUT_S)
            members = list_known_members(status)
            if committed is None and not again and members == self._members:
                continue
            # Check only the changed nodes, unless the members have changed or a step has to be retried.
            changed = None if committed is None or again or members != self._members else _list_changed_nodes(committed)
            now = self._clock.monotonic()
            self._first_seen = {member.raft_id: self._first_seen.get(member.raft_id, now) for member in members}
            self._first_seen[status.raft_id] = self._began
            self._members = members
            steps = (
                plan_role_steps(view.nodes(), members) if changed is None else plan_node_role_steps(changed, members)
            )
            again = not await self._execute_steps(list(steps), status.raft_id)

    async def _execute_steps(self, steps: list[RoleStep], self_id: RaftId) -> bool:
        """Execute every step. Return False if any of them failed and must be retried."""
        done = True
        for step in steps:
            try:
                if isinstance(step, RemoveRaftMemberStep):
                    await self._remove_member(step, self_id)
                else:
                    await self._store.ask(ProposeChanges(((step,),), term=self._term), timeout_s=REQUEST_TIMEOUT_S)
            except SwarmError as error:
                if error.text != self._last_error:
                    log.warning("a node promotion or demotion is still pending: %s", error.text)
                self._last_error = error.text
                done = False
        return done

    async def _remove_member(self, step: RemoveRaftMemberStep, self_id: RaftId) -> None:
        member = step.member
        others = [since for raft_id, since in self._first_seen.items() if raft_id != member.raft_id]
        if others and self._clock.monotonic() < min(others) + NEW_MANAGER_PROPAGATION_DELAY_S:
            text = (
                f"node {member.node_id} will be removed from the Raft cluster in a few seconds, once all nodes "
                "have learned of the remaining managers"
            )
            raise SwarmError(ErrorCode.UNAVAILABLE, text)
        # The leader does not remove itself. It transfers leadership, and its successor removes it.
        if member.raft_id == self_id:
            await self._membership.ask(CheckDemotion(member.node_id), timeout_s=REQUEST_TIMEOUT_S)
            await self._raft.ask(TransferLeadership(), timeout_s=REQUEST_TIMEOUT_S)
            return
        await self._membership.ask(LeaveRaft(member.raft_id), timeout_s=REQUEST_TIMEOUT_S)
        log.info("removed member %x (node %s) from the Raft cluster: %s", member.raft_id, member.node_id, step.why)


def list_known_members(status: RaftStatusView) -> tuple[RaftMemberSummary, ...]:
    """Return the Raft members that the leader knows, including learners."""
    return tuple(RaftMemberSummary(RaftId(member.raft_id), member.node_id, member.address) for member in status.members)


def _list_changed_nodes(committed: Committed) -> list[Node] | None:
    """Return the nodes that a committed batch changed. Return None if all nodes must be checked, either because the
    store watch has just started or because a node was removed.
    """
    if committed.is_initial:
        return None
    latest = {event.object.id: event.after for event in committed.events if event.kind is Kind.NODE}
    nodes = [node for node in latest.values() if isinstance(node, Node)]
    return nodes if len(nodes) == len(latest) else None
