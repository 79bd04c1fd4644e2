"""Decides whether the store can vouch for a volume's data, so that tasks may start and the data may be sent. Pure.

`find_problem` is the only such check. Admission, the scheduler, moves, replication and failover all use it. A lost node is not a
problem in this sense: the store knows where the data is, and `failover.py` decides what follows.
"""

from __future__ import annotations

from datetime import UTC, datetime

from attrs import frozen

from swarm.model.objects import Home, Node, Volume
from swarm.model.states import NodeState, TaskState, VolumeReport
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import Directory, DirectoryRole, PromotionSource
from swarm.plan.formatting import listed
from swarm.plan.volumes.consumers import active_tasks
from swarm.plan.volumes.directories import (
    find_conflicts,
    find_directory,
    has_reported,
    is_primary_of,
    writes_markers,
)


@frozen
class Problem:
    """Why no task may start with a volume."""

    text: str
    remedy: str = ""
    """The operator's remedy; empty if waiting is enough."""
    is_conflict: bool = False


def find_problem(view: StoreView, volume: Volume, *, only_on: Home | None = None) -> Problem | None:
    """Return why the volume's data cannot be trusted; None if it can.

    The directories of all primary nodes are checked, unless `only_on` selects one.
    """
    if conflicts := find_conflicts(volume):
        return _describe_conflict(view, volume, conflicts)
    if problem := check_verification(view, volume):
        return problem
    problems = (_check_home(view, volume, home) for home in ([only_on] if only_on else volume.homes))
    return next(filter(None, problems), None)


def find_unreported_nodes(view: StoreView) -> list[Node]:
    """Return the nodes that are expected to report their directories soon, and have not done so since a restore."""
    return [
        node
        for node in view.nodes()
        if node.volume_report is VolumeReport.AWAITED
        and writes_markers(node)
        and node.status.state is not NodeState.DOWN
        and "docker" in node.description.executors
    ]


def advise_promotion(name: str) -> str:
    """Return the remedy that applies whenever the cluster cannot choose a primary by itself."""
    return f"choose a directory from `swarm volume inspect {name}` and run `swarm volume promote {name} DIRECTORY`"


def check_verification(view: StoreView, volume: Volume) -> Problem | None:
    """Return which nodes a restored volume is waiting for; None if it waits for none."""
    if volume.verification is None:
        return None
    awaited = volume.verification.awaited
    unreadable = [one.node_id for one in volume.directories if one.marker.role is DirectoryRole.UNREADABLE]
    unknown = [*unreadable, *(node.id for node in find_unreported_nodes(view))]
    names = sorted({*(one.hostname for one in awaited), *(node_name(view, id) for id in unknown)})
    if not names:
        return None
    text = f"volume {volume.name} may have changed since the restored backup: waiting for a report from {listed(names)}"
    nodes = [view.node(one.node_id) for one in awaited]
    if unreadable:
        return Problem(
            text, f"repair the directories that are listed as unreadable; or {advise_promotion(volume.name)}"
        )
    if all(node is not None and node.status.state is not NodeState.DOWN for node in nodes):
        return Problem(text)
    return Problem(text, f"start or rejoin the missing nodes; or {advise_promotion(volume.name)}")


def _describe_conflict(view: StoreView, volume: Volume, conflicts: list[Directory]) -> Problem:
    sides = [
        _describe_side(home.hostname, find_directory(volume, home.node_id)) for home in volume.homes if home.node_id
    ]
    sides += [_describe_side(node_name(view, one.node_id), one) for one in conflicts]
    text = f"volume {volume.name} has diverged data on {' and '.join(sides)}"
    return Problem(text, advise_promotion(volume.name), is_conflict=True)


def _describe_side(node: str, directory: Directory | None) -> str:
    if directory is None or not directory.written_at:
        return node
    return f"{node} (last write {datetime.fromtimestamp(directory.written_at, UTC):%Y-%m-%d %H:%M:%S} UTC)"


def _check_home(view: StoreView, volume: Volume, home: Home) -> Problem | None:
    name, promote = volume.name, advise_promotion(volume.name)
    if not home.node_id:
        text = f"the newest data of volume {name} is on no node that has reported"
        return Problem(text, f"start or rejoin the node that has it; or {promote}")
    node = view.node(home.node_id)
    if node is None or not has_reported(node):
        return None
    if home.promotion is not None:
        if not home.promotion.error:
            return None
        return Problem(f"node {home.hostname} cannot prepare volume {name}: {home.promotion.error}", promote)
    directory = find_directory(volume, home.node_id)
    if directory is not None and directory.marker.role is DirectoryRole.UNREADABLE:
        if node.status.state is NodeState.DOWN:
            return None  # a failing disk often takes its node down, and that must not prevent the failover
        return Problem(f"node {home.hostname} cannot read volume {name}", f"repair its disk; or {promote}")
    if _holds_current_data(view, volume, home, directory):
        return None
    if directory is None or (directory.marker.generation is None and directory.is_empty):
        text = f"volume {name} is missing on {home.hostname}: it was deleted there, or the disk was replaced"
    else:
        text = (
            f"volume {name} on {home.hostname} is not its newest data: the directory is {_describe_marker(directory)}"
        )
    empty = f"`swarm volume promote {name} {home.hostname} --empty` starts without data"
    return Problem(text, f"{promote}; {empty}")


def _holds_current_data(view: StoreView, volume: Volume, home: Home, directory: Directory | None) -> bool:
    if directory is None:
        # A volume that was recorded from a running task may be newer than the node's last report.
        tasks = () if home.generation else active_tasks(view, volume.name)
        return any(task.node_id == home.node_id and task.status.state is TaskState.RUNNING for task in tasks)
    marker, move = directory.marker, volume.move
    if marker.role is DirectoryRole.OPAQUE or is_primary_of(directory, home.generation):
        return True
    if home.generation is None:
        return marker.generation is None and (volume.verification is None or is_adoptable_after_restore(directory))
    # The source of a move is marked just before the store commits the arrival.
    return (
        move is not None
        and move.is_whole
        and (directory.token, marker.successor) == (home.generation.token, move.successor)
    )


def is_adoptable_after_restore(directory: Directory) -> bool:
    """Return whether unmarked data is plausibly the primary, although the store that names its node may be out of date."""
    return directory.marker.role is DirectoryRole.UNMARKED and not directory.is_empty


def _describe_marker(directory: Directory) -> str:
    generation = directory.marker.generation
    return directory.marker.role if generation is None else f"{directory.marker.role}, generation {generation.number}"


def is_unused(home: Home) -> bool:
    """Return whether an operator has chosen the node, and no data exists there yet."""
    return home.promotion is not None and home.promotion.source is PromotionSource.NEW
