"""Lists the actors that every node runs, whatever its role. A manager's additional actors are started from
`role_states.py`.

The actors start from top to bottom and stop in reverse order. So an actor may use the ones above it for its whole
lifetime, and no actor needs the ones below it in order to start. An actor's other resources are opened just before it
starts, not earlier, so that a slow firewall does not keep `swarm status` waiting.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, TypeAlias

from attrs import define, field

import swarm
from swarm.actors.agent.agent import Agent
from swarm.actors.agent.config import AgentConfig
from swarm.actors.agent.finder import ManagerPool
from swarm.actors.agent.messages import RefreshDescription
from swarm.actors.agent.tasks.csi_mounts import CsiMounter
from swarm.actors.agent.usage_recorder import UsageRecorder
from swarm.actors.alerts.disk_monitor import DiskMonitor, LowDiskReport
from swarm.actors.alerts.memory_monitor import LowMemoryReport, MemoryMonitor
from swarm.actors.context import NodeContext
from swarm.actors.doctor.examiner import EXAMINER_ACTOR_NAME as EXAMINER
from swarm.actors.doctor.examiner import Examiner
from swarm.actors.drills.drills import Drills
from swarm.actors.engine_api.engine_api import serve_cluster_api
from swarm.actors.engine_api.users.endpoint import DockerEndpoint
from swarm.actors.exec.exec import ExecRelay
from swarm.actors.identity.renewer import Renewer
from swarm.actors.images.messages import TRANSFER_AGENT_ACTOR_NAME
from swarm.actors.images.uploads import UPLOADS_ACTOR_NAME, UploadRelay
from swarm.actors.ingress.messages import INGRESS_ACTOR_NAME, PROXY_ACTOR_NAME, ProxyReport
from swarm.actors.ingress.node_proxy import ProxyActor, ProxyDependencies
from swarm.actors.ingress.node_traffic import NODE_TRAFFIC_ACTOR_NAME, NodeTraffic
from swarm.actors.networks.host_monitor import HostNetworkMonitor, HostNetworkReport
from swarm.actors.node.gateway import LocalSocketGateway
from swarm.actors.node.host_resources import HostResources
from swarm.actors.node.lifecycle_state import ExitReason, LifecycleState
from swarm.actors.node.node import NodeActor
from swarm.actors.published_ports.messages import HiddenPortStatus
from swarm.actors.tunnel.messages import Underlay
from swarm.actors.tunnel.tunnel import TunnelActor
from swarm.actors.web.metrics import MetricsCollector
from swarm.actors.web.web import WebServer, build_node_routes
from swarm.ca.certificates import hash_issuer_key
from swarm.classes import frozen
from swarm.executors.capabilities import (
    HasDataDirectory,
    PullsImages,
    RecordsPulledImages,
    ReportsStandaloneContainers,
    SharesImages,
    SupportsDiagnostics,
)
from swarm.executors.host_checks import ChecksHost
from swarm.executors.registry import ExecutorRegistry
from swarm.model.addresses.host_port import split_address
from swarm.model.addresses.published_ports import MESH_PLUGIN, TUNNEL_PLUGIN
from swarm.model.node_offers import add_plugin_status, record_limitations
from swarm.model.placement.generic_resources import parse as parse_resources
from swarm.model.specs import DiskSpace, NodeDescription, Resources
from swarm.model.states import Role
from swarm.plan.holds import record_hold
from swarm.plan.published_ports.entries import PortKey
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.paths import SOCKET_NAME
from swarm.runtime.actor import Actor
from swarm.runtime.scope import Scope
from swarm.runtime.supervise import Restart
from swarm.wire.messages.usage import NODE_USAGE_ACTOR_NAME

if TYPE_CHECKING:
    from swarm.actors.volumes.node_directories import NodeDirectories

log = logging.getLogger(__name__)

INCARNATION_ID_BYTES = 8
"""The size of the random incarnation ID. Managers use this ID to distinguish this daemon from a daemon that was started
on a clone of its state directory.
"""
REFUSED_PORTS_MAX = 100
"""The maximum number of ports to report as taken by other programs, since the node description has a size limit."""


@define
class NodeActorDependencies:
    """The dependencies shared by the actors that every node runs."""

    node: NodeContext
    machine: HostResources
    facts: LifecycleState
    front: NodeActor
    managers: ManagerPool
    executors: ExecutorRegistry
    underlay: Underlay = field(factory=lambda: Underlay(is_complete=False))
    low_disks: LowDiskReport = field(factory=LowDiskReport, kw_only=True)
    low_memory: LowMemoryReport = field(factory=LowMemoryReport, kw_only=True)
    host_network: HostNetworkReport = field(factory=HostNetworkReport, kw_only=True)
    proxy: ProxyReport = field(factory=ProxyReport, kw_only=True)
    hidden_ports: HiddenPortStatus = field(factory=HiddenPortStatus, kw_only=True)
    directories: NodeDirectories | None = field(init=False)
    """The volume directories that the agent and the transfer agent share, or None if the node has no Docker Engine."""

    @directories.default
    def _find_directories(self) -> NodeDirectories | None:
        executor = self.find_engine_executor()
        if executor is None or (access := self.node.ports.make_volume_access(executor, self.node.state)) is None:
            return None
        from swarm.actors.volumes.node_directories import NodeDirectories  # only nodes with an engine need it

        return NodeDirectories(access, self.managers, self.node.clock, self.refresh_description)

    def find_engine_executor(self) -> SharesImages | None:
        """Return the executor that has a Docker Engine on a local socket, or None if there is no such executor."""
        for executor in self.executors.usable.values():
            if isinstance(executor, SharesImages) and executor.engine_socket:
                return executor
        return None

    @property
    def socket(self) -> str:
        """The path of the local socket."""
        return str(self.node.state.path(SOCKET_NAME))

    def refresh_description(self) -> None:
        """Ask the agent to send the managers an updated node description."""
        self.front.offer("agent", RefreshDescription())


ActorFactory: TypeAlias = Callable[[], Actor]
ActorOpener: TypeAlias = Callable[[NodeActorDependencies], Awaitable[ActorFactory | None]]


@frozen
class NodeActorEntry:
    """The definition of an actor that every node runs.

    `open` opens the actor's resources and returns the actor's factory, or None if this node does not run the actor. The
    factory is also used to recreate the actor after a crash. If `on_wire` is true, peers can reach the actor by name.
    """

    name: str
    open: ActorOpener
    on_wire: bool = False
    restart: Restart = Restart()


def make_simple_opener(make_actor: Callable[[NodeActorDependencies], Actor]) -> ActorOpener:
    """Return the `open` function for an actor that runs on every node and has no resources to open."""

    async def open(dependencies: NodeActorDependencies) -> ActorFactory:
        return partial(make_actor, dependencies)

    return open


def _make_renewer(dependencies: NodeActorDependencies) -> Renewer:
    node, authority = dependencies.node, dependencies.managers.ask_authority
    return Renewer(node.state, authority, dependencies.front.ref, node.clock, node.entropy, log.info)


def _make_metrics(dependencies: NodeActorDependencies) -> MetricsCollector:
    images = [executor for executor in dependencies.executors.usable.values() if isinstance(executor, PullsImages)]
    front = dependencies.front
    return MetricsCollector(
        dependencies.node, front.read_status, front.get_manager_context, images, front.actors[PROXY_ACTOR_NAME]
    )


def _make_node_traffic(dependencies: NodeActorDependencies) -> NodeTraffic:
    return NodeTraffic(dependencies.node, dependencies.front.actors[PROXY_ACTOR_NAME])


def _make_examiner(dependencies: NodeActorDependencies) -> Examiner:
    containers = [
        executor for executor in dependencies.executors.usable.values() if isinstance(executor, SupportsDiagnostics)
    ]
    node, engine = dependencies.node, dependencies.find_engine_executor()
    guard = None if engine is None else node.ports.make_prune_guard(engine, node.state)
    checker = next((it for it in dependencies.executors.usable.values() if isinstance(it, ChecksHost)), None)
    return Examiner(
        node,
        dependencies.front.read_status,
        dependencies.underlay,
        containers,
        guard,
        dependencies.host_network,
        checker,
    )


def _make_disk_monitor(dependencies: NodeActorDependencies) -> DiskMonitor:
    async def measure_disks() -> Sequence[DiskSpace]:
        executors = dependencies.executors.usable.values()
        directories = [executor.data_directory for executor in executors if isinstance(executor, HasDataDirectory)]
        directories += [
            path for it in executors if isinstance(it, RecordsPulledImages) for path in it.image_directories
        ]
        return await dependencies.node.ports.measure_disks(dependencies.node.state, directories)

    return DiskMonitor(measure_disks, dependencies.low_disks, dependencies.refresh_description)


def _make_memory_monitor(dependencies: NodeActorDependencies) -> MemoryMonitor:
    measure = dependencies.node.ports.measure_memory
    return MemoryMonitor(measure, dependencies.low_memory, dependencies.refresh_description)


def _make_usage_recorder(dependencies: NodeActorDependencies) -> UsageRecorder:
    return UsageRecorder(
        dependencies.node, dependencies.front.actors["agent"], lambda: dependencies.low_disks.all_disks
    )


def _make_proxy_actor(dependencies: NodeActorDependencies) -> ProxyActor:
    node = dependencies.node
    return ProxyActor(
        ProxyDependencies(
            make_proxy=partial(node.ports.make_proxy, node.file, node.state),
            has_proxy=partial(node.ports.has_proxy, node.file, node.state),
            get_assignment=lambda: dependencies.front.proxy_assignment,
            find_leader=partial(dependencies.managers.find_leader_actor, INGRESS_ACTOR_NAME),
            mesh=dependencies.hidden_ports,
            report=dependencies.proxy,
            refresh_description=dependencies.refresh_description,
            entropy=node.entropy,
        )
    )


def _make_docker_endpoint(dependencies: NodeActorDependencies) -> DockerEndpoint:
    return DockerEndpoint(dependencies.node, dependencies.machine.docker, dependencies.front.get_manager_context)


def _make_upload_relay(dependencies: NodeActorDependencies) -> UploadRelay:
    find_transfer_agent = partial(dependencies.node.router.find_local_actor, TRANSFER_AGENT_ACTOR_NAME)
    return UploadRelay(dependencies.node, dependencies.front.get_manager_context, find_transfer_agent)


async def _prepare_tunnel_actor(dependencies: NodeActorDependencies) -> ActorFactory | None:
    node, devices = dependencies.node, dependencies.node.ports.make_tunnel_devices()
    if devices is None:
        return None
    more = dependencies.refresh_description, node.ports.resolve_address, node.clock, node.entropy
    return lambda: TunnelActor(dependencies.underlay, devices, node.state, *more)


async def _prepare_host_network_monitor(dependencies: NodeActorDependencies) -> ActorFactory | None:
    node, host = dependencies.node, dependencies.node.ports.make_host_network()
    if host is None:
        return None

    def list_hosts() -> list[str]:
        own = node.file.advertise or node.file.listen if node.file.role is Role.MANAGER else ""
        return [split_address(address)[0] for address in (own, *node.file.managers) if address]

    more = node.ports.resolve_address, dependencies.host_network, dependencies.refresh_description
    return lambda: HostNetworkMonitor(host, list_hosts, *more)


async def _prepare_web_actor(dependencies: NodeActorDependencies) -> ActorFactory | None:
    """Set up the node's HTTP routes, which are also served on the Docker API socket. Return the factory for the `web`
    actor, or None if HTTP is disabled.
    """
    node, front = dependencies.node, dependencies.front
    routes = build_node_routes(front.read_status, front.actors["metrics"])
    continue_alone = partial(dependencies.facts.set, end=ExitReason.ALONE)
    await serve_cluster_api(
        dependencies.machine.docker, node, front.get_manager_context, continue_alone, extra_routes=routes
    )
    return partial(WebServer, node, routes) if node.file.http else None


async def _prepare_agent_actor(dependencies: NodeActorDependencies) -> ActorFactory:
    node, plane = dependencies.node, await dependencies.node.ports.open_data_plane(dependencies.node.file)
    drivers = node.ports.make_csi_plugins(node.state)
    for executor in dependencies.executors.usable.values():
        if isinstance(executor, ReportsStandaloneContainers):
            executor.tell_guests(dependencies.refresh_description)
    engine = dependencies.find_engine_executor()
    config = AgentConfig(
        node.node_id,
        node.file.hostname,
        dependencies.executors.usable,
        lambda: _build_base_description(dependencies, plane),
        node.ports.make_name_server(node.file, node.state, "" if engine is None else engine.engine_socket),
        node.ports.resolve_address,
        node.entropy.bytes(INCARNATION_ID_BYTES).hex(),
        dependencies.underlay,
        plane,
        node.pollers,
        None if drivers is None else lambda changed: CsiMounter(drivers, dependencies.managers, changed),
        start_gate=dependencies.directories,
        hidden_ports=dependencies.hidden_ports,
        is_rehearsal=node.file.is_rehearsal,
        log_files=node.ports.open_log_files(node.state),
        get_version=lambda: node.version,
    )
    record = node.ports.open_task_store(node.state)  # shared by every instance of the agent
    files = node.ports.open_task_files(node.file, node.state)
    return lambda: Agent(config, record, files, dependencies.managers, dependencies.front.ref, node.clock, node.entropy)


async def _prepare_transfer_agent(dependencies: NodeActorDependencies) -> ActorFactory | None:
    executor = dependencies.find_engine_executor()
    if executor is None:
        return None
    from swarm.actors.node.transfer_agent import prepare_transfer_agent  # only nodes with an engine need it

    return prepare_transfer_agent(
        dependencies.node, dependencies.managers, executor, dependencies.refresh_description, dependencies.directories
    )


NODE_ACTORS = (
    # All other actors send their notifications to this one.
    NodeActorEntry("node", make_simple_opener(lambda parts: parts.front), on_wire=True, restart=Restart.NEVER),
    # From here on, `swarm status` can show what the node is waiting for.
    NodeActorEntry(
        "gateway",
        make_simple_opener(lambda parts: LocalSocketGateway(parts.socket, parts.node.links, parts.machine.local.open)),
    ),
    # The agent's sessions report which certificate the managers require.
    NodeActorEntry("renewer", make_simple_opener(_make_renewer)),
    # The agent puts the tunnel keys in the node description, and its networks send through the tunnels.
    NodeActorEntry("tunnel", _prepare_tunnel_actor),
    # Start this actor before the agent, so that an exited proxy is restarted without waiting for the agent or a
    # manager.
    NodeActorEntry(PROXY_ACTOR_NAME, make_simple_opener(_make_proxy_actor)),
    # Monitoring and Docker clients can follow the startup's progress.
    NodeActorEntry("metrics", make_simple_opener(_make_metrics)),
    NodeActorEntry(NODE_TRAFFIC_ACTOR_NAME, make_simple_opener(_make_node_traffic), on_wire=True),
    NodeActorEntry("web", _prepare_web_actor),
    # The agent puts the results in the node description.
    NodeActorEntry("host_network", _prepare_host_network_monitor),
    NodeActorEntry("agent", _prepare_agent_actor, on_wire=True),
    NodeActorEntry("disks", make_simple_opener(_make_disk_monitor)),
    NodeActorEntry("memory", make_simple_opener(_make_memory_monitor)),
    NodeActorEntry(NODE_USAGE_ACTOR_NAME, make_simple_opener(_make_usage_recorder), on_wire=True),
    NodeActorEntry(
        "exec", make_simple_opener(lambda parts: ExecRelay(parts.node, parts.front.get_manager_context)), on_wire=True
    ),
    # This actor reaches the engines of other nodes through `exec`.
    NodeActorEntry("docker", make_simple_opener(_make_docker_endpoint), on_wire=True),
    NodeActorEntry(EXAMINER, make_simple_opener(_make_examiner), on_wire=True),
    NodeActorEntry(
        "drills", make_simple_opener(lambda parts: Drills(parts.node, parts.front.get_manager_context)), on_wire=True
    ),
    # This actor has the agent report the node's images.
    NodeActorEntry(TRANSFER_AGENT_ACTOR_NAME, _prepare_transfer_agent, on_wire=True),
    # A manager without an engine also relays uploads.
    NodeActorEntry(UPLOADS_ACTOR_NAME, make_simple_opener(_make_upload_relay), on_wire=True),
)


async def start_actors(scope: Scope, dependencies: NodeActorDependencies) -> None:
    """Start all actors in `NODE_ACTORS`, in order."""
    for entry in NODE_ACTORS:
        make = await entry.open(dependencies)
        if make is None:
            continue
        ref = dependencies.front.actors[entry.name] = await scope.start(entry.name, make, restart=entry.restart)
        if entry.on_wire:
            dependencies.node.router.register(entry.name, ref)


def _build_base_description(dependencies: NodeActorDependencies, data_plane: DataPlane | None) -> NodeDescription:
    """Build the part of the node description that does not depend on the executors."""
    node, underlay, proxy = dependencies.node, dependencies.underlay, dependencies.proxy
    generic = parse_resources(",".join(node.file.generic)) if node.file.generic else ()
    issuer = hash_issuer_key(node.credentials.certificate_pem, node.credentials.root_pem)
    described = NodeDescription(
        hostname=node.file.hostname,
        resources=Resources(generic=generic),
        certificate_issuer=issuer,
        version=node.version,
        swarm_version=swarm.__version__,
        plugins=tuple(sorted(underlay.plugins)),
        tunnel_keys=underlay.published,
        refuses=node.file.refuses,
        network_mtu=dependencies.host_network.facts.mtu,
        routes=dependencies.host_network.facts.routes,
        low_disks=dependencies.low_disks.disks,
        low_memory=dependencies.low_memory.memory,
        restore_room=None if dependencies.directories is None else dependencies.directories.space.restore_room,
        proxy_error=proxy.error,
        refused_certificates=proxy.refused_certificates,
        has_outdated_proxy=proxy.is_outdated(),
        refused_ports=() if data_plane is None else _format_refused_ports(data_plane.get_unavailable_ports()),
    )
    described = record_limitations(record_hold(described, node.hold))
    if underlay.why_not:
        described = add_plugin_status(described, TUNNEL_PLUGIN, underlay.why_not)
    return (
        described
        if data_plane is None
        else add_plugin_status(described, MESH_PLUGIN, data_plane.why_not or data_plane.problem)
    )


def _format_refused_ports(unavailable_ports: Mapping[PortKey, str]) -> tuple[tuple[str, str], ...]:
    entries = sorted((f"{port}/{protocol.value}", reason) for (protocol, port), reason in unavailable_ports.items())
    return tuple(entries[:REFUSED_PORTS_MAX])
