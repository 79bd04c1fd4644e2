"""Provides a test world whose nodes keep markers, report them, and request admission. File contents are not modeled,
because the simulator checks them.
"""

from __future__ import annotations

from functools import cached_property

from attrs import evolve

from swarm.actors.volumes.node_requests import build_promotion_request, build_requests_by_node
from swarm.model.changes import Update
from swarm.model.ids import NodeId
from swarm.model.states import NodeState, TaskState
from swarm.model.volumes.markers import DirectoryRole, VolumeDirectory, VolumeMarker
from swarm.plan.backups.first_scan import await_backup_scan
from swarm.plan.nodes.fencing import build_fence_transaction
from swarm.plan.requests.volumes import move_volume, set_replication_rule
from swarm.plan.volumes.admission import admit_task
from swarm.plan.volumes.directories import build_volume_transaction
from swarm.plan.volumes.failover import apply_failover_report, apply_quarantine_report
from swarm.plan.volumes.first_use import UnmarkedVolumes
from swarm.plan.volumes.migration import apply_copy_pass_report
from swarm.plan.volumes.migration_planner import MovesPlanner
from swarm.plan.volumes.readiness import find_volume_problem
from swarm.plan.volumes.reconcile import apply_directory_report
from swarm.plan.volumes.replication import apply_round_report
from swarm.plan.volumes.replication_planner import ReplicationPlanner
from swarm.plan.volumes.restore import mark_restored_volumes_unverified
from swarm.wire.messages.volumes import SetVolumeReplication
from tests.plan.volumes.world import World, database

PRIMARY, REPLICA, INCOMING, SUPERSEDED, UNMARKED, OPAQUE, UNREADABLE = DirectoryRole


