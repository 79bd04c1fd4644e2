"""Tracks tasks that are about to stop, until no node's DNS names or virtual IPs route to them.

Each node confirms a message that changes its networks once its packet tables reflect the change. A departure records,
for each node on the task's networks, the message that the node has to confirm. A node that has not found the new leader
yet still routes packets as the previous leader instructed, so it is waited for too. Scanning a thousand nodes takes 2
ms. So tasks share one departure if their networks have not changed in between, as happens when a large service is
removed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import define, field

from swarm.actors.dispatcher.presence import NodePresence
from swarm.actors.dispatcher.sessions import AgentSessions, SessionMessageId
from swarm.model.ids import NodeId
from swarm.plan.networks.directory import NetworkDirectory
from swarm.runtime.turn import Later


@define(eq=False)
class _PendingDeregistration:
    """A pending wait for nodes to stop routing to a task. `missing` maps each outstanding node to the message that it
    has yet to confirm, or to None if the node has no session yet.
    """

    state: tuple[int, ...]
    """The version of the network state that the nodes must apply."""
    missing: dict[NodeId, SessionMessageId | None] = field(factory=dict)
    waiting: list[Later[None]] = field(factory=list)


class TaskDeregistrationTracker:
    """A tracker for all pending requests to wait until no node routes to a stopping task. Callers are responsible for
    their own timeouts.
    """

    def __init__(self, directory: NetworkDirectory, sessions: AgentSessions, presence: NodePresence) -> None:
        self._directory = directory
        self._sessions = sessions
        self._presence = presence
        self._pending: list[_PendingDeregistration] = []
        self._applied_state: tuple[int, ...] = ()
        """The latest network state that all nodes are known to have applied."""

    def add(self, networks: Collection[str], reply: Later[None]) -> None:
        """Send the deferred `reply` once every node on the given networks has applied all earlier changes. `networks`
        holds the networks' store keys.
        """
        state = self._sessions.begun, *self._directory.get_versions(networks)
        if state == self._applied_state:
            reply.answer(None)
            return
        departure = next((pending for pending in self._pending if pending.state == state), None)
        if departure is None:
            departure = _PendingDeregistration(state)
            self._update_missing_confirmations(departure.missing, self._directory.list_member_nodes(networks))
            self._pending.append(departure)
        departure.waiting.append(reply)
        if not departure.missing:
            self._reply_to_completed_requests()

    def record_confirmation(self, node_id: NodeId) -> None:
        """Update the pending task deregistrations after a node has confirmed a message with network changes."""
        for departure in self._pending:
            if node_id in departure.missing:
                self._update_missing_confirmations(departure.missing, (node_id,))
        self._reply_to_completed_requests()

    def check(self) -> None:
        """Stop waiting for nodes that are gone, and drop requests whose callers have given up."""
        for departure in self._pending:
            self._update_missing_confirmations(departure.missing, tuple(departure.missing))
            departure.waiting = [later for later in departure.waiting if not later.done]
        self._reply_to_completed_requests()

    def _update_missing_confirmations(
        self, missing: dict[NodeId, SessionMessageId | None], nodes: Iterable[NodeId]
    ) -> None:
        """Record which message each node has yet to confirm. Once recorded, a node's message is not replaced by later
        network changes, unless the node opens a new session.
        """
        for node_id in nodes:
            session, message = self._sessions.get_by_node(node_id), missing.get(node_id)
            if session is None:
                is_missing = self._presence.is_awaiting_reconnect(node_id)
            else:
                if message is None or message.session_id != session.id:
                    message = self._sessions.find_unconfirmed_message(session)
                is_missing = message is not None and session.confirmed < message.sequence
            if is_missing:
                missing[node_id] = message
            else:
                missing.pop(node_id, None)

    def _reply_to_completed_requests(self) -> None:
        for departure in self._pending:
            if not departure.missing:
                self._applied_state = departure.state
                for later in departure.waiting:
                    later.answer(None)
                departure.waiting.clear()
        self._pending = [departure for departure in self._pending if departure.waiting]
