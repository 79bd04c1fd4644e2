"""Evaluates the connectivity probes between nodes, and decides which node to report. Pure.

A failed probe does not show which end of the path is at fault. A node that fails with many peers is the more likely
cause, so it gets the finding, which names all of those peers. If most nodes fail with each other, no node stands out:
each gets the same finding, with a command that opens its firewall to all the others.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from swarm.classes import frozen
from swarm.model.addresses.published_ports import MESH_DEVICE_NAME, MESH_MTU, TUNNEL_PORTS
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.ids import NodeId
from swarm.model.states import Role
from swarm.plan.conditions.phrases import quote_for_shell, truncate_node_text
from swarm.plan.doctor.facts import Check, ConnectivityFacts, Finding, TimedNodeFacts
from swarm.plan.doctor.firewall_remedies import build_allow_commands, build_tunnel_commands
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.formatting import format_list

CONNECTION_REFUSED_TEXT = "refused"
"""The substring of a connection error that shows that the host is reachable but nothing is listening."""
_TUNNEL_PORTS = ",".join(map(str, TUNNEL_PORTS))
FAILED_PAIRS_MAX = 20_000
"""The maximum number of failed node pairs that are analyzed in full, which takes about 10 ms. A few faulty nodes are
not enough to reach this limit.
"""
LOAD_PER_CPU_MAX = 4.0
"""The load per CPU at which replies to probes may arrive too late."""
FAILED_PEERS_PER_NODE_MAX = 20
"""The number of failed paths analyzed per node if there are more than `FAILED_PAIRS_MAX` in total."""


@frozen
class ConnectivityFault:
    """A node and the peers that it cannot reach."""

    node: NodeId
    others: tuple[NodeId, ...]


def attribute_connectivity_faults(pairs: Iterable[tuple[NodeId, NodeId]]) -> Iterator[ConnectivityFault]:
    """Attribute each failed node pair to whichever of its two nodes is involved in more failures.

    If two nodes fail only with each other, both get a fault, since either node may need fixing.
    """
    failed_peers: defaultdict[NodeId, set[NodeId]] = defaultdict(set)
    for first, other in pairs:
        failed_peers[first].add(other)
        failed_peers[other].add(first)
    counts = {id: len(others) for id, others in failed_peers.items()}
    for id in sorted(failed_peers, key=lambda id: (-counts[id], id)):
        if others := tuple(sorted(failed_peers[id])):
            yield ConnectivityFault(id, others)
            if counts[id] > 1:
                for other in others:
                    failed_peers[other].discard(id)


def check_connectivity(
    examined_nodes: Sequence[ExaminedNode],
    probe_results: Mapping[NodeId, ConnectivityFacts],
    vxlan_port: int = VXLAN_PORT,
) -> Iterator[Finding]:
    """Yield the findings for network paths between nodes. `probe_results` holds the results of each node's connectivity
    probes.
    """
    ends = {examined.node.id: examined for examined in examined_nodes}

    def build_findings(
        check: Check,
        others: Callable[[ConnectivityFacts], Sequence[NodeId]],
        text: str,
        remedy: Callable[[ExaminedNode, Sequence[ExaminedNode]], str],
        *,
        on_manager: bool = False,
    ) -> Iterator[Finding]:
        """Yield the findings for one kind of failure. `{}` in `text` is replaced with the affected nodes.

        `remedy` is called with the node to fix and the peers with which it fails.
        """
        broken = {id: others(facts) for id, facts in probe_results.items() if id in ends}
        most = None if sum(map(len, broken.values())) <= FAILED_PAIRS_MAX else FAILED_PEERS_PER_NODE_MAX
        failed = [
            *attribute_connectivity_faults(
                (id, other) for id, peers in broken.items() for other in peers[:most] if other in ends
            )
        ]
        met = {id for fault in failed for id in (fault.node, *fault.others)}
        # Most of the affected nodes are at fault, so none stands out: give them all the same finding.
        if len(met) > 2 and 2 * len(failed) > len(met):
            everyone = sorted((ends[id] for id in met), key=lambda end: end.name)
            text = text.format(f"between {len(met):,} nodes") + _describe_overload(everyone)
            for end in everyone:
                yield Finding(check, text, remedy(end, everyone), end.name, "" if on_manager else end.name)
            return
        for fault in failed:
            peers = sorted((ends[id] for id in fault.others), key=lambda peer: peer.name)
            names, name = tuple([peer.name for peer in peers]), ends[fault.node].name
            command = remedy(ends[fault.node], peers)
            problem = text.format(f"to and from {format_list(names)}") + _describe_overload([ends[fault.node], *peers])
            yield Finding(check, problem, command, name, "" if on_manager else name, names)

    def build_open_ports_command(end: ExaminedNode, others: Sequence[ExaminedNode]) -> str:
        return build_allow_commands(
            udp, [other.node for other in others], has_firewalld=end.has_firewalld, firewalls=end.firewalls
        )

    ports = ",".join(map(str, (*TUNNEL_PORTS, vxlan_port)))
    udp = f"-p udp -m multiport --dports {ports}"
    text = f"container and published-port traffic is blocked {{}}: a firewall blocks UDP ports {ports}"
    yield from build_findings(Check.PACKETS, lambda facts: facts.silent, text, build_open_ports_command)
    yield from _check_overlay_filters(ends, probe_results)
    text = f"packets {{}} are not encrypted: a firewall blocks UDP ports {_TUNNEL_PORTS}"
    yield from build_findings(Check.TUNNEL, _list_unencrypted_peers, text, build_open_ports_command)
    text = "packets {} are not encrypted: a firewall drops traffic that arrives through the tunnel"
    yield from build_findings(Check.TUNNEL, lambda facts: facts.stuck, text, lambda end, _: _build_tunnel_remedy(end))
    short = [(id, limit) for id, facts in probe_results.items() for limit in facts.short]
    if short:
        size = min(limit.size_bytes for _, limit in short)
        text = (
            f"container packets larger than {size:,} bytes are dropped {{}}; the network must carry packets of "
            f"{MESH_MTU:,} bytes"
        )
        has_mesh = any(ends[id].has_mesh for source, limit in short for id in (source, limit.node_id) if id in ends)
        # A network's MTU cannot be changed, so containers need a new network.
        shorter = (
            f"ip link set dev {MESH_DEVICE_NAME} mtu {size}"
            if has_mesh
            else f"swarm network create --mtu {size} mtu-{size}"
        )
        yield from build_findings(
            Check.PACKET_SIZE,
            lambda facts: [limit.node_id for limit in facts.short],
            text,
            lambda *_: shorter,
            on_manager=not has_mesh,
        )


def _check_overlay_filters(
    ends: Mapping[NodeId, ExaminedNode], probe_results: Mapping[NodeId, ConnectivityFacts]
) -> Iterator[Finding]:
    """Yield a finding for each node whose own filter may be the reason why it does not reach another node.

    Dropped packets alone are no problem, since dropping a stranger's packets is the filter's purpose.
    """
    for id, facts in probe_results.items():
        end, peers = ends.get(id), tuple(sorted(ends[peer].name for peer in facts.silent if peer in ends))
        if end and peers and isinstance(end.answer, TimedNodeFacts) and end.answer.facts.machine.dropped_sources:
            text = (
                f"this node gets no reply from {format_list(peers)}, and drops container and published-port traffic "
                f"from {format_list(end.answer.facts.machine.dropped_sources)}, where it knows no node. If that is a "
                "node's address, the node does not answer probes at the address that the cluster has for it"
            )
            remedy = f"swarm node inspect {quote_for_shell(peers[0])}"
            yield Finding(Check.OVERLAY_FILTER, truncate_node_text(text), remedy, end.name, peers=peers)


def _describe_overload(nodes: Sequence[ExaminedNode]) -> str:
    """Return a message suffix that names overloaded hosts as another possible cause of the failed probes, or "" if no
    host is overloaded.
    """
    busy_nodes = [node for node in nodes if node.load >= LOAD_PER_CPU_MAX]
    if not busy_nodes:
        return ""
    highest_load = max(node.load for node in busy_nodes)
    return (
        f"; or these nodes are too busy to respond in time: {format_list([node.name for node in busy_nodes])} "
        f"(load {highest_load:.0f} per CPU)"
    )


def _build_tunnel_remedy(node: ExaminedNode) -> str:
    return build_tunnel_commands(node.firewalls, has_firewalld=node.has_firewalld)


def _list_unencrypted_peers(facts: ConnectivityFacts) -> Sequence[NodeId]:
    silent = frozenset(facts.silent)
    return [id for id in facts.unencrypted if id not in silent]


def check_manager_ports(examined_nodes: Sequence[ExaminedNode]) -> Iterator[Finding]:
    """Yield findings for managers that nodes cannot connect to. Managers that did not reply to the leader are skipped,
    since they already have a finding.
    """
    answered = [
        (examined, examined.answer.facts) for examined in examined_nodes if isinstance(examined.answer, TimedNodeFacts)
    ]
    managers = {
        examined.node.manager.address: examined.node.id
        for examined, _ in answered
        # demoted managers stop listening
        if examined.node.manager is not None and examined.node.spec.desired_role is Role.MANAGER
    }
    errors: dict[frozenset[NodeId], str] = {}
    for examined, facts in answered:
        for reach in facts.managers:
            manager = managers.get(reach.address, examined.node.id)
            if reach.problem and manager != examined.node.id:
                errors[frozenset((examined.node.id, manager))] = truncate_node_text(reach.problem)
    ends = {examined.node.id: examined for examined, _ in answered}
    for fault in attribute_connectivity_faults((first, other) for first, other in map(sorted, errors)):
        end, others = ends[fault.node], sorted((ends[id] for id in fault.others), key=lambda other: other.name)
        names, problem = tuple([other.name for other in others]), errors[frozenset((fault.node, fault.others[0]))]
        if end.node.manager is not None:
            text = f"{format_list(names)} cannot connect to this manager at {end.node.manager.address}: {problem}"
            yield Finding(
                Check.MANAGER_PORT, text, _build_manager_port_remedy(end, others, problem), end.name, end.name, names
            )
        elif len(others) > 1:  # with a single manager, the finding is reported for that manager
            text = f"this node cannot connect to the managers {format_list(names)}: {problem}"
            yield Finding(Check.MANAGER_PORT, text, "iptables -L OUTPUT -nv; ip route", end.name, end.name, names)


def _build_manager_port_remedy(manager: ExaminedNode, clients: Sequence[ExaminedNode], problem: str) -> str:
    """Return a shell command that opens the manager's port to `clients`. If nothing is listening on the port, return a
    command that shows why.
    """
    assert manager.node.manager is not None, "the node must be a manager"
    port = quote_for_shell(manager.node.manager.address.rpartition(":")[2])
    if CONNECTION_REFUSED_TEXT in problem:
        return f"swarm status; ss -ltnp sport = :{port}"
    return build_allow_commands(
        f"-p tcp --dport {port}",
        [other.node for other in clients],
        has_firewalld=manager.has_firewalld,
        firewalls=manager.firewalls,
    )
