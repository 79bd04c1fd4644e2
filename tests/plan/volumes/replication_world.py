"""A world whose nodes keep copies of volumes, and which knows what every copy has."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import evolve, frozen

from swarm.actors.volumes.node_requests import tasks_by_node
from swarm.model.changes import Create, Update
from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Task, Volume
from swarm.model.states import NodeState, TaskState
from swarm.model.volumes.replicas import CopyRule
from swarm.plan.nodes.fencing import fence
from swarm.plan.volumes.failover import apply_failover_report, set_aside
from swarm.plan.volumes.replication import apply_round_report
from swarm.plan.volumes.replication_planner import CopiesPlanner
from tests.plan.volumes.migration_world import MovingWorld
from tests.plan.volumes.world import database


@frozen
class Made:
    """A copy that its node has not told yet."""

    ticket: str
    target: NodeId
    at: Instant


class CopyingWorld(MovingWorld):
    """Nodes copy volumes when they are told to."""

    def __init__(self, nodes: str) -> None:
        self.kept: dict[tuple[str, str, str], frozenset[str]] = {}
        """By node, volume and moment."""
        self.made: list[Made] = []
        self.used: list[tuple[str, NodeId]] = []
        """Copies in the place of their volumes that their nodes have not told yet: their moments."""
        self.aside: list[tuple[str, NodeId, str]] = []
        """The same for data that were set aside: volume, node and new name."""
        self.off: set[str] = set()
        """Machines without power. Others may be cut off, and run on."""
        super().__init__(nodes, CopiesPlanner())
        self.checks.append(CopyingWorld._alone)

    def rule(self, *names: str, count: int = 1, every_s: float = 300, **more: object) -> None:
        """As an operator asks for it."""
        for name in names or ("data",):
            volume = self.store.volumes.named(name)
            found = volume or Volume(name, created_at=self.now)
            wanted = evolve(found, copies=evolve(found.copies, rule=CopyRule(count, every_s, **more)))  # type: ignore[arg-type]
            self.commit(Update(wanted) if volume else Create(wanted))

    def volume(self, name: str = "data") -> Volume:
        found = self.store.volumes.named(name)
        assert found is not None
        return found

    def keep(self) -> bool:
        """Each target makes the copy that it is to make; True if one did."""
        rounds = {it.copies.round.ticket: it.copies.round for it in self.store.volumes.all() if it.copies.round}
        for round in rounds.values():
            if {round.source, round.target} & self.silent or round.ticket in [it.ticket for it in self.made]:
                continue
            for volume in self.store.volumes.all():
                if volume.copies.round is not None and volume.copies.round.ticket == round.ticket:
                    data = self.disks.get((round.source, volume.name), frozenset())
                    self.kept[round.target, volume.name, round.ticket] = data
            self.made.append(Made(round.ticket, round.target, self.now))
        return bool(rounds)

    def tell_copies(self, keep: bool = False, error: str = "") -> None:
        """The copies are told, and perhaps again later."""
        for one in self.made:
            age_s = self.now - one.at
            self.commit_all(
                apply_round_report(self.store, one.ticket, one.target, self.now, age_s=age_s, paused_s=0.1, error=error)
            )
        if not keep:
            self.made.clear()

    # --- losses ----------------------------------------------------------------------------------------------------
    def lose(self, name: str) -> None:
        """The machine is off, and its node is found to be lost."""
        self.set_node(name, state=NodeState.DOWN)
        self.off.add(name)

    def set_node(self, name: str, **changes: Any) -> None:
        """As before. A node that is heard from has power."""
        if changes.get("state") is NodeState.READY:
            self.off.discard(name)
        super().set_node(name, **changes)

    def _alone(self, event: Event) -> None:
        """No two nodes run the service."""
        task = event.after
        if isinstance(task, Task) and task.status.state is TaskState.RUNNING:
            for other in self.store.tasks_of_service(task.service_id):
                is_running = other.status.state is TaskState.RUNNING and other.node_id not in self.off
                if is_running and other.node_id != task.node_id:
                    self.problems.append(f"{task.id} runs on {task.node_id}, and {other.id} on {other.node_id}")

    def fence(self, name: str) -> None:
        """An operator says that the machine is off."""
        node = self.store.node(NodeId(name))
        assert node is not None
        self.commit(*fence(self.store, node, self.now))

    def end_leases(self) -> None:
        """Tasks that must never run twice have surely ended on lost nodes."""
        for node in list(self.store.nodes()):
            for task in list(self.store.tasks_of_node(node.id)) if node.status.state is NodeState.DOWN else ():
                spec = self.store.spec_of(task)
                if spec is not None and spec.at_most_one and not task.status.state.is_terminal:
                    self.report(task.id, TaskState.ORPHANED, error="its node is silent")

    def recover(self) -> bool:
        """Nodes put copies in place, and set lost data aside, as they are told; True if one did."""
        found = False
        for id, tasks in tasks_by_node(self.store).items():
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
        """The managers hear of both, and perhaps again later."""
        for moment, id in self.used:
            group = apply_failover_report(self.store, moment, id, self.now)
            self.commit_all(group)
            for change in group:
                assert isinstance(change, Update) and isinstance(change.object, Volume)
                self.written[change.object.name] = self.disks[id, change.object.name]
        for volume, id, name in self.aside:
            self.commit_all(set_aside(self.store, volume, id, name))
        if not keep:
            self.used.clear()
            self.aside.clear()

    def go_on(self, seconds: float = 20) -> None:
        """Everybody does what is to be done, and tells it."""
        for _ in range(4):
            self.pass_time(seconds / 4)
            self.recover()
            self.tell_recovery()

    def commit_all(self, group: Sequence[object]) -> None:
        if group:
            self.commit(*group)  # type: ignore[arg-type]

    def copies(self, name: str = "data") -> list[tuple[str, float]]:
        """The nodes with copies, and their ages."""
        return [(copy.hostname, self.now - copy.at) for copy in self.volume(name).copies.kept]


def copying(nodes: str = "w1 w2", **rule: object) -> tuple[CopyingWorld, str, str]:
    """A world whose database runs and is copied, its node, and the other one."""
    world = CopyingWorld(nodes)
    world.create(database())
    world.run()
    (home,) = world.where()
    world.rule(**rule)  # type: ignore[arg-type]
    world.pass_time(1)
    return world, home, "w2" if home == "w1" else "w1"