class MarkerWorld(World):
    """A world whose nodes carry out volume requests immediately, except for the kinds listed in `held`."""

    def __init__(self, nodes="w1 w2 w3"):
        self.disks = {}
        """The directories of each node, keyed by volume and location."""
        self.held = set()
        """The names of the `VolumeRequests` fields whose requests the nodes do not carry out."""
        self.waits = {}
        """The most recent wait reason of each task."""
        super().__init__(nodes, MovesPlanner(), ReplicationPlanner())
        self.run()

    @cached_property
    def unmarked(self):
        return UnmarkedVolumes(0.0)

    def add_node(self, name, state=NodeState.READY, *, hostname="", **options):
        super().add_node(name, state, **options)
        node = self.store.node(name)
        description = evolve(node.description, hostname=hostname or name, images_port=4243)
        self.commit(Update(evolve(node, description=description, status=evolve(node.status, address="10.0.0.1"))))
        self.disks.setdefault(name, {})

    def volume(self, name="data"):
        return self.store.volumes.get_by_name(name)

    def problem(self, name="data"):
        problem = find_volume_problem(self.store, self.volume(name))
        return "" if problem is None else problem.text

    def marker(self, node, location="", name="data"):
        directory = self.disks[node].get((name, location))
        return None if directory is None else directory.marker

    def put(self, node, marker, name="data", **fields):
        directory = VolumeDirectory(name, marker, **fields)
        self.disks[node][name, directory.location] = directory

    def apply(self, group):
        if group:
            self.commit(*group)

    def start_on(self, node, spec=None):
        """Create a service whose first task starts on this node."""
        others = {one.id for one in self.store.nodes()} - {node}
        for id in others:
            self.set_node(id, state=NodeState.DISCONNECTED)
        self.create(spec or database())
        self.run()
        for id in others:
            self.set_node(id, state=NodeState.READY)
        self.run()

    def move(self, target, name="data"):
        self.apply(move_volume(self.store, name, target, self.now, self.ids))
        self.pass_time(10)

    def replicate(self, count=1, every_s=300.0, **rule):
        self.apply(set_replication_rule(self.store, SetVolumeReplication("data", count, every_s, **rule), self.now))
        self.pass_time(1)

    def fence(self, name):
        self.set_node(name, state=NodeState.DOWN)
        self.apply(build_fence_transaction(self.store, self.store.node(name), self.now))
        self.pass_time(60)

    def restart_task(self, name="db"):
        (task,) = self.running(name)
        self.report(task.id, TaskState.FAILED, exit_code=1)
        self.pass_time(30)

    def restore(self, backup):
        """Restore an earlier record of the volume, as `swarm restore` does."""
        self.commit(Update(evolve(backup, version=self.volume(backup.name).version)))
        self.apply(mark_restored_volumes_unverified(self.store))

    def agents(self):
        before = self.store.version
        for node in [node.id for node in self.store.nodes() if node.id not in self.silent]:
            self.send_report(node)
            if orders := build_requests_by_node(self.store).get(node):
                self._carry_out(node, orders)
        return super().agents() or self.store.version != before

    def send_report(self, node):
        self.unmarked.record_report(node, self.disks[node].values())
        self.apply(
            apply_directory_report(self.store, self.store.node(node), self.disks[node].values(), self.now, self.ids)
        )

    def _step(self, task):
        state = super()._step(task)
        if state not in (TaskState.READY, TaskState.RUNNING) or state is task.status.state:
            return state
        node, scan = self.store.node(task.node_id), self.disks[task.node_id].values()
        decision = admit_task(
            self.store,
            node,
            task,
            scan,
            self.now,
            self.ids,
            is_starting=state is TaskState.RUNNING,
            unmarked=self.unmarked,
            await_backup_scan=await_backup_scan,
        )
        self.apply(decision.changes)
        self.waits[task.id] = decision.wait_reason
        if decision.promotions and "promotions" not in self.held:
            for name, home in decision.promotions:
                self._promote(node.id, build_promotion_request(name, home))
            self.send_report(node.id)
        return None if decision.wait_reason or decision.promotions else state

    def _carry_out(self, node, orders):
        def due(kind):
            return () if kind in self.held else getattr(orders, kind)

        for order in due("promotions"):
            self._promote(node, order)
        for order in due("supersessions"):
            if (marker := self.marker(node, name=order.volume)).generation.token == order.token:
                self.put(node, VolumeMarker(SUPERSEDED, marker.generation, order.successor), order.volume)
        for order in due("deletions"):
            self.disks[node].pop((order.volume, order.location), None)
        for order in due("asides"):
            self._set_aside(node, order.volume, order.name)
            self.send_report(node)
            self.apply(apply_quarantine_report(self.store, order.volume, node, order.name))
        for order in [order for order in due("tasks") if order.source and order.step not in self.held]:
            if order.step == "last":
                self.put(node, VolumeMarker(INCOMING, order.generation, order.successor), order.volume)
                self.send_report(node)
            volume = self.volume(order.volume)
            self.apply(
                build_volume_transaction(volume, apply_copy_pass_report(volume, order.ticket, order.step, self.now))
            )
        for order in [order for order in due("copies") if order.source]:
            for name, generation in zip(order.volumes, order.generations, strict=True):
                self.put(node, VolumeMarker(REPLICA, generation, snapshot=order.ticket, snapshot_at=self.now), name)
            self.send_report(node)
            self.apply(apply_round_report(self.store, order.ticket, node, self.now, age_s=0, paused_s=0, error=""))
        for order in due("uses"):
            for name, successor in zip(order.volumes, order.successors, strict=True):
                replica = self.disks[node].pop((name, order.moment)).marker
                self.put(node, evolve(replica, role=INCOMING, successor=successor), name)
            self.send_report(node)
            self.apply(apply_failover_report(self.store, order.moment, NodeId(node), self.now))

    def _promote(self, node, order):
        if order.promotion.location or order.promotion.source == "empty":
            self._set_aside(node, order.volume, f"{order.volume}.lost-2026-12-26")
            self.disks[node].pop((order.volume, order.promotion.location), None)
        self.put(node, VolumeMarker(PRIMARY, order.generation), order.volume)

    def _set_aside(self, node, name, new_name):
        if (old := self.disks[node].pop((name, ""), None)) is not None:
            self.put(node, VolumeMarker(SUPERSEDED, old.marker.generation), name, set_aside_as=new_name)


def make_running_marker_world(**options):
    """Return a world whose service `db` runs on w1 with the volume `data`."""
    world = MarkerWorld(**options)
    world.start_on("w1")
    assert world.where() == ["w1"]
    return world
