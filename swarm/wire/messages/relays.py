"""Messages with which a manager asks another manager to relay a request to a node. See `actors/node_calls.py`.

Each fails with NOT_FOUND if the node has no link to the receiving manager. New features use `RelayRequest`. The other
messages are the only ones that older managers understand.
"""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.volumes.markers import VolumeDirectory
from swarm.plan.doctor.facts import ConnectivityFacts, NodeFacts, ServiceFacts
from swarm.runtime.message import Request, Subscribe
from swarm.wire.messages.doctor import ProbeConnectivity, ProbeServices
from swarm.wire.messages.node import ReadLogs, TaskLogLine
from swarm.wire.registry import MANAGERS, At, Lane, wire_message


@wire_message("relay.request", to="log_relay", at=At.MANAGER, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RelayRequest(Request[bytes]):
    """Relay an encoded request to a node, and return the encoded reply.

    Fails with INVALID if the receiving manager does not relay requests with this tag.
    """

    node_id: NodeId
    tag: str
    body: bytes = field(repr=False)


@wire_message("log_relay.read", to="log_relay", at=At.MANAGER, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RelayLogs(Subscribe[TaskLogLine]):
    """Relay `ReadLogs` to a node."""

    node_id: NodeId
    request: ReadLogs


@wire_message("examiner.relay", to="log_relay", at=At.MANAGER, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RelayExamination(Request[NodeFacts]):
    """Relay `ExamineNode` to a node."""

    node_id: NodeId


@wire_message("examiner.relay_ways", to="log_relay", at=At.MANAGER, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RelayConnectivityProbe(Request[ConnectivityFacts]):
    """Relay `ProbeConnectivity` to a node."""

    node_id: NodeId
    request: ProbeConnectivity


@wire_message("examiner.relay_services", to="log_relay", at=At.MANAGER, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RelayServiceProbe(Request[ServiceFacts]):
    """Relay `ProbeServices` to a node."""

    node_id: NodeId
    request: ProbeServices


@wire_message("volumes.relay_measure", to="log_relay", at=At.MANAGER, roles=MANAGERS)
@frozen
class RelayMeasurement(Request[tuple[VolumeDirectory, ...]]):
    """Relay `MeasureDirectories` to a node."""

    node_id: NodeId
    volume: str
    wants_sizes: bool = True
