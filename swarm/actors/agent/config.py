"""The node that an agent works for."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from attrs import field, frozen

from swarm.actors.agent.tasks.csi_mounts import VolumeKeeper
from swarm.actors.agent.tasks.volume_gate import StartGate
from swarm.actors.networks.messages import NameServer
from swarm.actors.pollers import Pollers
from swarm.actors.tunnel.messages import Underlay
from swarm.executors.base import Executor, Workload
from swarm.model.ids import NodeId
from swarm.model.specs import NodeDescription
from swarm.ports.network.host_names import AddressOf, address_of_host
from swarm.ports.published_ports.data_plane import DataPlane
from swarm.ports.storage.task_store import StoredTask


@frozen
class AgentConfig:
    """What an agent is given at its start."""

    node_id: NodeId
    hostname: str
    executors: Mapping[str, Executor]
    """By runtime kind."""
    base: Callable[[], NodeDescription]
    """What is known of the machine without asking executors: host name, user-defined resources, certificate issuer."""
    name_server: NameServer | None = None
    """The DNS server that containers use for the names on their networks."""
    address_of: AddressOf = address_of_host
    life: str = ""
    """Identifies this run of the daemon."""
    underlay: Underlay = field(factory=Underlay)
    """Where packets to other nodes are sent."""
    data_plane: DataPlane | None = None
    """Serves ports that are published on every node; None where that is not possible."""
    pollers: Pollers = field(factory=Pollers)
    volumes: Callable[[Callable[[], None]], VolumeKeeper] | None = None
    """Makes what looks after the volumes of drivers, with what it calls when a driver has changed."""
    start_gate: StartGate | None = None
    """None on a node that cannot scan local volumes."""

    def workload(self, stored: StoredTask, description: NodeDescription, files_dir: str) -> Workload:
        """A task of this node as its executor gets it. `files_dir` has the task's secrets and configs."""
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
        )
