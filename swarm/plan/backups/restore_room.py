"""Decides whether a restore of the latest backup would fit on a node. Pure.

A node reports its room for a restore in its description. To keep that out of the Raft log, it reports a little less than it
has, and reports again only when the room has left the band above that figure. So a restore that is predicted to fit does fit,
and the prediction does not flap while the free space wavers.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from swarm.classes import frozen
from swarm.model.backups.repositories import Backup
from swarm.model.disk_usage import DiskUsage, describe_shortage
from swarm.model.ids import Instant
from swarm.model.objects import Node
from swarm.model.states import Availability
from swarm.model.store.view import StoreView
from swarm.plan.backups.problems import BackupProblem, BackupProblemKind, BackupScope
from swarm.plan.volumes.directories import format_directory_id
from swarm.plan.volumes.targets import supports_volume_transfer

REPORT_MARGIN = 0.03
"""The fraction by which a new report understates the room."""
REPORT_STEP_MIN = DiskUsage(1 << 20, 100)
"""The smallest margin, so that a nearly full disk is not reported at every measurement."""


@frozen
class Shortage:
    """A backup that would not fit on its volumes' node."""

    node: Node
    text: str
    other_nodes: tuple[str, ...]
    """The hostnames of the nodes on which it may fit."""


def select_reported_room(measured: DiskUsage | None, reported: DiskUsage | None) -> DiskUsage | None:
    """Return the room that a node reports, given a new measurement and its previous report."""
    if measured is None:
        return None

    def select(room: int, before: int | None, step_min: int) -> int:
        room = max(room, 0)
        margin = max(int(room * REPORT_MARGIN), step_min)
        return before if before is not None and room - 2 * margin <= before <= room else max(room - margin, 0)

    return DiskUsage(
        select(measured.size_bytes, None if reported is None else reported.size_bytes, REPORT_STEP_MIN.size_bytes),
        select(measured.inodes, None if reported is None else reported.inodes, REPORT_STEP_MIN.inodes),
    )


def find_missing_room(view: StoreView, scope: BackupScope, now: Instant) -> BackupProblem | None:
    """Report a backup that could be restored on no node. This is a `ProblemFinder`."""
    shortage = None if scope.group is None else find_shortage(view, scope.group.names, scope.latest)
    if shortage is None or shortage.other_nodes or scope.latest is None:
        return None
    advice = "free up disk space or add a node; until then, a restore works only after the current data is deleted"
    remedy = "\n".join(_list_prune_commands(view, scope.repository.volumes, shortage.node))
    return BackupProblem(
        BackupProblemKind.NO_ROOM, f"{scope.label}: {shortage.text}; {advice}", scope.latest.at, remedy
    )


def find_shortage(view: StoreView, names: Sequence[str], backup: Backup | None) -> Shortage | None:
    """Return why a backup would not fit on its volumes' node, or None if it would, or if that is not known.

    The backups and the nodes of earlier releases have no figures, and nor does a node that has no volumes yet.
    """
    volume = view.volumes.get_by_name(names[0]) if names else None
    node = view.node(volume.nodes[0]) if volume is not None and len(volume.nodes) == 1 else None
    if backup is None or node is None or (room := node.description.restore_room) is None:
        return None
    if backup.restore_size.fits_in(room):
        return None
    needed, available = describe_shortage(backup.restore_size, room)
    text = (
        f"a restore would not fit on {node.description.hostname}: it needs {needed}, and there is room for {available}"
    )
    others = [
        other
        for other in view.nodes()
        # A node that is down for a reboot still counts, so that the problem does not come and go with it.
        if other.id != node.id and supports_volume_transfer(other) and other.spec.availability is Availability.ACTIVE
        if other.description.restore_room is None or backup.restore_size.fits_in(other.description.restore_room)
    ]
    return Shortage(node, text, tuple(sorted(other.description.hostname for other in others)))


def _list_prune_commands(view: StoreView, names: Sequence[str], node: Node) -> Iterator[str]:
    for volume in filter(None, map(view.volumes.get_by_name, names)):
        for directory in volume.directories:
            if directory.node_id == node.id and directory.set_aside_as and not directory.is_empty:
                yield shlex.join(["swarm", "volume", "prune", volume.name, format_directory_id(view, directory)])
