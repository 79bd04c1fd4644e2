"""Decides each step of a volume's move from one node to another. Pure.

    copying -> copied -> stopping -> last -> (the target is the primary node)
                            |          |
                            +----------+-- an error or the deadline: aborted, and the tasks restart at the source

The data is copied while tasks use it. Then the tasks stop, the final pass copies what has changed, the source is marked
superseded, and one transaction makes the target the primary node. Volumes that are used together take the steps together, so
their tasks stop once, and either all of them arrive or none does.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from attrs import evolve, frozen

from swarm.backoff import growing_pause_s
from swarm.model.changes import Advance, Group, Update
from swarm.model.ids import NEVER, Ids, Instant, NodeId
from swarm.model.objects import Home, Move, Node, Task, Volume
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import ContainerSpec, ReplicatedJob
from swarm.model.states import Availability, MoveStep, NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import MoveFailure
from swarm.model.volumes.markers import Promotion, PromotionSource, continue_generation, start_generation
from swarm.model.volumes.mounts import volume_names
from swarm.plan.quarantine import about
from swarm.plan.volumes.colocation import group_of, services_using
from swarm.plan.volumes.consumers import unfinished_tasks
from swarm.plan.volumes.directories import find_directory, writes_markers
from swarm.plan.volumes.readiness import find_problem, is_unused
from swarm.plan.volumes.targets import MoveTargets, can_keep

FINAL_PASS_S_MIN = 90.0
FINAL_PASS_S_MAX = 900.0
"""Between these bounds, the stop and the final pass may take as long as the move has taken so far, plus the stop grace period."""
ERROR_GRACE_S = 20.0
"""How long a final pass may keep failing. That covers the restart of a daemon or an engine."""
FIRST_REPORT_S = 30.0
"""How long a move waits for its source to report a volume that a user has just created there. Nodes scan every 10 s."""
RETRY_S = 60.0
RETRY_S_MAX = 3600.0
"""After an aborted move, a drain waits `RETRY_S`, doubled for each further one up to this."""
_STOPPED_STEPS = (MoveStep.STOPPING, MoveStep.LAST)


@frozen
class Step:
    """The next changes for volumes that move together."""

    changes: Group = ()
    wake_at: Instant | None = None


def start_move(
    view: StoreView, volume: Volume, target: NodeId, now: Instant, ids: Ids, *, is_drain: bool = False
) -> Volume:
    """Return the volume with a new move from its only home."""
    (home,) = volume.homes
    has_markers = home.generation is not None or writes_markers(view.node(target))
    move = Move(
        home.node_id, target, ids.new(), started_at=now, is_drain=is_drain, successor=ids.new() if has_markers else ""
    )
    return evolve(volume, move=move)


def check_source(view: StoreView, volume: Volume) -> str:
    """Return why a volume cannot move at all; empty if it can."""
    if not volume.homes:
        return f"volume {volume.name} has no data yet"
    if len(volume.homes) != 1:
        return f"volume {volume.name} has data of its own on {len(volume.homes)} nodes, which its tasks use already"
    if problem := find_problem(view, volume):
        return problem.text
    source, name = view.node(volume.homes[0].node_id), volume.homes[0].hostname
    if is_lost(source):
        return f"volume {volume.name} is on {name}, which {'left the cluster' if source is None else 'is down'}"
    return "" if can_keep(source) else f"node {name} cannot move volumes: it is down, older, or has no Docker Engine"


def _has_no_directory(volume: Volume) -> bool:
    """Return whether an operator has named the volume's node, and that node has not reported any data so far."""
    return is_unused(volume.homes[0]) and find_directory(volume, volume.homes[0].node_id) is None


def plan_step(view: StoreView, volume: Volume, now: Instant) -> Step:
    """Return the next step for the volume and for those that move with it; nothing while a node is copying."""
    group = find_moving_together(view, volume)
    moves = [one.move for one in group if one.move is not None]
    if not moves:
        return Step()
    if moves[0].is_drain and not _is_drained(view.node(moves[0].source)):
        return Step(tuple([Update(cancel_move(one)) for one in group]))
    if all(_has_arrived(view, one) for one in group) and not _find_lost_node(view, moves[0]):
        return Step(tuple([Update(_complete_move(view, one)) for one in group]))
    if error := _find_reason_to_abort(view, group, now):
        return Step(tuple([Update(_abort_move(one, error, now)) for one in group]))
    if any(move.step is MoveStep.COPYING for move in moves):
        is_unreported = any(map(_has_no_directory, group))
        return Step(wake_at=Instant(moves[0].started_at + FIRST_REPORT_S) if is_unreported else None)
    writers = list({task.id: task for one in group for task in unfinished_tasks(view, one.name)}.values())
    if any(move.step is MoveStep.COPIED for move in moves):
        if moves[0].is_drain and any(_is_running_job(view, task) for task in writers):
            return Step()  # a drain lets jobs finish
        deadline = _compute_deadline(view, moves[0], writers, now)
        waiting = [one for one in group if one.move is not None and one.move.step is MoveStep.COPIED]
        return Step(tuple([Update(_with_move(one, step=MoveStep.STOPPING, deadline=deadline)) for one in waiting]))
    deadline_at = min((move.deadline for move in moves if move.deadline), default=None)
    return Step(_stop_or_copy(view, group, writers), deadline_at)


