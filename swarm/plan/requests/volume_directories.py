"""Computes the changes for requests about a volume's directories: list, promote, set the primary node, prune. Pure.

These commands are the only way to make a volume use older or empty data. Only `prune` deletes anything.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from attrs import evolve

from swarm.model.changes import Advance, Change, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Volume, VolumePrimary
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.reports.losses import PromotionPreview
from swarm.model.reports.views import DirectoryView
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.states import TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.model.volumes.local import DataReplacement, DirectoryDeletion
from swarm.model.volumes.markers import DirectoryRole, PromotionSource, VolumeDirectory, VolumePromotion
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.parameters import PromoteDirectoryParameters, PruneDirectoriesParameters
from swarm.plan.volumes.colocation import find_volume_group
from swarm.plan.volumes.consumers import find_active_consumers, find_unfinished_consumers
from swarm.plan.volumes.directories import (
    DirectoryRelation,
    build_volume_transaction,
    classify_directory,
    find_data_node,
    find_directory,
    format_directory_id,
    has_reported_directories,
    is_generation_superseded,
    is_primary_of,
    writes_markers,
)
from swarm.plan.volumes.first_use import holds_usable_data
from swarm.plan.volumes.lineage import record_lineage, renew_member_lineage
from swarm.plan.volumes.member_sets import list_other_members
from swarm.plan.volumes.member_swap import choose_member_directories, empty_members, list_member_tasks
from swarm.plan.volumes.migration import cancel_move, find_volumes_moving_together, is_node_lost
from swarm.plan.volumes.promotion import derive_promoted_generation, replace_primaries
from swarm.plan.volumes.pruning import find_obsolete_directories, find_prune_obstacle, find_reason_to_keep_directory
from swarm.plan.volumes.readiness import find_volume_problem, format_promotion_advice
from swarm.plan.volumes.reconcile import replace_directories
from swarm.plan.volumes.replacements import find_counterpart, record_replacement


def describe_directories(view: StoreView, volume: Volume) -> tuple[DirectoryView, ...]:
    """Return all directories of a volume, with the primary directory first.

    An empty Docker volume that exists on a node only to store replicas is omitted.
    """
    views = [
        describe_directory(view, volume, directory)
        for directory in volume.directories
        if not (directory.is_empty and directory.marker.generation is None and directory.node_id not in volume.nodes)
    ]
    return tuple(
        sorted(
            views,
            key=lambda entry: (entry.relation != DirectoryRelation.CURRENT, entry.node, -(entry.snapshot_at or 0)),
        )
    )


def describe_directory(view: StoreView, volume: Volume, directory: VolumeDirectory) -> DirectoryView:
    """Return the operator's view of one volume directory."""
    marker, key = directory.marker, (directory.node_id, directory.location)
    deletion = next(
        (entry.error or "pending" for entry in volume.deletions if (entry.node_id, entry.location) == key), ""
    )
    return DirectoryView(
        id=format_directory_id(view, directory),
        node_id=directory.node_id,
        node=format_node_name(view, directory.node_id),
        role=marker.role.value,
        generation=0 if marker.generation is None else marker.generation.number,
        token=directory.token,
        relation=classify_directory(volume, directory).value,
        size_bytes=directory.size_bytes if directory.written_at or directory.is_empty else None,
        written_at=directory.written_at or None,
        snapshot_at=marker.snapshot_at or None,
        volume=directory.set_aside_as,
        deletion=deletion,
    )


def _find_directory_by_id(view: StoreView, volume: Volume, id: str) -> VolumeDirectory:
    for directory in volume.directories:
        if format_directory_id(view, directory) == id:
            return directory
    node_name, _, location = id.partition(":")
    match = find_directory(volume, find_node(view, node_name).id, location)
    if match is None:
        hint = f"run `swarm volume inspect {volume.name}` to list the volume's directories"
        raise SwarmError(
            ErrorCode.NOT_FOUND, f"volume {volume.name} has no directory {quote_input(id)}", {"hint": hint}
        )
    return match


