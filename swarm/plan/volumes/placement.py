"""Decides on which nodes a task with local volumes may run. Pure.

A local volume is on the disk of one node, so a task that started elsewhere would find it empty. Tasks therefore go to the
volume's homes. Another node gets a separate, empty volume only while a service has more replicas than the volume has homes,
and at least one home is ready.

Until the first task has started, the tasks that are assigned say where the volume will be. So two new services that share a
volume meet on one node, whichever is placed first.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import TypeAlias

from attrs import evolve, frozen

from swarm.model.changes import Advance
from swarm.model.ids import Instant, NodeId, ServiceId, Slot
from swarm.model.objects import NEVER, Home, Move, Service, Task, Volume
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.states import MoveStep, NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import owned_volumes, volume_names
from swarm.plan.formatting import listed
from swarm.plan.volumes.consumers import (
    active_tasks,
    count_homes_wanted,
    is_active,
    is_per_slot,
    unfinished_tasks,
    wanted_tasks,
)
from swarm.plan.volumes.directories import find_directory, is_unmanaged, node_of
from swarm.plan.volumes.readiness import Problem, find_problem

Places: TypeAlias = "dict[NodeId, str]"
"""Nodes with a volume's data, and their names at that time."""


@frozen
class Stay:
    """The only nodes that may have a task, because of its volumes."""

    nodes: frozenset[NodeId]
    text: str
    """Which volume is where: `volume pgdata is on w1`."""
    elsewhere: str = "would start with an empty one"
    """The reason why the task cannot run on other nodes."""
    names: tuple[str, ...] = ()
    """The volumes that can be moved."""
    remedy: str = ""
    """The operator's remedy; empty if waiting is enough."""
    allows_drained: bool = False
    """Whether the task may start on one of `nodes` although it is drained. See `is_held_by_failed_move`."""


@frozen
class LocalVolume:
    """A volume as one task sees it."""

    name: str
    source: str
    """The mount's source, with its placeholders. A volume with placeholders belongs to one service."""
    service_id: ServiceId
    slot: Slot
    is_external: bool = False

    @property
    def is_of_slot(self) -> bool:
        """Whether each slot has one of its own."""
        return is_per_slot(self.source)


