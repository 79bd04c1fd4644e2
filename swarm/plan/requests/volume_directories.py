"""Decides operators' requests about the directories of a volume: list, promote, name the primary node, prune. Pure.

These commands are the only way to accept older or empty data. None of them deletes anything except `prune`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from attrs import evolve

from swarm.model.changes import Advance, Change, Group, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Ids, Instant, NodeId
from swarm.model.objects import Home, Node, Volume
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.rules.containers import volume_name_problem
from swarm.model.states import TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.model.versions import VOLUME_GENERATIONS
from swarm.model.volumes.local import Deletion
from swarm.model.volumes.markers import Directory, DirectoryRole, Promotion, PromotionSource
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.parameters import PromoteDirectory, PruneDirectories
from swarm.plan.requests.views import DirectoryView
from swarm.plan.volumes.colocation import group_of
from swarm.plan.volumes.consumers import active_tasks, unfinished_tasks
from swarm.plan.volumes.directories import (
    Relation,
    classify_directory,
    find_directory,
    format_directory_id,
    has_reported,
    is_primary_of,
    is_replaced,
    managers_support,
    node_of,
    store_volume,
)
from swarm.plan.volumes.migration import cancel_move, find_moving_together, is_lost
from swarm.plan.volumes.promotion import derive_from_choice, replace_homes
from swarm.plan.volumes.pruning import find_obsolete_directories, find_prune_obstacle, find_reason_to_keep
from swarm.plan.volumes.readiness import advise_promotion, find_problem


def describe_directories(view: StoreView, volume: Volume) -> tuple[DirectoryView, ...]:
    """Return all directories of a volume, the primary first. The empty volume that only holds a node's replicas is left out."""
    views = [
        describe_directory(view, volume, one)
        for one in volume.directories
        if not (one.is_empty and one.marker.generation is None and one.node_id not in volume.nodes)
    ]
    return tuple(sorted(views, key=lambda one: (one.relation != Relation.CURRENT, one.node, -(one.snapshot_at or 0))))


def describe_directory(view: StoreView, volume: Volume, directory: Directory) -> DirectoryView:
    """Return one directory as operators see it."""
    marker, key = directory.marker, (directory.node_id, directory.location)
    deletion = next((one.error or "pending" for one in volume.deletions if (one.node_id, one.location) == key), "")
    return DirectoryView(
        id=format_directory_id(view, directory),
        node_id=directory.node_id,
        node=node_name(view, directory.node_id),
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


def _find_by_id(view: StoreView, volume: Volume, id: str) -> Directory:
    for directory in volume.directories:
        if format_directory_id(view, directory) == id:
            return directory
    who, _, location = id.partition(":")
    found = find_directory(volume, find_node(view, who).id, location)
    if found is None:
        hint = f"swarm volume inspect {volume.name} lists them"
        raise SwarmError(ErrorCode.NOT_FOUND, f"volume {volume.name} has no directory {quoted(id)}", {"hint": hint})
    return found


def promote_directory(view: StoreView, volume: Volume, request: PromoteDirectory, ids: Ids) -> Group:
    """Return the transaction that makes the chosen directory, or an empty one, the primary."""
    chosen = None if request.is_empty else _find_by_id(view, volume, request.directory)
    node = find_node(view, request.directory if chosen is None else chosen.node_id)
    mounted = find_directory(volume, node.id)
    if is_lost(node) or not has_reported(node) or (mounted is not None and mounted.marker.role is DirectoryRole.OPAQUE):
        text = f"node {node_name(view, node.id)} cannot change its volumes: it is down, older, or not root beside its engine"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    if chosen is not None and request.token not in (None, chosen.token):
        raise SwarmError(ErrorCode.OUT_OF_DATE, f"directory {request.directory} has changed; inspect the volume again")
    choices = [(volume, chosen)]
    if chosen is not None and chosen.marker.role is DirectoryRole.REPLICA:
        group = [one for one in group_of(view, volume) if one.homes or one.name == volume.name]
        # A volume without that snapshot must not block the last replica, nor must one that was already switched elsewhere.
        is_sound = find_problem(view, volume) is None and not any(is_lost(view.node(id)) for id in volume.nodes)
        group = [
            one
            for one in group
            if find_directory(one, node.id, chosen.location) or (is_sound and one.nodes == volume.nodes)
        ]
        choices = [(one, _find_same_snapshot(one, chosen)) for one in group]
    promoted = {one.name: _promote(view, one, node, directory, ids) for one, directory in choices}
    changes: list[Change] = [*map(Update, promoted.values()), *_cancel_other_moves(view, promoted, [node.id])]
    reason = Reason(ReasonCode.CONSTRAINT, f"volume {volume.name} was switched to other data")
    for one, directory in choices:
        if directory is None or not directory.is_mounted_path:  # tasks on other nodes are stopped by the planner
            tasks = [task for task in unfinished_tasks(view, one.name) if task.is_live and task.node_id == node.id]
            changes += [Advance(task.id, TaskState.SHUTDOWN, reason=reason) for task in tasks]
    return tuple(dict.fromkeys(changes))


def _find_same_snapshot(volume: Volume, chosen: Directory) -> Directory:
    found = find_directory(volume, chosen.node_id, chosen.location)
    if found is None:
        text = f"volume {volume.name} is used together with {chosen.volume}, and that node has no replica of the same snapshot"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "choose another replica"})
    return found


