"""Finds the tasks that mount a volume, and counts how many separate copies of the volume a service's replicas may
create. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain

from swarm.model.ids import Slot
from swarm.model.objects import Service, Task
from swarm.model.specs import ContainerSpec, Mount
from swarm.model.states import MountType, NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_local_volumes, find_owned_volumes
from swarm.plan.volumes.colocation import find_candidate_services
from swarm.plan.volumes.spreading import count_volume_instances


def is_task_active(view: StoreView, task: Task) -> bool:
    """Return whether the task is meant to run and is on a ready node. A task on a lost node may already have been replaced."""
    if not task.is_live or not task.is_on_node:
        return False
    node = view.node(task.node_id)
    return node is not None and node.status.state is NodeState.READY


def find_unfinished_consumers(view: StoreView, name: str) -> list[Task]:
    """Return the tasks that may still write to the volume, whatever their node and desired state."""
    return _find_tasks_mounting_volume(view, name, lambda task: task.is_on_node)


def find_desired_consumers(view: StoreView, name: str) -> list[Task]:
    """Return the tasks that are meant to run with the volume, including those that are waiting for a node."""
    return _find_tasks_mounting_volume(view, name, lambda task: task.is_live and not task.status.state.is_terminal)


def find_active_consumers(view: StoreView, name: str) -> list[Task]:
    """Return the tasks that are currently using the volume."""
    return _find_tasks_mounting_volume(view, name, lambda task: is_task_active(view, task))


def _find_tasks_mounting_volume(view: StoreView, name: str, predicate: Callable[[Task], bool]) -> list[Task]:
    consumers: list[Task] = []
    for id, slots in view.volumes.find_candidates(name).items():
        by_slot = view.slots_of_service(id)
        tasks = (
            view.tasks_of_service(id)
            if slots is None
            else [task for slot in sorted(slots) for task in by_slot.get(slot, ())]
        )
        for task in chain(tasks, view.one_off_tasks_of(id)):
            spec = view.spec_of(task) if predicate(task) else None
            if spec is not None and name in expand_volume_names(spec, id, task.slot):
                consumers.append(task)
    return consumers


def is_per_slot_source(source: str) -> bool:
    """Return whether a mount's source gives each slot a volume of its own."""
    return "{{" in source and ".Slot" in source


def count_desired_primaries(view: StoreView, name: str) -> int:
    """Return the number of nodes on which services may create the volume.

    The result is at least 1, because a service keeps its data even while it has no tasks.
    """
    counts = [1]
    for service in find_candidate_services(view, name):
        spec = service.spec
        source = expand_volume_names(spec, service.id, Slot(1)).get(name, "")
        if source in find_owned_volumes(spec) and not is_per_slot_source(source):
            counts.append(count_volume_instances(view, spec, name))
    return max(counts)


def list_untracked_mounts(view: StoreView, name: str) -> Iterator[tuple[Service, Mount]]:
    """Yield the mounts of this name that do not tie a task to a node, such as shares and those of global services."""
    for service in view.services():
        runtime = service.spec.task.runtime
        for mount in runtime.mounts if isinstance(runtime, ContainerSpec) else ():
            if mount.type is MountType.VOLUME and mount.source == name and name not in find_local_volumes(service.spec):
                yield service, mount
