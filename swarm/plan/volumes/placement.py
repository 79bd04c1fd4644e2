"""Says where the data of local volumes are, and so where a task with such volumes may go. Pure.

A local volume is on the disk of the node whose engine made it. A task that started elsewhere would find an empty one, so a
task goes to a node that has the data. Others get a copy, an empty one, only while a service has more slots than there are
copies: that is how it begins, and how it grows.

The store's `Volume` names the nodes on which a task has written. Until the planner `volumes` has made it, the tasks themselves
say it. So two new services that share a volume meet on one node, whichever is placed first.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import TypeAlias

from attrs import evolve, frozen

from swarm.model.copies import LostData
from swarm.model.ids import Instant, NodeId, ServiceId, Slot
from swarm.model.mounts import volume_names
from swarm.model.objects import NEVER, Home, Move, Node, Service, Task, Volume
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.states import MoveStep, NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.wording import listed

Places: TypeAlias = "dict[NodeId, str]"
"""Nodes with a volume's data, and their names at that time."""
_OF_SLOT = ".Slot"


@frozen
class Stay:
    """The only nodes that may have a task, because of its volumes."""

    nodes: frozenset[NodeId]
    text: str
    """Which volume is where: `volume pgdata is on w1`."""
    elsewhere: str = "would start with an empty one"
    """What keeps the task from other nodes."""
    names: tuple[str, ...] = ()
    """The volumes that can be moved."""
    remedy: str = ""
    """What an operator has to do, where waiting does not help."""


@frozen
class LocalVolume:
    """A volume as one task sees it."""

    name: str
    source: str
    """The mount's source, with its placeholders. A volume with placeholders belongs to one service."""
    service_id: ServiceId
    slot: Slot

    @property
    def is_of_slot(self) -> bool:
        """Whether each slot has one of its own."""
        return "{{" in self.source and _OF_SLOT in self.source


def volumes_of(spec: ServiceSpec, service_id: ServiceId, slot: Slot) -> list[LocalVolume]:
    """The local volumes of a slot's tasks, by name."""
    names = volume_names(spec, service_id, slot)
    return [LocalVolume(name, source, service_id, slot) for name, source in sorted(names.items())]


def stay_of(
    view: StoreView, service: Service, spec: ServiceSpec, slot: Slot, claimed: Mapping[str, Collection[NodeId]]
) -> Stay | None:
    """Where a new task of this slot may go; None if its volumes leave every node open.

    `claimed` are the nodes that other tasks with a volume have just been given, by the volume's name.
    """
    nodes: frozenset[NodeId] | None = None
    texts: list[str] = []
    names: list[str] = []
    for volume in volumes_of(spec, service.id, slot):
        stored = view.volumes.named(volume.name)
        if stored is not None and stored.move is not None and stored.move.step in (MoveStep.STOPPING, MoveStep.LAST):
            where = f"from {node_name(view, stored.move.source)} to {node_name(view, stored.move.target)}"
            nodes = frozenset()
            texts.append(f"volume {volume.name} is moving {where}")
            continue
        if stored is not None and stored.copies.recovery is not None:
            nodes = frozenset()
            where = node_name(view, stored.copies.recovery.node_id)
            texts.append(f"volume {volume.name} is lost, and its copy on {where} takes its place")
            continue
        places = places_of(view, volume)
        places.update({id: node_name(view, id) for id in claimed.get(volume.name, ())})
        present = {id: name for id, name in places.items() if view.node(id) is not None}
        if not places or (present and len(present) < _copies_wanted(service.spec, volume)):
            if waits := _with_lost_data(view, stored):
                others = frozenset([node.id for node in view.nodes()]) - waits
                nodes = others if nodes is None else nodes & others
                where = listed(sorted(node_name(view, id) for id in waits))
                texts.append(f"volume {volume.name} has older data on {where}")
            continue
        names.append(volume.name)
        here = frozenset(present)
        nodes = here if nodes is None else nodes & here
        moves = "" if stored is None or stored.move is None else _way(view, stored.move)
        texts.append(f"volume {volume.name}{moves} is on {listed(sorted((present or places).values()))}")
        if not present:
            texts[-1] += ", which left the cluster"
    return None if nodes is None else Stay(nodes, "; ".join(texts), names=tuple(names))


def places_of(view: StoreView, volume: LocalVolume) -> Places:
    """The nodes that have the volume's data, and those where a task is about to write."""
    stored = view.volumes.named(volume.name)
    found: Places = {}
    for home in () if stored is None else stored.homes:
        node = node_of(view, home)
        found[home.node_id if node is None else node.id] = home.hostname or home.node_id
    tasks = tasks_with(view, volume)
    users = [task for task in tasks if _uses(view, task)]
    if stored is None and not users:
        users = _last_users(tasks)
    for task in users:
        found.setdefault(task.node_id, node_name(view, task.node_id))
    return found


def _with_lost_data(view: StoreView, volume: Volume | None) -> frozenset[NodeId]:
    """Nodes that came back with data of before a copy took their place, and have yet to set them aside."""
    lost = () if volume is None else volume.copies.lost
    nodes = [node_of(view, one) for one in lost if not one.is_set_aside]
    return frozenset([node.id for node in nodes if node is not None])


