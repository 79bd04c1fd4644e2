"""Implements the `examiner` actor, which runs on every node and measures its host and connectivity at the leader's request.

Measurements run one at a time, in jobs with timeouts, so heartbeats and tasks never wait for them. The actor probes
only the managers that it knows, and addresses derived from node numbers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

import trio

import swarm
from swarm.actors.context import NodeContext
from swarm.actors.networks.host_monitor import HostNetworkReport
from swarm.actors.own_address import find_missing_address
from swarm.actors.tunnel.messages import Underlay
from swarm.ca.certificates import parse_validity
from swarm.executors.capabilities import SupportsDiagnostics
from swarm.executors.host_checks import ChecksHost, CreatesDirectories
from swarm.model.addresses.published_ports import MESH_MTU, get_mesh_address, has_mesh_address
from swarm.model.ids import Instant, NodeId, NodeNumber, is_id
from swarm.model.reports.host_checks import HostFinding, PathFacts
from swarm.plan.doctor.facts import (
    ConnectivityFacts,
    MachineFacts,
    ManagerReachability,
    NodeFacts,
    PathSizeLimit,
    ProbeEndpoint,
    ProbePeer,
    ServiceDnsName,
    ServiceFacts,
)
from swarm.plan.firewalls.facts import UNNAMED_PORTS, Denial, InboundPort
from swarm.ports.network.tools import LinkError
from swarm.ports.volumes.storage import PruneGuard, VolumeError
from swarm.runtime.actor import Actor, handles
from swarm.runtime.turn import Turn
from swarm.wire.addresses import join_address
from swarm.wire.messages.doctor import (
    ExamineNode,
    ProbeConnectivity,
    ProbeServices,
    ReportManagerLocked,
)
from swarm.wire.messages.host_checks import CheckPaths, CheckTasks, CreateDirectories
from swarm.wire.messages.node import NodeStatusView

R = TypeVar("R")
T = TypeVar("T")

EXAMINER_ACTOR_NAME = "examiner"
"""The actor's name on the wire."""
HOST_CHECK_TIMEOUT_S = 5.0
"""The timeout for measuring the host. A disk that takes longer is considered broken."""
VOLUME_LIST_TIMEOUT_S = 2.0
"""The timeout for listing the engine's volumes."""
PRUNABLE_VOLUMES_MAX = 2000
"""The maximum number of volume names in a reply. The longest are dropped, which are those of anonymous volumes."""
EXAMINATION_TIMEOUT_S = 12.0
"""The timeout for all measurements of one node."""
PROBE_SIZES_BYTES = (64, 576, 1000, 1200, 1280, MESH_MTU)
"""The packet sizes to probe, in bytes. Published ports work only if the largest size gets through."""
VXLAN_OVERHEAD_BYTES = 50
"""The number of bytes that VXLAN adds to a container's packet inside a tunnel."""
CONCURRENT_PROBES_MAX = 100
"""The maximum number of concurrent connections and queries."""
LOCKED_NOTICE_TTL_S = 40.0
"""Seconds for which a notice that a manager is locked stays valid. A locked manager sends a notice every
`NOTICE_INTERVAL_S` seconds, so a longer silence means that the manager is down.
"""
LOCKED_NOTICES_MAX = 100
"""The maximum number of locked managers to keep track of. The limit is higher than any real cluster needs, and exists
because the notices from locked managers are unauthenticated.
"""