def _promote(view: StoreView, volume: Volume, node: Node, chosen: Directory | None, ids: Ids) -> Volume:
    """Replace the home of the chosen data's lineage, or else the first, and the one on `node`. Other homes stay."""
    own = None if chosen is None else chosen.marker.generation
    related = [it for it in volume.homes if own and it.generation and it.generation.volume_id == own.volume_id]
    replaced = [*related, *(home for home in volume.homes if home.node_id == node.id)] or [*volume.homes[:1]]
    is_replica = chosen is not None and chosen.marker.role is DirectoryRole.REPLICA
    snapshot = chosen.marker.snapshot if chosen is not None and is_replica else ""
    promotion = Promotion(PromotionSource.EMPTY)
    if chosen is not None:
        promotion = Promotion(PromotionSource.DIRECTORY, chosen.location, chosen.token)
    home = Home(
        node.id,
        node_name(view, node.id),
        generation=derive_from_choice(volume, replaced, chosen, snapshot, ids.new()),
        promotion=promotion,
        is_extra=bool(replaced) and all(one.is_extra for one in replaced),
    )
    homes = [home, *(one for one in volume.homes if one not in replaced)]
    return replace_homes(volume, tuple(sorted(homes, key=lambda one: one.is_extra)))


def _cancel_other_moves(view: StoreView, names: Iterable[str], homes: Collection[NodeId]) -> list[Update]:
    """Cancel the moves that accompanied these volumes, unless they lead to the volumes' new `homes`."""
    changed = [volume for name in names if (volume := view.volumes.named(name)) is not None]
    others = {one.name: one for volume in changed for one in find_moving_together(view, volume) if one not in changed}
    return [Update(cancel_move(one)) for one in others.values() if one.move and one.move.target not in homes]


def set_homes(view: StoreView, name: str, nodes: Sequence[str], now: Instant, ids: Ids) -> Group:
    """Return the transaction for `volume update --home`: the operator says which nodes have the data."""
    problem = volume_name_problem(name)
    if problem or not nodes:
        raise SwarmError(ErrorCode.INVALID, problem or f"volume {name} needs a node: --home NODE")
    chosen = {node.id: node for node in (find_node(view, who) for who in dict.fromkeys(nodes))}
    for task in active_tasks(view, name):
        if task.node_id not in chosen:
            service = view.service(task.service_id)
            who = service.spec.name if service else task.service_id
            text = f"service {who} uses volume {name} on {node_name(view, task.node_id)}"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": f"stop it first, swarm svc scale {who}=0"})
    stored = view.volumes.named(name)
    volume = cancel_move(stored or Volume(name, created_at=now))
    replaced = [home for home in volume.homes if home.node_id not in chosen and not home.is_extra]
    homes = tuple([_name_home(view, volume, node, replaced, ids) for node in chosen.values()])
    after = volume if homes == volume.homes else replace_homes(volume, homes)
    return (*store_volume(stored, after), *_cancel_other_moves(view, [name], chosen))


