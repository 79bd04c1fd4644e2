"""Decides each step of a volume's move from one node to another. Pure.

    copying -> copied -> stopping -> last -> (the target is the primary node)
                            |          |
                            +----------+-- an error or the deadline: aborted, and the tasks restart at the source

The data is copied while tasks use it, and the target pulls their images (`images.py`).
Then the tasks stop, the final pass copies what has changed, the source is marked
superseded, and one transaction makes the target the primary node. Volumes that are used together take the steps together, so
their tasks stop once, and either all of them arrive or none does.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from attrs import evolve

from swarm.backoff import compute_backoff_delay_s
from swarm.classes import frozen
from swarm.model.changes import Advance, Change, Transaction, Update
from swarm.model.ids import NEVER, IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Task, Volume, VolumeMove, VolumePrimary
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.readiness import compute_request_drain_s
from swarm.model.specs import ContainerSpec, ReplicatedJob
from swarm.model.states import Availability, NodeState, TaskState, VolumeMovePhase
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import VolumeMoveFailure
from swarm.model.volumes.markers import PromotionSource, VolumePromotion, continue_generation, start_generation
from swarm.model.volumes.mounts import expand_volume_names
from swarm.plan.members.quorum import RECHECK_S, build_stop_guard, describe_stop_wait, find_stop_obstacle
from swarm.plan.quarantine import working_on
from swarm.plan.volumes.colocation import find_consumer_services, find_volume_group
from swarm.plan.volumes.consumers import find_unfinished_consumers
from swarm.plan.volumes.directories import find_directory, writes_markers
from swarm.plan.volumes.images import iter_successor_specs
from swarm.plan.volumes.readiness import find_volume_problem, is_awaiting_first_use
from swarm.plan.volumes.targets import MoveTargets, can_transfer_volumes_now
from swarm.plan.volumes.uncovered import find_relocation_obstacle

FINAL_COPY_TIMEOUT_MIN_S = 90.0
FINAL_COPY_TIMEOUT_MAX_S = 900.0
"""The maximum time, in seconds, allowed for stopping a volume's tasks and running the final copy pass of a move.

