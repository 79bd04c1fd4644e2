"""Provides a test world whose nodes transfer volumes, and which tracks the data written on each node."""

from __future__ import annotations

from typing import Any

from attrs import frozen

from swarm.model.changes import Kind, Update
from swarm.model.events import Event
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.states import TaskState, VolumeMovePhase
from swarm.plan.base import Planner
from swarm.plan.volumes.migration import apply_copy_pass_report, start_move
from swarm.plan.volumes.migration_planner import MovesPlanner
from tests.plan import world as base
from tests.plan.volumes.world import World


@frozen
class UnreportedPass:
    """A copy pass that a target node has finished but not yet reported."""

    volume: str
    ticket: str
    step: VolumeMovePhase
    target: NodeId
    data: frozenset[str]


class MovingWorld(World):
    """A world in which every task writes its ID to its volumes when it starts."""

    def __init__(self, nodes: str, *more: Planner[Any]) -> None:
        self.disks: dict[tuple[str, str], frozenset[str]] = {}
        """The data on disk, keyed by node and volume."""
        self.written: dict[str, frozenset[str]] = {}
        self.passes: list[UnreportedPass] = []
        self.problems: list[str] = []
        super().__init__(nodes, MovesPlanner(), *more)
        self.checks.append(MovingWorld._written)

    def move(self, name: str, target: str) -> None:
        """Start a volume move, as an operator would."""
        volume = self.store.volumes.get_by_name(name)
        assert volume is not None
        self.commit(Update(start_move(self.store, volume, NodeId(target), self.now, self.ids)))

    def copy(self) -> bool:
        """Run the pending copy pass on each target, and return True if any ran.

        The last pass does not run while a task on the source node can still write.
        """
        found = False
        for volume in list(self.store.volumes.all()):
            move = volume.move
            if (
                move is None
                or move.step not in (VolumeMovePhase.COPYING, VolumeMovePhase.LAST)
                or move.is_whole
                or {move.source, move.target} & self.silent
            ):
                continue
            data = self.disks.get((move.source, volume.name), frozenset())
            is_used = any(task.status.state is TaskState.RUNNING for task in self.store.tasks_of_node(move.source))
            if move.step is VolumeMovePhase.LAST and is_used:
                continue
            self.disks[move.target, volume.name] = data
            self.passes.append(UnreportedPass(volume.name, move.ticket, move.step, move.target, data))
            found = True
        return found

    def tell(self, keep: bool = False) -> None:
        """Report the finished passes in order. With `keep`, they are reported again on the next call."""
        for one in self.passes:
            volume = self.store.volumes.get_by_name(one.volume)
            if (
                volume is not None
                and (after := apply_copy_pass_report(volume, one.ticket, one.step, self.now)) != volume
            ):
                self.commit(Update(after))
        if not keep:
            self.passes.clear()

    def finish(self, rounds: int = 12) -> None:
        """Run all moves to completion."""
        for _ in range(rounds):
            self.pass_time(20)
            self.copy()
            self.tell()

    def _written(self, event: Event) -> None:
        task = event.after
        if event.kind is not Kind.TASK or not isinstance(task, Task) or task.status.state is not TaskState.RUNNING:
            return
        if isinstance(event.before, Task) and event.before.status.state is TaskState.RUNNING:
            return
        spec = self.store.spec_of(task)
        assert spec is not None
        for mount in spec.task.runtime.mounts:  # type: ignore[union-attr]
            place, name = (task.node_id, mount.source), mount.source
            here = self.disks.get(place, frozenset())
            if here != self.written.get(name, frozenset()):
                self.problems.append(f"{task.id} starts on {task.node_id} without all of {name}")
            self.disks[place] = self.written[name] = here | {task.id}


__all__ = ["MovingWorld", "base"]
