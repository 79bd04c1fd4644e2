"""Reconciles a stored volume with the markers that nodes report. Pure.

`reconcile_volume` is level-triggered and idempotent. It runs in the same transaction as each report, and in the planner when
nodes or services change. It changes only the store: nodes act on the result when they receive their volume requests.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

from attrs import evolve

from swarm.model.changes import Change, Transaction, Update
from swarm.model.ids import NO_NODE, IdGenerator, Instant, NodeId
from swarm.model.objects import Node, Volume, VolumePrimary
from swarm.model.placement.constraints import compile_constraints
from swarm.model.states import Availability, NodeState, VolumeReportState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import AwaitedNode, RestoreVerification
from swarm.model.volumes.markers import (
    DirectoryRole,
    Generation,
    PromotionSource,
    VolumeDirectory,
    VolumePromotion,
    continue_generation,
    start_generation,
)
from swarm.model.volumes.replicas import LostVolumeData, VolumeReplica
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.colocation import find_consumer_services, find_volume_group
from swarm.plan.volumes.directories import (
    DirectoryRelation,
    build_volume_transaction,
    classify_directory,
    find_directory,
    find_newest_generations,
    find_snapshot,
    has_reported_directories,
    is_generation_superseded,
    is_primary_of,
    list_reported_generations,
)
from swarm.plan.volumes.failover import LOSS_HISTORY_MAX, make_lost_volume_name
from swarm.plan.volumes.readiness import (
    check_restore_verification,
    find_volume_problem,
    is_adoptable_after_restore,
)
from swarm.plan.volumes.replication import merge_replication_rules
from swarm.plan.volumes.slot_backups import inherit_backup_policy


def apply_directory_report(
    view: StoreView, node: Node, directories: Iterable[VolumeDirectory], now: Instant, ids: IdGenerator
) -> Transaction:
    """Return the transaction for a node's report of all its directories."""
    reported: defaultdict[str, list[VolumeDirectory]] = defaultdict(list)
    for directory in directories:
        reported[directory.volume].append(directory)
    before = {
        volume.name
        for volume in view.volumes.all()
        if any(directory.node_id == node.id for directory in volume.directories)
    }
    # The first report takes effect only once it is stored, so reconciling that one is left to the planner.
    is_first = node.volume_report is not VolumeReportState.RECEIVED
    changes: list[Change] = [Update(evolve(node, volume_report=VolumeReportState.RECEIVED))] if is_first else []
    for name in sorted(before | reported.keys()):
        stored = view.volumes.get_by_name(name)
        volume = replace_directories(stored or create_unlisted_volume(name, now), node.id, reported[name])
        if volume != stored:
            changes += build_volume_transaction(
                stored, volume if is_first else reconcile_volume(view, volume, now, ids)
            )
    return tuple(changes)


def create_unlisted_volume(name: str, now: Instant) -> Volume:
    """Return a new record, marked as unlisted, for a volume that is not yet in the store."""
    return Volume(name, created_at=now, is_unlisted=True)


def replace_directories(volume: Volume, node_id: NodeId, reported_directories: Iterable[VolumeDirectory]) -> Volume:
    """Return the volume with one node's directories replaced by the directories that the node has just reported. A
    directory keeps its earlier size measurement until its marker changes.
    """
    fresh: dict[str, VolumeDirectory] = {}
    for directory in reported_directories:
        old = find_directory(volume, node_id, directory.location)
        if old is not None and directory.marker.role is DirectoryRole.UNREADABLE:
            directory = evolve(directory, marker=evolve(directory.marker, generation=old.marker.generation))
        if old is not None and old.marker == directory.marker and not directory.written_at:
            directory = evolve(directory, size_bytes=old.size_bytes, written_at=old.written_at)
        fresh[directory.location] = evolve(directory, node_id=node_id)
    merged = [*(directory for directory in volume.directories if directory.node_id != node_id), *fresh.values()]
    return evolve(
        volume, directories=tuple(sorted(merged, key=lambda directory: (directory.node_id, directory.location)))
    )


