"""Computes the changes for `swarm volume restore` and `node fence --restore`: start, confirm and cancel a restore. Pure.

A deployer may act on a restore only if every volume that it reads or writes, and every volume and service that is used
together with a destination, belongs to their stacks. Only these functions know which backup a request selects, so they
make that check.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Protocol

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import Backup
from swarm.model.changes import Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NEVER, Instant
from swarm.model.objects import Node
from swarm.model.reports.backups import VolumeBackupView
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.model.users import User, UserRole, owns_name
from swarm.model.visibility import Shown
from swarm.plan.access.backups import require_own_group
from swarm.plan.backups.bystanders import find_bystanders
from swarm.plan.backups.choice import (
    choose_volume_backup,
    describe_flawed_successor,
    describe_passed_over_backups,
    find_rival_backup,
    may_be_empty_successor,
    summarize_backup,
)
from swarm.plan.backups.restores import (
    cancel_restore,
    choose_restore_node,
    list_destinations,
    list_replaced_volumes,
    list_unfinished_restores,
    queue_restore,
)
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.requests.backup_views import list_volume_backups
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.volume_archives import check_destination_name
from swarm.plan.volumes.colocation import find_colocated_names
from swarm.plan.volumes.member_sets import (
    find_member_set,
    list_counterparts,
    list_other_members,
    translate_to_first_slot,
)
from swarm.plan.volumes.recovery_sources import describe_recovery_source, list_recovery_sources
from swarm.plan.volumes.swap import SwapPreview, preview_swap


class RestoreParameters(Protocol):
    """The fields of a request to restore a volume."""

    @property
    def name(self) -> str: ...
    @property
    def at(self) -> Instant | None: ...
    @property
    def snapshot(self) -> str: ...
    @property
    def new_name(self) -> str: ...
    @property
    def node(self) -> str: ...
    @property
    def is_confirmed(self) -> bool: ...


@frozen
class RestoreView:
    """A restore, with the backup that it reads and the effects of its swap."""

    operation: Shown[BackupOperation]
    target: Shown[str]
    volumes: Shown[tuple[str, ...]]
    """The names of the volumes in the backup, in the order of `BackupOperation.destinations`."""
    backup_at: Shown[Instant]
    preview: Shown[SwapPreview]
    """The effects that a swap would have now."""
    set_aside: Shown[tuple[str, ...]] = ()
    """For a finished restore, the Docker volumes in which its node keeps the replaced data."""
    notice: Shown[str] = ""
    """A warning about the backups that were passed over, or an empty string."""


def start_restore(
    view: StoreView, request: RestoreParameters, user: User | None, author: str, id: str, now: Instant
) -> Transaction:
    """Return the transaction that creates the restore `id`. `user` is None for an operator on a node."""
    chosen = select_backup(view, request.name, request.at, request.snapshot, now)
    name = _find_name_in_backup(view, request.name, chosen)
    destinations = name_destinations(chosen.volumes, name, request.new_name)
    authorize_restore(view, user, chosen.volumes, destinations)
    # A restore into a new volume replaces nothing, so its warning is enough.
    if request.at is None and not request.snapshot and not request.new_name:
        _refuse_doubtful_choice(view, name, chosen.backup)
    if not request.new_name:
        destinations = _choose_replaced_volumes(view, name, chosen.volumes)
    elif taken := [it for it in destinations if find_member_set(view, it)]:
        text = f"cannot restore as {taken[0]}: that name belongs to a member of a service"
        raise SwarmError(
            ErrorCode.PRECONDITION, text, {"hint": "choose another name, or omit --as to restore in place"}
        )
    node = find_named_node(view, user, request.node) or choose_restore_node(
        view, destinations, beside=chosen.volumes, size=chosen.backup.restore_size
    )
    is_confirmed = request.is_confirmed or bool(request.new_name)
    queued = queue_restore(
        view, chosen.backup, destinations, node.id, id, now, is_confirmed=is_confirmed, requested_by=author
    )
    return (*_make_way_for_restore(view, chosen.backup, destinations, author, now), *queued)


def start_fenced_restore(
    view: StoreView, who: str, name: str, author: str, id: str, now: Instant
) -> tuple[str, Transaction]:
    """Return the ID of the restore that replaces a volume of a fenced node, and the transaction that creates it.

    The request is idempotent: if a confirmed restore of the volume is in progress, its ID is returned. The ID is empty
    if the volume is no longer on the node, or fails over to a copy. Raises PRECONDITION if the backup might not be the
    newest data.
    """
    node = find_node(view, who)
    if not is_fenced(node):
        text = f"node {format_node_name(view, node.id)} has returned, or was not fenced"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    restores = [it for it in list_unfinished_restores(view) if it.is_confirmed and it.verification is None]
    restores = [it for it in restores if not it.error]  # a swap that is stuck on this node must be replaced
    sources = {it.volume: it for it in list_recovery_sources(view, node.id, now)}
    source = sources.get(name)
    if source is None or (source.is_recoverable and not source.is_restorable):
        return "", ()
    if running := next((it for it in restores if name in list_replaced_volumes(view, it)), None):
        return running.id, ()
    if not source.is_restorable:
        raise SwarmError(ErrorCode.PRECONDITION, source.obstacle or describe_recovery_source(source, now))
    chosen = next(it for it in list_volume_backups(view, name, None) if it.backup.id == source.backup)
    if find_member_set(view, name):
        destinations = _choose_replaced_volumes(view, _find_name_in_backup(view, name, chosen), chosen.volumes)
    else:
        # The backup may hold volumes that have moved away since, or that have a newer source of their own.
        lost = {it.volume for it in sources.values() if it.is_restorable and it.backup == source.backup}
        destinations = tuple([it if it in lost else "" for it in chosen.volumes])
    # Volumes that are used together must arrive on one node, even if they come from different backups.
    colocated = find_colocated_names(view, [name])
    node_id = next((it.node_id for it in restores if not colocated.isdisjoint(it.destinations)), None)
    node_id = node_id or choose_restore_node(view, destinations, size=chosen.backup.restore_size).id
    queued = queue_restore(
        view, chosen.backup, destinations, node_id, id, now, is_confirmed=True, requested_by=author, fenced_node=node.id
    )
    return id, (*_make_way_for_restore(view, chosen.backup, destinations, author, now), *queued)


def _make_way_for_restore(
    view: StoreView, backup: Backup, destinations: Sequence[str], author: str, now: Instant
) -> Transaction:
    # The store detects conflicts by object. These updates change nothing, but make concurrent requests conflict.
    guarded = [view.backups.get_repository(backup.repository), *map(view.volumes.get_by_name, destinations)]
    # A verification would keep the repository busy, and its copy may take the space that the restore needs.
    canceled = [
        change
        for other in list_unfinished_restores(view)
        if other.verification is not None and other.repository == backup.repository
        for change in cancel_restore(view, other, f"canceled to make way for a restore by {author}", now)
    ]
    return (*(Update(stored) for stored in guarded if stored is not None), *canceled)


def _find_name_in_backup(view: StoreView, name: str, chosen: VolumeBackupView) -> str:
    """Return the name under which a backup holds this volume's data. It may be that of another member's volume."""
    return next(it for it in list_counterparts(view, name) if it in chosen.volumes)


def _choose_replaced_volumes(view: StoreView, name: str, volumes: Sequence[str]) -> tuple[str, ...]:
    """Return the destinations for a restore in place of `name`, from a backup of `volumes`."""
    # A backup from before the service had members may hold further volumes, and even those of several slots.
    if members := find_member_set(view, name):
        return tuple(
            [members.translate(it) if members.find_slot(it) == members.find_slot(name) else "" for it in volumes]
        )
    bystanders = find_bystanders(view, name, volumes)
    return tuple(["" if it in bystanders or find_member_set(view, it) else it for it in volumes])


def find_named_node(view: StoreView, user: User | None, name: str) -> Node | None:
    """Return the node that `--node` names, or None without the option. Raises DENIED for a deployer."""
    if name and user is not None and user.access is not UserRole.ADMIN:
        text = f"{user.name} may not choose the node of a restore: only admins move volumes"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "omit --node"})
    return find_node(view, name) if name else None


def _refuse_doubtful_choice(view: StoreView, name: str, chosen: Backup) -> None:
    rival = find_rival_backup(view, name, chosen, view.backups.list_backups(chosen.repository))
    if rival is not None and may_be_empty_successor(view, name, chosen, rival):
        text = (
            f"volume {name} has started over: its newest backup, {summarize_backup(chosen)}, is smaller than the last one "
            f"of its earlier data, {summarize_backup(rival)}"
        )
        hint = f"choose the earlier data with `--backup {rival.snapshot}`, or the current data with `--backup {chosen.snapshot}`"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def select_backup(view: StoreView, name: str, at: Instant | None, snapshot: str, now: Instant) -> VolumeBackupView:
    """Return the volume's backup with the ID `snapshot`, or its last backup at or before `at`, or else its newest.

    `choose_volume_backup` defines the newest.
    """
    if at is not None and (snapshot or not math.isfinite(at)):
        raise SwarmError(ErrorCode.INVALID, "specify either a valid time or a backup ID")
    # The list is not filtered by user. Otherwise a deployer who may not restore the newest backup would silently get an
    # older one.
    backups = list_volume_backups(view, name, None)
    details = {"hint": f"run `swarm volume backups {name}` to list them"}
    if not backups:
        raise SwarmError(ErrorCode.NOT_FOUND, f"volume {quote_input(name)} has no backups")
    if snapshot:
        # The catalog has the first digits of restic's ID, and `restic snapshots --json` shows all of them.
        matches = [it for it in backups if snapshot.startswith(it.backup.snapshot)]
        if not matches:
            raise SwarmError(ErrorCode.NOT_FOUND, f"volume {name} has no backup {quote_input(snapshot)}", details)
        return matches[0]
    # Backups that other slots made before they became members may hold other data, so they are only the last resort.
    first = translate_to_first_slot(view, name)
    if own := tuple([it for it in backups if first in it.volumes]):
        name, backups = first, own
    if at is None:
        newest = choose_volume_backup(view, name, [it.backup for it in backups], now)
        return next(it for it in backups if it.backup is newest)
    # Times are listed in whole seconds, and the listed time of a backup must select that backup.
    earlier = [it for it in backups if math.floor(it.backup.at) <= at]
    if not earlier:
        oldest = datetime.fromtimestamp(backups[-1].backup.at, UTC)
        text = (
            f"volume {name} has no backup from that time or earlier; the oldest is from {oldest:%Y-%m-%d %H:%M:%S} UTC"
        )
        raise SwarmError(ErrorCode.NOT_FOUND, text, details)
    return min(earlier, key=lambda it: (it.backup.is_damaged, it.backup.is_foreign))


def name_destinations(volumes: Sequence[str], name: str, new_name: str) -> tuple[str, ...]:
    """Return the volume that receives each of a backup's volumes.

    With `new_name`, the volume `name` gets that name, and each other volume gets `NEW_NAME-VOLUME`. All new names
    therefore belong to the same stack.
    """
    if not new_name:
        return tuple(volumes)
    destinations = tuple([new_name if volume == name else f"{new_name}-{volume}" for volume in volumes])
    for destination in destinations:
        check_destination_name(destination)
        if destination in volumes:
            text = f"cannot restore as {destination}: a volume in the backup has that name"
            raise SwarmError(ErrorCode.INVALID, text, {"hint": "choose another name, or omit --as to restore in place"})
    return destinations


def confirm_restore(view: StoreView, name: str, operation_id: str, user: User | None) -> Transaction:
    """Return the transaction that allows a restore to replace its volumes. Raises PRECONDITION if it has failed."""
    operation = find_restore(view, operation_id, user)
    if name not in list_replaced_volumes(view, operation):  # the audit record names this volume
        raise SwarmError(ErrorCode.INVALID, f"the restore does not replace volume {quote_input(name)}")
    if operation.phase is OperationPhase.FAILED:
        raise SwarmError(ErrorCode.PRECONDITION, f"the restore has failed: {operation.error}")
    return () if operation.is_confirmed else (Update(evolve(operation, is_confirmed=True)),)


def cancel_restores(
    view: StoreView, name: str, operation_id: str, user: User | None, author: str, now: Instant
) -> tuple[tuple[BackupOperation, ...], Transaction]:
    """Return the unfinished restores from or to a volume, and the transaction that cancels them. `operation_id` selects
    one of them. Raises NOT_FOUND if there is none, and PRECONDITION if all have begun their swap.
    """
    operations = [it for it in list_unfinished_restores(view) if operation_id in ("", it.id)]
    # A restore into the volume takes precedence over the rehearsals that only read its backups.
    matches = [it for it in operations if name in list_replaced_volumes(view, it)] or [
        it for it in operations if is_reading_volume(view, it, name)
    ]
    if not matches:
        raise SwarmError(ErrorCode.NOT_FOUND, f"volume {quote_input(name)} is not being restored")
    canceled = [find_restore(view, it.id, user) for it in matches if it.phase is not OperationPhase.SWAPPING]
    if not canceled:
        hint = f"to go back to the old data, run `swarm volume inspect {name}` and `swarm volume promote`"
        text = f"cannot cancel the restore of volume {name}: the data is already being replaced"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    reason = f"canceled by {author}; no data was replaced"
    return tuple(canceled), tuple([change for it in canceled for change in cancel_restore(view, it, reason, now)])


def find_restore(view: StoreView, operation_id: str, user: User | None) -> BackupOperation:
    """Return a restore of volumes. Raises NOT_FOUND, or DENIED if it is not the user's own."""
    operation = view.backups.get_operation(operation_id)
    if operation is None or operation.kind is not OperationKind.RESTORE_VOLUMES:
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no restore {quote_input(operation_id)}")
    authorize_restore(view, user, list_sources(view, operation), list_destinations(operation))
    return operation


