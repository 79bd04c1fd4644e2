"""The table of the actors that every node runs, whatever its role. A manager's follow in `role_states.py`.

They start from top to bottom, and stop in the opposite order. So an actor may use those above it for as long as it runs, and
nobody needs those below to begin. What an actor needs besides is opened when its turn has come, not earlier: a firewall that
is slow to answer must not keep `swarm status` waiting.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TypeAlias

from attrs import define, field, frozen

from swarm.actors.agent.agent import Agent
from swarm.actors.agent.config import AgentConfig
from swarm.actors.agent.finder import Managers
from swarm.actors.agent.messages import DescribeAgain
from swarm.actors.agent.tasks.csi_mounts import VolumeKeeper
from swarm.actors.context import NodeContext
from swarm.actors.doctor.examiner import ACTOR as EXAMINER
from swarm.actors.doctor.examiner import Examiner
from swarm.actors.drills.drills import Drills
from swarm.actors.engine_api.engine_api import show_cluster
from swarm.actors.engine_api.users.endpoint import DockerDoor
from swarm.actors.exec.exec import Exec
from swarm.actors.identity.renewer import Renewer
from swarm.actors.node.gateway import Gateway
from swarm.actors.node.host_resources import Machine
from swarm.actors.node.lifecycle_state import End, Facts
from swarm.actors.node.node import NodeActor
from swarm.actors.node.transfer_agent import TRANSFER_AGENT, prepare_transfer_agent
from swarm.actors.tunnel.messages import Underlay
from swarm.actors.tunnel.tunnel import Tunnel
from swarm.actors.volumes.node_directories import NodeDirectories, find_directories
from swarm.actors.web.metrics import Metrics
from swarm.actors.web.web import Web, node_routes
from swarm.ca.certificates import issuer_key_hash
from swarm.executors.capabilities import PullsImages, SeesAsContainers, SeesGuests
from swarm.executors.registry import Executors
from swarm.model.addresses.published_ports import MESH_PLUGIN, TUNNEL_PLUGIN
from swarm.model.placement.generic_resources import parse as parse_resources
from swarm.model.specs import NodeDescription, Resources
from swarm.model.versions import VERSION
from swarm.plan.nodes.offers import offering
from swarm.plan.published_ports.entries import PortKey
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.paths import SOCKET_NAME
from swarm.runtime.actor import Actor
from swarm.runtime.scope import Scope
from swarm.runtime.supervise import Restart

log = logging.getLogger(__name__)

LIFE_BYTES = 8
"""Size of the random ID that lets managers tell this daemon from one started on a copy of its state."""
REFUSED_MAX = 100
"""Ports of other programs that are reported, since a description has a limited size."""


@define
class NodeParts:
    """What these actors share."""

    node: NodeContext
    machine: Machine
    facts: Facts
    front: NodeActor
    managers: Managers
    executors: Executors
    underlay: Underlay = field(factory=lambda: Underlay(is_complete=False))
    directories: NodeDirectories | None = field(init=False)

    @directories.default
    def _find_directories(self) -> NodeDirectories | None:
        return find_directories(self.node, self.managers, self.executors.usable.values())

    @property
    def socket(self) -> str:
        """The path of the local socket."""
        return str(self.node.state.path(SOCKET_NAME))

    def describe(self) -> None:
        """Tell the managers what has changed about this machine."""
        self.front.offer("agent", DescribeAgain())


Make: TypeAlias = Callable[[], Actor]
Open: TypeAlias = Callable[[NodeParts], Awaitable[Make | None]]


@frozen
class NodeEntry:
    """One entry of the table. `open` opens what the actor needs and returns how it is made, also after a crash; None where
    the node runs no such actor. Peers may reach those `on_wire` by name."""

    name: str
    open: Open
    on_wire: bool = False
    restart: Restart = Restart()


def plain(make: Callable[[NodeParts], Actor]) -> Open:
    """For an actor that every node has, and that needs nothing to be opened."""

    async def open(parts: NodeParts) -> Make:
        return partial(make, parts)

    return open


def _renewer(parts: NodeParts) -> Renewer:
    node, authority = parts.node, parts.managers.ask_authority
    return Renewer(node.state, authority, parts.front.ref, node.clock, node.entropy, log.info)


def _metrics(parts: NodeParts) -> Metrics:
    images = [executor for executor in parts.executors.usable.values() if isinstance(executor, PullsImages)]
    return Metrics(parts.node, parts.front.read_status, parts.front.manager_context, images)


def _examiner(parts: NodeParts) -> Examiner:
    containers = [executor for executor in parts.executors.usable.values() if isinstance(executor, SeesAsContainers)]
    return Examiner(parts.node, parts.front.read_status, parts.underlay, containers)


def _docker(parts: NodeParts) -> DockerDoor:
    return DockerDoor(parts.node, parts.machine.docker, parts.front.manager_context)


async def _tunnel(parts: NodeParts) -> Make | None:
    node, devices = parts.node, parts.node.ports.tunnel_devices()
    if devices is None:
        return None
    more = parts.describe, node.ports.address_of, node.clock, node.entropy
    return lambda: Tunnel(parts.underlay, devices, node.state, *more)


async def _web(parts: NodeParts) -> Make | None:
    """Docker's socket has the same pages, beside its API."""
    node, front = parts.node, parts.front
    routes = node_routes(front.read_status, front.actors["metrics"])
    continue_alone = partial(parts.facts.set, end=End.ALONE)
    await show_cluster(parts.machine.docker, node, front.manager_context, continue_alone, own=routes)
    return partial(Web, node, routes) if node.file.http else None