The actual timeout is the move's duration so far, clamped between `FINAL_COPY_TIMEOUT_MIN_S` and this value, plus the
stop grace period.
"""
FINAL_COPY_ERROR_GRACE_S = 20.0
"""Seconds for which the final copy pass of a move may keep failing before the move is aborted. This is long enough for
a daemon or a Docker Engine to restart.
"""
FIRST_REPORT_TIMEOUT_S = 30.0
"""Seconds that a move waits for the source node to report a volume that a user has just created on it. Nodes scan their
volumes every 10 s.
"""
DRAIN_RETRY_DELAY_S = 60.0
DRAIN_RETRY_DELAY_MAX_S = 3600.0
"""The maximum backoff before a drain retries an aborted move. The delay starts at `DRAIN_RETRY_DELAY_S` and doubles
with each abort.
"""
_TASKS_STOPPED_PHASES = (VolumeMovePhase.STOPPING, VolumeMovePhase.LAST)


@frozen
class MoveStepPlan:
    """The next changes for volumes that move together."""

    changes: Transaction = ()
    wake_at: Instant | None = None


def start_move(
    view: StoreView, volume: Volume, target: NodeId, now: Instant, ids: IdGenerator, *, is_drain: bool = False
) -> Volume:
    """Return the volume with a new move from its only primary node to `target`."""
    (primary,) = volume.homes
    has_markers = primary.generation is not None or writes_markers(view.node(target))
    move = VolumeMove(
        primary.node_id,
        target,
        ids.new(),
        started_at=now,
        is_drain=is_drain,
        successor=ids.new() if has_markers else "",
    )
    return evolve(volume, move=move)


def check_move_source(view: StoreView, volume: Volume) -> str:
    """Return the reason why a volume cannot be moved to any node, or an empty string if it can be moved."""
    if not volume.homes:
        return f"volume {volume.name} has no data yet"
    if len(volume.homes) != 1:
        return f"volume {volume.name} has separate data on {len(volume.homes)} nodes, which its tasks already use"
    if problem := find_volume_problem(view, volume):
        return problem.text
    if obstacle := find_relocation_obstacle(view, [volume]):
        return obstacle
    source, name = view.node(volume.homes[0].node_id), volume.homes[0].hostname
    if is_node_lost(source):
        return f"volume {volume.name} is on {name}, which {'left the cluster' if source is None else 'is down'}"
    return (
        ""
        if can_transfer_volumes_now(source)
        else f"node {name} cannot move volumes: the node is down, runs an older release, or has no Docker Engine"
    )


def _has_no_directory(volume: Volume) -> bool:
    """Return True if an operator has specified which node holds the volume, but that node has not reported any data for
    it yet.
    """
    return is_awaiting_first_use(volume.homes[0]) and find_directory(volume, volume.homes[0].node_id) is None


def plan_move_step(view: StoreView, volume: Volume, now: Instant) -> MoveStepPlan:
    """Return the next step in moving this volume and the volumes that move with it. The step has no changes while a
    node is still copying data.
    """
    group = find_volumes_moving_together(view, volume)
    moves = [member.move for member in group if member.move is not None]
    if not moves:
        return MoveStepPlan()
    if moves[0].is_drain and not _is_drained(view.node(moves[0].source)):
        return MoveStepPlan(tuple([Update(cancel_move(member)) for member in group]))
    # The cases below apply to the whole group, so it advances only as fast as its slowest volume.
    if all(_is_move_data_complete(view, member) for member in group) and not _find_lost_node(view, moves[0]):
        return MoveStepPlan(tuple([Update(_complete_move(view, member)) for member in group]))
    if error := _find_move_abort_reason(view, group, now):
        return MoveStepPlan(tuple([Update(_abort_move(member, error, now)) for member in group]))
    if any(move.step is VolumeMovePhase.COPYING for move in moves):
        is_unreported = any(map(_has_no_directory, group))
        return MoveStepPlan(wake_at=Instant(moves[0].started_at + FIRST_REPORT_TIMEOUT_S) if is_unreported else None)
    writers = list(
        {task.id: task for member in group for task in find_unfinished_consumers(view, member.name)}.values()
    )
    if any(move.step is VolumeMovePhase.COPIED for move in moves):
        if moves[0].is_drain and any(_is_running_job(view, task) for task in writers):
            return MoveStepPlan()  # a drain lets jobs finish
        if (held := _hold_for_target(view, group, moves[0], now)) is not None:
            return held
        if obstacle := next(filter(None, (find_stop_obstacle(view, task, now) for task in writers)), ""):
            changes = _record_group_error(group, f"the task keeps running: {describe_stop_wait(obstacle)}")
            return MoveStepPlan(changes, Instant(now + RECHECK_S))
        deadline = _compute_deadline(view, moves[0], writers, now)
        waiting = [member for member in group if member.move is not None and member.move.step is VolumeMovePhase.COPIED]
        updates = [
            Update(_update_move(it, step=VolumeMovePhase.STOPPING, deadline=deadline, error="")) for it in waiting
        ]
        return MoveStepPlan((*updates, *_stop_members(view, group, writers)))
    deadline_at = min((move.deadline for move in moves if move.deadline), default=None)
    return MoveStepPlan(_stop_writers_or_start_final_copy(view, group, writers), deadline_at)


def _hold_for_target(view: StoreView, group: Sequence[Volume], move: VolumeMove, now: Instant) -> MoveStepPlan | None:
    """Return the step to take instead of stopping healthy tasks that could not start on the target, or None if they could.

    The target was suitable when the move began, but the copy may have taken hours, and may have filled its disk.
    """
    if not any(spec for member in group for spec in iter_successor_specs(view, member)):
        return None
    error = ""
    if not can_transfer_volumes_now(view.node(move.target)):
        error = (
            f"the tasks keep running until {format_node_name(view, move.target)} accepts tasks again: its disk is full, "
            "or the node or its Docker Engine does not respond"
        )
    for node in filter(None, map(view.node, (move.source, move.target))):
        if "docker" in node.description.stalled:
            error = (
                f"the tasks keep running until the Docker Engine on {format_node_name(view, node.id)} responds again"
            )
    if error:
        return MoveStepPlan(_record_group_error(group, error))
    if error := MoveTargets(view, rechecked=group).check(group, move.target):
        return MoveStepPlan(tuple([Update(_abort_move(member, error, now)) for member in group]))
    return None


def _record_group_error(group: Sequence[Volume], error: str) -> Transaction:
    return tuple([Update(_update_move(it, error=error)) for it in group if it.move and it.move.error != error])


def _stop_members(view: StoreView, group: Sequence[Volume], writers: Sequence[Task]) -> Iterator[Change]:
    """Yield the changes that stop the member tasks among `writers`. Later steps do not check the other members."""
    for task in writers:
        if task.is_live and (service := view.service(task.service_id)) and service.spec.members is not None:
            yield Advance(task.id, TaskState.SHUTDOWN, reason=_make_stop_reason(view, group))
            yield from build_stop_guard(view, task)


def _make_stop_reason(view: StoreView, group: Sequence[Volume]) -> TaskReason:
    move = group[0].move
    assert move is not None, "every volume in the group must have a move"
    text = f"volume {group[0].name} is moving to {format_node_name(view, move.target)}"
    return TaskReason(ReasonCode.CONSTRAINT, text)


def _stop_writers_or_start_final_copy(view: StoreView, group: Sequence[Volume], writers: Sequence[Task]) -> Transaction:
    """Return the changes that stop the tasks writing to these volumes. Once all of those tasks have terminated, return
    the changes that start the final copy pass.
    """
    if not writers:
        stopped = [
            volume for volume in group if volume.move is not None and volume.move.step is VolumeMovePhase.STOPPING
        ]
        return tuple([Update(_update_move(volume, step=VolumeMovePhase.LAST, error="")) for volume in stopped])
    reason = _make_stop_reason(view, group)
    # A task may have been assigned just before the stop. Admission keeps it from starting; without markers it may have written.
    repeated = [
        volume
        for volume in group
        if volume.move and volume.move.step is VolumeMovePhase.LAST and volume.homes[0].generation is None
    ]
    return (
        *[Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in writers if task.is_live],
        *[Update(_update_move(volume, step=VolumeMovePhase.STOPPING, error="", is_whole=False)) for volume in repeated],
    )


def _compute_deadline(view: StoreView, move: VolumeMove, writers: Iterable[Task], now: Instant) -> Instant:
    specs = [spec for task in writers if (spec := view.spec_of(task)) is not None]
    runtimes = [spec.task.runtime for spec in specs if isinstance(spec.task.runtime, ContainerSpec)]
    stop_s = max(map(compute_request_drain_s, specs), default=0.0)
    stop_s += max((runtime.stop_grace_s or 0.0 for runtime in runtimes), default=0.0)
    return Instant(now + stop_s + min(max(now - move.started_at, FINAL_COPY_TIMEOUT_MIN_S), FINAL_COPY_TIMEOUT_MAX_S))


def _is_running_job(view: StoreView, task: Task) -> bool:
    spec, node = view.spec_of(task), view.node(task.node_id)
    is_job = task.one_off is not None or (spec is not None and isinstance(spec.mode, ReplicatedJob))
    has_started = task.is_live and task.status.state >= TaskState.STARTING
    return is_job and has_started and node is not None and not node.spec.stops_stuck


def _find_lost_node(view: StoreView, move: VolumeMove) -> NodeId | None:
    return next((id for id in (move.source, move.target) if is_node_lost(view.node(id))), None)


def _find_move_abort_reason(view: StoreView, group: Iterable[Volume], now: Instant) -> str:
    for volume in group:
        move = volume.move
        assert move is not None, "every volume in the group must have a move"
        if lost := _find_lost_node(view, move):
            return f"node {format_node_name(view, lost)} is down or has left the cluster"
        if problem := find_volume_problem(view, volume):
            return problem.text
        if obstacle := find_relocation_obstacle(view, [volume]):  # the node may report it after the move has started
            return obstacle
        if _has_no_directory(volume) and now >= move.started_at + FIRST_REPORT_TIMEOUT_S:
            return f"volume {volume.name} has no data on {volume.homes[0].hostname}"
        if move.deadline != NEVER and now >= move.deadline:
            late = (
                "the volume's tasks did not stop in time"
                if move.step is VolumeMovePhase.STOPPING
                else "the final data transfer timed out"
            )
            return move.error or late
    return ""


def _is_move_data_complete(view: StoreView, volume: Volume) -> bool:
    """Return whether the target has all of the data, and the source can no longer be mistaken for the primary."""
    move = volume.move
    if move is None or not move.is_whole or find_unfinished_consumers(view, volume.name):
        return False
    if volume.homes[0].generation is None or not move.successor:
        return True
    if not writes_markers(view.node(move.source)):
        return (
            # The source was downgraded. Its primary is an ancestor from now on, and is quarantined after the next upgrade.
            True
        )
    source = find_directory(volume, move.source)
    return source is not None and source.marker.successor == move.successor


def _complete_move(view: StoreView, volume: Volume) -> Volume:
    move, before = volume.move, volume.homes[0].generation
    assert move is not None, "cannot complete a move that does not exist"
    primary = VolumePrimary(move.target, format_node_name(view, move.target))
    if move.successor and writes_markers(view.node(move.target)):
        generation = start_generation(move.successor) if before is None else continue_generation(before, move.successor)
        primary = evolve(
            primary, generation=generation, promotion=VolumePromotion(PromotionSource.DIRECTORY, token=move.successor)
        )
    # A replica on the primary node protects against nothing.
    copies = evolve(
        volume.copies, kept=tuple([replica for replica in volume.copies.kept if replica.node_id != move.target])
    )
    return evolve(volume, homes=(primary,), copies=copies, move=None, move_failure=None, verification=None)


def cancel_move(volume: Volume) -> Volume:
    """Return the volume with its move canceled. The data stays on the source node."""
    move = volume.move
    if move is None:
        return volume
    primary = volume.homes[0]
    if not move.is_whole or primary.generation is None or not move.successor:
        return evolve(volume, move=None)
    # The request to supersede the source may have been carried out, or may still be in flight. A new generation
    # reverses the former and invalidates the latter, because that request names the old token.
    generation = continue_generation(primary.generation, f"{move.successor}-aborted")
    promotion = VolumePromotion(PromotionSource.DIRECTORY, token=primary.generation.token)
    return evolve(volume, homes=(evolve(primary, generation=generation, promotion=promotion),), move=None)


def _abort_move(volume: Volume, error: str, now: Instant) -> Volume:
    move, earlier = volume.move, volume.move_failure
    assert move is not None, "cannot abort a move that does not exist"
    count = (0 if earlier is None else earlier.count) + (move.step in _TASKS_STOPPED_PHASES)
    return evolve(cancel_move(volume), move_failure=VolumeMoveFailure(move.target, error, now, count))


def apply_copy_pass_report(
    volume: Volume, transfer_token: str, step: VolumeMovePhase, now: Instant, error: str = ""
) -> Volume:
    """Apply the target node's report that a copy pass has finished or failed, and return the updated volume. A late or
    duplicate report changes nothing.
    """
    move = volume.move
    if move is None or (move.ticket, move.step) != (transfer_token, step) or move.is_whole:
        return volume
    if error:
        return record_move_error(volume, error, now)
    if step is VolumeMovePhase.COPYING:
        return _update_move(volume, step=VolumeMovePhase.COPIED, error="")
    return _update_move(volume, is_whole=True, error="") if step is VolumeMovePhase.LAST else volume


def record_move_error(volume: Volume, error: str, now: Instant) -> Volume:
    """Return the volume with a node's error recorded on its move.

    If the service is currently stopped for the move, the move's deadline is shortened to at most
    `FINAL_COPY_ERROR_GRACE_S` from now.
    """
    move = volume.move
    assert move is not None, "cannot record an error for a move that does not exist"
    if move.step not in _TASKS_STOPPED_PHASES:
        return _update_move(volume, error=error)
    soon = Instant(now + FINAL_COPY_ERROR_GRACE_S)
    return _update_move(volume, error=error, deadline=soon if move.deadline == NEVER else min(move.deadline, soon))


def _update_move(volume: Volume, **changes: object) -> Volume:
    assert volume.move is not None, "cannot update a move that does not exist"
    return evolve(volume, move=evolve(volume.move, **changes))  # type: ignore[arg-type]  # the callers name fields of `VolumeMove`


def find_colocated_volumes(view: StoreView, volume: Volume) -> list[Volume]:
    """Return this volume and the volumes that are colocated with it.

    A volume is colocated if it is on the same nodes and a service or an unfinished task uses both volumes together.
    """
    names = {member.name for member in find_volume_group(view, volume)}
    for task in find_unfinished_consumers(view, volume.name):
        spec = view.spec_of(task)
        if spec is not None:
            names.update(expand_volume_names(spec, task.service_id, task.slot))
    stored = [view.volumes.get_by_name(name) for name in sorted(names)]
    return [member for member in stored if member is not None and member.nodes == volume.nodes]


def find_volumes_moving_together(view: StoreView, volume: Volume) -> list[Volume]:
    """Return the volumes that share this volume's move, including itself. Empty if it is not being moved."""
    if volume.move is None:
        return []
    return [
        member
        for member in find_colocated_volumes(view, volume)
        if member.move is not None and member.move.target == volume.move.target
    ]