def build_restore_view(view: StoreView, operation: BackupOperation) -> RestoreView:
    """Describe a restore for the command."""
    backups, names = view.backups.list_backups(operation.repository), list_destinations(operation)
    return RestoreView(
        operation,
        operation.repository.partition("/")[0],
        list_sources(view, operation),
        next((backup.at for backup in backups if backup.snapshot == operation.snapshot), NEVER),
        preview_swap(view, names, operation.node_id, list_other_members(view, names)),
        tuple(_find_set_aside_volumes(view, operation)),
        _build_notice(view, operation),
    )


def _build_notice(view: StoreView, operation: BackupOperation) -> str:
    sources = list_sources(view, operation)
    name = next((source for source, to in zip(sources, operation.destinations, strict=False) if to), "")
    # Whoever may see this restore may see the backups that hold no further volumes, in any target.
    backups = [it.backup for it in list_volume_backups(view, name, None) if set(it.volumes) <= set(sources)]
    chosen = next(
        (it for it in backups if (it.repository, it.snapshot) == (operation.repository, operation.snapshot)), None
    )
    if chosen is None:
        return ""
    if chosen is choose_volume_backup(view, name, backups, operation.created_at):
        return describe_passed_over_backups(view, name, chosen, backups)
    return describe_flawed_successor(name, chosen, backups)