class Examiner(Actor):
    """The actor that serves `ExamineNode` and `ProbeConnectivity` requests and records notices from locked managers."""

    def __init__(
        self,
        node: NodeContext,
        read_status: Callable[[], Awaitable[NodeStatusView]],
        underlay: Underlay,
        containers: Sequence[SupportsDiagnostics] = (),
        prune_guard: PruneGuard | None = None,
        host_network: HostNetworkReport | None = None,
        host_checker: ChecksHost | None = None,
    ) -> None:
        """Create the actor. `read_status` returns the status that `swarm status` shows."""
        self._containers = containers
        self._prune_guard = prune_guard
        self._host_network = host_network or HostNetworkReport()
        self._host_checker = host_checker
        self._node = node
        self._read_status = read_status
        self._underlay = underlay
        self._measurement_lock = trio.Lock()
        """The lock that serializes measurements."""
        self._locked: dict[NodeId, float] = {}
        """The time at which each manager last reported that it is waiting for its unlock key."""

    @handles(ExamineNode)
    def examine(self, request: ExamineNode, turn: Turn[NodeFacts]) -> None:
        """Measure this node."""
        self.answer_in_job(turn, self._examine, self._node.clock.now())

    @handles(ReportManagerLocked)
    def record_locked_manager(self, message: ReportManagerLocked, _turn: Turn[None]) -> None:
        """Record that a manager is unresponsive because it is locked."""
        since = trio.current_time() - LOCKED_NOTICE_TTL_S
        self._locked = {id: reported_at for id, reported_at in self._locked.items() if reported_at > since}
        if is_id(message.node_id) and (len(self._locked) < LOCKED_NOTICES_MAX or message.node_id in self._locked):
            self._locked[message.node_id] = trio.current_time()

    async def _examine(self, received_at: Instant) -> NodeFacts:
        async with self._measurement_lock:
            machine = MachineFacts(disk_problem=f"the disk did not respond within {HOST_CHECK_TIMEOUT_S:g} s")
            reached: dict[str, str] = {}
            firewalls: list[Denial] = []
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._check_firewall, UNNAMED_PORTS, firewalls)
                for address in self._node.file.managers:
                    if address != self._node.file.advertise:
                        nursery.start_soon(self._probe_manager, address, reached)
                with trio.move_on_after(HOST_CHECK_TIMEOUT_S):
                    machine = await self._node.ports.check_machine(self._node.state)
            status, prunable = await self._read_status(), await self._list_prunable_volumes()
        since = trio.current_time() - LOCKED_NOTICE_TTL_S
        validity = parse_validity(self._node.credentials.certificate_pem)
        return NodeFacts(
            received_at=received_at,
            answered_at=self._node.clock.now(),
            release=swarm.__version__,
            state=status.state,
            notes=status.notes,
            runtime_notes=status.runtime_notes,
            certificate_from=Instant(validity.not_before),
            certificate_until=Instant(validity.not_after),
            machine=machine,
            prunable_volumes=prunable,
            firewalls=tuple(firewalls),
            missing_address=find_missing_address(self._node),
            managers=tuple([ManagerReachability(address, problem) for address, problem in sorted(reached.items())]),
            locked=tuple(
                [member.node_id for member in status.members if self._locked.get(member.node_id, since) > since]
            ),
        )

    async def _list_prunable_volumes(self) -> tuple[str, ...]:
        if self._prune_guard is not None:
            # An engine that does not respond has its own finding.
            with trio.move_on_after(VOLUME_LIST_TIMEOUT_S), suppress(VolumeError):
                return tuple(sorted(await self._prune_guard.list_prunable(), key=len)[:PRUNABLE_VOLUMES_MAX])
        return ()

    async def _check_firewall(self, ports: Sequence[InboundPort], results: list[Denial]) -> None:
        with trio.move_on_after(HOST_CHECK_TIMEOUT_S), suppress(LinkError):
            results.extend(await self._node.ports.find_firewall_denials(ports))

    async def _probe_manager(self, address: str, results: dict[str, str]) -> None:
        results[address] = await self._node.ports.probe_connection(address)

    @handles(ProbeConnectivity)
    def probe_connectivity(self, request: ProbeConnectivity, turn: Turn[ConnectivityFacts]) -> None:
        self.answer_in_job(turn, self._probe_connectivity, request)

    async def _probe_connectivity(self, request: ProbeConnectivity) -> ConnectivityFacts:
        # Probe over the routing mesh where possible. Other peers are probed through their tunnel and on a shared network.
        meshed = {
            get_mesh_address(partner.number, request.me): partner.node_id
            for partner in request.partners
            if not partner.network and has_mesh_address(partner.number) and has_mesh_address(request.me)
        }
        rest = [partner for partner in request.partners if partner.node_id not in meshed.values()]
        within = [partner.node_id for partner in rest if self._underlay.has_working_tunnel(partner.node_id)]
        tunneled = {self._underlay.get_peer_address(id, ""): id for id in within}
        mesh_sizes = sorted({min(size, self._underlay.mesh_mtu) for size in PROBE_SIZES_BYTES})
        # Containers send nothing larger than this node's MTU, and the tunnel's device would not accept it.
        container_sizes = sorted({min(size, self._host_network.facts.mtu or size) for size in PROBE_SIZES_BYTES})
        async with self._measurement_lock:
            sizes = await self._probe_packet_sizes(meshed, mesh_sizes)
            inside = await self._probe_packet_sizes(tunneled, [size + VXLAN_OVERHEAD_BYTES for size in container_sizes])
            unheard = await self._find_unresponsive_peers(rest)
        short = [PathSizeLimit(id, size) for id, size in sizes.items() if 0 < size < max(mesh_sizes)]
        payloads = {id: size - VXLAN_OVERHEAD_BYTES for id, size in inside.items() if size}
        short += [PathSizeLimit(id, size) for id, size in payloads.items() if size < max(container_sizes)]
        unencrypted, stuck = self._underlay.list_unreachable_peers()
        peer_ids = [partner.node_id for partner in request.partners]
        return ConnectivityFacts(
            unencrypted=tuple([id for id in peer_ids if id in unencrypted]),
            stuck=tuple([id for id in peer_ids if id in stuck]),
            silent=(*[id for id, size in sizes.items() if not size], *unheard),
            short=tuple(short),
        )

    async def _find_unresponsive_peers(self, peers: Iterable[ProbePeer]) -> list[NodeId]:
        """Return the peers whose gateway does not respond on the network that they share with this node."""
        unresponsive: list[NodeId] = []
        on: defaultdict[int, dict[NodeNumber, NodeId]] = defaultdict(dict)
        for partner in peers:
            if partner.network:
                on[partner.network][partner.number] = partner.node_id
        for network, nodes in on.items():
            answering = await self._node.ports.probe_gateways(network, nodes)
            unresponsive += [id for number, id in nodes.items() if answering is not None and number not in answering]
        return unresponsive

    async def _probe_packet_sizes(self, addresses: Mapping[str, NodeId], sizes: Sequence[int]) -> dict[NodeId, int]:
        """Return a mapping from each node to the size of the largest packet that it replied to, or to 0 if the node did
        not reply at all.
        """
        answered = await self._node.ports.probe_packet_sizes(addresses, sizes) if addresses else {}
        return {addresses[address]: size for address, size in answered.items()}

    @handles(CheckPaths)
    def check_paths(self, request: CheckPaths, turn: Turn[PathFacts]) -> None:
        """Check for the sources of bind mounts. This does not wait for the measurements of `swarm doctor`."""

        async def check() -> PathFacts:
            return PathFacts() if self._host_checker is None else await self._host_checker.check_paths(request.paths)

        self.answer_in_job(turn, check)

    @handles(CheckTasks)
    def check_tasks(self, request: CheckTasks, turn: Turn[tuple[HostFinding, ...]]) -> None:
        async def check() -> tuple[HostFinding, ...]:
            return () if self._host_checker is None else await self._host_checker.check_tasks(request.checks)

        self.answer_in_job(turn, check)

    @handles(CreateDirectories)
    def create_directories(self, request: CreateDirectories, turn: Turn[tuple[str, ...]]) -> None:
        async def create() -> tuple[str, ...]:
            executor: object = self._host_checker
            if not isinstance(executor, CreatesDirectories):
                return ("the node has no Docker Engine",) * len(request.directories)
            return await executor.create_directories(request.directories, is_dry_run=request.is_dry_run)

        self.answer_in_job(turn, create)

    @handles(ProbeServices)
    def probe_services(self, request: ProbeServices, turn: Turn[ServiceFacts]) -> None:
        """Probe services the way that their clients would use them."""
        self.answer_in_job(turn, self._probe_services, request)

    async def _probe_services(self, request: ProbeServices) -> ServiceFacts:
        ports = self._node.ports

        async def probe_port(probe_endpoint: ProbeEndpoint) -> str:
            return await ports.probe_connection(join_address(probe_endpoint.host, probe_endpoint.port))

        async def probe_name(probe_endpoint: ServiceDnsName) -> str:
            for executor in self._containers:
                process, resolver = await executor.process_on(probe_endpoint.network)
                if process:
                    return await ports.probe_service(process, resolver, probe_endpoint.name)
            return ""

        async def probe_image(probe_endpoint: str) -> str:
            for executor in self._containers:
                return await executor.why_no_image(probe_endpoint)
            return ""

        denials: list[Denial] = []
        async with self._measurement_lock, trio.open_nursery() as nursery:
            if request.inbound:
                nursery.start_soon(self._check_firewall, request.inbound, denials)
            doors = await map_concurrently(request.doors, probe_port)
            names = await map_concurrently(request.names, probe_name)
            images = await map_concurrently(request.images, probe_image)
        return ServiceFacts(doors, names, images, tuple(denials))


async def map_concurrently(
    items: Iterable[T], function: Callable[[T], Awaitable[R]], concurrency: int = CONCURRENT_PROBES_MAX
) -> tuple[R, ...]:
    """Call `function` for each item, at most `concurrency` at a time, and return the results in order."""
    results: dict[int, R] = {}
    limiter = trio.CapacityLimiter(concurrency)

    async def process_item(index: int, item: T) -> None:
        async with limiter:
            results[index] = await function(item)

    async with trio.open_nursery() as nursery:
        for index, item in enumerate(items):
            nursery.start_soon(process_item, index, item)
    return tuple([results[index] for index in sorted(results)])