def reconcile_volume(view: StoreView, volume: Volume, now: Instant, ids: IdGenerator) -> Volume:
    """Return the volume updated to match its reported directories."""
    volume = evolve(volume, directories=tuple([entry for entry in volume.directories if view.node(entry.node_id)]))
    if not volume.homes:
        volume = inherit_backup_policy(view, _discover_primary(view, volume), now)
    if volume.is_unlisted:
        return volume
    volume = _reconcile_primaries(view, volume, ids)
    if volume.verification is not None and volume.homes:
        volume = _advance_restore_verification(view, volume, ids)
    volume = _confirm_replicas(view, volume)
    volume = _track_lost_data(view, volume, now)
    pending = [
        entry for entry in volume.deletions if _is_directory_present(volume, entry.node_id, entry.location, entry.token)
    ]
    return evolve(volume, deletions=tuple(pending))


def _is_directory_present(volume: Volume, node_id: NodeId, location: str, token: str) -> bool:
    directory = find_directory(volume, node_id, location)
    return directory is not None and directory.token == token


def _discover_primary(view: StoreView, volume: Volume) -> Volume:
    """Find the primary of a volume that a service has just started to use, among the directories that nodes already
    have under the volume's name.
    """
    services = find_consumer_services(view, volume.name)
    if not services:
        return volume
    primaries = [
        directory
        for generation in find_newest_generations(list_reported_generations(volume))
        for directory in volume.directories
        if is_primary_of(directory, generation)
    ]
    if not volume.removed_id:
        # The data was created after a backup, or comes from another cluster. Tasks wait for it even if only traces are left.
        newest = find_newest_generations(list_reported_generations(volume))
        if not newest:
            return volume
        primary = _build_primary(view, primaries[0]) if primaries else VolumePrimary(NO_NODE, generation=newest[0])
        # The nodes that have reported so far need not have the newest data, so treat the volume like a restored one.
        return evolve(volume, homes=(primary,), is_unlisted=False, verification=RestoreVerification())
    # After `swarm volume rm`, the old data is used if the service can run there. Otherwise `first_use.py` asks the user.
    for directory in primaries:
        node, generation = view.node(directory.node_id), directory.marker.generation
        assert node is not None and generation is not None, (
            "a primary directory must have a generation, and its node must be in the cluster"
        )
        is_usable = node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
        is_allowed = all(
            compile_constraints(service.spec.task.placement.constraints).matches(node) for service in services
        )
        if generation.volume_id == volume.removed_id and is_usable and is_allowed:
            return evolve(volume, homes=(_build_primary(view, directory),), is_unlisted=False, removed_id="")
    return volume


def _build_primary(view: StoreView, directory: VolumeDirectory) -> VolumePrimary:
    return VolumePrimary(
        directory.node_id, format_node_name(view, directory.node_id), generation=directory.marker.generation
    )


def _reconcile_primaries(view: StoreView, volume: Volume, ids: IdGenerator) -> Volume:
    primaries: dict[NodeId, VolumePrimary] = {}
    is_outdated = False
    for before in volume.homes:
        primary = (
            _adopt_primary(view, volume, before, ids)
            if before.generation is None
            else _confirm_promotion(volume, before)
        )
        if before.generation is None and primary.generation is not None and primary.promotion is None:
            # The marker is newer than the store, so another node may have still newer data.
            volume = evolve(volume, verification=volume.verification or RestoreVerification())
        followed = _advance_to_newest_generation(volume, primary)
        is_outdated |= followed != primary
        primary = _locate_primary(view, volume, followed)
        primaries.setdefault(primary.node_id, primary)
    volume = evolve(volume, homes=tuple(primaries.values()))
    if not is_outdated:
        return volume
    # Any operation in progress was meant for data that has since been replaced.
    return evolve(volume, move=None, copies=evolve(volume.copies, round=None, recovery=None), deletions=())