def is_node_lost(node: Node | None) -> bool:
    """Return whether the node is down or has left, so that nothing can be copied from or to it."""
    return node is None or node.status.state is NodeState.DOWN


def _is_drained(node: Node | None) -> bool:
    return node is not None and node.spec.availability is Availability.DRAIN


@frozen
class DrainMove:
    """Volumes that have to leave a drained node together."""

    volumes: tuple[Volume, ...]
    target: NodeId
    not_before: Instant
    """The time at which the backoff after an aborted move ends; NEVER if there is no backoff."""


def find_drain_moves(view: StoreView, quarantined: Collection[str] = ()) -> list[DrainMove]:
    """Return the volume moves that are still needed to empty drained nodes. Moves that have no possible target are omitted.

    Every volume that a service uses is moved, whether or not a task is running. A volume with data on several nodes
    stays, since its tasks can run on the other nodes. The volumes and services in `quarantined` are skipped.
    """
    moves: list[DrainMove] = []
    seen: set[str] = set(quarantined)
    targets: MoveTargets | None = None
    for volume in view.volumes.all():
        if volume.name in seen or len(volume.homes) != 1 or not _is_drained(view.node(volume.homes[0].node_id)):
            continue
        with working_on(volume.name):
            colocated = find_colocated_volumes(view, volume)
            seen.update(member.name for member in colocated)
            services = find_consumer_services(view, *(member.name for member in colocated))
            if not services or any(service.id in quarantined for service in services):
                continue
            if any(
                member.move is not None or check_move_source(view, member) or _has_no_directory(member)
                for member in colocated
            ):
                continue
            targets = targets or MoveTargets(view)
            if (target := targets.choose(colocated)) is not None:
                targets.reserve(colocated, target)
                moves.append(DrainMove(tuple(colocated), target, max(map(_compute_retry_time, colocated))))
    return moves


def _compute_retry_time(volume: Volume) -> Instant:
    failure = volume.move_failure
    if failure is None or not failure.count:
        return NEVER
    return Instant(failure.at + compute_backoff_delay_s(DRAIN_RETRY_DELAY_S, DRAIN_RETRY_DELAY_MAX_S, failure.count))
