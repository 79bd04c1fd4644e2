"""Messages for `swarm doctor`: an operator asks the leader, which collects measurements from every node."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.ids import NodeId, NodeNumber
from swarm.model.users import UserRole
from swarm.model.visibility import Shown
from swarm.plan.doctor.facts import (
    ConnectivityFacts,
    Finding,
    NodeFacts,
    ProbeEndpoint,
    ProbePeer,
    ServiceDnsName,
    ServiceFacts,
)
from swarm.plan.firewalls.facts import InboundPort
from swarm.runtime.message import Message, Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited
from swarm.wire.permissions import allow
from swarm.wire.registry import ANYONE, MANAGERS, OPERATORS, At, Lane, wire_message


@wire_message("examiner.examine", to="examiner", at=At.NODE, roles=OPERATORS, lane=Lane.BULK)
@audited(AuditScope.DENIALS)
@frozen
class ExamineNode(Request[NodeFacts]):
    """Run the `swarm doctor` checks on the receiving node. The leader sends this request; if there is no leader, the
    command sends it directly.
    """


@wire_message("examiner.try_ways", to="examiner", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ProbeConnectivity(Request[ConnectivityFacts]):
    """Probe the network paths to the given nodes. The probes go only to addresses that the receiver computes from the
    node numbers.
    """

    me: NodeNumber
    """The receiving node's number."""
    partners: tuple[ProbePeer, ...]


@wire_message("examiner.try_services", to="examiner", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class ProbeServices(Request[ServiceFacts]):
    """Probe services the way their clients use them.

    The node connects to published ports through other nodes, resolves names as a container would, and queries
    registries for images. All targets come from the managers' store.
    """

    doors: tuple[ProbeEndpoint, ...] = ()
    names: tuple[ServiceDnsName, ...] = ()
    images: tuple[str, ...] = ()
    inbound: tuple[InboundPort, ...] = field(default=(), metadata=ungated("an older node's firewall is not checked"))
    """The ports to look up in the rules of the node's own firewall."""


@wire_message("examiner.waits_for_key", to="examiner", at=At.MANAGER, roles=ANYONE)
@audited(AuditScope.INTERNAL)
@frozen
class ReportManagerLocked(Message):
    """Report that the sender is a locked manager with the given node ID.

    The sender cannot prove its identity, because its certificate's key is sealed. The message therefore only affects
    what `swarm doctor` says about an unresponsive manager.
    """

    node_id: NodeId


@frozen
class ExaminationProgress:
    """The progress of a `swarm doctor` run. The last item contains the findings."""

    answered: Shown[int]
    """The number of nodes whose examination has finished or failed."""
    nodes: Shown[int]
    """The total number of nodes, or 0 while another operator's examination is in progress."""
    findings: Shown[tuple[Finding, ...]] = ()
    """The findings: cluster-wide ones first, then by node."""
    is_done: Shown[bool] = False
    pairs_tried: Shown[int] = 0
    """The number of node pairs whose connectivity was probed."""
    pairs: Shown[int] = 0
    """The total number of node pairs that are connected by an overlay network or by the routing mesh."""
    ports_tried: Shown[int] = 0
    """The number of published ports that were probed, each through all nodes."""
    names_tried: Shown[int] = 0
    """The number of service names that were resolved as a container would resolve them."""
    write_s: Shown[float] = 0.0
    """Seconds that a write to the Raft log took, or 0 if no write was made."""


@wire_message("doctor.examine", to="doctor", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ExamineCluster(Subscribe[ExaminationProgress]):
    """Examine all nodes and the cluster, or only one node."""

    node: str = ""
    """The name or ID of the only node to examine. Empty means all nodes."""
    all_pairs: bool = False
    """Whether to probe all node pairs, even in a large cluster."""
    images: bool = False
    """Whether each node queries the registries for the services' images. Registries count these queries as pulls."""
