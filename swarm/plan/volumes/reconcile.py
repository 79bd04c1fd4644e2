"""Brings a stored volume in line with the markers that nodes report. Pure.

`reconcile` is level-triggered and idempotent. It runs in the same transaction as each report, and in the planner when nodes or
services change. It changes only the store: nodes act on the result through their orders.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence

from attrs import evolve

from swarm.model.changes import Change, Group, Update
from swarm.model.ids import NO_NODE, Ids, Instant, NodeId
from swarm.model.objects import Home, Node, Volume
from swarm.model.placement.constraints import matcher
from swarm.model.states import Availability, NodeState, VolumeReport
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.local import AwaitedNode, Verification
from swarm.model.volumes.markers import (
    Directory,
    DirectoryRole,
    Generation,
    Promotion,
    PromotionSource,
    continue_generation,
    start_generation,
)
from swarm.model.volumes.replicas import Copy, LostData
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.colocation import group_of, services_using
from swarm.plan.volumes.directories import (
    Relation,
    classify_directory,
    find_directory,
    find_snapshot,
    has_reported,
    is_primary_of,
    is_replaced,
    newest_generations,
    reported_generations,
    store_volume,
)
from swarm.plan.volumes.failover import LOST_MAX, name_lost_volume
from swarm.plan.volumes.readiness import (
    check_verification,
    find_problem,
    is_adoptable_after_restore,
)
from swarm.plan.volumes.replication import rule_of


def apply_report(view: StoreView, node: Node, directories: Iterable[Directory], now: Instant, ids: Ids) -> Group:
    """Return the transaction for a node's report of all its directories."""
    reported: defaultdict[str, list[Directory]] = defaultdict(list)
    for directory in directories:
        reported[directory.volume].append(directory)
    before = {it.name for it in view.volumes.all() if any(one.node_id == node.id for one in it.directories)}
    # The first report counts only once it is stored, so the planner draws the conclusions from that one.
    is_first = node.volume_report is not VolumeReport.RECEIVED
    changes: list[Change] = [Update(evolve(node, volume_report=VolumeReport.RECEIVED))] if is_first else []
    for name in sorted(before | reported.keys()):
        stored = view.volumes.named(name)
        volume = replace_directories(stored or create_unlisted(name, now), node.id, reported[name])
        if volume != stored:
            changes += store_volume(stored, volume if is_first else reconcile(view, volume, now, ids))
    return tuple(changes)


def create_unlisted(name: str, now: Instant) -> Volume:
    """Return the record for a volume that the store does not know."""
    return Volume(name, created_at=now, is_unlisted=True)


def replace_directories(volume: Volume, node_id: NodeId, reported: Iterable[Directory]) -> Volume:
    """Return the volume with a node's new report. A measurement is kept until its directory's marker changes."""
    fresh: dict[str, Directory] = {}
    for directory in reported:
        old = find_directory(volume, node_id, directory.location)
        if old is not None and directory.marker.role is DirectoryRole.UNREADABLE:
            directory = evolve(directory, marker=evolve(directory.marker, generation=old.marker.generation))
        if old is not None and old.marker == directory.marker and not directory.written_at:
            directory = evolve(directory, size_bytes=old.size_bytes, written_at=old.written_at)
        fresh[directory.location] = evolve(directory, node_id=node_id)
    merged = [*(one for one in volume.directories if one.node_id != node_id), *fresh.values()]
    return evolve(volume, directories=tuple(sorted(merged, key=lambda one: (one.node_id, one.location))))


def reconcile(view: StoreView, volume: Volume, now: Instant, ids: Ids) -> Volume:
    """Return the volume as its reported directories say that it is."""
    volume = evolve(volume, directories=tuple([one for one in volume.directories if view.node(one.node_id)]))
    if not volume.homes:
        volume = _discover_home(view, volume)
    if volume.is_unlisted:
        return volume
    volume = _reconcile_homes(view, volume, ids)
    if volume.verification is not None and volume.homes:
        volume = _continue_verification(view, volume, ids)
    volume = _confirm_replicas(view, volume)
    volume = _track_lost_data(view, volume, now)
    pending = [one for one in volume.deletions if _is_still_there(volume, one.node_id, one.location, one.token)]
    return evolve(volume, deletions=tuple(pending))