def _stop_or_copy(view: StoreView, group: Sequence[Volume], writers: Sequence[Task]) -> Group:
    """Stop the tasks, and begin the final pass once none is left."""
    if not writers:
        stopped = [one for one in group if one.move is not None and one.move.step is MoveStep.STOPPING]
        return tuple([Update(_with_move(one, step=MoveStep.LAST, error="")) for one in stopped])
    move = group[0].move
    assert move is not None, "the group moves"
    reason = Reason(ReasonCode.CONSTRAINT, f"volume {group[0].name} moves to {node_name(view, move.target)}")
    # A task may have been assigned just before the stop. Admission keeps it from starting; without markers it may have written.
    repeated = [one for one in group if one.move and one.move.step is MoveStep.LAST and one.homes[0].generation is None]
    return (
        *[Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in writers if task.is_live],
        *[Update(_with_move(one, step=MoveStep.STOPPING, error="", is_whole=False)) for one in repeated],
    )


def _compute_deadline(view: StoreView, move: Move, writers: Iterable[Task], now: Instant) -> Instant:
    runtimes = [spec.task.runtime for task in writers if (spec := view.spec_of(task)) is not None]
    grace_s = max((one.stop_grace_s or 0.0 for one in runtimes if isinstance(one, ContainerSpec)), default=0.0)
    return Instant(now + grace_s + min(max(now - move.started_at, FINAL_PASS_S_MIN), FINAL_PASS_S_MAX))


def _is_running_job(view: StoreView, task: Task) -> bool:
    spec, node = view.spec_of(task), view.node(task.node_id)
    is_job = spec is not None and isinstance(spec.mode, ReplicatedJob)
    has_started = task.is_live and task.status.state >= TaskState.STARTING
    return is_job and has_started and node is not None and not node.spec.stops_stuck


def _find_lost_node(view: StoreView, move: Move) -> NodeId | None:
    return next((id for id in (move.source, move.target) if is_lost(view.node(id))), None)


def _find_reason_to_abort(view: StoreView, group: Iterable[Volume], now: Instant) -> str:
    for volume in group:
        move = volume.move
        assert move is not None, "the group moves"
        if lost := _find_lost_node(view, move):
            return f"node {node_name(view, lost)} is down or has left the cluster"
        if problem := find_problem(view, volume):
            return problem.text
        if _has_no_directory(volume) and now >= move.started_at + FIRST_REPORT_S:
            return f"volume {volume.name} has no data on {volume.homes[0].hostname}"
        if move.deadline != NEVER and now >= move.deadline:
            late = (
                "its tasks did not stop in time" if move.step is MoveStep.STOPPING else "the final pass took too long"
            )
            return move.error or late
    return ""


def _has_arrived(view: StoreView, volume: Volume) -> bool:
    """Return whether the target has all of the data, and the source can no longer be mistaken for the primary."""
    move = volume.move
    if move is None or not move.is_whole or unfinished_tasks(view, volume.name):
        return False
    if volume.homes[0].generation is None or not move.successor:
        return True
    if not writes_markers(view.node(move.source)):
        return (
            True  # it was downgraded. Its primary is an ancestor from now on, and is set aside after the next upgrade.
        )
    source = find_directory(volume, move.source)
    return source is not None and source.marker.successor == move.successor


def _complete_move(view: StoreView, volume: Volume) -> Volume:
    move, before = volume.move, volume.homes[0].generation
    assert move is not None, "only a volume that moves arrives"
    home = Home(move.target, node_name(view, move.target))
    if move.successor and writes_markers(view.node(move.target)):
        generation = start_generation(move.successor) if before is None else continue_generation(before, move.successor)
        home = evolve(home, generation=generation, promotion=Promotion(PromotionSource.DIRECTORY, token=move.successor))
    # A replica on the primary node protects against nothing.
    copies = evolve(volume.copies, kept=tuple([one for one in volume.copies.kept if one.node_id != move.target]))
    return evolve(volume, homes=(home,), copies=copies, move=None, move_failure=None, verification=None)


