"""Grants the leases of at-most-one tasks, and keeps their stored terms current. See `plan/lease_terms.py`.

A renewal never waits for a write, so tasks keep their leases while the managers' disks are full or slow.
"""

from __future__ import annotations

import logging

from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.model.ids import NodeId
from swarm.model.objects import TaskLease
from swarm.model.store.view import StoreView
from swarm.plan.lease_terms import list_granted_leases, plan_lease_terms
from swarm.plan.nodes.leases import LEASE_DURATION_S
from swarm.runtime.actor import Actor
from swarm.runtime.errors import SwarmError
from swarm.runtime.local import LocalRef

log = logging.getLogger("swarm.dispatcher")

PROPOSE_TIMEOUT_S = 30.0
ATTEMPTS_MAX = 4
"""The maximum number of attempts to store new terms after a renewal. An attempt fails if the task's status changes
concurrently, which is common while the task is starting.
"""


class LeaseGrantor:
    """The leader's side of lease renewals. Its proposals run as jobs of `actor`, and are fenced by the Raft `term`."""

    def __init__(self, actor: Actor, store: LocalRef, term: int | None) -> None:
        self._actor = actor
        self._store = store
        self._term = term
        self._revising: set[NodeId] = set()
        """The nodes for which a proposal is in flight."""

    async def grant(self, node_id: NodeId, leases: tuple[TaskLease, ...]) -> tuple[TaskLease, ...] | None:
        """Return the reply to `RenewLease` once this manager has confirmed that it is still the leader.

        This guarantees that no other leader has orphaned the node's tasks or changed their terms.
        """
        view = await self._store.ask(ReadBarrier(), timeout_s=LEASE_DURATION_S)
        return list_granted_leases(view, node_id, leases) or None

    def revise_terms(self, view: StoreView, node_id: NodeId, leases: tuple[TaskLease, ...]) -> None:
        """Start a job that updates the node's outdated lease terms in the store, unless one is already running."""
        if node_id not in self._revising and plan_lease_terms(view, node_id, leases):
            self._revising.add(node_id)
            self._actor.job(self._store_terms, view, node_id, leases)

    async def _store_terms(self, view: StoreView, node_id: NodeId, leases: tuple[TaskLease, ...]) -> None:
        try:
            for _ in range(ATTEMPTS_MAX):
                if not (changes := tuple(plan_lease_terms(view, node_id, leases))):
                    return
                await self._store.ask(ProposeChanges(changes, self._term), timeout_s=PROPOSE_TIMEOUT_S)
        except SwarmError as error:  # the next renewal tries again
            log.debug("could not store the lease terms of node %s: %s", node_id, error.text)
        finally:
            self._revising.discard(node_id)
