"""Implements the `drivers` planner, which attaches CSI volumes to the nodes whose tasks need them, detaches them again,
and schedules the CSI calls.

The decisions are made in `steps.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from attrs import define, field

from swarm.model.changes import Advance, Delete, Kind, Transaction, Update
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Revision, Task, make_revision_key
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs.csi_volumes import VOLUME_GROUP_PREFIX, parse_volume_group
from swarm.model.states import Availability, CsiVolumePhase, TaskState
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.csi.group_assignment import assign_group_volumes
from swarm.plan.volumes.csi.node_affinity import describe_topologies
from swarm.plan.volumes.csi.steps import (
    advance_csi_volume,
    find_csi_consumers,
    find_next_retry_time,
    find_restart_holds,
    is_outside_topology,
)


@define
class CsiPlannerMemory:
    """The state that the CSI planner keeps between passes."""

    aside: frozenset[str] = frozenset()
    names: set[str] = field(factory=set)
    """The names of all CSI volumes."""
    of_revisions: dict[str, tuple[str, ...]] = field(factory=dict)
    """The CSI mount sources of each revision that has any, by the revision's store key."""


class CsiVolumesPlanner:
    """The `drivers` planner, for CSI volumes. Its keys are volume names and `group:NAME`."""

    name = "drivers"
    slice_keys = 50

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[CsiPlannerMemory, Iterable[str]]:
        """Return the initial memory, and the keys of all CSI volumes and volume groups."""
        volumes = view.volumes.of_drivers
        memory = CsiPlannerMemory(frozenset(quarantined_ids), {volume.id for volume in volumes.all()})
        for source in volumes.get_sources():
            for revision in volumes.get_consumers(source):
                memory.of_revisions[revision.id] = tuple(find_csi_mounts(revision.spec))
        return memory, (*sorted(memory.names), *filter(parse_volume_group, volumes.get_sources()))

    def dirty(self, event: Event, memory: CsiPlannerMemory) -> Iterable[str]:
        """Return the keys of the volumes that have changed, or whose tasks or nodes have changed."""
        before, after = event.before, event.after
        if event.kind is Kind.TASK:
            task = event.object
            if not memory.of_revisions or not isinstance(task, Task):
                return ()
            if isinstance(before, Task) and isinstance(after, Task) and not _has_relevant_change(before, after):
                return ()
            return memory.of_revisions.get(make_revision_key(task.service_id, task.revision), ())
        if event.kind is Kind.REVISION and isinstance(after, Revision) and (names := find_csi_mounts(after.spec)):
            memory.of_revisions[after.id] = tuple(names)
        elif event.kind is Kind.REVISION and after is None:
            return filter(
                parse_volume_group, memory.of_revisions.pop(event.object.id, ())
            )  # its volumes may be free now
        elif event.kind is Kind.DRIVER_VOLUME and isinstance(event.object, CsiVolume):
            (memory.names.discard if after is None else memory.names.add)(event.object.id)
            group = event.object.spec.group
            return (event.object.id, VOLUME_GROUP_PREFIX + group) if group else (event.object.id,)
        elif event.kind is Kind.NODE and memory.names and event.alters(Node, _get_watched_node_fields):
            sources = [source for sources in memory.of_revisions.values() for source in sources]
            return (*sorted(memory.names), *dict.fromkeys(filter(parse_volume_group, sources)))
        return ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: CsiPlannerMemory, now: Instant, ids: IdGenerator
    ) -> Plan[CsiPlannerMemory]:
        """Plan the next step of each of these volumes, each in its own transaction."""
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        names = dict.fromkeys(keys)
        for key in filter(parse_volume_group, keys):
            with working_on(key):
                changed = [] if key in memory.aside else assign_group_volumes(view, parse_volume_group(key))
            groups += [(Update(volume),) for volume in changed]
            names.update(
                dict.fromkeys([volume.id for volume in view.volumes.of_drivers.list_group(parse_volume_group(key))])
            )
            for assigned in changed:  # the view does not show the new owner yet, so plan the volume in the next pass
                del names[assigned.id]
        for key in names:
            volume = view.volumes.of_drivers.get_by_name(key)
            if volume is None or key in memory.aside:
                continue
            with working_on(key):
                after = advance_csi_volume(view, volume, now, ids)
                if after is None:
                    groups.append((Delete(Kind.DRIVER_VOLUME, key, volume.version),))
                    continue
                if after != volume:
                    groups.append((Update(after),))
                used = find_csi_consumers(view, key)
                deadlines = [find_next_retry_time(after, used), *find_restart_holds(view, after, used, now).values()]
                # An overdue call needs no timer: it is waiting for a node that can make it.
                if due := [deadline for deadline in deadlines if deadline is not None and deadline > now]:
                    wake[key] = min(due)
                groups += [
                    (Advance(task.id, desired=TaskState.SHUTDOWN, reason=TaskReason(ReasonCode.CONSTRAINT, text)),)
                    for task, text in _find_tasks_to_stop(view, after, used)
                ]
        return Plan(memory, tuple(groups), wake=wake)


def _has_relevant_change(before: Task, after: Task) -> bool:
    """Return whether a task's change can affect the claims on its volumes, including a hold for a restart."""
    if before.status.state is not after.status.state:
        return True
    return not after.is_on_node and (
        before.is_live != after.is_live or bool(before.status.error) != bool(after.status.error)
    )


def _find_tasks_to_stop(
    view: StoreView, volume: CsiVolume, consumers: dict[NodeId, list[Task]]
) -> Iterator[tuple[Task, str]]:
    """Yield the tasks that must give up the volume, each with the reason."""
    for task in _list_live_tasks(consumers):
        if volume.spec.availability is Availability.DRAIN:
            yield task, f"volume {volume.id} is drained"
        # The task was placed before the volume's topology was known. A task that has the volume mounted is left alone,
        # since a new version of a plugin may report different topology keys.
        elif (
            volume.step is CsiVolumePhase.READY
            and task.status.state < TaskState.READY
            and is_outside_topology(volume, view.node(task.node_id))
        ):
            yield task, describe_topologies(volume)


def _list_live_tasks(consumers: dict[NodeId, list[Task]]) -> list[Task]:
    return [
        task
        for tasks in consumers.values()
        for task in tasks
        if TaskState.ASSIGNED <= task.desired <= TaskState.COMPLETE
    ]


def _get_watched_node_fields(node: Node) -> object:
    return node.status.state, node.fenced_at, node.description.drivers