def _name_home(view: StoreView, volume: Volume, node: Node, replaced: Sequence[Home], ids: Ids) -> Home:
    current = next((home for home in volume.homes if home.node_id == node.id), None)
    if current is not None and find_problem(view, volume, only_on=current) is None:
        return evolve(current, is_extra=False)
    home, mounted = Home(node.id, node_name(view, node.id)), find_directory(volume, node.id)
    if _has_only_old_data(view, volume, node):
        text = f"node {home.hostname} has only a replica or superseded data of volume {volume.name}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": advise_promotion(volume.name)})
    if node.description.version < VOLUME_GENERATIONS or not managers_support(view, VOLUME_GENERATIONS):
        return home
    if mounted is not None and mounted.marker.role is DirectoryRole.OPAQUE:
        return home
    replaced = [*replaced, *filter(None, [current])]
    if mounted is None or mounted.marker.role is not DirectoryRole.PRIMARY:
        generation = derive_from_choice(volume, replaced, None, "", ids.new())
        return evolve(home, generation=generation, promotion=Promotion(PromotionSource.NEW))
    generation = derive_from_choice(volume, replaced, mounted, "", ids.new())
    return evolve(home, generation=generation, promotion=Promotion(PromotionSource.DIRECTORY, token=mounted.token))


def _has_only_old_data(view: StoreView, volume: Volume, node: Node) -> bool:
    """Return whether a task on this node would start on stale data, or empty beside data that the operator probably means."""
    mounted = find_directory(volume, node.id)
    generation = None if mounted is None else mounted.marker.generation
    if generation is not None and (not is_primary_of(mounted, generation) or is_replaced(volume, generation)):
        return True
    if mounted is not None and not mounted.is_empty:
        return mounted.marker.role is DirectoryRole.SUPERSEDED
    if has_reported(node):
        return any(one.node_id == node.id and not one.is_mounted_path for one in volume.directories)
    return any((holder := node_of(view, one)) is not None and holder.id == node.id for one in volume.copies.lost)


def prune_directories(
    view: StoreView, volume: Volume, request: PruneDirectories
) -> tuple[tuple[DirectoryView, ...], Group]:
    """Return the directories to delete, and the transaction that orders it."""
    if why := find_prune_obstacle(view, volume):
        raise SwarmError(ErrorCode.PRECONDITION, f"nothing of volume {volume.name} can be deleted now: {why}")
    if request.directories:
        chosen = [_find_by_id(view, volume, id) for id in dict.fromkeys(request.directories)]
        for directory in chosen:
            if why := find_reason_to_keep(volume, directory):
                raise SwarmError(ErrorCode.PRECONDITION, f"directory {format_directory_id(view, directory)} {why}")
    else:
        chosen = find_obsolete_directories(volume)
    added = {
        (one.node_id, one.location): Deletion(one.node_id, one.location, one.token, bool(request.directories))
        for one in chosen
    }
    earlier = [one for one in volume.deletions if (one.node_id, one.location) not in added]
    after = volume if request.is_dry_run else evolve(volume, deletions=(*earlier, *added.values()))
    return tuple([describe_directory(view, after, one) for one in chosen]), store_volume(volume, after)


def check_primaries(view: StoreView, volume: Volume, scanned: Mapping[NodeId, Iterable[Directory]]) -> None:
    """Raise PRECONDITION unless the nodes' fresh scans show every primary that has a generation."""
    for home in volume.homes:
        mounted = [one for one in scanned.get(home.node_id, ()) if one.is_mounted_path]
        if home.generation is not None and not any(is_primary_of(one, home.generation) for one in mounted):
            why = "no longer has the primary" if home.node_id in scanned else "does not confirm that it has the primary"
            text = f"nothing of volume {volume.name} can be deleted now: node {node_name(view, home.node_id)} {why}"
            raise SwarmError(
                ErrorCode.PRECONDITION, text, {"hint": f"swarm volume inspect {volume.name} shows what is left"}
            )
