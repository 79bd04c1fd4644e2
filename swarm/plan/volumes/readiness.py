"""Decides whether a volume's recorded state can be trusted, so that tasks may start and the data may be sent. Pure.

`find_volume_problem` is the only such check. Admission, the scheduler, moves, replication and failover all use it. A lost node
is not a problem in this sense: the store knows where the data is, and `failover.py` decides what follows.
"""

from __future__ import annotations

from datetime import UTC, datetime

from swarm.classes import frozen
from swarm.model.backups.recovery import RecoveryState, VolumeRecovery
from swarm.model.features import Feature
from swarm.model.objects import Node, Volume, VolumePrimary
from swarm.model.states import NodeState, TaskState, VolumeReportState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import DirectoryRole, PromotionSource, VolumeDirectory
from swarm.plan.formatting import format_list
from swarm.plan.volumes.consumers import find_active_consumers
from swarm.plan.volumes.directories import (
    find_conflicts,
    find_directory,
    has_reported_directories,
    is_primary_of,
    writes_markers,
)


@frozen
class VolumeProblem:
    """The reason why no task may start with a volume."""

    text: str
    remedy: str = ""
    """The action that the operator should take, or an empty string if the operator only has to wait."""
    is_conflict: bool = False


def find_volume_problem(
    view: StoreView, volume: Volume, *, only_on: VolumePrimary | None = None
) -> VolumeProblem | None:
    """Return why the volume's data cannot be trusted, or None if it can.

    The directories of all primary nodes are checked, unless `only_on` selects one.
    """
    if conflicts := find_conflicts(volume):
        return _describe_conflict(view, volume, conflicts)
    if problem := check_restore_verification(view, volume):
        return problem
    problems = (_check_primary(view, volume, primary) for primary in ([only_on] if only_on else volume.homes))
    return next(filter(None, problems), None)


def find_unreported_nodes(view: StoreView) -> list[Node]:
    """Return the nodes that have not reported their volume directories since a backup was restored, but are expected to
    do so soon.
    """
    return [
        node
        for node in view.nodes()
        if node.volume_report is VolumeReportState.AWAITED
        and writes_markers(node)
        and node.status.state is not NodeState.DOWN
        and "docker" in node.description.executors
    ]


def format_promotion_advice(name: str) -> str:
    """Return the remedy that applies whenever the cluster cannot choose a primary by itself."""
    return f"choose a directory from `swarm volume inspect {name}` and run `swarm volume promote {name} DIRECTORY`"


def check_restore_verification(view: StoreView, volume: Volume) -> VolumeProblem | None:
    """Return a problem that names the nodes whose reports the volume still needs after a backup was restored. Return
    None if the volume is not waiting for any node.
    """
    if volume.verification is None:
        return None
    awaited = volume.verification.awaited
    unreadable = [
        directory.node_id for directory in volume.directories if directory.marker.role is DirectoryRole.UNREADABLE
    ]
    unknown = [*unreadable, *(node.id for node in find_unreported_nodes(view))]
    names = sorted({*(entry.hostname for entry in awaited), *(format_node_name(view, id) for id in unknown)})
    if not names:
        return None
    text = f"volume {volume.name} may have changed since the restored backup: waiting for a report from {format_list(names)}"
    nodes = [view.node(entry.node_id) for entry in awaited]
    if unreadable:
        return VolumeProblem(
            text, f"repair the directories that are listed as unreadable; or {format_promotion_advice(volume.name)}"
        )
    if all(node is not None and node.status.state is not NodeState.DOWN for node in nodes):
        return VolumeProblem(text)
    return VolumeProblem(text, f"start or rejoin the missing nodes; or {format_promotion_advice(volume.name)}")


def _describe_conflict(view: StoreView, volume: Volume, conflicts: list[VolumeDirectory]) -> VolumeProblem:
    sides = [
        _describe_conflict_side(primary.hostname, find_directory(volume, primary.node_id))
        for primary in volume.homes
        if primary.node_id
    ]
    sides += [_describe_conflict_side(format_node_name(view, directory.node_id), directory) for directory in conflicts]
    text = f"volume {volume.name} has diverged data on {' and '.join(sides)}"
    return VolumeProblem(text, format_promotion_advice(volume.name), is_conflict=True)


def _describe_conflict_side(node: str, directory: VolumeDirectory | None) -> str:
    if directory is None or not directory.written_at:
        return node
    return f"{node} (last write {datetime.fromtimestamp(directory.written_at, UTC):%Y-%m-%d %H:%M:%S} UTC)"