def _is_still_there(volume: Volume, node_id: NodeId, location: str, token: str) -> bool:
    directory = find_directory(volume, node_id, location)
    return directory is not None and directory.token == token


def _discover_home(view: StoreView, volume: Volume) -> Volume:
    """Attach a volume that a service has begun to use to the data that nodes already have under its name."""
    services = services_using(view, volume.name)
    if not services:
        return volume
    primaries = [
        one
        for generation in newest_generations(reported_generations(volume))
        for one in volume.directories
        if is_primary_of(one, generation)
    ]
    if not volume.removed_id:
        # The data was created after a backup, or comes from another cluster. Tasks wait for it even if only traces are left.
        newest = newest_generations(reported_generations(volume))
        if not newest:
            return volume
        home = _build_home(view, primaries[0]) if primaries else Home(NO_NODE, generation=newest[0])
        # The nodes that have reported so far need not have the newest data, so treat the volume like a restored one.
        return evolve(volume, homes=(home,), is_unlisted=False, verification=Verification())
    # `swarm volume rm` permits an empty start, so the old data is used only if that does not keep the service waiting.
    for directory in primaries:
        node, generation = view.node(directory.node_id), directory.marker.generation
        assert node is not None and generation is not None, "a primary has a generation, and its node is in the cluster"
        is_usable = node.status.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
        is_allowed = all(matcher(service.spec.task.placement.constraints).matches(node) for service in services)
        if generation.volume_id == volume.removed_id and is_usable and is_allowed:
            return evolve(volume, homes=(_build_home(view, directory),), is_unlisted=False, removed_id="")
    return volume


def _build_home(view: StoreView, directory: Directory) -> Home:
    return Home(directory.node_id, node_name(view, directory.node_id), generation=directory.marker.generation)


def _reconcile_homes(view: StoreView, volume: Volume, ids: Ids) -> Volume:
    homes: dict[NodeId, Home] = {}
    is_outdated = False
    for before in volume.homes:
        home = _adopt(view, volume, before, ids) if before.generation is None else _confirm_promotion(volume, before)
        followed = _follow_descendant(volume, home)
        is_outdated |= followed != home
        home = _locate_primary(view, volume, followed)
        homes.setdefault(home.node_id, home)
    volume = evolve(volume, homes=tuple(homes.values()))
    if not is_outdated:
        return volume
    # Whatever the store had begun was meant for data that has since been replaced.
    return evolve(volume, move=None, copies=evolve(volume.copies, round=None, recovery=None), deletions=())


def _adopt(view: StoreView, volume: Volume, home: Home, ids: Ids) -> Home:
    """Give a generation to a home that was recorded without one."""
    if view.node(home.node_id) is None and not home.is_given_up:
        home = _find_unmarked_namesake(view, volume, home)
    directory = find_directory(volume, home.node_id)
    if directory is None or volume.move is not None or volume.copies.recovery is not None:
        return home
    role, generation = directory.marker.role, directory.marker.generation
    if generation is not None and role in (DirectoryRole.PRIMARY, DirectoryRole.SUPERSEDED):
        return evolve(home, generation=generation)  # the backup is older than the markers
    if generation is not None or role not in (DirectoryRole.UNMARKED, DirectoryRole.SUPERSEDED):
        return home
    # An earlier release also marked the source of an aborted move as replaceable. Only a restore makes that mark suspicious.
    if volume.verification is not None and not is_adoptable_after_restore(directory):
        return home
    return evolve(home, generation=start_generation(ids.new()), promotion=Promotion(PromotionSource.UNMARKED))


def _find_unmarked_namesake(view: StoreView, volume: Volume, home: Home) -> Home:
    """Recognize a rejoined machine whose data the store never saw marked: by its hostname, but only if it does have data."""
    for directory in volume.directories:
        node = view.node(directory.node_id)
        is_namesake = node is not None and node.description.hostname == home.hostname
        has_data = not directory.is_empty and directory.marker.role is not DirectoryRole.UNREADABLE
        if is_namesake and directory.is_mounted_path and has_data:
            return evolve(home, node_id=directory.node_id)
    return home


