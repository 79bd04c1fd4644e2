"""Provides a test world whose nodes keep volume replicas, and which tracks the contents of every replica."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import evolve, frozen

from swarm.actors.volumes.node_requests import build_requests_by_node
from swarm.model.changes import Create, Update
from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Task, Volume
from swarm.model.states import NodeState, TaskState
from swarm.model.volumes.replicas import ReplicationPolicy
from swarm.plan.nodes.fencing import build_fence_transaction
from swarm.plan.volumes.failover import apply_failover_report, apply_quarantine_report
from swarm.plan.volumes.replication import apply_round_report
from swarm.plan.volumes.replication_planner import ReplicationPlanner
from tests.plan.volumes.migration_world import MovingWorld
from tests.plan.volumes.world import database


@frozen
class UnreportedReplica:
    """A replica that its node has created but not yet reported."""

    ticket: str
    target: NodeId
    at: Instant


class ReplicationWorld(MovingWorld):
    """A world whose nodes replicate volumes on request."""

    def __init__(self, nodes: str) -> None:
        self.kept: dict[tuple[str, str, str], frozenset[str]] = {}
        """The contents of the replicas, keyed by node, volume and snapshot."""
        self.made: list[UnreportedReplica] = []
        self.used: list[tuple[str, NodeId]] = []
        """The snapshot and node of each failover that has been carried out but not yet reported."""
        self.aside: list[tuple[str, NodeId, str]] = []
        """The volume, node and new name of each directory that has been set aside but not yet reported."""
        self.off: set[str] = set()
        """The nodes that are powered off. Other nodes may be partitioned and still running."""
        super().__init__(nodes, ReplicationPlanner())
        self.checks.append(ReplicationWorld._alone)

    def rule(self, *names: str, count: int = 1, every_s: float = 300, **more: object) -> None:
        """Set the replication rule of the volumes, as an operator would."""
        for name in names or ("data",):
            volume = self.store.volumes.get_by_name(name)
            found = volume or Volume(name, created_at=self.now)
            wanted = evolve(found, copies=evolve(found.copies, rule=ReplicationPolicy(count, every_s, **more)))  # type: ignore[arg-type]
            self.commit(Update(wanted) if volume else Create(wanted))

    def volume(self, name: str = "data") -> Volume:
        found = self.store.volumes.get_by_name(name)
        assert found is not None
        return found

    def keep(self) -> bool:
        """Create the requested replica on each target. Return True if any replication round is in progress."""
        rounds = {it.copies.round.ticket: it.copies.round for it in self.store.volumes.all() if it.copies.round}
        for round in rounds.values():
            if {round.source, round.target} & self.silent or round.ticket in [it.ticket for it in self.made]:
                continue
            for volume in self.store.volumes.all():
                if volume.copies.round is not None and volume.copies.round.ticket == round.ticket:
                    data = self.disks.get((round.source, volume.name), frozenset())
                    self.kept[round.target, volume.name, round.ticket] = data
            self.made.append(UnreportedReplica(round.ticket, round.target, self.now))
        return bool(rounds)

    def tell_copies(self, keep: bool = False, error: str = "") -> None:
        """Report the created replicas. With `keep`, they are reported again on the next call."""
        for one in self.made:
            age_s = self.now - one.at
            self.commit_all(
                apply_round_report(self.store, one.ticket, one.target, self.now, age_s=age_s, paused_s=0.1, error=error)
            )
        if not keep:
            self.made.clear()

    # --- node loss ---
    def lose(self, name: str) -> None:
        """Power off the node and mark it DOWN."""
        self.set_node(name, state=NodeState.DOWN)
        self.off.add(name)

    def set_node(self, name: str, **changes: Any) -> None:
        """Update the node. A node that becomes READY is no longer considered powered off."""
        if changes.get("state") is NodeState.READY:
            self.off.discard(name)
        super().set_node(name, **changes)

    def _alone(self, event: Event) -> None:
        """Record a problem if two nodes run the service at the same time."""
        task = event.after
        if isinstance(task, Task) and task.status.state is TaskState.RUNNING:
            for other in self.store.tasks_of_service(task.service_id):
                is_running = other.status.state is TaskState.RUNNING and other.node_id not in self.off
                if is_running and other.node_id != task.node_id:
                    self.problems.append(f"{task.id} runs on {task.node_id}, and {other.id} on {other.node_id}")

    def fence(self, name: str) -> None:
        """Fence the node, as an operator does to confirm that it is powered off."""
        node = self.store.node(NodeId(name))
        assert node is not None
        self.commit(*build_fence_transaction(self.store, node, self.now))

    def end_leases(self) -> None:
        """Expire the leases of at-most-one tasks on lost nodes, so that those tasks are known to have stopped."""
        for node in list(self.store.nodes()):
            for task in list(self.store.tasks_of_node(node.id)) if node.status.state is NodeState.DOWN else ():
                spec = self.store.spec_of(task)
                if spec is not None and spec.at_most_one and not task.status.state.is_terminal:
                    self.report(task.id, TaskState.ORPHANED, error="its node is silent")

    def recover(self) -> bool:
        """Carry out the requests to promote replicas and to set lost data aside. Return True if there were any."""
        found = False
        for id, tasks in build_requests_by_node(self.store).items():
            if id in self.silent:
                continue
            for use in tasks.uses:
                for name in use.volumes:
                    self.disks[id, name] = self.kept[id, name, use.moment]
                self.used.append((use.moment, id))
                found = True
            for one in tasks.asides:
                self.disks[id, one.name] = self.disks.pop((id, one.volume), frozenset())
                self.aside.append((one.volume, id, one.name))
                found = True
        return found

    def tell_recovery(self, keep: bool = False) -> None:
        """Report promoted replicas and directories that were set aside. With `keep`, they are reported again on the
        next call.
        """
        for moment, id in self.used:
            group = apply_failover_report(self.store, moment, id, self.now)
            self.commit_all(group)
            for change in group:
                assert isinstance(change, Update) and isinstance(change.object, Volume)
                self.written[change.object.name] = self.disks[id, change.object.name]
        for volume, id, name in self.aside:
            self.commit_all(apply_quarantine_report(self.store, volume, id, name))
        if not keep:
            self.used.clear()
            self.aside.clear()

    def go_on(self, seconds: float = 20) -> None:
        """Advance the time while the nodes carry out and report all recovery requests."""
        for _ in range(4):
            self.pass_time(seconds / 4)
            self.recover()
            self.tell_recovery()

    def commit_all(self, group: Sequence[object]) -> None:
        if group:
            self.commit(*group)  # type: ignore[arg-type]

    def copies(self, name: str = "data") -> list[tuple[str, float]]:
        """Return the hostname and the age of each replica."""
        return [(copy.hostname, self.now - copy.at) for copy in self.volume(name).copies.kept]


def make_replicating_world(nodes: str = "w1 w2", **rule: object) -> tuple[ReplicationWorld, str, str]:
    """Return a world with a running, replicated database, the database's node, and the other node."""
    world = ReplicationWorld(nodes)
    world.create(database())
    world.run()
    (home,) = world.where()
    world.rule(**rule)  # type: ignore[arg-type]
    world.pass_time(1)
    return world, home, "w2" if home == "w1" else "w1"
