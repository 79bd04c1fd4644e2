"""Simulates a cluster whose services use CSI volumes.

It runs the real planners against a storage system that attaches each volume to one node at a time, and nodes that mount
the volumes. Calls can fail, and their replies can be lost.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import evolve

from swarm.model.changes import Change, Create, Delete, Kind, Update
from swarm.model.features import VERSION
from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus, Task
from swarm.model.specs import (
    ContainerSpec,
    CsiPluginDescription,
    CsiVolumeSpec,
    Mount,
    NodeDescription,
    Replicated,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    Topology,
)
from swarm.model.states import CsiClaimPhase, MountType, NodeState, TaskState, VolumeScope
from swarm.model.volumes.csi import CsiClaim, CsiVolume, make_volume_owner
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.volumes.csi.planner import CsiVolumesPlanner
from swarm.plan.volumes.csi.requests import build_controller_request, parse_controller_reply
from swarm.plan.volumes.csi.steps import CsiCallResult, apply_call_result, apply_release_report, is_mounted_by
from tests.plan import world
from tests.plan.world import FAST, CountingIds

DRIVER = "disk"
OK = CsiCallResult()


def no_fault(method: str) -> str:
    return ""


class World(world.World):
    """A world with CSI volumes. For each call, `fault` can return "refuse" to reject it or "lose" to drop its reply."""

    def __init__(self, nodes: str = "") -> None:
        self.local_nodes: set[str] = set()
        """The nodes whose plugin creates volumes on the node's own disk."""
        super().__init__(nodes, all=[Scheduler(), *world.planners(), CsiVolumesPlanner()])
        self.fault: Callable[[str], str] = no_fault
        self.attached: dict[str, set[str]] = {}
        """The state of the storage system: the nodes that each volume is attached to, by volume handle."""
        self.mounted: set[tuple[str, str]] = set()
        """The current mounts, as (node, volume) pairs."""
        self.busy: set[str] = set()
        """Nodes that cannot unmount."""
        self.made = 0
        self.calls: list[tuple[str, str]] = []
        """The controller calls so far, as (calling node, method) pairs."""
        self.releases = 0
        self.created_in: Topology | None = None
        """The topology of new volumes, regardless of what was requested."""

    def add_node(
        self,
        name: str,
        state: NodeState = NodeState.READY,
        *,
        zone: str = "",
        most: int = 0,
        attaches: bool = True,
        driver: str = DRIVER,
        problem: str = "",
        parts: str = "both",
        is_local: bool = False,
    ) -> None:
        """Add a node whose plugin serves the "controller" service, the "node" service, or "both"."""
        place = Topology({"node": f"{name}.disk"} if is_local else {"zone": zone} if zone else {})
        self.local_nodes.update([name] if is_local else [])
        there = CsiPluginDescription(driver, f"{name}.disk", most, place, attaches, attaches, attaches, problem)
        if parts == "controller":
            there = evolve(there, node_name="", topology=Topology())
        elif parts == "node":
            there = evolve(there, creates=False, attaches=False)
        drivers = (there,) if driver else ()
        about = NodeDescription(hostname=name, executors=("docker",), version=VERSION, drivers=drivers)
        self.commit(Create(Node(NodeId(name), description=about, status=NodeStatus(state, since=self.now))))

    def make(self, name: str = "data", **spec: object) -> None:
        declared = evolve(CsiVolumeSpec(name, DRIVER), **spec)  # type: ignore[arg-type]
        self.commit(Create(CsiVolume(f"v{name}", declared, created_at=self.now)))

    def volume(self, name: str = "data") -> CsiVolume:
        found = self.store.volumes.of_drivers.get_by_name(name)
        assert found is not None, f"no volume {name}"
        return found

    def where(self, name: str = "db") -> list[str]:
        return sorted(task.node_id for task in self.running(name))

    def error(self, name: str = "db") -> str:
        """Return the reason why a pending task of the service is waiting."""
        return next(task.status.error for task in self.live(name) if task.status.state is TaskState.PENDING)

    def program(self, task: Task) -> str:
        return ""

    def lose(self, name: str) -> None:
        """Simulate the loss of a node and the expiry of its lease."""
        self.set_node(name, state=NodeState.DOWN)
        self.mounted = {one for one in self.mounted if one[0] != name}
        for task in list(self.store.tasks_of_node(NodeId(name))):
            if not task.status.state.is_terminal:
                self.report(task.id, TaskState.FAILED, error="lost")

    def remove_node(self, name: str, end: TaskState = TaskState.ORPHANED) -> None:
        super().remove_node(name, end)
        self.mounted = {one for one in self.mounted if one[0] != name}

    # --- drivers ---------------------------------------------------------------------------------------------------
    def agents(self) -> bool:
        return self._nodes_mount() | self._nodes_call() | super().agents()

    def _step(self, task: Task) -> TaskState | None:
        spec = self.store.spec_of(task)
        for source in find_csi_mounts(spec) if spec is not None else ():
            owner = make_volume_owner(spec, task.slot, task.node_id)
            volume = self.store.volumes.of_drivers.resolve_source(source, owner)
            is_there = volume is not None and (task.node_id, volume.id) in self.mounted
            if task.desired <= TaskState.COMPLETE and not is_there:
                return None
        return super()._step(task)

    def _nodes_call(self) -> bool:
        moved = False
        for volume in list(self.store.volumes.of_drivers.all()):
            if volume.call is not None and volume.call.node_id not in self.silent:
                self._keep(volume, apply_call_result(volume, volume.call.ticket, self._call(volume), self.now))
                moved = True
        return moved

    def _keep(self, volume: CsiVolume, after: CsiVolume | None) -> None:
        change: Change = Delete(Kind.DRIVER_VOLUME, volume.id, volume.version) if after is None else Update(after)
        self.commit(change)

    def _call(self, volume: CsiVolume) -> CsiCallResult:
        method, asked = build_controller_request(volume, {}, Topology())
        assert volume.call is not None
        self.calls.append((volume.call.node_id, method))
        fault = self.fault(method)
        if fault == "refuse":
            return CsiCallResult("RESOURCE_EXHAUSTED", "no more")
        answer = self._storage(method.rpartition("/")[2], asked)
        return CsiCallResult("DEADLINE_EXCEEDED", "no answer") if fault == "lose" else answer

    def _storage(self, name: str, asked: dict[str, object]) -> CsiCallResult:
        handle, node = str(asked.get("volume_id", asked.get("name"))), str(asked.get("node_id"))
        if name == "CreateVolume":
            self.attached.setdefault(handle, set())
            made = {"volume_id": handle, "volume_context": {}, "capacity_bytes": 1, "accessible_topology": []}
            caller = self.calls[-1][0]
            if place := Topology({"node": f"{caller}.disk"}) if caller in self.local_nodes else self.created_in:
                made["accessible_topology"] = [{"segments": place.segments}]
            return parse_controller_reply(f"Controller/{name}", {"volume": made})
        holders = self.attached[handle] if name != "DeleteVolume" else self.attached.get(handle, set())
        if name == "DeleteVolume":
            assert not holders, f"{handle} is deleted while {holders} have it"
            self.attached.pop(handle, None)
        elif name == "ControllerPublishVolume":
            single = asked["volume_capability"]["access_mode"]["mode"] <= 2  # type: ignore[index]
            assert not single or not holders - {node}, f"{handle} is on {holders}, and {node} gets it"
            holders.add(node)
        else:
            mounted = {f"{node}.disk" for node, name in self.mounted if f"swarm-v{name}" == handle}
            assert node not in mounted, f"{handle} is detached while {node} has it mounted"
            holders.discard(node)
        return OK

    def _nodes_mount(self) -> bool:
        before = set(self.mounted)
        for volume in list(self.store.volumes.of_drivers.all()):
            for claim in volume.claims:
                if claim.node_id in self.silent:
                    continue
                if claim.step is CsiClaimPhase.ATTACHED and any(
                    self._uses(task, volume, claim) for task in self.store.tasks()
                ):
                    self._mount(volume, claim)
                elif claim.step is CsiClaimPhase.RELEASING and claim.node_id not in self.busy:
                    self.mounted.discard((claim.node_id, volume.id))
                    self.releases += 1
                    self._keep(volume, apply_release_report(volume, claim.node_id))
                    return True
        self.mounted = {
            (node, name)
            for node, name in self.mounted
            if node in self.silent
            or ((one := self.store.volumes.of_drivers.get_by_name(name)) is not None and one.find_claim(NodeId(node)))
        }
        return self.mounted != before

    def _uses(self, task: Task, volume: CsiVolume, claim: CsiClaim) -> bool:
        spec = self.store.spec_of(task)
        is_there = task.node_id == claim.node_id and TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
        return is_there and spec is not None and is_mounted_by(volume, spec, task)

    def _mount(self, volume: CsiVolume, claim: CsiClaim) -> None:
        able = [one for node in self.store.nodes() for one in node.description.drivers if one.attaches]
        if able:
            assert claim.node_name in self.attached[volume.handle], "it is mounted only where it is attached"
        others = {
            node for node, name in self.mounted if name == volume.id and node not in (*self.silent, claim.node_id)
        }
        assert volume.spec.scope is VolumeScope.MULTI or not others, f"{volume.id} is mounted on {others}, too"
        self.mounted.add((claim.node_id, volume.id))


def database(
    name: str = "db",
    source: str = "data",
    *,
    mode: ServiceMode | None = None,
    image: str = "1",
    read_only: bool = False,
) -> ServiceSpec:
    mounts = (Mount("/data", source, MountType.CLUSTER, read_only),)
    mode = mode or Replicated(1)
    return ServiceSpec(
        name,
        TaskSpec(ContainerSpec(image, mounts=mounts), restart=FAST),
        mode,
        at_most_one=isinstance(mode, Replicated) and mode.replicas == 1,
    )


__all__ = ["CountingIds", "World", "database"]
