"""Computes the changes for requests about backup targets. Pure.

The leader tests a target before it stores it: it validates the request, lists the snapshots of the `cluster` repository,
and passes them to `refuse_foreign_location`. It then builds the transaction from the latest view.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol, TypeVar

from attrs import evolve

from swarm.model.backups.connections import (
    check_connection,
    check_password,
    get_target_kind,
    is_overlapping,
    is_target_name,
    normalize_url,
    refuse_bucket_in_host,
)
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.policy import Retention
from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import (
    CLUSTER_REPOSITORY,
    BackupTarget,
    TargetConnection,
    build_volume_repository_path,
)
from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NEVER, IdGenerator, Instant
from swarm.model.reports.backups import BackupTargetView
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.specs import Labels
from swarm.model.store.view import StoreView
from swarm.plan.backups.choice import TaggedSnapshot, format_utc
from swarm.plan.backups.due import find_prune_obstacle
from swarm.plan.backups.groups import list_backup_groups
from swarm.plan.backups.operations import RESTORE_KINDS, list_unfinished_operations
from swarm.plan.backups.passwords import add_standard_repositories, distrust_keys, is_password_change_due, set_password
from swarm.plan.backups.retention import protect_volume_backups
from swarm.plan.backups.storage_problems import format_takeover_command
from swarm.plan.backups.writers import CLUSTER_TAG as CLUSTER_TAG
from swarm.plan.backups.writers import get_snapshot_writer, list_writers, records_origins
from swarm.plan.requests.backup_policies import (
    check_retention,
    check_schedule,
    find_target,
    request_operations,
    require_writable,
)
from swarm.plan.requests.backup_removals import require_sole_writer
from swarm.plan.requests.backup_views import build_target_view, list_target_repositories, list_target_volumes

T = TypeVar("T")

TARGETS_MAX = 16
"""The maximum number of targets. The leader backs up the cluster's state to each of them."""


class TargetSettingsParameters(Protocol):
    """The settings that `add` and `update` share. A field that is None keeps its value, or gets its default."""

    @property
    def name(self) -> str: ...
    @property
    def cluster_schedule(self) -> str | None: ...
    @property
    def cluster_keep(self) -> Retention | None: ...
    @property
    def check_schedule(self) -> str | None: ...
    @property
    def is_read_only(self) -> bool | None: ...


class AddTargetParameters(TargetSettingsParameters, Protocol):
    """A request to add a backup target."""

    @property
    def connection(self) -> TargetConnection: ...
    @property
    def password(self) -> str: ...
    @property
    def plan_only(self) -> bool: ...


class UpdateTargetParameters(TargetSettingsParameters, Protocol):
    """A request to change a backup target."""

    @property
    def url(self) -> str | None: ...
    @property
    def environment(self) -> Labels | None: ...
    @property
    def ssh_key(self) -> str | None: ...
    @property
    def known_hosts(self) -> str | None: ...
    @property
    def ca_certificate(self) -> str | None: ...
    @property
    def force(self) -> bool: ...
    @property
    def password(self) -> str | None: ...
    @property
    def new_password(self) -> str | None: ...


def add_target(view: StoreView, request: AddTargetParameters, now: Instant) -> tuple[BackupTarget, Transaction]:
    """Return the new target and the transaction that stores it. Only a dry run may omit the password."""
    if not is_target_name(request.name):
        text = "a target's name must have 1 to 63 letters, digits, '_', '.' and '-', and begin with a letter or digit"
        raise SwarmError(ErrorCode.INVALID, text)
    if view.backups.get_target(request.name) is not None:
        hint = f"change it with `swarm backup-target update {request.name}`"
        raise SwarmError(ErrorCode.EXISTS, f"backup target {request.name} already exists", {"hint": hint})
    # The new target may be another location, so it must not inherit the catalog of a removed one.
    if list_target_repositories(view, request.name):
        text = f"the earlier backup target {request.name} is still being removed"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "try again in a few seconds"})
    if len(view.backups.list_targets()) >= TARGETS_MAX:
        raise SwarmError(ErrorCode.PRECONDITION, f"a cluster can have at most {TARGETS_MAX} backup targets")
    try:
        check_connection(request.connection)
        refuse_bucket_in_host(request.connection.url)
        if request.password or not request.plan_only:
            check_password(request.password)
    except ValueError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None
    # The location may hold backups from an earlier time as a target, when it had a longer rule.
    target = BackupTarget(request.name, request.connection, request.password, created_at=now, keeps_before=now)
    target = _apply_settings(target, request)
    _refuse_overlap(view, target)
    return target, (Create(target),)