def _adopt_primary(view: StoreView, volume: Volume, primary: VolumePrimary, ids: IdGenerator) -> VolumePrimary:
    """Assign a generation to a primary that was recorded without one."""
    if view.node(primary.node_id) is None and not primary.is_given_up:
        primary = _match_unmarked_primary_by_hostname(view, volume, primary)
    directory = find_directory(volume, primary.node_id)
    if directory is None or volume.move is not None or volume.copies.recovery is not None:
        return primary
    role, generation = directory.marker.role, directory.marker.generation
    if generation is not None and role in (DirectoryRole.PRIMARY, DirectoryRole.SUPERSEDED):
        return evolve(primary, generation=generation)  # the backup is older than the markers
    if generation is not None or role not in (DirectoryRole.UNMARKED, DirectoryRole.SUPERSEDED):
        return primary
    # An earlier release also marked the source of an aborted move as replaceable. Only a restore makes that mark suspicious.
    if volume.verification is not None and not is_adoptable_after_restore(directory):
        return primary
    return evolve(primary, generation=start_generation(ids.new()), promotion=VolumePromotion(PromotionSource.UNMARKED))


def _match_unmarked_primary_by_hostname(view: StoreView, volume: Volume, primary: VolumePrimary) -> VolumePrimary:
    """Assign the primary to a host that has rejoined the cluster, in the case where its data was never reported with a
    marker. The host is matched by hostname, and only if it has data for the volume.
    """
    for directory in volume.directories:
        node = view.node(directory.node_id)
        is_namesake = node is not None and node.description.hostname == primary.hostname
        has_data = not directory.is_empty and directory.marker.role is not DirectoryRole.UNREADABLE
        if is_namesake and directory.is_mounted_path and has_data:
            return evolve(primary, node_id=directory.node_id)
    return primary


def _confirm_promotion(volume: Volume, primary: VolumePrimary) -> VolumePrimary:
    directory, promotion = find_directory(volume, primary.node_id), primary.promotion
    if promotion is None or directory is None:
        return primary
    assert primary.generation is not None, "a primary with a pending promotion must have a generation"
    marker = directory.marker
    if directory.token == primary.generation.token:
        return evolve(primary, promotion=None)
    if marker.role is DirectoryRole.OPAQUE and promotion.source in (PromotionSource.NEW, PromotionSource.EMPTY):
        return evolve(primary, generation=None, promotion=None)  # the node has created the volume, and cannot mark it
    if promotion.source is not PromotionSource.NEW:
        return primary
    if marker.role is not DirectoryRole.PRIMARY or marker.generation is None:
        return primary
    # The node found a primary that it had not reported, as when two nodes share an engine.
    if is_generation_superseded(volume, marker.generation):
        return evolve(primary, promotion=evolve(promotion, error="the volume's data on this node is stale"))
    return evolve(primary, generation=marker.generation, promotion=None)


def _advance_to_newest_generation(volume: Volume, primary: VolumePrimary) -> VolumePrimary:
    """Move a primary to the newest generation if the reported markers prove that its recorded generation is out of
    date. `_locate_primary` then finds the node that has the newest generation.
    """
    current = primary.generation
    if current is None:
        return primary
    newer = find_newest_generations(
        other for other in list_reported_generations(volume) if other.descends_from(current)
    )
    generation, promotion = (newer[0], None) if newer else (current, primary.promotion)
    # A superseded source proves that its successor exists, unless the store is about to commit that very move.
    moving = volume.move.successor if volume.move is not None and volume.move.is_whole else ""
    for directory in volume.directories:
        marker = directory.marker
        is_source = marker.role is DirectoryRole.SUPERSEDED and directory.is_mounted_path
        if is_source and directory.token == generation.token and marker.successor not in ("", moving):
            generation = continue_generation(generation, marker.successor)
            promotion = VolumePromotion(PromotionSource.DIRECTORY, token=marker.successor)
            break
    if generation is current:
        return primary
    if is_primary_of(find_directory(volume, primary.node_id), generation):
        return evolve(primary, generation=generation, promotion=None)
    return VolumePrimary(NO_NODE, generation=generation, promotion=promotion, is_extra=primary.is_extra)