def promote_directory(
    view: StoreView, volume: Volume, request: PromoteDirectoryParameters, ids: IdGenerator
) -> Transaction:
    """Return the transaction that makes the chosen directory, or a new empty directory, the volume's primary directory."""
    chosen = None if request.is_empty else _find_directory_by_id(view, volume, request.directory)
    node = find_node(view, request.directory if chosen is None else chosen.node_id)
    mounted = find_directory(volume, node.id)
    if (
        is_node_lost(node)
        or not has_reported_directories(node)
        or (mounted is not None and mounted.marker.role is DirectoryRole.OPAQUE)
    ):
        text = (
            f"node {format_node_name(view, node.id)} cannot change its volumes: the node is down, runs an older version of "
            "swarm, or does not run as root on the Docker Engine's host"
        )
        raise SwarmError(ErrorCode.PRECONDITION, text)
    if chosen is not None and request.token not in (None, chosen.token):
        raise SwarmError(ErrorCode.OUT_OF_DATE, f"directory {request.directory} has changed; inspect the volume again")
    members, id = choose_member_directories(view, volume, chosen), ids.new()
    choices = _choose_group_directories(view, volume, chosen)
    companions = _map_companions(view, volume, members or choices)
    if request.companions not in (None, companions):
        raise SwarmError(ErrorCode.OUT_OF_DATE, f"the group of volume {volume.name} has changed; try again")
    if members:
        return _promote_members(view, members, companions, id, ids)
    if request.companions is None and chosen is not None and chosen.marker.role is not DirectoryRole.REPLICA:
        choices = [(volume, chosen)]  # An older client has not told its user about the other volumes.
    promoted: dict[str, Volume] = {}
    for member, directory in choices:
        implied = companions.get(member.name, "")
        after = record_lineage(view, member, _promote_directory_on_node(view, member, node, directory, ids))
        promoted[member.name] = record_replacement(
            view, member, after, DataReplacement(id, promoted_with_group=implied)
        )
    changes: list[Change] = [*map(Update, promoted.values()), *_cancel_other_moves(view, promoted, [node.id])]
    if request.is_empty:
        changes += map(Update, renew_member_lineage(view, promoted[volume.name]))
    reason = TaskReason(ReasonCode.CONSTRAINT, f"volume {volume.name} was switched to a different data directory")
    for member, directory in choices:
        if directory is None or not directory.is_mounted_path:  # tasks on other nodes are stopped by the planner
            tasks = [
                task
                for task in find_unfinished_consumers(view, member.name)
                if task.is_live and task.node_id == node.id
            ]
            changes += [Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in tasks]
    return tuple(dict.fromkeys(changes))


def _promote_members(
    view: StoreView,
    choices: Sequence[tuple[Volume, VolumeDirectory]],
    companions: Mapping[str, str],
    id: str,
    ids: IdGenerator,
) -> Transaction:
    """Return the transaction that gives members their chosen directories, each on its own node, and empties the others."""
    names = [member.name for member, _ in choices]
    emptied = list_other_members(view, names)
    replacement, promoted = DataReplacement(id, stopped_tasks=list_member_tasks(view, [*names, *emptied])), []
    for member, directory in choices:
        after = _promote_directory_on_node(view, member, find_node(view, directory.node_id), directory, ids)
        record = evolve(replacement, promoted_with_group=companions.get(member.name, ""))
        promoted.append(record_replacement(view, member, record_lineage(view, member, after), record))
    others = empty_members(view, emptied, promoted, replacement, max(it.changed_at for it in promoted), ids)
    return (*map(Update, promoted), *others)


def preview_promotion(view: StoreView, volume: Volume, directory_id: str) -> PromotionPreview:
    """Return what a promotion does to the other volumes of the group. An empty ID stands for a new, empty directory."""
    chosen = _find_directory_by_id(view, volume, directory_id) if directory_id else None
    if members := choose_member_directories(view, volume, chosen):
        emptied = list_other_members(view, [member.name for member, _ in members])
        return PromotionPreview(_map_companions(view, volume, members), emptied=tuple(emptied))
    changed = _map_companions(view, volume, _choose_group_directories(view, volume, chosen))
    others = [it.name for it in find_volume_group(view, volume) if it.homes and it.name != volume.name]
    keeps_data = chosen is not None and chosen.is_mounted_path and chosen.node_id in volume.nodes
    return PromotionPreview(
        changed,
        () if keeps_data else tuple([name for name in others if name not in changed]),
    )


def _map_companions(
    view: StoreView, volume: Volume, choices: Iterable[tuple[Volume, VolumeDirectory | None]]
) -> dict[str, str]:
    return {
        it.name: format_directory_id(view, directory)
        for it, directory in choices
        if directory and it.name != volume.name
    }


