"""Defines planted bugs in the backups and restores of volumes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import evolve

from swarm.actors.backups import leader_operations
from swarm.plan.backups import restores, sources
from swarm.testing.faults import WorldAction
from tests.sim.plants import volume_stories
from tests.sim.plants.volumes import Patch, patch_everywhere


class _WithoutCompletenessCheck:
    """A `Restic` for which every snapshot is complete."""

    def __init__(self, restic: Any) -> None:
        self._restic = restic

    async def is_complete(self, *_: object) -> bool:
        return True

    def __getattr__(self, name: str) -> Any:
        return getattr(self._restic, name)


def partial_snapshot_is_offered() -> list[Patch]:
    """A sync adds every snapshot that it finds to the catalog, including those of failed backups."""
    examine = leader_operations._examine_snapshot
    return patch_everywhere(examine, lambda restic, *rest: examine(_WithoutCompletenessCheck(restic), *rest))


def backup_uploads_an_old_replica() -> list[Patch]:
    """A backup uploads the existing replica instead of starting a replication round."""
    choose = sources._choose_source

    def choose_source(*arguments: Any) -> Any:
        source = choose(*arguments)
        is_round = isinstance(source, sources.NeedsRound)
        return sources.Ready(source.replica.node_id, source.replica.moment) if is_round else source

    return [(sources, "_choose_source", choose_source)]


def restore_does_not_ask() -> list[Patch]:
    """A restore replaces the data as soon as it has been downloaded."""
    advance = restores.advance_restore
    return patch_everywhere(advance, lambda view, it, *rest: advance(view, evolve(it, is_confirmed=True), *rest))


PLANTS: dict[Callable[[], list[Patch]], str | WorldAction] = {
    partial_snapshot_is_offered: volume_stories.sync_after_partial_backup,
    backup_uploads_an_old_replica: volume_stories.back_up_and_restore,
    restore_does_not_ask: volume_stories.back_up_and_restore,
}
"""The planted bugs, each with a scripted scenario or a seed of `--story volumes` that has found it."""