def _way(view: StoreView, move: Move) -> str:
    trouble = f" ({move.error})" if move.error else ""
    return f", which moves to {node_name(view, move.target)}{trouble},"


def node_of(view: StoreView, home: Home | LostData) -> Node | None:
    """The node that has a volume now. A machine that has joined again, as after `swarm restore`, is known by its name: its
    engine still has the volumes, or nobody does."""
    node = view.node(home.node_id)
    if node is not None or view.count_nodes_called(home.hostname) != 1:
        return node
    return next(node for node in view.nodes() if node.description.hostname == home.hostname)


def tasks_with(view: StoreView, volume: LocalVolume) -> list[Task]:
    """All tasks on nodes with the volume, of any service, including history. By service and slot, then by age."""
    if volume.is_of_slot:
        tasks: Iterable[Task] = view.slots_of_service(volume.service_id).get(volume.slot, ())
    elif "{{" in volume.source:
        tasks = view.tasks_of_service(volume.service_id)
    else:
        tasks = (task for id in view.volumes.services(volume.source) for task in view.tasks_of_service(id))
    revisions = {(it.service_id, it.number) for it in view.volumes.users(volume.source)}
    return [task for task in tasks if task.node_id and (task.service_id, task.revision) in revisions]


def recorded(view: StoreView, volume: LocalVolume, now: Instant) -> Volume | None:
    """The volume as the store should have it; None if no task has written there yet.

    Nodes are added, and given up only when a service has shrunk and runs in full on some of them.
    """
    stored = view.volumes.named(volume.name)
    tasks = tasks_with(view, volume)
    writers = [task for task in tasks if _uses(view, task) and has_written(task)]
    if stored is None and not writers:
        writers = _last_users(tasks)
    places = {task.node_id: node_name(view, task.node_id) for task in writers}
    if not places:
        return stored
    if stored is None:
        return Volume(volume.name, tuple([Home(id, name) for id, name in places.items()]), created_at=now)
    known = {home.node_id: home for home in stored.homes}
    homes = known | {id: Home(id, name) for id, name in places.items() if id not in known}
    if len(places) >= _most_wanted(view, volume):
        homes = {id: home for id, home in homes.items() if id in places}
    if homes.keys() == known.keys():
        return stored
    return evolve(stored, homes=tuple(homes.values()))


def has_the_only_data(view: StoreView, task: Task) -> bool:
    """Whether a volume of the task is on its node alone."""
    spec = view.spec_of(task)
    for name in () if spec is None else volume_names(spec, task.service_id, task.slot):
        volume = view.volumes.named(name)
        if volume is not None and volume.nodes == [task.node_id]:
            return True
    return False


def has_written(task: Task) -> bool:
    """Whether the task's program has run. One that never started has left nothing behind."""
    status = task.status
    if status.state is TaskState.RUNNING:
        return True
    return status.state.is_terminal and (status.running_at != NEVER or status.exit_code is not None)


def _uses(view: StoreView, task: Task) -> bool:
    """Whether the task is on its node to stay. What is on a lost node may have been given up for another one."""
    if not task.is_live or not task.is_on_node:
        return False
    node = view.node(task.node_id)
    return node is not None and node.status.state is NodeState.READY


def unfinished(view: StoreView, name: str) -> list[Task]:
    """All tasks with a volume that may still write to it, wherever they are, and whatever is wanted of them."""
    return _tasks_by_name(view, name, lambda task: task.is_on_node)


def wanted_with(view: StoreView, name: str) -> list[Task]:
    """The tasks that are to run with a volume, also those that wait for a node."""
    return _tasks_by_name(view, name, lambda task: task.is_live and not task.status.state.is_terminal)


def users_of(view: StoreView, name: str) -> list[Task]:
    """The tasks that use a volume now."""
    return _tasks_by_name(view, name, lambda task: _uses(view, task))


def _tasks_by_name(view: StoreView, name: str, counts: Callable[[Task], bool]) -> list[Task]:
    found: list[Task] = []
    for source in {name, *view.volumes.templates()}:
        for id in view.volumes.services(source):
            for task in view.tasks_of_service(id):
                spec = view.spec_of(task) if counts(task) else None
                if spec is not None and name in volume_names(spec, id, task.slot):
                    found.append(task)
    return found


def _last_users(tasks: Iterable[Task]) -> list[Task]:
    """The newest task of each slot that has written. `tasks` are in order of slot and age."""
    return list({(task.service_id, task.slot): task for task in tasks if has_written(task)}.values())


def _copies_wanted(spec: ServiceSpec, volume: LocalVolume) -> int:
    """The number of copies up to which a service's tasks may begin a new one. Jobs work on what is there."""
    return spec.mode.replicas if isinstance(spec.mode, Replicated) and not volume.is_of_slot else 1


def _most_wanted(view: StoreView, volume: LocalVolume) -> int:
    """The same for all services that have the volume. At least one: a service without tasks keeps its data."""
    present = [service for id in view.volumes.services(volume.source) if (service := view.service(id)) is not None]
    return max([1, *(_copies_wanted(service.spec, volume) for service in present)])