def _locate_primary(view: StoreView, volume: Volume, primary: VolumePrimary) -> VolumePrimary:
    """Assign the primary to the node that reports its data, if the primary's recorded node is unknown or has left the
    cluster.

    A node that is merely down keeps its volumes, because another node that reports the same marker may have an older
    clone of its disk.
    """
    if primary.generation is None or view.node(primary.node_id) is not None:
        return primary
    for directory in volume.directories:
        if _is_replica_to_promote(volume, directory, primary.promotion) or (
            directory.is_mounted_path
            and _is_current_or_pending_primary(directory, primary.generation, primary.promotion)
        ):
            promotion = None if is_primary_of(directory, primary.generation) else primary.promotion
            node = directory.node_id
            return evolve(
                primary, node_id=node, hostname=format_node_name(view, node), is_given_up=False, promotion=promotion
            )
    return primary


def _is_replica_to_promote(volume: Volume, directory: VolumeDirectory, promotion: VolumePromotion | None) -> bool:
    """Return True if this is the replica that a pending promotion names, and no failover may be moving it.

    A snapshot ID identifies its data on any node. The name of a quarantined directory does not.
    """
    if promotion is None or directory.marker.role is not DirectoryRole.REPLICA:
        return False
    is_failing_over = volume.copies.recovery is not None and not volume.copies.recovery.error
    return not is_failing_over and (directory.location, directory.token) == (promotion.location, promotion.token)


def _is_current_or_pending_primary(
    directory: VolumeDirectory, generation: Generation, promotion: VolumePromotion | None
) -> bool:
    """Return True if this mounted directory is the primary directory of `generation`, or will be once the pending
    promotion completes.
    """
    if is_primary_of(directory, generation):
        return True
    if promotion is None or not promotion.token or promotion.location:
        return False
    if directory.marker.role is DirectoryRole.INCOMING:
        return directory.marker.successor == promotion.token
    return directory.token == promotion.token


def _advance_restore_verification(view: StoreView, volume: Volume, ids: IdGenerator) -> Volume:
    """Advance the verification of a restored volume. Remove the nodes that have reported from the list of awaited
    nodes, and start a new generation once all nodes have reported.
    """
    assert volume.verification is not None, "the volume must be under verification after a restore"
    awaited = tuple([node for node in volume.verification.awaited if _is_node_still_awaited(view, volume, node)])
    volume = evolve(volume, verification=RestoreVerification(awaited))
    # A primary node that has left, or runs an earlier release, may still report later. Until then the store stays suspect.
    if find_volume_problem(view, volume) is not None or not all(
        has_reported_directories(view.node(id)) for id in volume.nodes
    ):
        return volume
    primary, directory = volume.homes[0], find_directory(volume, volume.homes[0].node_id)
    is_opaque = directory is not None and directory.marker.role is DirectoryRole.OPAQUE
    if len(volume.homes) > 1 or primary.generation is None or is_opaque:
        return evolve(volume, verification=None)
    # Without a new generation, a descendant that turns up later would win over everything that is written from now on.
    promotion = primary.promotion or VolumePromotion(PromotionSource.DIRECTORY, token=primary.generation.token)
    primary = evolve(primary, generation=continue_generation(primary.generation, ids.new()), promotion=promotion)
    return evolve(volume, homes=(primary,), verification=None)


def _is_node_still_awaited(view: StoreView, volume: Volume, awaited_node: AwaitedNode) -> bool:
    if not awaited_node.is_former_manager:
        node = view.node(awaited_node.node_id)
        return node is not None and node.volume_report is VolumeReportState.AWAITED and not is_fenced(node)
    if awaited_node.was_primary and all(view.node(primary.node_id) is not None for primary in volume.homes):
        return False  # its data was recognized on another node
    # The hostname only ends the wait. The host's markers still determine which data it holds.
    return not any(
        node.description.hostname == awaited_node.hostname and has_reported_directories(node) for node in view.nodes()
    )


