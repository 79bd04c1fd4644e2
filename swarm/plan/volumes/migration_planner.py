"""Implements the `moves` planner, which advances volume moves through the steps that need no copying, and starts moving
volumes off drained nodes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm.classes import frozen
from swarm.model.changes import Kind, Transaction, Update
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant
from swarm.model.objects import Node, Task, Volume
from swarm.model.states import Availability, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.migration import find_drain_moves, find_volumes_moving_together, plan_move_step, start_move

DRAINED_NODES_KEY = "*"
"""The planner key that stands for all drained nodes. It is not a valid volume name."""


@frozen
class VolumeMovesMemory:
    """The state that the `moves` planner keeps between passes."""

    names: frozenset[str] = frozenset()
    """The names of the volumes that are being moved."""
    has_drained: bool = False
    """Whether any node is drained."""
    aside: frozenset[str] = frozenset()


class MovesPlanner:
    """The `moves` planner. Its keys are volume names and `DRAINED_NODES_KEY`."""

    name = "moves"
    slice_keys = 50

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[VolumeMovesMemory, Iterable[str]]:
        """Return the initial memory and the keys to plan: the names of all volumes that are being moved, and the key
        for drained nodes.
        """
        names = frozenset([volume.name for volume in view.volumes.all() if volume.move is not None])
        return VolumeMovesMemory(names, aside=frozenset(quarantined_ids)), (*sorted(names), DRAINED_NODES_KEY)

    def dirty(self, event: Event, memory: VolumeMovesMemory) -> Iterable[str]:
        before, after = event.before, event.after
        if event.kind is Kind.TASK:
            if not (memory.names or memory.has_drained) or not isinstance(after, Task):
                return ()
            if isinstance(before, Task) and before.status.state is after.status.state:
                return ()
            # A running task may have to leave with its data, and a finished task frees capacity for others.
            matters = memory.has_drained and after.status.state >= TaskState.RUNNING
            return (*sorted(memory.names), *((DRAINED_NODES_KEY,) if matters else ()))
        if event.kind is Kind.VOLUME:
            moves = isinstance(after, Volume) and after.move is not None
            # other moves may be waiting for this one
            has_ended = not moves and isinstance(before, Volume) and before.move is not None
            return (
                event.object.id,
                *(sorted(memory.names) if has_ended else ()),
                *((DRAINED_NODES_KEY,) if memory.has_drained and not moves else ()),
            )
        # the service may have started to use a volume, or may fit on another node now
        if event.kind in (Kind.SERVICE, Kind.DATA_MOUNT) and memory.has_drained:
            return (DRAINED_NODES_KEY,)
        if event.kind is Kind.NODE and event.alters(Node, _get_watched_node_fields):
            return (*sorted(memory.names), DRAINED_NODES_KEY)
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: VolumeMovesMemory, now: Instant, ids: IdGenerator
    ) -> Plan[VolumeMovesMemory]:
        """Plan the next step of each of these moves, each in its own transaction, and start new moves off drained nodes."""
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        names, has_drained, seen = set(memory.names), memory.has_drained, set[str]()
        for key in keys:
            volume = view.volumes.get_by_name(key)
            if volume is None or volume.move is None or key in memory.aside:
                names.discard(key)
                continue
            names.add(key)
            if key in seen:
                continue
            with working_on(key):
                seen.update(member.name for member in find_volumes_moving_together(view, volume))
                step = plan_move_step(view, volume, now)
            groups += filter(None, [step.changes])
            if step.wake_at is not None:
                wake[key] = step.wake_at
        if DRAINED_NODES_KEY in keys:
            has_drained = any(node.spec.availability is Availability.DRAIN for node in view.nodes())
            for move in find_drain_moves(view, memory.aside) if has_drained else ():
                if now < move.not_before:
                    wake[DRAINED_NODES_KEY] = min(move.not_before, wake.get(DRAINED_NODES_KEY, move.not_before))
                else:
                    started = [
                        start_move(view, member, move.target, now, ids, is_drain=True) for member in move.volumes
                    ]
                    groups.append(tuple(map(Update, started)))
        return Plan(VolumeMovesMemory(frozenset(names), has_drained, memory.aside), tuple(groups), wake)


def _get_watched_node_fields(node: Node) -> object:
    return node.status.state, node.spec, node.description.executors, node.description.stalled, node.volume_report