def _check_primary(view: StoreView, volume: Volume, primary: VolumePrimary) -> VolumeProblem | None:
    name, promotion_hint = volume.name, format_promotion_advice(volume.name)
    if not primary.node_id and volume.recovery is not None and volume.recovery.is_pending:
        return _describe_recovery(name, volume.recovery)
    if not primary.node_id:
        text = f"no node has reported having the newest data of volume {name}"
        return VolumeProblem(text, f"start or rejoin the node that has the data; or {promotion_hint}")
    node = view.node(primary.node_id)
    if is_swap_unsupported(view, primary):
        text = f"node {primary.hostname} runs an older version of swarm, and cannot replace the data of volume {name}"
        return VolumeProblem(text, f"upgrade that node; or {promotion_hint}")
    if node is None or not has_reported_directories(node):
        return None
    if primary.promotion is not None:
        if not primary.promotion.error:
            return None
        return VolumeProblem(
            f"node {primary.hostname} cannot prepare volume {name}: {primary.promotion.error}", promotion_hint
        )
    directory = find_directory(volume, primary.node_id)
    if directory is not None and directory.marker.role is DirectoryRole.UNREADABLE:
        if node.status.state is NodeState.DOWN:
            return None  # a failing disk often takes its node down, and that must not prevent the failover
        return VolumeProblem(
            f"node {primary.hostname} cannot read volume {name}", f"repair the node's disk; or {promotion_hint}"
        )
    if _holds_current_data(view, volume, primary, directory):
        return None
    if directory is None or (directory.marker.generation is None and directory.is_empty):
        text = f"volume {name} is missing on {primary.hostname}: it was deleted there, or the disk was replaced"
    else:
        text = (
            f"volume {name} on {primary.hostname} does not have the newest data: the directory is "
            f"{_describe_marker(directory)}"
        )
    empty = f"to start with an empty volume, run `swarm volume promote {name} {primary.hostname} --empty`"
    return VolumeProblem(text, f"{promotion_hint}; {empty}")


def _describe_recovery(name: str, recovery: VolumeRecovery) -> VolumeProblem:
    """Return the problem of a volume whose data was lost with all machines of the cluster."""
    if recovery.state is RecoveryState.NO_BACKUP:
        return VolumeProblem(
            f"volume {name} was lost with the former machines, and has no backup",
            f"run `swarm volume import {name}`, or join a machine that has its disk; to start with an empty volume, "
            f"run `swarm volume promote {name} NODE --empty`",
        )
    text = ": ".join(filter(None, (f"volume {name} is being recovered from a backup", recovery.reason)))
    is_waiting = recovery.state is RecoveryState.WAITING_FOR_NODE
    return VolumeProblem(
        text, "join a node that can run its services, or change their constraints" if is_waiting else ""
    )


def _holds_current_data(
    view: StoreView, volume: Volume, primary: VolumePrimary, directory: VolumeDirectory | None
) -> bool:
    if directory is None:
        # A volume that was recorded from a running task may be newer than the node's last report.
        tasks = () if primary.generation else find_active_consumers(view, volume.name)
        return any(task.node_id == primary.node_id and task.status.state is TaskState.RUNNING for task in tasks)
    marker, move = directory.marker, volume.move
    if marker.role is DirectoryRole.OPAQUE or is_primary_of(directory, primary.generation):
        return True
    if primary.generation is None:
        return marker.generation is None and (volume.verification is None or is_adoptable_after_restore(directory))
    # The source of a move is marked just before the store commits the arrival.
    return (
        move is not None
        and move.is_whole
        and (directory.token, marker.successor) == (primary.generation.token, move.successor)
    )


def is_adoptable_after_restore(directory: VolumeDirectory) -> bool:
    """Return True if the directory has data but no marker. After a restore, such a directory can plausibly be adopted
    as the primary, even though the restored store may be out of date.
    """
    return directory.marker.role is DirectoryRole.UNMARKED and not directory.is_empty


def _describe_marker(directory: VolumeDirectory) -> str:
    generation = directory.marker.generation
    return directory.marker.role if generation is None else f"{directory.marker.role}, generation {generation.number}"


def is_swap_unsupported(view: StoreView, primary: VolumePrimary) -> bool:
    """Return whether the primary awaits the promotion of staged data on a node that was downgraded to a version without
    backups.
    """
    if primary.promotion is None or primary.promotion.source is not PromotionSource.STAGED:
        return False
    node = view.node(primary.node_id)
    return node is not None and node.description.version < Feature.BACKUPS


def is_awaiting_first_use(primary: VolumePrimary) -> bool:
    """Return whether an operator has chosen this primary node and no data exists there yet."""
    return primary.promotion is not None and primary.promotion.source is PromotionSource.NEW
