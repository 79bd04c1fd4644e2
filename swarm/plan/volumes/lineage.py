"""Tracks the lineage of a volume's data, which tells the backups of one database from those of another. Pure.

    the data                                                       its lineage
    is used for the first time, also after `volume rm`             is new: the volume ID of its generation
    moves, or fails over                                           stays
    starts empty (`promote --empty`), or is imported               is new
    starts empty beside a ready member, which fills it again       stays
    is slot 1's, and a member starts empty while none is ready     is new
    is restored from a backup                                      becomes that of the backup
    returns to a directory that was set aside (`promote`, undo)    becomes that of the directory

The volume ID alone would not do: an import keeps it, so that the old directories count as superseded, and a restore into a
new cluster cannot keep it. The lineage is in the store and not in the markers, which older nodes would rewrite without it.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.backups.repositories import Backup
from swarm.model.features import Feature
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import Volume, VolumeLineage
from swarm.model.volumes.markers import Generation, PromotionSource
from swarm.plan.volumes.member_sets import has_ready_peer, translate_to_first_slot

FORMER_LINEAGES_MAX = 8
"""The number of earlier lineages that a volume remembers."""
UNMARKED_LINEAGE = "unmarked"
"""The lineage of data that has no generation, because its node writes no markers."""


def get_lineage(volume: Volume) -> str:
    """Return the lineage of the volume's data, or an empty string if it has no primary."""
    if not volume.homes:
        return ""
    generation, record = volume.homes[0].generation, volume.lineage
    if generation is None:
        return UNMARKED_LINEAGE
    return record.id if record is not None and record.volume_id == generation.volume_id else generation.volume_id


def resolve_lineage(volume: Volume, recorded: str) -> str:
    """Return the lineage of a backup of the volume, given the one that it records. Earlier releases record none."""
    if recorded not in ("", UNMARKED_LINEAGE):
        return recorded
    return get_lineage(volume) if volume.lineage is None else volume.lineage.original


def has_left_lineage(volume: Volume, lineage: str) -> bool:
    """Return whether the volume is known to have had this lineage before its current one."""
    record = volume.lineage
    return record is not None and lineage != get_lineage(volume) and lineage in (record.id, *record.former)


def get_recorded_lineage(view: StoreView, backup: Backup, name: str) -> str:
    """Return the lineage that a backup records for one of its volumes, or an empty string."""
    repository = view.backups.get_repository(backup.repository)
    return "" if repository is None else dict(zip(repository.volumes, backup.lineages, strict=False)).get(name, "")


def has_other_lineage(view: StoreView, backup: Backup, name: str) -> bool:
    """Return whether the volume has data, and the backup holds data of a different lineage under the volume's name."""
    volume, recorded = view.volumes.get_by_name(name), get_recorded_lineage(view, backup, name)
    if volume is None or not volume.homes:
        return False
    # The recovered state may be older than the volume's last lineage, so only the lineages that it has left count.
    if volume.recovery is not None and volume.recovery.is_pending:
        return has_left_lineage(volume, recorded)
    return resolve_lineage(volume, recorded) != get_lineage(volume)


def record_lineage(view: StoreView, before: Volume, after: Volume, restored: str | None = None) -> Volume:
    """Return `after`, in which a promotion has replaced the primaries of `before`, with the lineage of its new data.

    `restored` is the lineage that a restored backup records. Without it, staged data begins a new lineage.
    """
    primary = after.homes[0]
    if primary in before.homes or primary.generation is None or primary.promotion is None:
        return after
    if restored is not None:
        lineage = resolve_lineage(before, restored)
    elif primary.promotion.source is PromotionSource.DIRECTORY:
        token = primary.promotion.token
        lineage = next((it.lineage for it in before.replacements if it.token == token), "") or get_lineage(after)
    elif primary.promotion.source is PromotionSource.EMPTY and before.homes and has_ready_peer(view, before.name):
        lineage = get_lineage(before)
    else:
        lineage = primary.generation.token
    if lineage in ("", UNMARKED_LINEAGE):  # an untagged backup, restored where no lineage is known yet
        return after
    if lineage == get_lineage(after) and get_lineage(before) in ("", lineage):
        return after
    return _set_lineage(view, before, after, primary.generation, lineage)


def renew_member_lineage(view: StoreView, emptied: Volume) -> list[Volume]:
    """Return slot 1's volume with the lineage of another member's, if that starts empty and no member is ready to fill it.

    The members' backups have the lineage of slot 1, which may have started empty just before and not have caught up.
    """
    first = view.volumes.get_by_name(translate_to_first_slot(view, emptied.name))
    if first is None or first.name == emptied.name or has_ready_peer(view, emptied.name):
        return []
    generation = first.homes[0].generation if first.homes else None
    return [] if generation is None else [_set_lineage(view, first, first, generation, get_lineage(emptied))]


def remember_lineage(view: StoreView, before: Volume, removed: Volume) -> Volume:
    """Return the record of a removed volume with its lineage, so that its backups stay apart from a successor's."""
    generation = before.homes[0].generation if before.homes else None
    if generation is None:
        return evolve(removed, lineage=before.lineage)
    return _set_lineage(view, before, removed, generation, get_lineage(before))


def _set_lineage(view: StoreView, before: Volume, after: Volume, generation: Generation, lineage: str) -> Volume:
    if not view.versions.supports(Feature.BACKUP_ORIGINS):
        return after
    record = before.lineage
    history = [get_lineage(before), *(() if record is None else (record.id, *record.former))]
    former = [it for it in dict.fromkeys(history) if it not in ("", lineage)][:FORMER_LINEAGES_MAX]
    original = resolve_lineage(before, "") or lineage
    return evolve(after, lineage=VolumeLineage(generation.volume_id, lineage, original, tuple(former)))