def _choose_group_directories(
    view: StoreView, volume: Volume, chosen: VolumeDirectory | None
) -> list[tuple[Volume, VolumeDirectory | None]]:
    """Return the volumes that a promotion changes, each with its directory from the same moment as `chosen`."""
    if chosen is None:
        return [(volume, None)]
    group = [member for member in find_volume_group(view, volume) if member.homes or member.name == volume.name]
    if chosen.marker.role is not DirectoryRole.REPLICA:
        found = [(it, chosen if it.name == volume.name else find_counterpart(volume, chosen, it)) for it in group]
        return [(member, directory) for member, directory in found if directory is not None]
    # A volume without that snapshot must not block the last replica, nor must one that was already switched elsewhere.
    is_sound = find_volume_problem(view, volume) is None and not any(is_node_lost(view.node(id)) for id in volume.nodes)
    return [
        (member, _find_same_snapshot(member, chosen))
        for member in group
        if find_directory(member, chosen.node_id, chosen.location) or (is_sound and member.nodes == volume.nodes)
    ]


def _find_same_snapshot(volume: Volume, directory: VolumeDirectory) -> VolumeDirectory:
    match = find_directory(volume, directory.node_id, directory.location)
    if match is None:
        text = (
            f"volume {volume.name} is used together with volume {directory.volume}, but the chosen node has "
            "no replica of the same snapshot"
        )
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "choose another replica"})
    return match


def _promote_directory_on_node(
    view: StoreView, volume: Volume, node: Node, chosen_directory: VolumeDirectory | None, ids: IdGenerator
) -> Volume:
    """Return the volume with the chosen directory on `node` promoted to a primary directory.

    The new primary replaces any existing primary that is on `node` or whose data has the same origin. If there is no
    such primary, it replaces the volume's first primary. All other primaries are kept.
    """
    chosen_generation = None if chosen_directory is None else chosen_directory.marker.generation
    related = [
        primary
        for primary in volume.homes
        if chosen_generation and primary.generation and primary.generation.volume_id == chosen_generation.volume_id
    ]
    replaced = [*related, *(primary for primary in volume.homes if primary.node_id == node.id)] or [*volume.homes[:1]]
    is_replica = chosen_directory is not None and chosen_directory.marker.role is DirectoryRole.REPLICA
    snapshot = chosen_directory.marker.snapshot if chosen_directory is not None and is_replica else ""
    promotion = VolumePromotion(PromotionSource.EMPTY)
    if chosen_directory is not None:
        promotion = VolumePromotion(PromotionSource.DIRECTORY, chosen_directory.location, chosen_directory.token)
    new_primary = VolumePrimary(
        node.id,
        format_node_name(view, node.id),
        generation=derive_promoted_generation(volume, replaced, chosen_directory, snapshot, ids.new()),
        promotion=promotion,
        is_extra=bool(replaced) and all(primary.is_extra for primary in replaced),
    )
    primaries = [new_primary, *(primary for primary in volume.homes if primary not in replaced)]
    return replace_primaries(volume, tuple(sorted(primaries, key=lambda primary: primary.is_extra)))


def _cancel_other_moves(view: StoreView, names: Iterable[str], primary_node_ids: Collection[NodeId]) -> list[Update]:
    """Return the updates that cancel the moves of volumes that were being moved together with the named volumes. A move
    to one of the new primary nodes is not canceled.
    """
    changed = [volume for name in names if (volume := view.volumes.get_by_name(name)) is not None]
    others = {
        other.name: other
        for volume in changed
        for other in find_volumes_moving_together(view, volume)
        if other not in changed
    }
    return [
        Update(cancel_move(other))
        for other in others.values()
        if other.move and other.move.target not in primary_node_ids
    ]