def _confirm_promotion(volume: Volume, home: Home) -> Home:
    directory, promotion = find_directory(volume, home.node_id), home.promotion
    if promotion is None or directory is None:
        return home
    assert home.generation is not None, "a promotion has its generation"
    marker = directory.marker
    if directory.token == home.generation.token:
        return evolve(home, promotion=None)
    if marker.role is DirectoryRole.OPAQUE and promotion.source in (PromotionSource.NEW, PromotionSource.EMPTY):
        return evolve(home, generation=None, promotion=None)  # the node has created the volume, and cannot mark it
    if promotion.source is not PromotionSource.NEW:
        return home
    if marker.role is not DirectoryRole.PRIMARY or marker.generation is None:
        return home
    # The node found a primary that it had not reported, as when two nodes share an engine.
    if is_replaced(volume, marker.generation):
        return evolve(home, promotion=evolve(promotion, error="it has older data of this volume"))
    return evolve(home, generation=marker.generation, promotion=None)


def _follow_descendant(volume: Volume, home: Home) -> Home:
    """Advance a home whose generation the markers prove to be out of date. `_locate_primary` then finds its node."""
    current = home.generation
    if current is None:
        return home
    newer = newest_generations(one for one in reported_generations(volume) if one.descends_from(current))
    generation, promotion = (newer[0], None) if newer else (current, home.promotion)
    # A superseded source proves that its successor has begun, unless the store is about to commit that very move.
    moving = volume.move.successor if volume.move is not None and volume.move.is_whole else ""
    for directory in volume.directories:
        marker = directory.marker
        is_source = marker.role is DirectoryRole.SUPERSEDED and directory.is_mounted_path
        if is_source and directory.token == generation.token and marker.successor not in ("", moving):
            generation = continue_generation(generation, marker.successor)
            promotion = Promotion(PromotionSource.DIRECTORY, token=marker.successor)
            break
    if generation is current:
        return home
    if is_primary_of(find_directory(volume, home.node_id), generation):
        return evolve(home, generation=generation, promotion=None)
    return Home(NO_NODE, generation=generation, promotion=promotion, is_extra=home.is_extra)


def _locate_primary(view: StoreView, volume: Volume, home: Home) -> Home:
    """Attach a home whose node is unknown, or has left, to the node that reports its data.

    A node that is only down keeps its volumes: the same marker elsewhere may be on an older clone of its disk.
    """
    if home.generation is None or view.node(home.node_id) is not None:
        return home
    for directory in volume.directories:
        if directory.is_mounted_path and _has_data_of(directory, home.generation, home.promotion):
            promotion = None if is_primary_of(directory, home.generation) else home.promotion
            node = directory.node_id
            return evolve(home, node_id=node, hostname=node_name(view, node), is_given_up=False, promotion=promotion)
    return home


def _has_data_of(directory: Directory, generation: Generation, promotion: Promotion | None) -> bool:
    """Return whether a mounted path is the primary of `generation`, or is what the pending promotion would make it."""
    if is_primary_of(directory, generation):
        return True
    if promotion is None or not promotion.token or promotion.location:
        return False
    if directory.marker.role is DirectoryRole.INCOMING:
        return directory.marker.successor == promotion.token
    return directory.token == promotion.token


def _continue_verification(view: StoreView, volume: Volume, ids: Ids) -> Volume:
    """Stop waiting for nodes that have reported, and begin a new generation once none is left."""
    assert volume.verification is not None, "only a restored volume is verified"
    awaited = tuple([one for one in volume.verification.awaited if _is_awaited(view, volume, one)])
    volume = evolve(volume, verification=Verification(awaited))
    # A primary node that has left, or runs an earlier release, may still report later. Until then the store stays suspect.
    if find_problem(view, volume) is not None or not all(has_reported(view.node(id)) for id in volume.nodes):
        return volume
    home, directory = volume.homes[0], find_directory(volume, volume.homes[0].node_id)
    is_opaque = directory is not None and directory.marker.role is DirectoryRole.OPAQUE
    if len(volume.homes) > 1 or home.generation is None or is_opaque:
        return evolve(volume, verification=None)
    # Without a new generation, a descendant that turns up later would win over everything that is written from now on.
    promotion = home.promotion or Promotion(PromotionSource.DIRECTORY, token=home.generation.token)
    home = evolve(home, generation=continue_generation(home.generation, ids.new()), promotion=promotion)
    return evolve(volume, homes=(home,), verification=None)


