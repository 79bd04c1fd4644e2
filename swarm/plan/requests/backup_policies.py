"""Computes the changes for requests that set a volume's backup policy, or back it up now. Pure."""

from __future__ import annotations

from typing import Protocol

from attrs import evolve

from swarm.model.backups.connections import is_target_name
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.policy import BackupPolicy, Retention
from swarm.model.backups.targets import BackupTarget, build_repository_id
from swarm.model.changes import Change, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NEVER, IdGenerator, Instant
from swarm.model.objects import Volume
from swarm.model.rules.backup_policies import find_schedule_problem, format_retention, parse_retention
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input, truncate_input
from swarm.model.volumes.mounts import is_local_volume
from swarm.plan.backups.groups import find_backup_groups
from swarm.plan.backups.operations import queue_operation
from swarm.plan.backups.retention import protect_shared_backups
from swarm.plan.rehearsals import is_rehearsal, make_rehearsal_error
from swarm.plan.requests.volumes import find_volume
from swarm.plan.volumes.consumers import list_untracked_mounts
from swarm.plan.volumes.directories import build_volume_transaction
from swarm.plan.volumes.member_sets import list_counterparts
from swarm.plan.volumes.usage import has_data

_UNSUPPORTED_HINT = "only named volumes on the nodes' own disks are backed up"


class SetBackupPolicyParameters(Protocol):
    """A request to change a volume's backup policy. A field that is None keeps its value, or gets its default."""

    @property
    def name(self) -> str: ...
    @property
    def target(self) -> str | None:
        """The target's name. An empty name removes the policy."""

    @property
    def schedule(self) -> str | None: ...
    @property
    def keep(self) -> Retention | None: ...
    @property
    def may_create(self) -> bool: ...
    @property
    def verify(self) -> str | None: ...


def set_backup_policy(view: StoreView, request: SetBackupPolicyParameters, now: Instant) -> Transaction:
    """Return the transaction that changes a volume's backup policy, which the volumes of a service's members share.
    Existing backups are not touched.
    """
    refuse_unsupported_volume(view, request.name)
    if problem := find_volume_name_problem(request.name):
        raise SwarmError(ErrorCode.INVALID, problem)
    stored = view.volumes.get_by_name(request.name) if request.may_create else find_volume(view, request.name)
    volume = evolve(stored or Volume(request.name, created_at=now), is_unlisted=False)
    peers = [
        it
        for it in map(view.volumes.get_by_name, list_counterparts(view, volume.name)[1:])
        if it and not it.is_unlisted
    ]
    policy = _merge_backup_policy(next((it.backup for it in (volume, *peers) if it.backup), None), request)
    changes = [*build_volume_transaction(stored, apply_backup_policy(view, volume, policy, now))]
    for peer in peers:
        changes += build_volume_transaction(
            peer, apply_backup_policy(view, peer, _keep_cutoff(peer, policy, request), now)
        )
    leaving = [
        it.name for it in (volume, *peers) if it.backup and (policy is None or policy.target != it.backup.target)
    ]
    return (*changes, *protect_shared_backups(view, leaving, now))


def _keep_cutoff(peer: Volume, policy: BackupPolicy | None, request: SetBackupPolicyParameters) -> BackupPolicy | None:
    """Return the new policy for another member's volume, `peer`, keeping a retention cutoff that only `peer` has."""
    if policy is None or peer.backup is None or _applies_to_all_backups(request):
        return policy
    return evolve(policy, keeps_before=max(policy.keeps_before, peer.backup.keeps_before))


def _merge_backup_policy(old: BackupPolicy | None, request: SetBackupPolicyParameters) -> BackupPolicy | None:
    target = old.target if request.target is None and old is not None else request.target
    if not target:
        if request.schedule is not None or request.keep is not None or request.verify is not None:
            text = f"volume {request.name} has no backup target, and this setting applies only to backups"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "add --backup TARGET"})
        return None
    base = old or BackupPolicy(target)
    return BackupPolicy(
        target,
        base.schedule if request.schedule is None else request.schedule,
        base.keep if request.keep is None else request.keep,
        keeps_before=NEVER if _applies_to_all_backups(request) else base.keeps_before,
        verify=base.verify if request.verify is None else request.verify,
    )


def _applies_to_all_backups(request: SetBackupPolicyParameters) -> bool:
    # A deploy or a setup script names the target each time it runs, so a retention rule applies to older backups only
    # if the request names no target.
    return request.keep is not None and request.target is None


def apply_backup_policy(view: StoreView, volume: Volume, policy: BackupPolicy | None, now: Instant) -> Volume:
    """Validate a complete policy, and return the volume with that policy. `policy.since` is ignored and set here."""
    old = volume.backup
    if policy is None:
        return evolve(volume, backup=None)
    check_schedule(policy.schedule)
    check_schedule(policy.verify)
    check_retention(policy.keep)
    target = find_target(view, policy.target)
    # A recovered cluster keeps its policies while the target is read-only, so that its stacks can still be deployed.
    if old is None or old.target != policy.target:
        require_writable(view, target)
        # The repository may hold backups of a removed volume of this name, or of a policy that kept more.
        policy = evolve(policy, keeps_before=now)
    is_same_verification = old is not None and (old.target, old.verify) == (policy.target, policy.verify)
    verify_since = old.verify_since if old is not None and is_same_verification else now
    policy = evolve(policy, verify_since=verify_since if policy.verify else NEVER)
    is_same_series = old is not None and (old.target, old.schedule) == (policy.target, policy.schedule)
    return evolve(volume, backup=evolve(policy, since=old.since if old is not None and is_same_series else now))


