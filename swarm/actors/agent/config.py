"""Defines the agent's configuration, which describes the node that it runs on."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from attrs import field

from swarm.actors.agent.tasks.csi_mounts import CsiMounter
from swarm.actors.agent.tasks.volume_gate import StartGate
from swarm.actors.networks.messages import NameServer
from swarm.actors.pollers import PollingClientTracker
from swarm.actors.published_ports.messages import HiddenPortStatus
from swarm.actors.tunnel.messages import Underlay
from swarm.classes import frozen
from swarm.executors.base import Executor, Workload
from swarm.model.features import VERSION
from swarm.model.ids import NodeId
from swarm.model.one_off import OneOffSpec
from swarm.model.specs import NodeDescription
from swarm.model.states import TaskOrigin
from swarm.ports.log_files import LogFiles
from swarm.ports.network.host_names import ResolveHost, resolve_host
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.task_store import StoredTask


@frozen
class AgentConfig:
    """The configuration that an agent is started with."""

    node_id: NodeId
    hostname: str
    executors: Mapping[str, Executor]
    """The executors, keyed by runtime kind."""
    base: Callable[[], NodeDescription]
    """A function that returns the part of the node description that needs no executor: hostname, generic resources and
    certificate issuer.
    """
    name_server: NameServer | None = None
    """The DNS server that resolves names on the containers' networks."""
    address_of: ResolveHost = resolve_host
    life: str = ""
    """The incarnation ID, which identifies this run of the daemon."""
    underlay: Underlay = field(factory=Underlay)
    """The underlay network, which determines where packets for other nodes are sent."""
    data_plane: DataPlane | None = None
    """The data plane that serves the routing mesh, or None if this host cannot serve it."""
    pollers: PollingClientTracker = field(factory=PollingClientTracker)
    volumes: Callable[[Callable[[], None]], CsiMounter] | None = None
    """A factory for the object that manages CSI volumes. Its argument is the callback to run when a CSI plugin changes."""
    start_gate: StartGate | None = None
    """The gate that a task must pass before it starts using its volumes, or None on a node that cannot scan local volumes."""
    hidden_ports: HiddenPortStatus = field(factory=HiddenPortStatus, kw_only=True)
    """The status of the hidden ports, which are the routing mesh ports through which the proxy reaches routed services.
    The `mesh` actor writes the status, and the node's `proxy` actor reads it.
    """
    is_rehearsal: bool = field(default=False, kw_only=True)
    log_files: LogFiles | None = field(default=None, kw_only=True)
    """The directory for the output of removed tasks, or None to keep nothing."""
    get_version: Callable[[], int] = field(default=lambda: VERSION, kw_only=True)
    """A function that returns the protocol version that the node reports. During an upgrade hold, it is the previous
    version.
    """

    def build_workload(self, stored: StoredTask, description: NodeDescription, files_dir: str) -> Workload:
        """Build the workload that the executor receives for a task. `files_dir` holds the task's secrets and configs."""
        task = stored.task
        return Workload(
            task_id=task.id,
            service_id=task.service_id,
            revision=task.revision,
            slot=task.slot,
            node_id=self.node_id,
            hostname=self.hostname,
            spec=stored.spec,
            generic=task.generic,
            description=description,
            files_dir=files_dir,
            one_off=None if task.one_off is None else OneOffSpec(is_detached=task.one_off.is_detached),
            verification=None if task.one_off is None else task.one_off.verification,
            start_period_s=task.start_period_s,
            is_update=task.origin is TaskOrigin.UPDATE,
            data_check=task.data_check,
        )
