"""Records which nodes have the data of local volumes, once tasks have written there.

The scheduler sends tasks to these nodes (`placement.py`). Nothing here stops or moves a task: what runs says where the data is,
so an upgraded cluster learns it from its tasks. Managers of earlier versions do not know volumes; until they are upgraded,
nothing is recorded.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import frozen

from swarm.model.changes import Create, Group, Kind, Update
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, TaskId
from swarm.model.mounts import local_volumes
from swarm.model.objects import Task
from swarm.model.states import Role, TaskState
from swarm.model.store.view import StoreView
from swarm.model.versions import VOLUME_HOMES
from swarm.plan.aside import about
from swarm.plan.base import Plan
from swarm.plan.volumes.placement import LocalVolume, recorded, volumes_of

CHECK_AGAIN_S = 60.0
"""Seconds between two checks whether the last manager was upgraded."""


@frozen
class VolumesMemory:
    """The planner remembers only what it has failed on, and that all managers know volumes."""

    aside: frozenset[str] = frozenset()
    is_known: bool = False


class VolumesPlanner:
    """The planner `volumes`. Its keys are ids of tasks that have begun to run, or were told to stop."""

    name = "volumes"
    slice_keys = 500

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[VolumesMemory, Iterable[str]]:
        """Start with the tasks of all services that have local volumes."""
        services = view.volumes.services(*view.volumes.sources())
        return VolumesMemory(frozenset(aside)), [task.id for id in services for task in view.tasks_of_service(id)]

    def dirty(self, event: Event, memory: VolumesMemory) -> Iterable[str]:
        before, after = event.before, event.after
        if event.kind is not Kind.TASK or not isinstance(after, Task) or after.status.state < TaskState.RUNNING:
            return ()
        if isinstance(before, Task) and before.status.state >= TaskState.RUNNING and before.is_live == after.is_live:
            return ()
        return (after.id,)

    def plan(
        self, view: StoreView, keys: Collection[str], memory: VolumesMemory, now: Instant, ids: Ids
    ) -> Plan[VolumesMemory]:
        """Record the volumes of these tasks, each in its own group."""
        found: dict[str, LocalVolume] = {}
        for key in keys:
            task = view.task(TaskId(key))
            spec = None if task is None else view.spec_of(task)
            if task is not None and spec is not None and local_volumes(spec) and task.service_id not in memory.aside:
                with about(task.service_id):
                    found.update((volume.name, volume) for volume in volumes_of(spec, task.service_id, task.slot))
        if not found:
            return Plan(memory)
        if not memory.is_known:
            memory = VolumesMemory(memory.aside, _is_known(view))
        if not memory.is_known:
            return Plan(memory, wake=dict.fromkeys(keys, Instant(now + CHECK_AGAIN_S)))
        groups: list[Group] = []
        for name, volume in found.items():
            with about(volume.service_id):
                stored, wanted = view.volumes.named(name), recorded(view, volume, now)
            if wanted is not None and wanted is not stored:
                groups.append((Create(wanted) if stored is None else Update(wanted),))
        return Plan(memory, tuple(groups))


def _is_known(view: StoreView) -> bool:
    """Whether all managers know volumes. One that has just joined has not said its version yet."""
    managers = [node for node in view.nodes() if Role.MANAGER in (node.role, node.spec.desired_role)]
    return all(node.description.version >= VOLUME_HOMES for node in managers if node.description.hostname)
