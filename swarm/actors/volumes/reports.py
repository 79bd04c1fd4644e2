"""Validates what nodes report about their directories, and records the orders that they could not carry out. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from attrs import evolve

from swarm.model.changes import Group
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Home, Volume
from swarm.model.rules.containers import volume_name_problem
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import HISTORY_MAX, Directory
from swarm.plan.volumes.directories import store_volume
from swarm.plan.volumes.migration import record_move_error
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volume_moves import DeleteTask, PromoteTask, ReportOrderFailed

DIRECTORIES_MAX = 20_000
"""Directories in one node's report."""
DIRECTORIES_PER_VOLUME_MAX = 200
"""Directories of one volume on one node. Nodes set aside at most 100 a day."""
TEXT_MAX = 400
"""Characters in a name or token. File names have at most 255 bytes."""


def check_directories(directories: Sequence[Directory]) -> list[Directory]:
    """Return the directories that services could mount. Raises INVALID if the report exceeds a limit."""
    counts = Counter(one.volume for one in directories)
    if len(directories) > DIRECTORIES_MAX or max(counts.values(), default=0) > DIRECTORIES_PER_VOLUME_MAX:
        text = f"a node can report {DIRECTORIES_MAX} volume directories, {DIRECTORIES_PER_VOLUME_MAX} of them for one volume"
        raise SwarmError(ErrorCode.INVALID, text, {"hint": "delete unused volumes on that node"})
    if not all(map(_is_bounded, directories)):
        raise SwarmError(ErrorCode.INVALID, "a reported volume marker is too large")
    return [one for one in directories if not volume_name_problem(one.volume)]


def _is_bounded(directory: Directory) -> bool:
    marker, generation = directory.marker, directory.marker.generation
    texts = [directory.volume, directory.set_aside_as, marker.successor, marker.snapshot]
    if generation is not None:
        if max(len(generation.ancestors), len(generation.includes)) > HISTORY_MAX:
            return False
        texts += [generation.volume_id, generation.token, *generation.ancestors, *generation.includes]
    return all(len(text) <= TEXT_MAX for text in texts)


def record_order_failure(view: StoreView, node_id: NodeId, report: ReportOrderFailed, now: Instant) -> Group:
    """Return the change that stores a node's error with its order. Nothing changes if the order has ended."""
    order = report.supersession or report.promotion or report.deletion
    volume = None if order is None else view.volumes.named(order.volume)
    if volume is None:
        return ()
    after, move = volume, volume.move
    if report.promotion is not None:
        homes = [_record_promotion_error(home, node_id, report.promotion, report.error) for home in volume.homes]
        after = evolve(volume, homes=tuple(homes))
    elif report.deletion is not None:
        after = _record_deletion_error(volume, node_id, report.deletion, report.error)
    elif (
        move is not None
        and report.supersession
        and (move.source, move.successor) == (node_id, report.supersession.successor)
    ):
        after = record_move_error(volume, report.error, now)
    return store_volume(volume, after)


def _record_promotion_error(home: Home, node_id: NodeId, order: PromoteTask, error: str) -> Home:
    if home.promotion is None or (home.node_id, home.generation) != (node_id, order.generation):
        return home
    return evolve(home, promotion=evolve(home.promotion, error=error))


def _record_deletion_error(volume: Volume, node_id: NodeId, order: DeleteTask, error: str) -> Volume:
    key = node_id, order.location, order.token
    deletions = [
        evolve(one, error=error) if (one.node_id, one.location, one.token) == key else one for one in volume.deletions
    ]
    return evolve(volume, deletions=tuple(deletions))
