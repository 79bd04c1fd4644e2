"""Decides what is wrong with the ways between nodes, and on which node to begin. Pure.

A way has two ends, and a try does not show which of them is at fault. But a node that fails with many others is the
likelier one, so it gets the finding, with all of them named. If most nodes fail with each other, nothing tells them apart:
each gets the same finding, whose command opens it for all the others.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from attrs import frozen

from swarm.model.addresses.published_ports import DEVICE, MESH_MTU, TUNNEL_DEVICES, TUNNEL_PORTS
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.ids import NodeId
from swarm.model.states import Role
from swarm.plan.doctor.facts import Answer, Check, Finding, WayFacts
from swarm.plan.doctor.firewall_remedies import let_in, trusted
from swarm.plan.doctor.node_findings import Examined
from swarm.plan.doctor.phrases import shortened, typed
from swarm.plan.formatting import listed

REFUSED = "refused"
"""In the reason, when the machine answers but nothing listens there."""
_TUNNEL_PORTS = ",".join(map(str, TUNNEL_PORTS))
PAIRS_MAX = 20_000
"""Broken pairs of which all are looked at, which takes some 10 ms. So many do not come from a few nodes."""
LOAD_MAX = 4.0
"""From this load on, answers may come too late to count."""
OTHERS_MAX = 20
"""Broken ways of each node that are looked at if there are more than `PAIRS_MAX`."""


@frozen
class Fault:
    """A node, and the others to which it has no way."""

    node: NodeId
    others: tuple[NodeId, ...]


def faults(pairs: Iterable[tuple[NodeId, NodeId]]) -> Iterator[Fault]:
    """Assign each pair to the end that occurs in more of them. Two nodes that fail only with each other get a fault
    each, since both may have to be mended."""
    met: defaultdict[NodeId, set[NodeId]] = defaultdict(set)
    for one, other in pairs:
        met[one].add(other)
        met[other].add(one)
    counts = {id: len(others) for id, others in met.items()}
    for id in sorted(met, key=lambda id: (-counts[id], id)):
        if others := tuple(sorted(met[id])):
            yield Fault(id, others)
            if counts[id] > 1:
                for other in others:
                    met[other].discard(id)


def way_findings(
    examined: Sequence[Examined], tried: Mapping[NodeId, WayFacts], vxlan_port: int = VXLAN_PORT
) -> Iterator[Finding]:
    """What is wrong between nodes. `tried` has what each one found out about the ways to its partners."""
    ends = {one.node.id: one for one in examined}

    def found(
        check: Check,
        others: Callable[[WayFacts], Sequence[NodeId]],
        text: str,
        remedy: Callable[[Examined, Sequence[Examined]], str],
        *,
        on_manager: bool = False,
    ) -> Iterator[Finding]:
        """`{}` in the text stands for the ends. The remedy is for the first one, which fails with the others."""
        broken = {id: others(facts) for id, facts in tried.items() if id in ends}
        most = None if sum(map(len, broken.values())) <= PAIRS_MAX else OTHERS_MAX
        failed = [*faults((id, other) for id, each in broken.items() for other in each[:most] if other in ends)]
        met = {id for fault in failed for id in (fault.node, *fault.others)}
        if len(met) > 2 and 2 * len(failed) > len(met):
            everyone = sorted((ends[id] for id in met), key=lambda end: end.name)
            text = text.format(f"between {len(met):,} nodes") + _or_busy(everyone)
            for end in everyone:
                yield Finding(check, text, remedy(end, everyone), end.name, "" if on_manager else end.name)
            return
        for fault in failed:
            peers = sorted((ends[id] for id in fault.others), key=lambda peer: peer.name)
            names, name = tuple([peer.name for peer in peers]), ends[fault.node].name
            command = remedy(ends[fault.node], peers)
            problem = text.format(f"to and from {listed(names)}") + _or_busy([ends[fault.node], *peers])
            yield Finding(check, problem, command, name, "" if on_manager else name, names)

    def open_ports(end: Examined, others: Sequence[Examined]) -> str:
        return let_in(udp, [other.node for other in others], has_firewalld=end.has_firewalld)

    ports = ",".join(map(str, (*TUNNEL_PORTS, vxlan_port)))
    udp = f"-p udp -m multiport --dports {ports}"
    text = f"packets of containers and published ports do not pass {{}}: a firewall closes UDP ports {ports}"
    yield from found(Check.PACKETS, lambda facts: facts.silent, text, open_ports)
    text = f"packets {{}} are not encrypted: a firewall closes UDP ports {_TUNNEL_PORTS}"
    yield from found(Check.TUNNEL, _passing_unencrypted, text, open_ports)
    text = "packets {} are not encrypted: a firewall drops what comes out of the tunnel"
    yield from found(Check.TUNNEL, lambda facts: facts.stuck, text, lambda end, _: _accept_tunnels(end))
    short = [(id, each) for id, facts in tried.items() for each in facts.short]
    if short:
        size = min(each.size_bytes for _, each in short)
        text = f"containers' packets of more than {size:,} bytes do not pass {{}}, and those of {MESH_MTU:,} should"
        has_mesh = any(ends[id].has_mesh for one, each in short for id in (one, each.node_id) if id in ends)
        # A network keeps its MTU, so containers need a new one.
        shorter = (
            f"ip link set dev {DEVICE} mtu {size}" if has_mesh else f"swarm network create --mtu {size} mtu-{size}"
        )
        yield from found(
            Check.PACKET_SIZE,
            lambda facts: [each.node_id for each in facts.short],
            text,
            lambda *_: shorter,
            on_manager=not has_mesh,
        )


def _or_busy(ends: Sequence[Examined]) -> str:
    """What else may be the reason, where machines have more to do than they can."""
    busy = [end for end in ends if end.load >= LOAD_MAX]
    if not busy:
        return ""
    most = max(end.load for end in busy)
    return f"; or too busy to answer in time: {listed([end.name for end in busy])} (load {most:.0f} a processor)"


def _accept_tunnels(end: Examined) -> str:
    if end.has_firewalld:
        return trusted("interface", TUNNEL_DEVICES)
    return f"iptables -I INPUT -i {TUNNEL_DEVICES[0][:-1]}+ -j ACCEPT"


def _passing_unencrypted(facts: WayFacts) -> Sequence[NodeId]:
    silent = frozenset(facts.silent)
    return [id for id in facts.unencrypted if id not in silent]


def manager_findings(examined: Sequence[Examined]) -> Iterator[Finding]:
    """Managers to which nodes cannot connect. Only those that answer the leader: the others have a finding already."""
    answered = [(one, one.answer.facts) for one in examined if isinstance(one.answer, Answer)]
    managers = {
        one.node.manager.address: one.node.id
        for one, _ in answered
        if one.node.manager is not None and one.node.spec.desired_role is Role.MANAGER  # others stop listening
    }
    why: dict[frozenset[NodeId], str] = {}
    for one, facts in answered:
        for reach in facts.managers:
            manager = managers.get(reach.address, one.node.id)
            if reach.problem and manager != one.node.id:
                why[frozenset((one.node.id, manager))] = shortened(reach.problem)
    ends = {one.node.id: one for one, _ in answered}
    for fault in faults((one, other) for one, other in map(sorted, why)):
        end, others = ends[fault.node], sorted((ends[id] for id in fault.others), key=lambda other: other.name)
        names, problem = tuple([other.name for other in others]), why[frozenset((fault.node, fault.others[0]))]
        if end.node.manager is not None:
            text = f"{listed(names)} cannot connect to this manager at {end.node.manager.address}: {problem}"
            yield Finding(Check.MANAGER_PORT, text, _opened(end, others, problem), end.name, end.name, names)
        elif len(others) > 1:  # otherwise the manager has the finding
            text = f"it cannot connect to the managers {listed(names)}: {problem}"
            yield Finding(Check.MANAGER_PORT, text, "iptables -L OUTPUT -nv; ip route", end.name, end.name, names)


def _opened(manager: Examined, others: Sequence[Examined], problem: str) -> str:
    """The command that lets the others in, or shows why nothing listens."""
    assert manager.node.manager is not None, "only managers listen"
    port = typed(manager.node.manager.address.rpartition(":")[2])
    if REFUSED in problem:
        return f"swarm status; ss -ltnp sport = :{port}"
    return let_in(f"-p tcp --dport {port}", [other.node for other in others], has_firewalld=manager.has_firewalld)