def update_target(view: StoreView, request: UpdateTargetParameters, now: Instant) -> tuple[BackupTarget, Transaction]:
    """Return the changed target and the transaction that stores it."""
    old = find_target(view, request.name)
    try:
        connection = _merge_connection(old.connection, request)
        check_connection(connection)
        if connection.url != old.connection.url:
            refuse_bucket_in_host(connection.url)
    except ValueError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None
    target = _apply_passwords(_apply_settings(evolve(old, connection=connection), request), request)
    if is_new_location(old, target):
        target = distrust_keys(target)
    is_rekeyed = target.password_revision != old.password_revision
    listed = add_standard_repositories(view, target, now) if is_rekeyed else ()
    # The other cluster may have had longer rules, and its volumes share repositories with those of the same name here.
    claims_location = (request.force or old.may_have_other_writer) and is_new_location(old, target)
    if not target.is_read_only:
        target = evolve(target, may_have_other_writer=False)
    if request.cluster_keep is not None:
        target = evolve(target, keeps_before=NEVER)
    elif claims_location:
        target = evolve(target, keeps_before=now)
    if (claims_location or (request.force and not target.is_read_only)) and records_origins(view):
        target = evolve(target, other_writer=None, taken_over_at=now)
    if target == old:
        return old, ()
    if not is_new_location(old, target):
        return target, (Update(target), *listed)
    _refuse_overlap(view, target)
    # The catalog may be outdated: a new address may hold other snapshots, and another cluster may have written to a
    # target that was read-only.
    stale = [evolve(it, needs_sync=True, compared_at=NEVER) for it in list_target_repositories(view, target.name)]
    cutoffs = protect_volume_backups(view, target.name, now) if claims_location else ()
    return target, (Update(target), *map(Update, stale), *cutoffs, *listed)


def is_new_location(old: BackupTarget, new: BackupTarget) -> bool:
    """Return True if a change moves the target, or lets the cluster start writing to it."""
    return new.connection.url != old.connection.url or (old.is_read_only and not new.is_read_only)


def _merge_connection(old: TargetConnection, request: UpdateTargetParameters) -> TargetConnection:
    url = old.url if request.url is None else normalize_url(request.url)
    base = old if get_target_kind(url) is get_target_kind(old.url) else TargetConnection(url)
    return TargetConnection(
        url,
        _choose(request.environment, base.environment),
        _choose(request.ssh_key, base.ssh_key),
        _choose(request.known_hosts, base.known_hosts),
        _choose(request.ca_certificate, base.ca_certificate),
    )


def _apply_settings(target: BackupTarget, request: TargetSettingsParameters) -> BackupTarget:
    changed = evolve(
        target,
        cluster_schedule=_choose(request.cluster_schedule, target.cluster_schedule),
        cluster_keep=_choose(request.cluster_keep, target.cluster_keep),
        check_schedule=_choose(request.check_schedule, target.check_schedule),
        is_read_only=_choose(request.is_read_only, target.is_read_only),
    )
    check_schedule(changed.cluster_schedule)
    check_schedule(changed.check_schedule)
    check_retention(changed.cluster_keep)
    return changed


def _apply_passwords(target: BackupTarget, request: UpdateTargetParameters) -> BackupTarget:
    if request.new_password is not None and target.is_read_only:
        text = f"backup target {target.name} is read-only, so its password cannot be changed from this cluster"
        hint = "if another cluster has changed the password, store the new one with --password @FILE"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    for password in (request.password, request.new_password):
        if password is not None:
            try:
                check_password(password)
            except ValueError as error:
                raise SwarmError(ErrorCode.INVALID, str(error)) from None
            target = set_password(target, password)
    return target


def _choose(requested: T | None, current: T) -> T:
    return current if requested is None else requested


def _refuse_overlap(view: StoreView, target: BackupTarget) -> None:
    """Raise EXISTS if two targets would write to one location. Each would expire the other's backups."""
    for other in view.backups.list_targets():
        is_rival = other.name != target.name and not other.is_read_only and not target.is_read_only
        if is_rival and is_overlapping(other.connection.url, target.connection.url):
            text = f"backup target {other.name} already writes to {other.connection.url}"
            raise SwarmError(ErrorCode.EXISTS, text, {"hint": "use a separate bucket or directory, or add --read-only"})


def refuse_foreign_location(target: BackupTarget, cluster_id: str, snapshot_tags: Sequence[Mapping[str, str]]) -> None:
    """Raise PRECONDITION if the target is writable, and another cluster made the newest backup there.

    `snapshot_tags` holds the tags of each snapshot in the `cluster` repository, newest first.
    """
    writer = next((tags[CLUSTER_TAG] for tags in snapshot_tags if CLUSTER_TAG in tags), cluster_id)
    if writer != cluster_id and not target.is_read_only:
        text = f"another cluster writes its backups to {target.connection.url}"
        hint = (
            f"if this machine replaces that cluster, run `swarm leave --force`, then `swarm recover {target.connection.url}`, "
            "which brings back its services and data; otherwise use a separate bucket or prefix, or add the target with "
            "--read-only to restore single volumes, and take it over once that cluster is gone for good, with "
            f"`{format_takeover_command(target)}`"
        )
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def refuse_live_twin(view: StoreView, target: BackupTarget, snapshots: Sequence[TaggedSnapshot]) -> None:
    """Raise PRECONDITION if the target is writable, and a copy of this cluster has written to it since the two parted.

    `snapshots` are those of the `cluster` repository, newest first.
    """
    writer, newest = list_writers(view)[0], next((it for it in snapshots if CLUSTER_TAG in it.tags), None)
    if newest is None or target.is_read_only or get_snapshot_writer(newest.tags) == writer.id:
        return
    if newest.at > writer.since:
        text = (
            f"another copy of this cluster writes to {target.connection.url}, most recently at {format_utc(newest.at)}"
        )
        hint = (
            "keep the target read-only while that cluster runs; if it is gone for good, restore its newer backups with "
            f"`swarm backup-target scan {target.name}` and `swarm volume restore`, and run `{format_takeover_command(target)}`"
        )
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def remove_target(view: StoreView, name: str) -> tuple[BackupTargetView, Transaction]:
    """Return a target's view and the transaction that removes it. The `backups` planner then deletes its catalog."""
    target = find_target(view, name)
    if volumes := list_target_volumes(view, name):
        text = f"backup target {name} is used by volume{'s' * (len(volumes) > 1)} {', '.join(volumes)}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": f"run `swarm volume update {volumes[0]} --no-backup`"})
    repositories = list_target_repositories(view, name)
    if any(it.kind in RESTORE_KINDS for each in repositories for it in list_unfinished_operations(view, each.id)):
        text = f"a restore from backup target {name} is in progress"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "try again after the restore has finished"})
    return build_target_view(view, target), (Delete(Kind.BACKUP_TARGET, name, target.version),)


