"""Decides on each step of a volume's move from one node to another. Pure.

    copying -> copied -> stopping -> last -> (gone, and the data are on the target)

The data are copied while tasks use them. Then the tasks stop, what has changed since is copied, and they start on the
target. Volumes that a task uses together take the steps together, so that it stops once, and all arrive or none does.

No program writes while the last changes are copied, and none on the source afterwards: `last` begins when the store has no
unfinished task with the volume, and it counts only if there is still none. Between, the scheduler places none. A move ends
without effect when one of its nodes is lost; the data are then where they were.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from attrs import evolve

from swarm.model.changes import Advance, Group, Update
from swarm.model.ids import Instant, NodeId
from swarm.model.mounts import volume_names
from swarm.model.objects import Home, Move, Node, Task, Volume
from swarm.model.reasons import Reason, ReasonCode
from swarm.model.states import Availability, MoveStep, NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.aside import about
from swarm.plan.volumes.groups import group_of
from swarm.plan.volumes.placement import unfinished
from swarm.plan.volumes.targets import Targets, can_move


def begun(volume: Volume, target: NodeId, ticket: str, now: Instant, *, is_drain: bool = False) -> Volume:
    """The volume with a new move from its only home."""
    (home,) = volume.homes
    return evolve(volume, move=Move(home.node_id, target, ticket, started_at=now, is_drain=is_drain))


def next_step(view: StoreView, volume: Volume) -> Group:
    """What the store's state asks for now; nothing while a node copies."""
    move = volume.move
    if move is None:
        return ()
    if any(is_lost(view.node(id)) for id in (move.source, move.target)):
        return (Update(evolve(volume, move=None)),)
    if move.is_drain and move.step in (MoveStep.COPYING, MoveStep.COPIED) and not _is_drained(view.node(move.source)):
        return (Update(evolve(volume, move=None)),)
    if move.step is MoveStep.COPIED and all(
        other.move is None or other.move.step is not MoveStep.COPYING for other in together(view, volume)
    ):
        return (_at(volume, MoveStep.STOPPING),)
    if move.step is MoveStep.STOPPING:
        writers = unfinished(view, volume.name)
        if not writers:
            return (_at(volume, MoveStep.LAST),)
        text = f"volume {volume.name} moves to {node_name(view, move.target)}"
        reason = Reason(ReasonCode.CONSTRAINT, text)
        return tuple([Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in writers if task.is_live])
    if move.is_whole and unfinished(view, volume.name):
        return (_at(volume, MoveStep.STOPPING),)
    if move.is_whole and all(_is_ready(view, other) for other in _on_its_way(view, volume)):
        return (Update(_arrived(view, volume)),)
    return ()


def copied(view: StoreView, volume: Volume, ticket: str, step: MoveStep, error: str = "") -> Volume:
    """The volume after the target has told that it has copied everything in this step, or why it could not.

    What comes late or twice changes nothing.
    """
    move = volume.move
    if move is None or (move.ticket, move.step) != (ticket, step):
        return volume
    if error:
        return evolve(volume, move=evolve(move, error=error))
    if step is MoveStep.COPYING:
        return evolve(volume, move=evolve(move, step=MoveStep.COPIED, error=""))
    if step is not MoveStep.LAST:
        return volume
    if unfinished(view, volume.name):  # it was given its node just before the move stopped all
        return evolve(volume, move=evolve(move, step=MoveStep.STOPPING, is_whole=False))
    if not all(_is_ready(view, other) for other in _on_its_way(view, volume)):
        return evolve(volume, move=evolve(move, is_whole=True, error=""))
    return _arrived(view, volume)


def with_others(view: StoreView, before: Volume, after: Volume) -> Group:
    """The changes for what `copied` has returned. The last volume that arrives brings along those that have waited for it."""
    if after == before:
        return ()
    others = _on_its_way(view, before) if after.move is None else []
    return (Update(after), *[Update(_arrived(view, other)) for other in others if _is_ready(view, other)])


def _on_its_way(view: StoreView, volume: Volume) -> list[Volume]:
    """The other volumes that are used together with this one and move between the same nodes."""
    move, others = volume.move, [one for one in together(view, volume) if one.name != volume.name]
    assert move is not None, "only a volume that moves has a way"
    return [one for one in others if one.move and (one.move.source, one.move.target) == (move.source, move.target)]


def _is_ready(view: StoreView, volume: Volume) -> bool:
    return volume.move is not None and volume.move.is_whole and not unfinished(view, volume.name)


def _arrived(view: StoreView, volume: Volume) -> Volume:
    move = volume.move
    assert move is not None, "only a volume that moves arrives"
    target = Home(move.target, node_name(view, move.target))
    homes = [home for home in volume.homes if home.node_id not in (move.source, move.target)]
    return evolve(volume, homes=(*homes, target), move=None)


def together(view: StoreView, volume: Volume) -> list[Volume]:
    """The volumes that are used together with this one, which is among them: by tasks, and by services that have none now."""
    names = {one.name for one in group_of(view, volume) if one.nodes == volume.nodes}
    for task in unfinished(view, volume.name):
        spec = view.spec_of(task)
        if spec is not None:
            names.update(volume_names(spec, task.service_id, task.slot))
    return [found for name in sorted(names) if (found := view.volumes.named(name)) is not None]


def is_lost(node: Node | None) -> bool:
    """Whether nothing can be copied from or to the node."""
    return node is None or node.status.state is NodeState.DOWN


def _is_drained(node: Node | None) -> bool:
    return node is not None and node.spec.availability is Availability.DRAIN


# --- drained nodes -------------------------------------------------------------------------------------------------
def moves_from(view: StoreView, nodes: Iterable[Node], aside: Collection[str] = ()) -> list[tuple[Volume, NodeId]]:
    """The volumes that have to leave drained nodes since running tasks use them, and where each goes.

    A volume with other copies stays: its tasks go to those. Services in `aside` are left alone.
    """
    leaving: list[tuple[Task, list[Volume]]] = []
    for node in nodes:
        if _is_drained(node) and node.status.state is NodeState.READY and can_move(node):
            tasks = (task for task in view.tasks_of_node(node.id) if task.service_id not in aside)
            leaving += [(task, volumes) for task in tasks if (volumes := _movable(view, task))]
    targets = Targets(view) if leaving else None
    found: dict[str, tuple[Volume, NodeId]] = {}
    for task, volumes in leaving:
        assert targets is not None, "something has to leave"
        with about(task.service_id):
            shared = next((found[volume.name][1] for volume in volumes if volume.name in found), None)
            target = shared or targets.best(task)
            if target is not None:
                targets.claim(task, target)
                found.update({volume.name: (volume, target) for volume in volumes if shared is None})
    return list(found.values())


def _movable(view: StoreView, task: Task) -> list[Volume]:
    """The volumes of a running task that are nowhere else, and those that are used together with them."""
    spec = view.spec_of(task) if task.is_up else None
    names = () if spec is None else volume_names(spec, task.service_id, task.slot)
    volumes = [volume for name in names if (volume := view.volumes.named(name)) is not None]

    def has_to_leave(volume: Volume) -> bool:
        return volume.move is None and volume.nodes == [task.node_id]

    found = {one.name: one for volume in filter(has_to_leave, volumes) for one in together(view, volume)}
    return [*filter(has_to_leave, found.values())]


def _at(volume: Volume, step: MoveStep) -> Update:
    assert volume.move is not None, "only a volume that moves takes a step"
    return Update(evolve(volume, move=evolve(volume.move, step=step, error="", is_whole=False)))
