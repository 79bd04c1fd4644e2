"""Asks the nodes to probe each service's published ports, DNS names and images in the way that a client would use them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.doctor.examiner import map_concurrently
from swarm.actors.doctor.node_requests import REPLY_TIMEOUT_S
from swarm.actors.node_calls import (
    CONCURRENT_NODES_MAX,
    ask_node,
)
from swarm.classes import frozen
from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.ids import Instant, NodeId
from swarm.model.image import get_registry_host
from swarm.model.objects import Service, Task
from swarm.model.published_ports import list_ingress_ports
from swarm.model.specs import ContainerSpec
from swarm.model.states import PortProtocol, TaskState
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.plan.doctor.address_findings import has_lost_address
from swarm.plan.doctor.facts import Finding, ProbeEndpoint, ServiceDnsName, TimedNodeFacts
from swarm.plan.doctor.firewall_findings import InboundPorts, check_firewall, list_node_addresses, list_optional_ports
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.doctor.service_findings import (
    PROBED_NAMES_MAX,
    PROBED_PORTS_MAX,
    IngressNode,
    ProbedPort,
    RejectedTask,
    ServiceProbes,
    check_rejected_tasks,
    check_services,
    find_rejected_tasks,
    plan_port_probes,
    plan_transfer_probes,
    sample_by_seed,
)
from swarm.plan.networks.directory import get_node_address
from swarm.plan.networks.endpoints import is_discoverable
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.doctor import ProbeServices

SERVICES_PER_CHECKPOINT = 200
"""The number of services scanned between checkpoints."""
PROBED_IMAGES_MAX = 5
PROBED_TASK_AGE_MIN_S = 3.0
"""Seconds that a task must have been running before its service is probed. By then, all nodes know its address."""


@frozen
class ProbeTargets:
    """The targets of the service probes: the ports, DNS names and images of services with running tasks. Also holds the
    tasks that each node has rejected.
    """

    ports: dict[int, ProbedPort]
    names: dict[int, list[str]]
    """The service names on each network, by network number."""
    images: list[str]
    refused: defaultdict[NodeId, list[RejectedTask]]
    inbound: InboundPorts


@frozen
class ServiceProbeSummary:
    """The findings of the service probes, and the numbers of ports and names that were probed."""

    findings: Sequence[Finding]
    ports: int
    names: int


async def run_service_probes(
    manager: ManagerContext, view: StoreView, examined_nodes: Sequence[ExaminedNode], seed: str, *, images: bool
) -> ServiceProbeSummary:
    """Ask the responsive nodes to probe the services. If a service is removed while it is being probed, the failed
    probe is not reported as a problem with the node.
    """
    running = await _collect_probe_targets(view, manager.clock.now())
    answered = [examined_node for examined_node in examined_nodes if isinstance(examined_node.answer, TimedNodeFacts)]
    everyone = [
        IngressNode(examined_node.node.id, host)
        for examined_node in answered
        if (host := get_node_address(examined_node.node)) and not has_lost_address(examined_node)
    ]
    with_mesh = {
        examined_node.node.id for examined_node in answered if MESH_PLUGIN in examined_node.node.description.plugins
    }
    ports = [int(port) for port in sample_by_seed([*map(str, running.ports)], seed, PROBED_PORTS_MAX)]
    to_try = plan_port_probes([entry for entry in everyone if entry.node_id in with_mesh], ports, everyone)
    transfers = plan_transfer_probes(
        everyone, {examined_node.node.id: examined_node.node.description.images_port for examined_node in answered}
    )
    results: dict[NodeId, ServiceProbes] = {}
    closures: dict[NodeId, list[Finding]] = {}
    settings, node_addresses = get_ingress_settings(view), list_node_addresses(view.nodes())
    optional_ports = list_optional_ports(view)

    async def probe_from_node(examined_node: ExaminedNode) -> None:
        networks = (
            examined_node.answer.facts.machine.networks if isinstance(examined_node.answer, TimedNodeFacts) else ()
        )
        candidates = [ServiceDnsName(number, name) for number in networks for name in running.names.get(number, ())]
        by_text = {f"{dns_name.network} {dns_name.name}": dns_name for dns_name in candidates}
        names = tuple([by_text[text] for text in sample_by_seed([*by_text], seed, PROBED_NAMES_MAX)])
        pulled = tuple(running.images) if images and "docker" in examined_node.node.description.executors else ()
        published, others = to_try.get(examined_node.node.id, ()), transfers.get(examined_node.node.id, ())
        inbound = running.inbound.list_ports(examined_node)
        request = ProbeServices((*published, *others), names, pulled, tuple(inbound))
        if request != ProbeServices():
            with suppress(SwarmError):  # an older version, or it just went away, which the next examination reports
                facts = await ask_node(manager.node, examined_node.node.id, request, timeout_s=REPLY_TIMEOUT_S)
                results[examined_node.node.id] = ServiceProbes(published, names, pulled, facts, others)
                closures[examined_node.node.id] = list(
                    check_firewall(examined_node, inbound, facts.denials, settings, node_addresses, optional_ports)
                )

    await map_concurrently(answered, probe_from_node, CONCURRENT_NODES_MAX)
    findings = [
        *check_rejected_tasks(examined_nodes, running.refused),
        *check_services(examined_nodes, results, list(running.ports.values())),
        *(finding for examined_node in answered for finding in closures.get(examined_node.node.id, ())),
    ]
    tried: Iterable[ProbeEndpoint] = (endpoint for probes in results.values() for endpoint in probes.doors)
    return ServiceProbeSummary(
        findings, len({endpoint.port for endpoint in tried}), sum(len(probes.names) for probes in results.values())
    )


async def _collect_probe_targets(view: StoreView, now: Instant) -> ProbeTargets:
    """Scan all services for probe targets. The scan yields to the event loop periodically, so services may change while
    it runs.
    """
    inbound = InboundPorts(get_ingress_settings(view), view.nodes(), has_routes=view.routes.has_routes)
    targets = ProbeTargets({}, {}, [], defaultdict(list), inbound)
    registries: set[str] = set()
    for count, service in enumerate(list(view.services()), 1):
        tasks = view.tasks_of_service(service.id)
        inbound.add_service(service, tasks)
        for node, refused in find_rejected_tasks(tasks, service.spec.name, now).items():
            targets.refused[node].append(refused)
        if any(_is_old_enough_to_probe(task, now) and is_discoverable(task, view.node(task.node_id)) for task in tasks):
            _add_probe_targets(view, service, targets, registries)
        if count % SERVICES_PER_CHECKPOINT == 0:
            await trio.lowlevel.checkpoint()
    return targets


def _is_old_enough_to_probe(task: Task, now: Instant) -> bool:
    status = task.status
    return task.is_live and status.state is TaskState.RUNNING and now - status.running_at > PROBED_TASK_AGE_MIN_S


def _add_probe_targets(view: StoreView, service: Service, targets: ProbeTargets, registries: set[str]) -> None:
    spec = service.spec
    for port in list_ingress_ports(spec):
        if port.protocol is PortProtocol.TCP and port.published:
            targets.ports[port.published] = ProbedPort(spec.name, port.published, port.target)
    for use in spec.task.networks:
        network = view.networks.get_by_name(use.name)
        if network is not None:
            targets.names.setdefault(network.number, []).append(spec.name)
    runtime = spec.task.runtime
    if isinstance(runtime, ContainerSpec) and len(targets.images) < PROBED_IMAGES_MAX:
        registry = get_registry_host(runtime.image)
        if registry not in registries:
            registries.add(registry)
            targets.images.append(runtime.image)
