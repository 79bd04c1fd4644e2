"""Validates nodes' directory reports, and records the volume requests that nodes could not carry out. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from attrs import evolve

from swarm.model.changes import Transaction
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import GENERATION_HISTORY_MAX, VolumeDirectory
from swarm.plan.volumes.directories import build_volume_transaction
from swarm.plan.volumes.migration import record_move_error
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volume_moves import DirectoryDeletionRequest, PromotionRequest, ReportVolumeRequestFailed

DIRECTORIES_PER_REPORT_MAX = 20_000
"""The maximum number of directories in one node's report."""
DIRECTORIES_PER_VOLUME_MAX = 200
"""The maximum number of directories that one volume may have on one node. For comparison, a node quarantines at most
100 directories a day.
"""
NAME_OR_TOKEN_LENGTH_MAX = 400
"""The maximum number of characters in a name or token. File names have at most 255 bytes."""


def check_directories(directories: Sequence[VolumeDirectory]) -> list[VolumeDirectory]:
    """Validate a node's directory report, and return only the directories that a service could mount. Raises INVALID if
    the report exceeds a limit.
    """
    counts = Counter(directory.volume for directory in directories)
    if len(directories) > DIRECTORIES_PER_REPORT_MAX or max(counts.values(), default=0) > DIRECTORIES_PER_VOLUME_MAX:
        text = (
            f"a node can report at most {DIRECTORIES_PER_REPORT_MAX} volume directories, and at most "
            f"{DIRECTORIES_PER_VOLUME_MAX} for one volume"
        )
        raise SwarmError(ErrorCode.INVALID, text, {"hint": "delete unused volumes on that node"})
    if not all(map(_is_within_size_limits, directories)):
        raise SwarmError(ErrorCode.INVALID, "a reported volume marker is too large")
    return [directory for directory in directories if not find_volume_name_problem(directory.volume)]


def _is_within_size_limits(directory: VolumeDirectory) -> bool:
    marker, generation = directory.marker, directory.marker.generation
    texts = [directory.volume, directory.set_aside_as, marker.successor, marker.snapshot]
    if generation is not None:
        if max(len(generation.ancestors), len(generation.includes)) > GENERATION_HISTORY_MAX:
            return False
        texts += [generation.volume_id, generation.token, *generation.ancestors, *generation.includes]
    return all(len(text) <= NAME_OR_TOKEN_LENGTH_MAX for text in texts)


def record_request_failure(
    view: StoreView, node_id: NodeId, report: ReportVolumeRequestFailed, now: Instant
) -> Transaction:
    """Return the change that records a node's error on a volume request. Nothing changes if the request is no longer
    pending.
    """
    order = report.supersession or report.promotion or report.deletion
    volume = None if order is None else view.volumes.get_by_name(order.volume)
    if volume is None:
        return ()
    after, move = volume, volume.move
    if report.promotion is not None:
        homes = [_record_promotion_error(primary, node_id, report.promotion, report.error) for primary in volume.homes]
        after = evolve(volume, homes=tuple(homes))
    elif report.deletion is not None:
        after = _record_deletion_error(volume, node_id, report.deletion, report.error)
    elif (
        move is not None
        and report.supersession
        and (move.source, move.successor) == (node_id, report.supersession.successor)
    ):
        after = record_move_error(volume, report.error, now)
    return build_volume_transaction(volume, after)


def _record_promotion_error(
    primary: VolumePrimary, node_id: NodeId, request: PromotionRequest, error: str
) -> VolumePrimary:
    if primary.promotion is None or (primary.node_id, primary.generation) != (node_id, request.generation):
        return primary
    return evolve(primary, promotion=evolve(primary.promotion, error=error))


def _record_deletion_error(volume: Volume, node_id: NodeId, request: DirectoryDeletionRequest, error: str) -> Volume:
    key = node_id, request.location, request.token
    deletions = [
        evolve(deletion, error=error) if (deletion.node_id, deletion.location, deletion.token) == key else deletion
        for deletion in volume.deletions
    ]
    return evolve(volume, deletions=tuple(deletions))