def _find_set_aside_volumes(view: StoreView, operation: BackupOperation) -> Iterator[str]:
    for volume in filter(None, map(view.volumes.get_by_name, list_destinations(operation))):
        generations = [primary.generation for primary in volume.homes if primary.generation is not None]
        replaced = {token for it in generations if it.token in operation.generations for token in it.ancestors[:1]}
        for directory in volume.directories:
            if directory.node_id == operation.node_id and directory.set_aside_as and directory.token in replaced:
                yield directory.set_aside_as


def list_sources(view: StoreView, operation: BackupOperation) -> tuple[str, ...]:
    """Return the names of the volumes in the backup that a restore reads."""
    repository = view.backups.get_repository(operation.repository)
    return () if repository is None else repository.volumes


def is_reading_volume(view: StoreView, operation: BackupOperation, name: str) -> bool:
    """Return whether a restore reads one of the volume's backups."""
    return not set(list_counterparts(view, name)).isdisjoint(list_sources(view, operation))


def authorize_restore(
    view: StoreView, user: User | None, sources: Iterable[str], destinations: Sequence[str], action: str = "restore"
) -> None:
    """Raise DENIED unless the user owns all of these volumes, and everything that is used together with a destination."""
    if user is None or user.access is UserRole.ADMIN:
        return
    if foreign := [name for name in (*sources, *destinations) if not owns_name(user, name)]:
        text = f"{user.name} may not {action} this backup: volume {foreign[0]} is in none of their stacks"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "ask an admin"})
    for name in destinations:
        require_own_group(view, user, name, action)
