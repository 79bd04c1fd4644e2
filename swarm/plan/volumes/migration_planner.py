"""The planner `moves`: takes each step of a volume's move that needs no copying, and begins moves from drained nodes."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import frozen

from swarm.model.changes import Group, Kind, Update
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant
from swarm.model.objects import Node, Task, Volume
from swarm.model.states import Availability, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
from swarm.plan.volumes.migration import find_drain_moves, find_moving_together, plan_step, start_move

DRAINED = "*"
"""The key for all drained nodes. No volume has this name."""


@frozen
class Moving:
    """The planner's memory."""

    names: frozenset[str] = frozenset()
    """The volumes that move."""
    has_drained: bool = False
    """Whether a node is drained."""
    aside: frozenset[str] = frozenset()


class MovesPlanner:
    """The planner `moves`. Its keys are names of volumes, and `DRAINED`."""

    name = "moves"
    slice_keys = 50

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Moving, Iterable[str]]:
        """Start with all moves, and all drained nodes."""
        names = frozenset([volume.name for volume in view.volumes.all() if volume.move is not None])
        return Moving(names, aside=frozenset(aside)), (*sorted(names), DRAINED)

    def dirty(self, event: Event, memory: Moving) -> Iterable[str]:
        before, after = event.before, event.after
        if event.kind is Kind.TASK:
            if not (memory.names or memory.has_drained) or not isinstance(after, Task):
                return ()
            if isinstance(before, Task) and before.status.state is after.status.state:
                return ()
            # One that runs may have to leave with its data, and one that has ended makes room for others.
            matters = memory.has_drained and after.status.state >= TaskState.RUNNING
            return (*memory.names, *((DRAINED,) if matters else ()))
        if event.kind is Kind.VOLUME:
            moves = isinstance(after, Volume) and after.move is not None
            has_ended = not moves and isinstance(before, Volume) and before.move is not None  # others may wait for it
            return (
                event.object.id,
                *(memory.names if has_ended else ()),
                *((DRAINED,) if memory.has_drained and not moves else ()),
            )
        if event.kind is Kind.SERVICE and memory.has_drained:  # it may have begun to use a volume, or fit elsewhere now
            return (DRAINED,)
        if event.kind is Kind.NODE and event.alters(Node, _counted):
            return (*memory.names, DRAINED)
        return ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Moving, now: Instant, ids: Ids) -> Plan[Moving]:
        """The next step of each of these moves, each in its own group, and new moves from drained nodes."""
        groups: list[Group] = []
        wake: dict[str, Instant] = {}
        names, has_drained, seen = set(memory.names), memory.has_drained, set[str]()
        for key in keys:
            volume = view.volumes.named(key)
            if volume is None or volume.move is None or key in memory.aside:
                names.discard(key)
                continue
            names.add(key)
            if key in seen:
                continue
            with about(key):
                seen.update(one.name for one in find_moving_together(view, volume))
                step = plan_step(view, volume, now)
            groups += filter(None, [step.changes])
            if step.wake_at is not None:
                wake[key] = step.wake_at
        if DRAINED in keys:
            has_drained = any(node.spec.availability is Availability.DRAIN for node in view.nodes())
            for move in find_drain_moves(view, memory.aside) if has_drained else ():
                if now < move.not_before:
                    wake[DRAINED] = min(move.not_before, wake.get(DRAINED, move.not_before))
                else:
                    started = [start_move(view, one, move.target, now, ids, is_drain=True) for one in move.volumes]
                    groups.append(tuple(map(Update, started)))
        return Plan(Moving(frozenset(names), has_drained, memory.aside), tuple(groups), wake)


def _counted(node: Node) -> object:
    return node.status.state, node.spec, node.description.executors, node.volume_report