def volumes_of(spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> list[LocalVolume]:
    """Return the local volumes of a slot's tasks, sorted by name."""
    names, owned = sorted(volume_names(spec, service_id, slot).items()), owned_volumes(spec)
    return [LocalVolume(name, source, service_id, slot, source not in owned) for name, source in names]


def stay_of(
    view: StoreView, service: Service, spec: ServiceSpec, slot: Slot, claimed: Mapping[str, Collection[NodeId]]
) -> Stay | None:
    """Return where a new task of this slot may go; None if its volumes leave every node open.

    `claimed` has the nodes that other tasks with a volume have just been given, by volume name.
    """
    volumes = volumes_of(spec, service.id, slot)
    stays = [stay for one in volumes if (stay := _restrict_nodes(view, service, one, claimed.get(one.name, ())))]
    if not stays:
        return None
    return Stay(
        frozenset.intersection(*(stay.nodes for stay in stays)),
        "; ".join(stay.text for stay in stays),
        names=tuple([name for stay in stays for name in stay.names]),
        remedy=next((stay.remedy for stay in stays if stay.remedy), ""),
        allows_drained=is_held_by_failed_move(view, spec, service.id, slot),
    )


def _restrict_nodes(view: StoreView, service: Service, volume: LocalVolume, claimed: Collection[NodeId]) -> Stay | None:
    stored = view.volumes.named(volume.name)
    if stored is not None:
        if volume.is_external and is_unmanaged(stored):
            return None
        if transition := describe_transition(view, stored):
            return Stay(frozenset(), transition)
        if problem := find_blocking_problem(view, stored):
            return Stay(frozenset(), problem.text, remedy=problem.remedy)
    places = places_of(view, volume, claimed)
    present = {id: name for id, name in places.items() if view.node(id) is not None}
    mode = service.spec.mode
    wanted = mode.replicas if isinstance(mode, Replicated) and not (volume.is_of_slot or volume.is_external) else 1
    if not places or (present and len(present) < wanted and (stored is None or not _is_out_of_reach(view, stored))):
        return _avoid_lost_data(view, stored)
    moves = "" if stored is None or stored.move is None else _describe_move(view, stored.move)
    text = f"volume {volume.name}{moves} is on {listed(sorted((present or places).values()))}"
    return Stay(frozenset(present), text if present else f"{text}, which left the cluster", names=(volume.name,))


def is_held_by_failed_move(view: StoreView, spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> bool:
    """Return whether a move has stopped this slot and was then aborted.

    The slot must run again where its data is, even on a drained node. The drain retries the move later.
    """
    if not isinstance(spec.mode, Replicated):
        return False
    for name in volume_names(spec, service_id, slot):
        volume = view.volumes.named(name)
        if (
            volume is not None
            and volume.move_failure is not None
            and volume.move_failure.count
            and len(volume.homes) == 1
        ):
            node = view.node(volume.homes[0].node_id)
            return node is not None and not node.spec.stops_stuck
    return False


def find_blocking_problem(view: StoreView, volume: Volume) -> Problem | None:
    """Return the volume's problem if it leaves no home on which a task could start."""
    problems = [find_problem(view, volume, only_on=home) for home in find_usable_homes(view, volume)]
    return problems[0] if problems and all(problems) else None


def describe_transition(view: StoreView, volume: Volume) -> str:
    """Describe the final pass or the failover during which no task may start; empty if there is none."""
    move, recovery = volume.move, volume.copies.recovery
    if move is not None and move.step in (MoveStep.STOPPING, MoveStep.LAST):
        error = f" ({move.error})" if move.error else ""
        return f"volume {volume.name} is moving from {node_name(view, move.source)} to {node_name(view, move.target)}{error}"
    if recovery is not None:
        return f"volume {volume.name} is lost, and its copy on {node_name(view, recovery.node_id)} takes its place"
    return ""


def find_usable_homes(view: StoreView, volume: Volume) -> tuple[Home, ...]:
    """Return the homes on which tasks may start. A service that has shrunk to one replica returns to its original data."""
    originals = tuple([home for home in volume.homes if not home.is_extra])
    if len(originals) == len(volume.homes) or count_homes_wanted(view, volume.name) > 1:
        return volume.homes
    return originals if any(not home.is_given_up for home in originals) else volume.homes


def may_grow(view: StoreView, volume: Volume) -> bool:
    """Return whether a task may begin a separate, empty volume of this name on another node."""
    present = sum(node_of(view, home) is not None for home in volume.homes)
    return 0 < present < count_homes_wanted(view, volume.name) and not _is_out_of_reach(view, volume)


def _is_out_of_reach(view: StoreView, volume: Volume) -> bool:
    """Return whether none of the nodes with the volume's data is ready. A task elsewhere would then start empty."""
    nodes = [node_of(view, home) for home in volume.homes]
    return bool(nodes) and all(node is None or node.status.state is not NodeState.READY for node in nodes)


def places_of(view: StoreView, volume: LocalVolume, claimed: Collection[NodeId] = ()) -> Places:
    """Return the nodes that have the volume's data, and those where a task is about to create it."""
    stored = view.volumes.named(volume.name)
    found: Places = {}
    for home in () if stored is None else find_usable_homes(view, stored):
        node = node_of(view, home)
        found[home.node_id if node is None else node.id] = home.hostname or home.node_id
    if stored is not None and _has_generation(stored) and (volume.is_external or not may_grow(view, stored)):
        # Without growth, a task elsewhere is about to be stopped. With it, an external mount must not wait there for an
        # owner that may never start.
        return found
    tasks = _find_owners(view, volume)
    users = [task for task in tasks if is_active(view, task)]
    if stored is None and not users:
        users = _find_last_writers(tasks)
    for id in [*(task.node_id for task in users), *(() if volume.is_external else claimed)]:
        found.setdefault(id, node_name(view, id))
    return found


def _has_generation(volume: Volume) -> bool:
    return any(home.generation is not None for home in volume.homes)


def _avoid_lost_data(view: StoreView, volume: Volume | None) -> Stay | None:
    """Exclude the nodes that have returned with a former primary, and have yet to set it aside."""
    if volume is None:
        return None
    nodes = [node_of(view, one) for one in volume.copies.lost if not one.is_set_aside]
    excluded = {node.id for node in nodes if node is not None}
    if not excluded:
        return None
    where = listed(sorted(node_name(view, id) for id in excluded))
    return Stay(
        frozenset([node.id for node in view.nodes()]) - excluded, f"volume {volume.name} has older data on {where}"
    )


def _describe_move(view: StoreView, move: Move) -> str:
    error = f" ({move.error})" if move.error else ""
    return f", which moves to {node_name(view, move.target)}{error},"


def _find_owners(view: StoreView, volume: LocalVolume) -> list[Task]:
    """Return all assigned tasks that may create the volume, including ended ones. Sorted by service and slot, then by age."""
    if volume.is_of_slot:
        tasks: Iterable[Task] = view.slots_of_service(volume.service_id).get(volume.slot, ())
    elif "{{" in volume.source:
        tasks = view.tasks_of_service(volume.service_id)
    else:
        tasks = (task for id in view.volumes.services(volume.source) for task in view.tasks_of_service(id))
    users = view.volumes.users(volume.source)
    revisions = {(it.service_id, it.number) for it in users if volume.source in owned_volumes(it.spec)}
    return [task for task in tasks if task.node_id and (task.service_id, task.revision) in revisions]


def _find_last_writers(tasks: Iterable[Task]) -> list[Task]:
    """Return the newest task of each slot that has written. `tasks` are in order of slot and age."""
    return list({(task.service_id, task.slot): task for task in tasks if has_written(task)}.values())


def record_writers(view: StoreView, volume: LocalVolume, stored: Volume | None, now: Instant) -> Volume | None:
    """Return the volume with the homes that its running tasks imply; None if no task has written to it yet.

    Admission records most homes. This adds those of tasks that started without it, and drops homes when a service has shrunk.
    """
    tasks = _find_owners(view, volume)
    writers = [task for task in tasks if is_active(view, task) and has_written(task)]
    if stored is None and not writers:
        writers = _find_last_writers(tasks)
    used = list(dict.fromkeys(task.node_id for task in writers))
    if not used:
        return stored
    found = evolve(stored, is_unlisted=False) if stored is not None else Volume(volume.name, created_at=now)
    for id in used:
        directory = find_directory(found, id)
        is_marked = directory is not None and directory.marker.generation is not None
        if id not in found.nodes and not is_marked and (not _has_generation(found) or may_grow(view, found)):
            home = Home(id, node_name(view, id), is_extra=may_grow(view, found))
            found = evolve(found, homes=(*found.homes, home), removed_id="")
    return _drop_unused_homes(view, found, used) if found.homes else stored


def _drop_unused_homes(view: StoreView, volume: Volume, used: Collection[NodeId]) -> Volume:
    """Forget homes once the service runs in full on others. Extra homes never displace the original data."""
    in_use = [home for home in find_usable_homes(view, volume) if home.node_id in used]
    if len(in_use) < count_homes_wanted(view, volume.name) or volume.move is not None:
        return volume
    has_original = any(not home.is_extra for home in in_use)
    # A task that is still starting has been admitted to its home, which must therefore stay.
    busy = {task.node_id for task in active_tasks(view, volume.name)}
    homes = [
        home
        for home in volume.homes
        if home in in_use
        or (home.node_id in busy and home in find_usable_homes(view, volume))
        or not (home.is_extra or has_original or home.is_given_up)
    ]
    if all(home.is_extra for home in homes):
        homes[0] = evolve(homes[0], is_extra=False)
    return evolve(volume, homes=tuple(homes))


def drop_extra_homes(view: StoreView, volume: Volume) -> Volume:
    """Forget the idle extra homes of a service that has shrunk to one replica, so that its data can move and be replicated."""
    usable = find_usable_homes(view, volume)
    if usable == volume.homes or not wanted_tasks(view, volume.name):
        return volume
    busy = {task.node_id for task in active_tasks(view, volume.name)}
    return evolve(volume, homes=tuple([home for home in volume.homes if home in usable or home.node_id in busy]))


def stop_misplaced_tasks(view: StoreView, volume: Volume) -> list[Advance]:
    """Return the changes that stop tasks on nodes without the volume's current data. Their replacements follow the data."""
    if not _has_generation(volume):
        return []
    usable = find_usable_homes(view, volume)
    nodes = {node.id for home in usable if (node := node_of(view, home)) is not None}
    where = listed([home.hostname for home in usable if home.hostname]) or "another node"
    reason = Reason(ReasonCode.CONSTRAINT, f"the data of volume {volume.name} is on {where}")
    misplaced = [task for task in unfinished_tasks(view, volume.name) if task.is_live and task.node_id not in nodes]
    if may_grow(view, volume):  # only an owner can begin the volume on another node
        misplaced = [task for task in misplaced if not has_written(task) and not _is_owner(view, task, volume.name)]
    return [Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in misplaced]


def _is_owner(view: StoreView, task: Task, name: str) -> bool:
    spec = view.spec_of(task)
    return spec is not None and volume_names(spec, task.service_id, task.slot).get(name) in owned_volumes(spec)


def has_the_only_data(view: StoreView, task: Task) -> bool:
    """Return whether one of the task's volumes exists only on its node."""
    spec = view.spec_of(task)
    for name in () if spec is None else volume_names(spec, task.service_id, task.slot):
        volume = view.volumes.named(name)
        if volume is not None and volume.nodes == [task.node_id]:
            return True
    return False


def has_written(task: Task) -> bool:
    """Return whether the task's program has run. One that never started has left nothing behind."""
    status = task.status
    if status.state is TaskState.RUNNING:
        return True
    return status.state.is_terminal and (status.running_at != NEVER or status.exit_code is not None)