def _is_awaited(view: StoreView, volume: Volume, awaited: AwaitedNode) -> bool:
    if not awaited.is_former_manager:
        node = view.node(awaited.node_id)
        return node is not None and node.volume_report is VolumeReport.AWAITED and not is_fenced(node)
    if awaited.was_primary and all(view.node(home.node_id) is not None for home in volume.homes):
        return False  # its data was recognized on another node
    # The hostname only ends the wait. What that machine holds is still decided by its markers.
    return not any(node.description.hostname == awaited.hostname and has_reported(node) for node in view.nodes())


def _confirm_replicas(view: StoreView, volume: Volume) -> Volume:
    """Keep only the replicas that their holders report, and fill up with reported ones that the store does not know."""
    copies = volume.copies
    if copies.recovery is not None:
        return volume
    kept = [one for one in copies.kept if _is_confirmed(view, volume, one)]
    missing = rule_of(group_of(view, volume)).count - sum(view.node(one.node_id) is not None for one in kept)
    if missing > 0:
        kept = _add_reported_replicas(view, volume, kept, missing)
    return evolve(volume, copies=evolve(copies, kept=tuple(kept)))


def _is_confirmed(view: StoreView, volume: Volume, copy: Copy) -> bool:
    if not has_reported(view.node(copy.node_id)):
        return True
    directory = find_snapshot(volume, copy.node_id, copy.moment)
    if directory is None:
        return False
    return directory.marker.generation is None or classify_directory(volume, directory) is not Relation.DIVERGED


def _add_reported_replicas(view: StoreView, volume: Volume, kept: Sequence[Copy], missing: int) -> list[Copy]:
    """Recover the record of replicas after a restore, or after their holder has rejoined."""
    taken: set[NodeId] = {*volume.nodes, *(one.node_id for one in kept)}
    if volume.copies.round is not None:
        taken.add(volume.copies.round.target)  # it reports the replica together with those of the other volumes
    found: dict[NodeId, Copy] = {}
    for directory in sorted(volume.directories, key=lambda one: -one.marker.snapshot_at):
        marker, node = directory.marker, directory.node_id
        is_replica = marker.role is DirectoryRole.REPLICA and marker.generation is not None
        if is_replica and node not in taken and classify_directory(volume, directory) is Relation.INCLUDED:
            found.setdefault(node, Copy(node, node_name(view, node), marker.snapshot, marker.snapshot_at))
    if not found:
        return list(kept)
    present = [one for one in kept if view.node(one.node_id) is not None]
    return sorted([*present, *list(found.values())[:missing]], key=lambda one: -one.at)


def _track_lost_data(view: StoreView, volume: Volume, now: Instant) -> Volume:
    """Have former primaries set aside, and forget set-aside data that was deleted."""
    lost = [one for one in volume.copies.lost if _is_lost_data_relevant(view, volume, one)]
    is_settled = check_verification(view, volume) is None and all(
        home.node_id and not home.promotion for home in volume.homes
    )
    for directory in _find_former_primaries(volume) if is_settled else ():
        node, token = directory.node_id, directory.token
        if not has_reported(view.node(node)):
            continue  # a downgraded node cannot report that it has done so, and the order would repeat forever
        if not any((one.node_id, one.token, one.is_set_aside) == (node, token, False) for one in lost):
            # A machine that has rejoined replaces the entry of its former node.
            lost = [one for one in lost if one.is_set_aside or one.token != token or view.node(one.node_id)]
            lost.append(LostData(node, node_name(view, node), name_lost_volume(volume.name, now), token=token))
    return evolve(volume, copies=evolve(volume.copies, lost=tuple(lost[-LOST_MAX:])))


def _is_lost_data_relevant(view: StoreView, volume: Volume, lost: LostData) -> bool:
    if lost.is_set_aside:
        return not has_reported(view.node(lost.node_id)) or find_directory(volume, lost.node_id, lost.name) is not None
    return all(home.node_id != lost.node_id for home in volume.homes)


def _find_former_primaries(volume: Volume) -> Collection[Directory]:
    current = [home.generation for home in volume.homes if home.generation is not None]
    return [
        one
        for one in volume.directories
        if one.marker.role is DirectoryRole.PRIMARY
        and one.node_id not in volume.nodes
        and (generation := one.marker.generation) is not None
        and any(other.descends_from(generation) for other in current)
    ]