def _confirm_replicas(view: StoreView, volume: Volume) -> Volume:
    """Drop the recorded replicas that their nodes no longer report. If too few replicas remain, add replicas that nodes
    report but that are not yet recorded.
    """
    copies = volume.copies
    if copies.recovery is not None:
        return volume
    replicas = [replica for replica in copies.kept if _is_replica_confirmed(view, volume, replica)]
    missing = merge_replication_rules(find_volume_group(view, volume)).count - sum(
        view.node(replica.node_id) is not None for replica in replicas
    )
    if missing > 0:
        replicas = _add_reported_replicas(view, volume, replicas, missing)
    return evolve(volume, copies=evolve(copies, kept=tuple(replicas)))


def _is_replica_confirmed(view: StoreView, volume: Volume, replica: VolumeReplica) -> bool:
    if not has_reported_directories(view.node(replica.node_id)):
        return True
    directory = find_snapshot(volume, replica.node_id, replica.moment)
    if directory is None:
        return False
    return (
        directory.marker.generation is None or classify_directory(volume, directory) is not DirectoryRelation.DIVERGED
    )


def _add_reported_replicas(
    view: StoreView, volume: Volume, replicas: Sequence[VolumeReplica], missing_count: int
) -> list[VolumeReplica]:
    """Return `replicas` plus up to `missing_count` replicas that nodes report but the store does not list. This is
    needed after a restore, or after a node that holds a replica has rejoined.
    """
    excluded: set[NodeId] = {*volume.nodes, *(replica.node_id for replica in replicas)}
    if volume.copies.round is not None:
        excluded.add(volume.copies.round.target)  # it reports the replica together with those of the other volumes
    discovered: dict[NodeId, VolumeReplica] = {}
    for directory in sorted(volume.directories, key=lambda directory: -directory.marker.snapshot_at):
        marker, node = directory.marker, directory.node_id
        is_replica = marker.role is DirectoryRole.REPLICA and marker.generation is not None
        if is_replica and node not in excluded and classify_directory(volume, directory) is DirectoryRelation.INCLUDED:
            discovered.setdefault(
                node, VolumeReplica(node, format_node_name(view, node), marker.snapshot, marker.snapshot_at)
            )
    if not discovered:
        return list(replicas)
    in_cluster = [replica for replica in replicas if view.node(replica.node_id) is not None]
    return sorted([*in_cluster, *list(discovered.values())[:missing_count]], key=lambda replica: -replica.at)


def _track_lost_data(view: StoreView, volume: Volume, now: Instant) -> Volume:
    """Schedule former primaries for quarantine, and drop the records of quarantined data that was deleted."""
    lost = [entry for entry in volume.copies.lost if _is_lost_data_relevant(view, volume, entry)]
    is_settled = check_restore_verification(view, volume) is None and all(
        primary.node_id and not primary.promotion for primary in volume.homes
    )
    for directory in _find_former_primaries(volume) if is_settled else ():
        node, token = directory.node_id, directory.token
        if not has_reported_directories(view.node(node)):
            continue  # a downgraded node cannot report the quarantine, so the request would repeat forever
        if not any((entry.node_id, entry.token, entry.is_set_aside) == (node, token, False) for entry in lost):
            # A host that has rejoined replaces the entry of its former node.
            lost = [entry for entry in lost if entry.is_set_aside or entry.token != token or view.node(entry.node_id)]
            lost.append(
                LostVolumeData(node, format_node_name(view, node), make_lost_volume_name(volume.name, now), token=token)
            )
    return evolve(volume, copies=evolve(volume.copies, lost=tuple(lost[-LOSS_HISTORY_MAX:])))


def _is_lost_data_relevant(view: StoreView, volume: Volume, lost_data: LostVolumeData) -> bool:
    if lost_data.is_set_aside:
        return (
            not has_reported_directories(view.node(lost_data.node_id))
            or find_directory(volume, lost_data.node_id, lost_data.name) is not None
        )
    return all(primary.node_id != lost_data.node_id for primary in volume.homes)


def _find_former_primaries(volume: Volume) -> Collection[VolumeDirectory]:
    current = [primary.generation for primary in volume.homes if primary.generation is not None]
    return [
        directory
        for directory in volume.directories
        if directory.marker.role is DirectoryRole.PRIMARY
        and directory.node_id not in volume.nodes
        and (generation := directory.marker.generation) is not None
        and any(other.descends_from(generation) for other in current)
    ]