def start_target_operations(
    view: StoreView, name: str, kind: OperationKind, volumes: Sequence[str], author: str, now: Instant, ids: IdGenerator
) -> tuple[tuple[BackupOperation, ...], Transaction]:
    """Return the operations that back up the cluster to a target, or check, prune or scan it, and their changes.

    A check with `volumes` covers only their repositories. A scan with `volumes` reads the repository of exactly that
    group, which the catalog need not know yet.
    """
    target = find_target(view, name)
    known = list_target_repositories(view, name)
    paths: dict[str, tuple[str, ...]] = {CLUSTER_REPOSITORY: ()}
    if kind is OperationKind.BACK_UP_CLUSTER:
        require_writable(view, target)
    elif kind is OperationKind.CHECK:
        require_writable(view, target)  # restic locks a repository while it checks it
        selected = [it for it in known if not volumes or set(volumes) & set(it.volumes)]
        paths = {it.path: it.volumes for it in selected if view.backups.find_latest_backup(it.id) is not None}
        if missing := [volume for volume in volumes if not any(volume in group for group in paths.values())]:
            raise SwarmError(ErrorCode.NOT_FOUND, f"backup target {name} has no backup of volume {missing[0]}")
        if not paths:
            raise SwarmError(ErrorCode.PRECONDITION, f"backup target {name} has no backups to check yet")
    elif kind is OperationKind.PRUNE:
        paths = {it.path: it.volumes for it in _list_prunable_repositories(view, target)}
    elif kind is OperationKind.CHANGE_PASSWORD:
        return _continue_password_change(view, target, author, now, ids)
    elif kind is not OperationKind.SYNC:
        raise SwarmError(ErrorCode.INVALID, f"a {kind} operation cannot be requested for a target")
    elif volumes:
        if problem := next(filter(None, map(find_volume_name_problem, volumes)), ""):
            raise SwarmError(ErrorCode.INVALID, problem)
        group = tuple(sorted(set(volumes)))
        paths = {build_volume_repository_path(group): group}
    else:
        paths |= {it.path: it.volumes for it in known}
    return request_operations(view, [(name, *entry) for entry in paths.items()], kind, author, now, ids)


def _continue_password_change(
    view: StoreView, target: BackupTarget, author: str, now: Instant, ids: IdGenerator
) -> tuple[tuple[BackupOperation, ...], Transaction]:
    """Return an operation for each repository whose keys must be replaced now, and the changes that queue new ones."""
    require_writable(view, target)
    kind = OperationKind.CHANGE_PASSWORD
    due = [it for it in list_target_repositories(view, target.name) if is_password_change_due(view, target, it)]
    begun = {it.repository: it for each in due for it in list_unfinished_operations(view, each.id) if it.kind is kind}
    others = [(target.name, it.path, it.volumes) for it in due if it.id not in begun]
    queued, changes = request_operations(view, others, kind, author, now, ids)
    return (*begun.values(), *queued), changes


def _list_prunable_repositories(view: StoreView, target: BackupTarget) -> list[BackupRepository]:
    """Return the repositories that may hold unused data and allow its deletion. Raise PRECONDITION if there are none."""
    require_writable(view, target)
    require_sole_writer(target)
    groups = {group.repository_id: group for group in list_backup_groups(view)}
    prunable = [
        repository
        for repository in list_target_repositories(view, target.name)
        # A failed upload leaves data behind, even if it was the repository's first.
        if view.backups.find_latest_backup(repository.id) is not None or repository.backup_failure is not None
        if not find_prune_obstacle(view, target, repository, groups.get(repository.id))
    ]
    if not prunable:
        hint = "a repository is not pruned while all of its backups are kept, or after a failed check"
        raise SwarmError(ErrorCode.PRECONDITION, f"backup target {target.name} has nothing to prune", {"hint": hint})
    return prunable
