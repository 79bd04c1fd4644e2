"""The planner `copies`: begins each copy of a volume when it is due, ends those that cannot be completed, and has a copy take the
place of a lost volume."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import frozen

from swarm.model.changes import Group, Kind
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant
from swarm.model.objects import Node, Task, Volume
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
from swarm.plan.volumes.colocation import group_of
from swarm.plan.volumes.failover import lost_home, next_recovery
from swarm.plan.volumes.replication import Next, next_copy


@frozen
class Copying:
    """The planner's memory."""

    names: frozenset[str] = frozenset()
    """The volumes that are copied."""
    lost: frozenset[str] = frozenset()
    """Those whose node is lost."""
    aside: frozenset[str] = frozenset()


class CopiesPlanner:
    """The planner `copies`. Its keys are names of volumes."""

    name = "copies"
    slice_keys = 50

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[Copying, Iterable[str]]:
        """Start with all volumes that are copied."""
        names = frozenset([volume.name for volume in view.volumes.all() if _is_copied(volume)]) - {*aside}
        return Copying(names, aside=frozenset(aside)), sorted(names)

    def dirty(self, event: Event, memory: Copying) -> Iterable[str]:
        if event.kind is Kind.VOLUME:
            is_copied = event.object.id in memory.names or (isinstance(event.after, Volume) and _is_copied(event.after))
            return (event.object.id,) if is_copied else ()
        if event.kind is Kind.TASK:  # one that waits, or has ended with its node
            return memory.lost if isinstance(event.after, Task) and _settles(event.after) else ()
        return memory.names if event.kind is Kind.NODE and memory.names and event.alters(Node, _counted) else ()

    def plan(self, view: StoreView, keys: Collection[str], memory: Copying, now: Instant, ids: Ids) -> Plan[Copying]:
        """The next step for each of these volumes, together with those that are copied with it."""
        groups: list[Group] = []
        wake: dict[str, Instant] = {}
        names, lost, seen = set(memory.names), set(memory.lost), set[str]()
        for key in keys:
            volume = view.volumes.named(key)
            if volume is None or not _is_copied(volume):
                names.discard(key)
                lost.discard(key)
                continue
            names.add(key)
            (lost.discard if lost_home(view, volume) is None else lost.add)(key)
            if key in seen or key in memory.aside:
                continue
            with about(key):
                group = group_of(view, volume)
                seen.update(it.name for it in group)
                recovery = next_recovery(view, group, now, ids)
                found = Next(recovery) if recovery else next_copy(view, group, ids.new(), now)
            groups += filter(None, [found.changes])
            if found.at is not None:
                wake[key] = found.at
        return Plan(Copying(frozenset(names), frozenset(lost), memory.aside), tuple(groups), wake)


def _is_copied(volume: Volume) -> bool:
    copies = volume.copies
    return not volume.is_unlisted and bool(copies.rule.count or copies.kept or copies.round or copies.recovery)


def _settles(task: Task) -> bool:
    return task.status.state <= TaskState.PENDING or task.status.state.is_terminal


def _counted(node: Node) -> object:
    return node.status.state, node.fenced_at, node.spec, node.description.executors, node.volume_report
