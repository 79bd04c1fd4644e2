"""Plans the probes with which `swarm doctor` tests services as a client would, and evaluates their results. Pure.

Rules and devices can look correct while no traffic passes. The doctor therefore connects to each published port through
each node, from a different host if possible. It also resolves a service name and probes the resulting address from a
container's point of view.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b

from swarm.classes import frozen
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Task
from swarm.model.reports.conditions import Effect
from swarm.model.states import TaskState
from swarm.plan.conditions.phrases import quote_for_shell, truncate_node_text
from swarm.plan.doctor.facts import Check, Finding, ProbeEndpoint, ServiceDnsName, ServiceFacts
from swarm.plan.doctor.firewall_remedies import LIST_IPTABLES_RULES_COMMAND, build_allow_commands, build_dns_commands
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.formatting import format_list

PROBED_PORTS_MAX = 100
"""The maximum number of published ports probed through each node. If there are more, each run probes a different sample."""
CONNECTIONS_PER_PORT = 4
"""The number of connections made to each probed port. Each connection reaches one task, so if one of three tasks is
dead, it is detected with a probability of about 80%.
"""
PROBED_NAMES_MAX = 20
"""The maximum number of names resolved on each node."""
CONNECTION_REFUSED_TEXT = "refused"
REJECTED_TASK_AGE_MAX_S = 300.0
"""Seconds after a task's rejection during which the doctor reports it. Rejected tasks are retried at least every five
minutes.
"""


@frozen
class ProbedPort:
    """A TCP port that a service with running tasks publishes on the routing mesh."""

    service: str
    published: int
    target: int


@frozen
class IngressNode:
    """A node through which clients can reach published ports."""

    node_id: NodeId
    host: str


def sample_by_seed(items: Sequence[str], seed: str, limit: int) -> list[str]:
    """Return up to `limit` of the items, selected deterministically by `seed`."""
    return sorted(items, key=lambda item: blake2b(f"{seed} {item}".encode(), digest_size=8).digest())[:limit]


def plan_port_probes(
    ingress_nodes: Sequence[IngressNode], ports: Sequence[int], probers: Sequence[IngressNode]
) -> Mapping[NodeId, list[ProbeEndpoint]]:
    """Map each node to the published ports that it should probe.

    The nodes are arranged in a ring, and each node probes the ports of its neighbor. A node probes its own ports if
    there is no other host.
    """
    endpoints: defaultdict[NodeId, list[ProbeEndpoint]] = defaultdict(list)
    for index, entry in enumerate(ingress_nodes):
        prober = _pick_probing_node(index, entry, probers)
        endpoints[prober.node_id] += [
            ProbeEndpoint(entry.node_id, entry.host, port) for port in ports for _ in range(CONNECTIONS_PER_PORT)
        ]
    return endpoints


def plan_transfer_probes(
    ingress_nodes: Sequence[IngressNode], ports: Mapping[NodeId, int]
) -> Mapping[NodeId, list[ProbeEndpoint]]:
    """Map each node to the image and volume transfer ports that it should probe on other nodes.

    `ports` gives each node's transfer port, or 0 if the node has nothing to send.
    """
    endpoints: defaultdict[NodeId, list[ProbeEndpoint]] = defaultdict(list)
    for index, entry in enumerate(ingress_nodes):
        if ports[entry.node_id] and (prober := _pick_probing_node(index, entry, ingress_nodes)) != entry:
            endpoints[prober.node_id].append(ProbeEndpoint(entry.node_id, entry.host, ports[entry.node_id]))
    return endpoints


def _pick_probing_node(index: int, target: IngressNode, probers: Sequence[IngressNode]) -> IngressNode:
    others = (probers[(index + step) % len(probers)] for step in range(1, len(probers) + 1))
    return next((other for other in others if other.host != target.host), target)


@frozen
class ServiceProbes:
    """The service probes that were assigned to a node, and their results."""

    doors: Sequence[ProbeEndpoint]
    names: Sequence[ServiceDnsName]
    images: Sequence[str]
    facts: ServiceFacts
    transfers: Sequence[ProbeEndpoint] = ()
    """The probed ports for image and volume transfers. In `facts`, their results follow the results for the published
    ports (`doors`).
    """


def check_services(
    examined_nodes: Sequence[ExaminedNode], probes: Mapping[NodeId, ServiceProbes], ports: Sequence[ProbedPort]
) -> Iterator[Finding]:
    """Yield the problems that clients of the services would encounter."""
    names = {examined.node.id: examined.name for examined in examined_nodes}
    firewalls = {examined.node.id: examined.firewalls for examined in examined_nodes}
    yield from _check_published_ports(names, list(probes.values()), {port.published: port for port in ports})
    yield from _check_transfer_ports(examined_nodes, probes)
    for id, probe in probes.items():
        node = names[id]
        broken = [(query, error) for query, error in zip(probe.names, probe.facts.names, strict=False) if error]
        if broken:
            services = format_list([name.name for name, _ in broken])
            text = f"containers on this node cannot reach {services} by name: {truncate_node_text(broken[0][1])}"
            remedy = f"{build_dns_commands(firewalls[id])}\n{LIST_IPTABLES_RULES_COMMAND}"
            effect = Effect("node", node, f"cannot reach {services}")
            yield Finding(Check.NAME, text, remedy, node, on=node, effect=effect, service=broken[0][0].name)
        for image, error in zip(probe.images, probe.facts.images, strict=False):
            if error:
                text = f"this node cannot pull the image {image} from its registry: {truncate_node_text(error)}"
                yield Finding(Check.IMAGE, text, f"docker pull {quote_for_shell(image)}", node, on=node)


def _check_transfer_ports(
    examined_nodes: Sequence[ExaminedNode], probes: Mapping[NodeId, ServiceProbes]
) -> Iterator[Finding]:
    """Yield findings for unreachable image and volume transfer ports.

    The findings are suggestions rather than problems, because a node behind NAT is only expected to receive transfers,
    not to serve them.
    """
    ends = {examined.node.id: examined for examined in examined_nodes}
    answers = (
        (ends[id].name, endpoint, error)
        for id, probe in probes.items()
        for endpoint, error in zip(probe.transfers, probe.facts.doors[len(probe.doors) :], strict=False)
    )
    remedies: dict[tuple[object, ...], str] = {}
    for client_node, endpoint, error in answers:
        if error:
            end = ends[endpoint.entry]
            if (kind := (endpoint.port, end.has_firewalld, end.firewalls)) not in remedies:
                nodes = [examined.node for examined in examined_nodes]
                remedies[kind] = build_allow_commands(
                    f"-p tcp --dport {endpoint.port}", nodes, has_firewalld=end.has_firewalld, firewalls=end.firewalls
                )
            text = (
                f"{client_node} cannot fetch images and volumes from this node: "
                f"TCP port {endpoint.port}: {truncate_node_text(error)}"
            )
            yield Finding(
                Check.TRANSFER_PORT, text, remedies[kind], end.name, end.name, (client_node,), is_suggestion=True
            )


@frozen
class RejectedTask:
    """A task that its node could not start. No later task of the same service has started on that node."""

    service: str
    why: str


def find_rejected_tasks(tasks: Iterable[Task], service: str, now: Instant) -> Mapping[NodeId, RejectedTask]:
    """Return the nodes that currently reject a service's tasks. `tasks` must be all of the service's tasks, in any order."""
    newest: dict[NodeId, Task] = {}
    for task in tasks:
        former = newest.get(task.node_id)
        if task.status.state >= TaskState.RUNNING and (former is None or former.created_at < task.created_at):
            newest[task.node_id] = task
    return {
        node: RejectedTask(service, task.status.error)
        for node, task in newest.items()
        if task.status.state is TaskState.REJECTED and now - task.status.at < REJECTED_TASK_AGE_MAX_S
    }


def check_rejected_tasks(
    examined_nodes: Sequence[ExaminedNode], rejected_tasks: Mapping[NodeId, Sequence[RejectedTask]]
) -> Iterator[Finding]:
    """Yield a finding for each node that cannot start tasks."""
    for examined in examined_nodes:
        if tasks := rejected_tasks.get(examined.node.id):
            names = format_list(sorted({task.service for task in tasks}))
            error = tasks[0].why
            text = f"this node cannot start tasks of {names}: {truncate_node_text(error)}"
            if "iptables" in error:  # the engine's rules were flushed, or the iptables backend was switched
                yield examined.make_finding(Check.RUNTIME, text, "systemctl restart docker")
            else:
                remedy = f"swarm svc why {quote_for_shell(tasks[0].service)}"
                effect = Effect("node", examined.name, f"cannot start tasks of {names}")
                yield Finding(Check.RUNTIME, text, remedy, examined.name, effect=effect, service=tasks[0].service)


def _check_published_ports(
    names: Mapping[NodeId, str], probes: Sequence[ServiceProbes], ports: Mapping[int, ProbedPort]
) -> Iterator[Finding]:
    answers: defaultdict[int, defaultdict[NodeId, list[str]]] = defaultdict(lambda: defaultdict(list))
    for probe in probes:
        for endpoint, error in zip(probe.doors, probe.facts.doors, strict=False):
            answers[endpoint.port][endpoint.entry].append(error)
    closed: defaultdict[NodeId, dict[int, str]] = defaultdict(dict)
    for number, entries in answers.items():
        port = ports[number]
        unreachable = {entry: errors[0] for entry, errors in entries.items() if all(errors)}
        failed = [error for errors in entries.values() for error in errors if error]
        # A port that fails through every node points to the service, one that fails through some nodes points to those
        # nodes, and intermittent failures point to a single task.
        if len(unreachable) == len(entries):
            yield _describe_unreachable_port(port, failed)
        elif unreachable:
            for entry, error in unreachable.items():
                closed[entry][number] = error
        elif failed:
            count = sum(map(len, entries.values()))
            text = (
                f"{len(failed)} of {count} connections to port {number} of {port.service} failed, which "
                f"suggests a problem with one of its tasks: {truncate_node_text(failed[0])}"
            )
            yield Finding(
                Check.PUBLISHED_PORT, text, f"swarm svc ps {quote_for_shell(port.service)}", service=port.service
            )
    for entry, closed_ports in closed.items():
        text = f"published ports do not respond through this node: {format_list([*map(str, sorted(closed_ports))])}"
        remedy = "iptables -L -nv; nft list ruleset; swarm status"
        yield Finding(
            Check.PUBLISHED_PORT,
            f"{text} ({truncate_node_text(next(iter(closed_ports.values())))})",
            remedy,
            names[entry],
            names[entry],
        )


def _describe_unreachable_port(port: ProbedPort, errors: Sequence[str]) -> Finding:
    service, text = quote_for_shell(port.service), f"port {port.published} of {port.service}"
    if any(CONNECTION_REFUSED_TEXT in error for error in errors):
        text += f" refuses connections on all nodes: the service is not listening on port {port.target}"
        remedy = f"swarm svc logs {service} --tail 20; swarm svc inspect {service}"
        return Finding(Check.PUBLISHED_PORT, text, remedy, service=port.service)
    text += " does not respond on any node; a firewall may be blocking the nodes on purpose"
    return Finding(Check.PUBLISHED_PORT, text, f"swarm svc why {service}", is_suggestion=True)
