"""Defines the messages between the `node` and `agent` actors. These messages never leave the node.

`actors/agent/agent.py` handles the requests and sends updates to the `node` actor.
"""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.specs import ClusterSettings
from swarm.model.usage import ServiceUsage
from swarm.runtime.message import Message, Request
from swarm.wire.messages.dispatcher import ManagerAddress


@frozen
class SessionUpdate(Message):
    """An update from the dispatcher with this node's record, the manager list and the trust roots. It is built from a
    `SessionChanged`.
    """

    node: Node
    managers: tuple[ManagerAddress, ...]
    root_certificate: bytes
    tunnel_key_expiry_s: float = ClusterSettings().tunnel_key_expiry_s
    issuer: str = ""
    serves_routes: bool | None = None
    session_id: str = ""


@frozen
class NodeRemoved(Message):
    """A notification that the managers reject this node because it was removed, or is missing from a restored backup."""


@frozen
class RefreshDescription(Message):
    """A notification that the node description has changed, for example because of a new tunnel key."""


@frozen
class MeasuredServices:
    """The usage of the services on this node, highest memory first."""

    services: tuple[ServiceUsage, ...] = ()
    is_partial: bool = False
    """Whether an executor could not measure its tasks."""


@frozen
class MeasureServices(Request[MeasuredServices]):
    """Measure the usage of each service on this node since the last such request."""


@frozen
class AgentStatus:
    """The current status of the agent."""

    registered: bool
    """Whether a session is open."""
    waiting: str = ""
    """The reason that no session is open: which managers were tried, and why each one failed."""
    executors: tuple[str, ...] = ()
    """The available runtime kinds, sorted."""
    running: int = 0
    """The number of running tasks."""
    grace_s: float = 0.0
    """The longest grace period among this node's tasks, in seconds. Services that do not set one are ignored."""
    manager: NodeId = NodeId("")
    """The manager through which the session is routed. It is not necessarily the leader."""
    refused: str = ""
    """The error that the managers returned when they permanently rejected this node as removed from the cluster. Empty
    if there has been no such rejection since the last registration.
    """
    notes: tuple[str, ...] = ()
    """Notes that explain what this node currently cannot run, and why."""
    runtime_notes: tuple[tuple[str, str], ...] = ()
    """The `notes` that report an unresponsive runtime, as (runtime kind, note) pairs."""
    awaits_leader: bool = False
    """Whether the node is not ready because no leader is known."""


@frozen
class GetAgentStatus(Request[AgentStatus]):
    """A request for the agent's status."""


@frozen
class RemoveAllTasks(Request[None]):
    """A request to prepare for leaving the cluster: ignore new assignments, stop every task, and clean up after the tasks."""


@frozen
class ShutDownTasks(Request[None]):
    """A request to stop every task, and to start none, because the machine is shutting down."""


@frozen
class StayInCluster(Message):
    """A notification that the node failed to leave the cluster. The agent must accept assignments again, starting with
    a complete list of them.
    """


@frozen
class CloneDetected(Message):
    """A notification that another host is running with this node's identity, so this host must stay out of the cluster."""


@frozen
class LeftRaft(Message):
    """A notification that this node's local manager has stopped. The agent should try other managers immediately,
    because the stopped manager was the only reason that its recent sessions failed.
    """


@frozen
class LeaveSession(Request[None]):
    """A request to remove this node from the cluster by sending `LeaveNode` over the open session. It fails with
    UNAVAILABLE if no session is open.
    """