def refuse_unsupported_volume(view: StoreView, name: str) -> None:
    """Raise PRECONDITION if the name refers to a bind mount, a network share or another unsupported kind of volume."""
    if reason := _describe_unsupported_volume(view, name):
        text = f"cannot back up {truncate_input(name)}: it is {reason}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": _UNSUPPORTED_HINT})


def _describe_unsupported_volume(view: StoreView, name: str) -> str:
    if name.startswith(("/", "./", "../")):
        return "a bind mount"
    if view.volumes.of_drivers.get_by_name(name) is not None:
        return "a CSI volume"
    if view.volumes.get_consumers(name):
        return ""
    for service, mount in list_untracked_mounts(view, name):
        if is_local_volume(mount):
            return f"a separate volume on each node that runs service {service.spec.name}"
        return f"a network share or plugin volume of service {service.spec.name}"
    return ""


def check_schedule(schedule: str) -> None:
    """Raise INVALID unless the schedule is a cron expression, or empty."""
    if problem := find_schedule_problem(schedule):
        raise SwarmError(ErrorCode.INVALID, problem)


def check_retention(keep: Retention) -> None:
    """Raise INVALID if a count is negative or too large."""
    try:
        parse_retention(format_retention(keep))
    except ValueError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None


def find_target(view: StoreView, name: str) -> BackupTarget:
    """Return the backup target with this name. Raises NOT_FOUND if there is none."""
    target = view.backups.get_target(name)
    if target is None:
        # An invalid name may be a URL with credentials.
        text = f"there is no backup target {quote_input(name) if is_target_name(name) else 'with this name'}"
        hint = "list targets with `swarm backup-target ls`; an admin adds one with `swarm backup-target add`"
        raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": hint})
    return target


def require_writable(view: StoreView, target: BackupTarget) -> None:
    """Raise PRECONDITION if the target is read-only."""
    if is_rehearsal(view):
        raise make_rehearsal_error("write to a backup target, or lock one")
    if target.is_read_only:
        hint = f"if no other cluster writes to it, run `swarm backup-target update {target.name} --read-write`"
        raise SwarmError(ErrorCode.PRECONDITION, f"backup target {target.name} is read-only", {"hint": hint})


def back_up_volume(
    view: StoreView, name: str, author: str, now: Instant, ids: IdGenerator
) -> tuple[tuple[BackupOperation, ...], Transaction]:
    """Return the operations that back up a volume's group to each of its writable targets, and the changes that queue them."""
    refuse_unsupported_volume(view, name)
    volume = find_volume(view, name)
    groups = find_backup_groups(view, volume)
    if not groups:
        hint = f"run `swarm volume update {name} --backup TARGET`"
        raise SwarmError(ErrorCode.PRECONDITION, f"volume {name} has no backup target", {"hint": hint})
    if not any(map(has_data, groups[0].volumes)):
        raise SwarmError(ErrorCode.PRECONDITION, f"volume {name} has no data yet: no task has used it")
    writable = [group for group in groups if not find_target(view, group.target).is_read_only]
    if not writable:
        require_writable(view, find_target(view, groups[0].target))
    repositories = [(group.target, group.path, group.names) for group in writable]
    return request_operations(view, repositories, OperationKind.BACK_UP_VOLUMES, author, now, ids)


def request_operations(
    view: StoreView,
    repositories: list[tuple[str, str, tuple[str, ...]]],
    kind: OperationKind,
    author: str,
    now: Instant,
    ids: IdGenerator,
) -> tuple[tuple[BackupOperation, ...], Transaction]:
    """Return an operation for each `(target, path, volumes)`, and the changes that queue the new ones.

    A request joins an operation that is still queued, which bounds the queue. It never joins one that is running or has
    a node, because that operation may have captured its data before the request.
    """
    operations: list[BackupOperation] = []
    changes: list[Change] = []
    for target, path, volumes in repositories:
        repository = build_repository_id(target, path)
        queued = [it for it in view.backups.list_operations(repository) if it.phase is OperationPhase.QUEUED]
        operation = next((it for it in queued if it.kind is kind and not it.node_id), None)
        if operation is None:
            operation = BackupOperation(ids.new(), kind, repository, requested_by=author, created_at=now)
            changes += queue_operation(view, target, path, volumes, kind, operation.id, now, requested_by=author)
        elif kind is OperationKind.BACK_UP_VOLUMES:
            # A backup may adopt any replication round that began after its creation, so its creation time must not
            # precede this request.
            operation = evolve(operation, created_at=max(now, operation.created_at))
            changes.append(Update(operation))
        operations.append(operation)
    return tuple(operations), tuple(changes)
