"""The `copies` planner: starts replication rounds when they are due, cancels rounds that cannot complete, and fails
lost volumes over to a replica.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm.classes import frozen
from swarm.model.changes import Kind, Transaction
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant
from swarm.model.objects import Node, Task, Volume
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.failover import find_lost_primary, plan_failover
from swarm.plan.volumes.replication import ReplicationStep, plan_replication
from swarm.plan.volumes.usage import find_used_group


@frozen
class ReplicationMemory:
    """The state that the `copies` planner keeps between passes."""

    names: frozenset[str] = frozenset()
    """The names of the replicated volumes."""
    lost: frozenset[str] = frozenset()
    """The names of the replicated volumes whose primary node is lost."""
    aside: frozenset[str] = frozenset()


class ReplicationPlanner:
    """The `copies` planner, which drives replication and failover. Its keys are volume names."""

    name = "copies"
    slice_keys = 50

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[ReplicationMemory, Iterable[str]]:
        """Return the initial state and keys: all replicated volumes."""
        names = frozenset([volume.name for volume in view.volumes.all() if _is_replicated(volume)]) - {*quarantined_ids}
        return ReplicationMemory(names, aside=frozenset(quarantined_ids)), sorted(names)

    def dirty(self, event: Event, memory: ReplicationMemory) -> Iterable[str]:
        if event.kind is Kind.VOLUME:
            is_copied = event.object.id in memory.names or (
                isinstance(event.after, Volume) and _is_replicated(event.after)
            )
            return (event.object.id,) if is_copied else ()
        if event.kind in (Kind.SERVICE, Kind.DATA_MOUNT):  # the user may have given up data that the copies lack
            return sorted(memory.lost)
        if event.kind is Kind.TASK:  # a failover may be waiting for a task to become pending or to finish
            return sorted(memory.lost) if isinstance(event.after, Task) and _is_pending_or_finished(event.after) else ()
        return (
            sorted(memory.names)
            if event.kind is Kind.NODE and memory.names and event.alters(Node, _get_watched_node_fields)
            else ()
        )

    def plan(
        self, view: StoreView, keys: Collection[str], memory: ReplicationMemory, now: Instant, ids: IdGenerator
    ) -> Plan[ReplicationMemory]:
        """Plan the next replication or failover step for each of these volumes, together with its colocated volumes."""
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        names, lost, seen = set(memory.names), set(memory.lost), set[str]()
        for key in keys:
            volume = view.volumes.get_by_name(key)
            if volume is None or not _is_replicated(volume):
                names.discard(key)
                lost.discard(key)
                continue
            names.add(key)
            (lost.discard if find_lost_primary(view, volume) is None else lost.add)(key)
            if key in seen or key in memory.aside:
                continue
            with working_on(key):
                group = find_used_group(view, volume)
                seen.update(member.name for member in group)
                recovery = plan_failover(view, group, now, ids)
                step = ReplicationStep(recovery) if recovery else plan_replication(view, group, ids.new(), now)
            groups += filter(None, [step.changes])
            if step.at is not None:
                wake[key] = step.at
        return Plan(ReplicationMemory(frozenset(names), frozenset(lost), memory.aside), tuple(groups), wake)


def _is_replicated(volume: Volume) -> bool:
    copies = volume.copies
    return not volume.is_unlisted and bool(copies.rule.count or copies.kept or copies.round or copies.recovery)


def _is_pending_or_finished(task: Task) -> bool:
    return task.status.state <= TaskState.PENDING or task.status.state.is_terminal


def _get_watched_node_fields(node: Node) -> object:
    return node.status.state, node.fenced_at, node.spec, node.description.executors, node.volume_report