def cancel_move(volume: Volume) -> Volume:
    """Return the volume without its move. The data stays at the source."""
    move = volume.move
    if move is None:
        return volume
    home = volume.homes[0]
    if not move.is_whole or home.generation is None or not move.successor:
        return evolve(volume, move=None)
    # The order to supersede the source may have been carried out, or may still be on its way. A new generation reverses the
    # former and defeats the latter, because that order names the old token.
    generation = continue_generation(home.generation, f"{move.successor}-aborted")
    promotion = Promotion(PromotionSource.DIRECTORY, token=home.generation.token)
    return evolve(volume, homes=(evolve(home, generation=generation, promotion=promotion),), move=None)


def _abort_move(volume: Volume, error: str, now: Instant) -> Volume:
    move, earlier = volume.move, volume.move_failure
    assert move is not None, "only a move is aborted"
    count = (0 if earlier is None else earlier.count) + (move.step in _STOPPED_STEPS)
    return evolve(cancel_move(volume), move_failure=MoveFailure(move.target, error, now, count))


def apply_pass_report(volume: Volume, ticket: str, step: MoveStep, now: Instant, error: str = "") -> Volume:
    """Return the volume after the target has finished this step, or has failed. A late or repeated report changes nothing."""
    move = volume.move
    if move is None or (move.ticket, move.step) != (ticket, step) or move.is_whole:
        return volume
    if error:
        return record_move_error(volume, error, now)
    if step is MoveStep.COPYING:
        return _with_move(volume, step=MoveStep.COPIED, error="")
    return _with_move(volume, is_whole=True, error="") if step is MoveStep.LAST else volume


def record_move_error(volume: Volume, error: str, now: Instant) -> Volume:
    """Return the volume with a node's error. While the service is stopped, an error brings the deadline forward."""
    move = volume.move
    assert move is not None, "only a move fails"
    if move.step not in _STOPPED_STEPS:
        return _with_move(volume, error=error)
    soon = Instant(now + ERROR_GRACE_S)
    return _with_move(volume, error=error, deadline=soon if move.deadline == NEVER else min(move.deadline, soon))


def _with_move(volume: Volume, **changes: object) -> Volume:
    assert volume.move is not None, "only a volume that moves takes a step"
    return evolve(volume, move=evolve(volume.move, **changes))  # type: ignore[arg-type]  # the callers name fields of `Move`


def find_colocated(view: StoreView, volume: Volume) -> list[Volume]:
    """Return the volume and those on the same nodes that are used together with it, by services or by unfinished tasks."""
    names = {one.name for one in group_of(view, volume)}
    for task in unfinished_tasks(view, volume.name):
        spec = view.spec_of(task)
        if spec is not None:
            names.update(volume_names(spec, task.service_id, task.slot))
    stored = [view.volumes.named(name) for name in sorted(names)]
    return [one for one in stored if one is not None and one.nodes == volume.nodes]


def find_moving_together(view: StoreView, volume: Volume) -> list[Volume]:
    """Return the volumes that share this one's move, including itself; empty if it does not move."""
    if volume.move is None:
        return []
    return [
        one for one in find_colocated(view, volume) if one.move is not None and one.move.target == volume.move.target
    ]


def is_lost(node: Node | None) -> bool:
    """Return whether nothing can be copied from or to the node."""
    return node is None or node.status.state is NodeState.DOWN


def _is_drained(node: Node | None) -> bool:
    return node is not None and node.spec.availability is Availability.DRAIN


@frozen
class DrainMove:
    """Volumes that have to leave a drained node together."""

    volumes: tuple[Volume, ...]
    target: NodeId
    not_before: Instant
    """When the pause after an aborted move ends; NEVER if there is none."""


def find_drain_moves(view: StoreView, aside: Collection[str] = ()) -> list[DrainMove]:
    """Return the moves that drained nodes still need, and that have a target.

    Every volume that a service uses moves, whether or not a task runs. One with data on several nodes stays, since its tasks can
    go to the others. Volumes and services in `aside` are left alone.
    """
    found: list[DrainMove] = []
    seen: set[str] = set(aside)
    targets: MoveTargets | None = None
    for volume in view.volumes.all():
        if volume.name in seen or len(volume.homes) != 1 or not _is_drained(view.node(volume.homes[0].node_id)):
            continue
        with about(volume.name):
            colocated = find_colocated(view, volume)
            seen.update(one.name for one in colocated)
            services = services_using(view, *(one.name for one in colocated))
            if not services or any(service.id in aside for service in services):
                continue
            if any(one.move is not None or check_source(view, one) or _has_no_directory(one) for one in colocated):
                continue
            targets = targets or MoveTargets(view)
            if (target := targets.choose(colocated)) is not None:
                targets.reserve(colocated, target)
                found.append(DrainMove(tuple(colocated), target, max(map(_compute_retry_time, colocated))))
    return found


def _compute_retry_time(volume: Volume) -> Instant:
    failure = volume.move_failure
    if failure is None or not failure.count:
        return NEVER
    return Instant(failure.at + growing_pause_s(RETRY_S, RETRY_S_MAX, failure.count))
