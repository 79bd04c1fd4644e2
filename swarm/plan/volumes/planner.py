"""The planner `volumes`: keeps each volume's record in line with its tasks and with the markers that nodes report.

It also stops tasks that are on a node without the current data. Nothing is recorded while a manager runs a release that does not
know volumes.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable

from attrs import frozen

from swarm.model.changes import Group, Kind
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, ServiceId, Slot, TaskId
from swarm.model.objects import Node, Service, Task, Volume
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.model.versions import VOLUME_HOMES
from swarm.model.volumes.mounts import local_volumes
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
from swarm.plan.volumes.directories import managers_support, store_volume
from swarm.plan.volumes.placement import LocalVolume, drop_extra_homes, record_writers, stop_misplaced_tasks, volumes_of
from swarm.plan.volumes.reconcile import reconcile

CHECK_AGAIN_S = 60.0
"""Seconds between two checks whether the last manager was upgraded."""
NODE_KEY = "node:"
VOLUME_KEY = "volume:"
SERVICE_KEY = "service:"


@frozen
class VolumesMemory:
    """The planner remembers only the objects that it has failed on, and that all managers know volumes."""

    aside: frozenset[str] = frozenset()
    is_known: bool = False


class VolumesPlanner:
    """Its keys are task ids, `VOLUME_KEY` with a name, and `SERVICE_KEY` or `NODE_KEY` with an id."""

    name = "volumes"
    slice_keys = 500

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[VolumesMemory, Iterable[str]]:
        """Start with all volumes, and the tasks of all services that have local volumes."""
        services = view.volumes.services(*view.volumes.sources())
        tasks = [task.id for id in services for task in view.tasks_of_service(id)]
        return VolumesMemory(frozenset(aside)), [*tasks, *(VOLUME_KEY + volume.name for volume in view.volumes.all())]

    def dirty(self, event: Event, memory: VolumesMemory) -> Iterable[str]:
        before, after = event.before, event.after
        if isinstance(after, Task):
            return (after.id,) if _is_relevant_change(before if isinstance(before, Task) else None, after) else ()
        if event.kind is Kind.VOLUME:
            return (VOLUME_KEY + event.object.id,)
        if isinstance(after, Service):
            return (SERVICE_KEY + after.id,) if local_volumes(after.spec) else ()
        is_relevant = event.kind is Kind.NODE and event.alters(Node, _relevant_fields)
        return (NODE_KEY + event.object.id,) if is_relevant else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: VolumesMemory, now: Instant, ids: Ids
    ) -> Plan[VolumesMemory]:
        """Reconcile the volumes behind these keys, each in its own transaction."""
        nodes = {key.removeprefix(NODE_KEY) for key in keys if key.startswith(NODE_KEY)}
        affected = [volume for volume in view.volumes.all() if _depends_on(view, volume, nodes)] if nodes else []
        again = tuple([VOLUME_KEY + volume.name for volume in affected])
        found = _find_volumes(view, keys, memory.aside)
        if found and not memory.is_known:
            memory = VolumesMemory(memory.aside, managers_support(view, VOLUME_HOMES))
        if found and not memory.is_known:
            return Plan(memory, wake=dict.fromkeys(keys, Instant(now + CHECK_AGAIN_S)))
        groups: list[Group] = []
        for name, mounts in found.items():
            with about(mounts[0].service_id if mounts else name):
                groups += filter(None, [_plan_volume(view, name, mounts, now, ids)])
        return Plan(memory, tuple(groups), again=again)


def _depends_on(view: StoreView, volume: Volume, nodes: Collection[str]) -> bool:
    """Return whether a change to one of these nodes may change the volume's record."""
    if volume.verification is not None or any(view.node(id) is None for id in volume.nodes):
        return True  # it waits for any node that may have its data
    holders = (volume.homes, volume.directories, volume.copies.kept, volume.copies.lost)
    return any(one.node_id in nodes for entries in holders for one in entries)


def _plan_volume(view: StoreView, name: str, mounts: Iterable[LocalVolume], now: Instant, ids: Ids) -> Group:
    stored = view.volumes.named(name)
    volume = None if stored is None else reconcile(view, stored, now, ids)
    for mount in {mount.source: mount for mount in mounts}.values():
        volume = record_writers(view, mount, volume, now)
    if volume is None:
        return ()
    volume = drop_extra_homes(view, volume)
    return (*store_volume(stored, volume), *stop_misplaced_tasks(view, volume))


def _find_volumes(view: StoreView, keys: Iterable[str], aside: Collection[str]) -> dict[str, list[LocalVolume]]:
    """Return the names of the volumes behind the keys, each with the mounts through which it was found."""
    found: defaultdict[str, list[LocalVolume]] = defaultdict(list)
    for key in keys:
        if key.startswith(VOLUME_KEY):
            found.setdefault(key.removeprefix(VOLUME_KEY), [])
            continue
        task, service = view.task(TaskId(key)), view.service(ServiceId(key.removeprefix(SERVICE_KEY)))
        if task is not None:
            spec, id, slot = view.spec_of(task), task.service_id, task.slot
        elif service is not None:
            spec, id, slot = service.spec, service.id, Slot(1)
        else:
            continue
        if spec is not None and id not in aside and local_volumes(spec):
            with about(id):
                for volume in volumes_of(spec, id, slot):
                    found[volume.name].append(volume)
    return {name: mounts for name, mounts in found.items() if name not in aside}


def _is_relevant_change(before: Task | None, after: Task) -> bool:
    """Return whether a task was assigned, has begun to run, or was told to stop after that."""
    state = after.status.state
    if state < TaskState.RUNNING:
        return state is TaskState.ASSIGNED
    return before is None or before.status.state < TaskState.RUNNING or before.is_live != after.is_live


def _relevant_fields(node: Node) -> object:
    return node.status.state, node.volume_report, node.fenced_at, node.description.executors, node.description.version