async def _agent(parts: NodeParts) -> Make:
    node, plane = parts.node, await parts.node.ports.data_plane(parts.node.file)
    drivers = node.ports.volume_drivers(node.state)
    for executor in parts.executors.usable.values():
        if isinstance(executor, SeesGuests):
            executor.tell_guests(parts.describe)
    config = AgentConfig(
        node.node_id,
        node.file.hostname,
        parts.executors.usable,
        lambda: _description(node, parts.underlay, plane),
        node.ports.name_server(),
        node.ports.address_of,
        node.entropy.bytes(LIFE_BYTES).hex(),
        parts.underlay,
        plane,
        node.pollers,
        None if drivers is None else lambda changed: VolumeKeeper(drivers, parts.managers, changed),
        start_gate=parts.directories,
    )
    record = node.ports.task_store(node.state)  # shared by every instance of the agent
    files = node.ports.task_files(node.file, node.state)
    return lambda: Agent(config, record, files, parts.managers, parts.front.ref, node.clock, node.entropy)


async def _prepare_transfer_agent(parts: NodeParts) -> Make | None:
    return prepare_transfer_agent(
        parts.node, parts.managers, parts.executors.usable.values(), parts.describe, parts.directories
    )


ACTORS = (
    # All others send it their news.
    NodeEntry("node", plain(lambda parts: parts.front), on_wire=True, restart=Restart.NEVER),
    # From here on, `swarm status` says what the node waits for.
    NodeEntry("gateway", plain(lambda parts: Gateway(parts.socket, parts.node.links, parts.machine.local.open))),
    # The agent's sessions bring news of the certificate that managers want.
    NodeEntry("renewer", plain(_renewer)),
    # The agent describes the machine with the tunnels' keys, and its networks send through them.
    NodeEntry("tunnel", _tunnel),
    # Monitoring and Docker's clients learn how far the start is.
    NodeEntry("metrics", plain(_metrics)),
    NodeEntry("web", _web),
    NodeEntry("agent", _agent, on_wire=True),
    NodeEntry("exec", plain(lambda parts: Exec(parts.node, parts.front.manager_context)), on_wire=True),
    # It reaches other nodes' engines through `exec`.
    NodeEntry("docker", plain(_docker), on_wire=True),
    NodeEntry(EXAMINER, plain(_examiner), on_wire=True),
    NodeEntry("drills", plain(lambda parts: Drills(parts.node, parts.front.manager_context)), on_wire=True),
    # It has the agent describe the machine's images.
    NodeEntry(TRANSFER_AGENT, _prepare_transfer_agent, on_wire=True),
)


async def start_actors(scope: Scope, parts: NodeParts) -> None:
    """Start everything in the table."""
    for entry in ACTORS:
        make = await entry.open(parts)
        if make is None:
            continue
        ref = parts.front.actors[entry.name] = await scope.start(entry.name, make, restart=entry.restart)
        if entry.on_wire:
            parts.node.router.register(entry.name, ref)


def _description(node: NodeContext, underlay: Underlay, plane: DataPlane | None) -> NodeDescription:
    """What is known of this machine without asking its executors."""
    generic = parse_resources(",".join(node.file.generic)) if node.file.generic else ()
    issuer = issuer_key_hash(node.credentials.certificate_pem, node.credentials.root_pem)
    described = NodeDescription(
        hostname=node.file.hostname,
        resources=Resources(generic=generic),
        certificate_issuer=issuer,
        version=VERSION,
        plugins=tuple(sorted(underlay.plugins)),
        tunnel_keys=underlay.published,
        refuses=node.file.refuses,
        refused_ports=() if plane is None else _in_words(plane.refused()),
    )
    if underlay.why_not:
        described = offering(described, TUNNEL_PLUGIN, underlay.why_not)
    return described if plane is None else offering(described, MESH_PLUGIN, plane.why_not or plane.problem)


def _in_words(refused: Mapping[PortKey, str]) -> tuple[tuple[str, str], ...]:
    found = sorted((f"{port}/{protocol.value}", why) for (protocol, port), why in refused.items())
    return tuple(found[:REFUSED_MAX])