def set_primary_nodes(
    view: StoreView,
    name: str,
    nodes: Sequence[str],
    now: Instant,
    ids: IdGenerator,
    scans: Mapping[NodeId, Sequence[VolumeDirectory]] | None = None,
) -> Transaction:
    """Return the transaction for `volume update --home`, with which the operator declares which nodes have the data.

    `scans` holds the volume's directories on the nodes that have just been asked and have replied.
    """
    problem = find_volume_name_problem(name)
    if problem or not nodes:
        raise SwarmError(
            ErrorCode.INVALID, problem or f"volume {name} needs a primary node: specify one with `--home NODE`"
        )
    chosen = {node.id: node for node in (find_node(view, name_or_id) for name_or_id in dict.fromkeys(nodes))}
    elsewhere = [task for task in find_active_consumers(view, name) if task.node_id not in chosen]
    for task in elsewhere:
        # A task that waits for this very choice has no container yet.
        if task.status.state >= TaskState.READY:
            service = view.service(task.service_id)
            service_name = service.spec.name if service else task.service_id
            text = f"service {service_name} uses volume {name} on {format_node_name(view, task.node_id)}"
            raise SwarmError(
                ErrorCode.PRECONDITION,
                text,
                {"hint": f"stop the service first with `swarm svc scale {service_name}=0`"},
            )
    stored = view.volumes.get_by_name(name)
    volume = cancel_move(stored or Volume(name, created_at=now))
    volume = _add_unmarked_directories(view, volume, scans or {})
    replaced = [primary for primary in volume.homes if primary.node_id not in chosen and not primary.is_extra]
    observed = _add_unreported_directories(volume, scans or {})
    primaries = tuple([_build_declared_primary(view, observed, node, replaced, ids) for node in chosen.values()])
    after = volume if primaries == volume.homes else record_lineage(view, volume, replace_primaries(volume, primaries))
    if scans is not None:
        _require_data_on_chosen_nodes(view, volume, chosen, scans)
    reason = TaskReason(ReasonCode.CONSTRAINT, f"the data of volume {name} is on {primaries[0].hostname}")
    stops = [Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in elsewhere]
    return (*build_volume_transaction(stored, after), *stops, *_cancel_other_moves(view, [name], chosen))


def _add_unmarked_directories(
    view: StoreView, volume: Volume, scans: Mapping[NodeId, Sequence[VolumeDirectory]]
) -> Volume:
    """Return the volume with the scanned directories of the nodes for which the store has none.

    Markers are left to the node's own reports, which arrive in order.
    """
    for id, directories in scans.items():
        if has_reported_directories(view.node(id)) and all(known.node_id != id for known in volume.directories):
            volume = replace_directories(volume, id, [it for it in directories if it.marker.generation is None])
    return volume


def _add_unreported_directories(volume: Volume, scans: Mapping[NodeId, Sequence[VolumeDirectory]]) -> Volume:
    """Return the volume with the scanned directories that the store does not list yet. Do not store the result.

    Without these directories, a node that has the data but has not reported it, as after a restore, would be allowed to
    start empty.
    """
    unreported = [
        evolve(it, node_id=id)
        for id in sorted(scans)
        for it in scans[id]
        if not find_directory(volume, id, it.location)
    ]
    return evolve(volume, directories=(*volume.directories, *unreported))


def _require_data_on_chosen_nodes(
    view: StoreView, volume: Volume, chosen: Mapping[NodeId, Node], scans: Mapping[NodeId, Sequence[VolumeDirectory]]
) -> None:
    """Raise PRECONDITION if the `--home` nodes have reported no data, but another node that is up has the volume's data."""
    # Only a new scan shows that a primary directory is still empty.
    stored = [evolve(it, is_empty=it.is_empty and it.node_id not in volume.nodes) for it in volume.directories]
    directories = [it for it in stored if it.node_id not in scans]
    directories += [evolve(it, node_id=id) for id in sorted(scans) for it in scans[id]]
    has_data = any(it.node_id in chosen and it.is_mounted_path and not it.is_empty for it in directories)
    can_report = all(id in scans or writes_markers(node) for id, node in chosen.items())
    if has_data or not can_report or volume.is_unlisted or not chosen.keys().isdisjoint(volume.nodes):
        return
    for directory in directories:
        id = directory.node_id
        if holds_usable_data(volume, directory) and not is_node_lost(view.node(id)):
            target, holder = format_node_name(view, min(chosen)), format_node_name(view, id)
            finding = "has no" if min(chosen) in scans else "did not answer, and has not reported any"
            use = f"run `swarm volume move {volume.name} {target}`" if volume.homes else f"specify `--home {holder}`"
            raise SwarmError(
                ErrorCode.PRECONDITION,
                f"node {target} {finding} data of volume {volume.name}, which is on {holder}",
                {"hint": f"{use}; to start empty, run `swarm volume promote {volume.name} {target} --empty`"},
            )


