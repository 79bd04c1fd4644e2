"""Decides whether a task may start, based on the volume directories that its node has just scanned. Pure.

This module enforces the rule that a task starts only on the newest data. The scheduler only predicts which node has
that data.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Change, Transaction
from swarm.model.ids import IdGenerator, Instant
from swarm.model.objects import Node, Task, Volume, VolumePrimary
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import (
    DirectoryRole,
    PromotionSource,
    VolumeDirectory,
    VolumePromotion,
    start_generation,
)
from swarm.model.volumes.mounts import expand_volume_names, find_owned_volumes
from swarm.plan.formatting import format_list
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.consumers import find_unfinished_consumers
from swarm.plan.volumes.directories import (
    build_volume_transaction,
    find_directory,
    has_reported_directories,
    is_generation_superseded,
    is_unmanaged_volume,
)
from swarm.plan.volumes.first_use import UnmarkedVolumes, search_existing_data
from swarm.plan.volumes.placement import (
    describe_move_or_failover,
    find_usable_primaries,
    has_task_ever_run,
    may_add_primary,
)
from swarm.plan.volumes.promotion import promote_new_data
from swarm.plan.volumes.readiness import (
    check_restore_verification,
    find_unreported_nodes,
    find_volume_problem,
    is_swap_unsupported,
)
from swarm.plan.volumes.reconcile import create_unlisted_volume, reconcile_volume, replace_directories
from swarm.plan.volumes.slot_backups import inherit_backup_policy


@frozen
class VolumeAdmission:
    """The result of checking whether a task may start on its node's volume directories.

    The task may start once `changes` are committed, provided that there is no wait reason and no pending promotion.
    """

    changes: Transaction = ()
    wait_reason: str = ""
    promotions: tuple[tuple[str, VolumePrimary], ...] = ()
    """The directories that the task's node must promote to primary before the task starts, as pairs of volume name and
    primary directory.
    """


def admit_task(
    view: StoreView,
    node: Node,
    task: Task,
    scanned_directories: Iterable[VolumeDirectory],
    now: Instant,
    ids: IdGenerator,
    *,
    is_starting: bool,
    unmarked: UnmarkedVolumes | None = None,
    await_backup_scan: Callable[[StoreView, str, Instant, IdGenerator], tuple[Transaction, str]] | None = None,
) -> VolumeAdmission:
    """Decide whether a task may start on its node's volumes.

    The node's directory scan is applied first, and volumes that are used for the first time are recorded.
    `unmarked` holds the volumes that nodes have but the store does not list. `await_backup_scan` is the function
    of `plan/backups/first_scan.py`, whose package depends on this one.
    """
    spec = view.spec_of(task)
    if spec is None or not task.is_live or not task.is_on_node:
        return VolumeAdmission(wait_reason="the task is no longer meant to run")
    if not has_reported_directories(node):
        return VolumeAdmission(wait_reason=f"node {format_node_name(view, node.id)} has not reported its volumes yet")
    scanned_directories, owned = list(scanned_directories), find_owned_volumes(spec)
    reports: list[Change] = []
    claims: list[Change] = []
    reasons: list[str] = []
    promotions: list[tuple[str, VolumePrimary]] = []
    for name, source in expand_volume_names(spec, task.service_id, task.slot).items():
        stored = view.volumes.get_by_name(name)
        volume = replace_directories(
            stored or create_unlisted_volume(name, now),
            node.id,
            [directory for directory in scanned_directories if directory.volume == name],
        )
        volume = reconcile_volume(view, volume, now, ids)
        is_owned = source in owned or volume.is_emptied
        reason = _find_wait_reason(view, volume, node, is_owned=is_owned, is_replica=task.one_off is None)
        is_decided = bool(volume.homes) or volume.is_emptied
        # Search before the container is created: afterward, the image's files look like existing data.
        if unmarked is not None and not (reason or is_decided or is_starting or has_task_ever_run(task)):
            volume, reason = search_existing_data(view, volume, node, spec, unmarked, now, ids, is_owned=is_owned)
            if await_backup_scan and not (reason or reasons) and find_directory(volume, node.id) is None:
                scan, reason = await_backup_scan(view, name, now, ids)
                reports += scan
        reports += build_volume_transaction(stored, volume)
        if not reason and is_owned and node.id not in volume.nodes:
            volume = inherit_backup_policy(view, _add_primary(view, volume, node, ids, is_starting=is_starting), now)
        claims += build_volume_transaction(stored, volume)
        reasons += filter(None, [reason])
        promotions += [(name, primary) for primary in volume.homes if primary.node_id == node.id and primary.promotion]
    if reasons:  # a task that waits for one volume must not bind its other volumes to this node
        return VolumeAdmission(tuple(reports), "; ".join(reasons))
    return VolumeAdmission(tuple(claims), promotions=tuple(promotions))


def _find_wait_reason(view: StoreView, volume: Volume, node: Node, *, is_owned: bool, is_replica: bool) -> str:
    if transition := describe_move_or_failover(view, volume) or _describe_stopping_member(view, volume):
        return transition
    if not volume.homes or (not is_owned and is_unmanaged_volume(volume)):
        return _check_first_use(view, volume, node, is_owned=is_owned)
    usable = find_usable_primaries(view, volume)
    primary = next((primary for primary in usable if primary.node_id == node.id), None)
    if problem := find_volume_problem(view, volume, only_on=primary):
        return "; ".join(filter(None, (problem.text, problem.remedy)))
    if primary is not None:
        return _check_promotion(view, volume, primary)
    if not (is_owned and is_replica and may_add_primary(view, volume)):
        return f"volume {volume.name} is on {format_list([primary.hostname for primary in usable])}"
    if volume.move is not None:  # a move has one source, and replaces what its target has
        return (
            f"volume {volume.name} is moving; a new service replica cannot create its own instance "
            "of the volume until the move has finished"
        )
    if any(lost.node_id == node.id and not lost.is_set_aside for lost in volume.copies.lost):
        return f"waiting for the stale data of volume {volume.name} on this node to be set aside"
    return ""


def _describe_stopping_member(view: StoreView, volume: Volume) -> str:
    """Describe a member that may still run on replaced data, and could pass it on, or return an empty string."""
    for task in filter(None, (view.task(id) for it in volume.replacements for id in it.stopped_tasks)):
        if task.is_on_node and (node := view.node(task.node_id)) is not None and not is_fenced(node):
            name = format_node_name(view, node.id)
            advice = (
                f"; if it is switched off, run `swarm node fence {name}`" if node.status.state is NodeState.DOWN else ""
            )
            return f"the data of all members is being replaced: waiting for the old task on {name} to stop{advice}"
    return ""


def _check_first_use(view: StoreView, volume: Volume, node: Node, *, is_owned: bool) -> str:
    if unreported := find_unreported_nodes(view):
        names = format_list(sorted(format_node_name(view, other.id) for other in unreported))
        return (
            f"volume {volume.name} may have been created after the restored backup: waiting for a report from {names}"
        )
    directory = find_directory(volume, node.id)
    if is_owned or directory is None:
        return ""
    # The cluster does not manage this external volume, but must not hand it out if it is only a remnant.
    marker = directory.marker
    is_stale = marker.generation is not None and is_generation_superseded(volume, marker.generation)
    has_other_data = any(
        directory.node_id == node.id and not directory.is_mounted_path for directory in volume.directories
    )
    if (
        is_stale
        or marker.role in (DirectoryRole.SUPERSEDED, DirectoryRole.INCOMING)
        or (directory.is_empty and has_other_data)
    ):
        remedy = f"run `swarm volume update {volume.name} --home NODE` to name the node that has the data"
        return f"external volume {volume.name} has only stale data or replicas on this node; {remedy}"
    return ""


def _check_promotion(view: StoreView, volume: Volume, primary: VolumePrimary) -> str:
    if is_promotion_due(view, volume, primary) or primary.promotion is None:
        return ""
    return f"volume {volume.name} is being replaced, and an earlier task still uses it"


def is_promotion_due(view: StoreView, volume: Volume, primary: VolumePrimary) -> bool:
    """Return whether the primary node should now carry out the pending promotion of a directory to primary.

    A promotion that replaces the mounted data must wait until the earlier tasks on the node have stopped.
    """
    promotion = primary.promotion
    if promotion is None or is_swap_unsupported(view, primary) or check_restore_verification(view, volume) is not None:
        return False
    if promotion.source is not PromotionSource.EMPTY and not promotion.location:
        return True
    return not any(
        task.node_id == primary.node_id and not task.is_live for task in find_unfinished_consumers(view, volume.name)
    )


def _add_primary(view: StoreView, volume: Volume, node: Node, ids: IdGenerator, *, is_starting: bool) -> Volume:
    """Record the first use of a volume on this node."""
    if volume.is_emptied:
        return promote_new_data(view, volume, node.id, VolumePromotion(PromotionSource.EMPTY), ids)
    directory = find_directory(volume, node.id)
    role, generation = (None, None) if directory is None else (directory.marker.role, directory.marker.generation)
    # Leftover data is quarantined before the container is created, so that the engine populates the volume from the image.
    if not is_starting and role in (None, DirectoryRole.UNMARKED, DirectoryRole.OPAQUE):
        return volume
    primary = VolumePrimary(node.id, format_node_name(view, node.id), is_extra=bool(volume.homes))
    # After `swarm volume rm`, data of another volume id is that of a former extra replica, or of an even earlier removal.
    is_unrelated = generation is not None and volume.removed_id not in ("", generation.volume_id)
    is_usable = generation is not None and not is_unrelated and not is_generation_superseded(volume, generation)
    if role is DirectoryRole.PRIMARY and is_usable:
        primary = evolve(primary, generation=generation)
    elif role is not DirectoryRole.OPAQUE:
        source = PromotionSource.EMPTY if role is DirectoryRole.PRIMARY else PromotionSource.NEW
        primary = evolve(primary, generation=start_generation(ids.new()), promotion=VolumePromotion(source))
    return evolve(volume, homes=(*volume.homes, primary), is_unlisted=False, removed_id="")
