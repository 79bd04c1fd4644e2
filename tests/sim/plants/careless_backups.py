"""Defines planted bugs in the guards of backups, which the careless operator must find. See `plants.py`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from swarm.plan.backups import coverage, health, retention, series, writers
from swarm.plan.volumes import uncovered
from swarm.testing.doubles.restic import MemoryRestic
from tests.sim.plants.volumes import Patch, patch_everywhere


def recovery_inherits_backups_at_once() -> list[Patch]:
    """A recovered cluster expires its predecessor's backups, although the predecessor may still run."""
    return [(retention, "INHERIT_AFTER_S", 0.0)]


def other_writer_counts_as_own() -> list[Patch]:
    """Retention and the choice of the newest backup do not tell the writers apart."""
    return [(writers, "_is_foreign", lambda *_: False), *patch_everywhere(writers.is_inherited, lambda *_: False)]


def retention_spans_lineages() -> list[Patch]:
    """The backups of a volume's current data displace those of its earlier data."""
    return patch_everywhere(series.has_other_lineage, lambda *_: False)


def damage_is_not_repaired() -> list[Patch]:
    """The index keeps listing lost data, so a new backup does not upload it again."""

    async def repair(self: MemoryRestic, access: Any) -> None:
        await self.list_snapshots(access)

    return [(MemoryRestic, "repair", repair)]


def misplaced_database_is_healthy() -> list[Patch]:
    """Nothing reports a database that is outside the volume that is backed up."""
    return [_remove_finder(coverage.find_uncovered_data)]


def empty_backup_is_healthy() -> list[Patch]:
    """A volume without any file is backed up, and nothing reports that backup."""
    return [
        _remove_finder(coverage.find_lost_content),
        *patch_everywhere(uncovered.find_backup_obstacle, lambda *_: ""),
    ]


def _remove_finder(finder: object) -> Patch:
    return health, "PROBLEM_FINDERS", tuple(it for it in health.PROBLEM_FINDERS if it is not finder)


PLANTS: dict[Callable[[], list[Patch]], tuple[str, ...]] = {
    recovery_inherits_backups_at_once: ("recover",),
    other_writer_counts_as_own: ("old-server",),
    retention_spans_lineages: ("reinstall",),
    damage_is_not_repaired: ("damage",),
    misplaced_database_is_healthy: ("back-up", "wrong-path"),
    empty_backup_is_healthy: ("wrong-path",),
}
"""The planted bugs, each with the steps of `--story backups` that find it."""