def _build_declared_primary(
    view: StoreView, volume: Volume, node: Node, replaced_primaries: Sequence[VolumePrimary], ids: IdGenerator
) -> VolumePrimary:
    current = next((primary for primary in volume.homes if primary.node_id == node.id), None)
    if current is not None and find_volume_problem(view, volume, only_on=current) is None:
        return evolve(current, is_extra=False)
    primary, mounted = VolumePrimary(node.id, format_node_name(view, node.id)), find_directory(volume, node.id)
    if _has_only_stale_data(view, volume, node):
        text = f"node {primary.hostname} has only a replica or superseded data of volume {volume.name}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": format_promotion_advice(volume.name)})
    if node.description.version < Feature.VOLUME_GENERATIONS or not view.versions.supports(Feature.VOLUME_GENERATIONS):
        return primary
    if mounted is not None and mounted.marker.role is DirectoryRole.OPAQUE:
        return primary
    replaced_primaries = [*replaced_primaries, *filter(None, [current])]
    if mounted is None or mounted.marker.role is not DirectoryRole.PRIMARY:
        generation = derive_promoted_generation(volume, replaced_primaries, None, "", ids.new())
        return evolve(primary, generation=generation, promotion=VolumePromotion(PromotionSource.NEW))
    generation = derive_promoted_generation(volume, replaced_primaries, mounted, "", ids.new())
    return evolve(
        primary, generation=generation, promotion=VolumePromotion(PromotionSource.DIRECTORY, token=mounted.token)
    )


def _has_only_stale_data(view: StoreView, volume: Volume, node: Node) -> bool:
    """Return True if a task on this node would not start on the volume's current data.

    This is the case if the mounted directory holds stale data, or if it is empty while the node has a replica or old
    data of the volume.
    """
    mounted = find_directory(volume, node.id)
    generation = None if mounted is None else mounted.marker.generation
    if generation is not None and (
        not is_primary_of(mounted, generation) or is_generation_superseded(volume, generation)
    ):
        return True
    if mounted is not None and not mounted.is_empty:
        return mounted.marker.role is DirectoryRole.SUPERSEDED
    if has_reported_directories(node):
        return any(directory.node_id == node.id and not directory.is_mounted_path for directory in volume.directories)
    return any(
        (holder := find_data_node(view, lost)) is not None and holder.id == node.id for lost in volume.copies.lost
    )


def prune_directories(
    view: StoreView, volume: Volume, request: PruneDirectoriesParameters
) -> tuple[tuple[DirectoryView, ...], Transaction]:
    """Return the directories to delete, and the transaction that requests their deletion."""
    if reason := find_prune_obstacle(view, volume):
        raise SwarmError(ErrorCode.PRECONDITION, f"cannot prune volume {volume.name} now: {reason}")
    if request.directories:
        chosen = [_find_directory_by_id(view, volume, id) for id in dict.fromkeys(request.directories)]
        for directory in chosen:
            if reason := find_reason_to_keep_directory(volume, directory):
                raise SwarmError(ErrorCode.PRECONDITION, f"directory {format_directory_id(view, directory)} {reason}")
    else:
        chosen = find_obsolete_directories(volume)
    added = {
        (directory.node_id, directory.location): DirectoryDeletion(
            directory.node_id, directory.location, directory.token, bool(request.directories)
        )
        for directory in chosen
    }
    earlier = [deletion for deletion in volume.deletions if (deletion.node_id, deletion.location) not in added]
    after = volume if request.is_dry_run else evolve(volume, deletions=(*earlier, *added.values()))
    return tuple([describe_directory(view, after, directory) for directory in chosen]), build_volume_transaction(
        volume, after
    )


def check_primaries(
    view: StoreView, volume: Volume, scanned_directories: Mapping[NodeId, Iterable[VolumeDirectory]]
) -> None:
    """Raise PRECONDITION unless the nodes' latest scans confirm that each of the volume's primary directories still exists.

    Primary directories that have no generation are not checked.
    """
    for primary in volume.homes:
        mounted = [directory for directory in scanned_directories.get(primary.node_id, ()) if directory.is_mounted_path]
        if primary.generation is not None and not any(
            is_primary_of(directory, primary.generation) for directory in mounted
        ):
            reason = (
                "no longer has the primary directory"
                if primary.node_id in scanned_directories
                else "does not confirm that it has the primary directory"
            )
            text = f"cannot prune volume {volume.name} now: node {format_node_name(view, primary.node_id)} {reason}"
            raise SwarmError(
                ErrorCode.PRECONDITION,
                text,
                {"hint": f"run `swarm volume inspect {volume.name}` to list the remaining directories"},
            )
