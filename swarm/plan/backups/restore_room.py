"""Decides whether a restore of the latest backup would fit on a node. Pure.

A node reports its room for a restore in its description. To keep that out of the Raft log, it reports a little less than it
has, and reports again only when the room has left the band above that figure. So a restore that is predicted to fit does fit,
and the prediction does not flap while the free space wavers.
"""

from __future__ import annotations

from swarm.model.disk_usage import DiskUsage

REPORT_MARGIN = 0.03
"""The fraction by which a new report understates the room."""
REPORT_STEP_MIN = DiskUsage(1 << 20, 100)
"""The smallest margin, so that a nearly full disk is not reported at every measurement."""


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
