"""Implements `swarm volume backup` and `swarm volume backups`, and the backup flags of `volume create` and `update`."""

from __future__ import annotations

from functools import partial

from swarm.classes import frozen
from swarm.commands.backups.settings import format_schedule, parse_keep_flag, parse_schedule_flag
from swarm.commands.backups.waiting import wait_for_operations
from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, exit_with_usage_error
from swarm.commands.common.listing import Listing
from swarm.commands.common.progress import WaitOptions
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.policy import BackupPolicy
from swarm.model.rules.backup_policies import format_retention
from swarm.model.text.quantities import format_size
from swarm.wire.messages.backups import BackUpVolume, ListVolumeBackups, SetBackupPolicy, VolumeBackupView
from swarm.wire.messages.volumes import InspectVolume


@frozen
class BackupOptions:
    """The backup options of `volume create` and `volume update`."""

    target: str | None = None
    schedule: str | None = None
    keep: str | None = None
    is_disabled: bool = False
    verify: str | None = None


def build_policy_request(name: str, options: BackupOptions, *, may_create: bool) -> SetBackupPolicy | None:
    """Return the request that applies the options, or None if none was given."""
    if options == BackupOptions():
        return None
    if options.is_disabled and options != BackupOptions(is_disabled=True):
        exit_with_usage_error(
            "--no-backup cannot be used with --backup, --backup-schedule, --verify-schedule or --keep"
        )
    if options.target == "":
        exit_with_usage_error("--backup is empty: specify a target, or use --no-backup")
    return SetBackupPolicy(
        name,
        "" if options.is_disabled else options.target,
        parse_schedule_flag("--backup-schedule", options.schedule),
        parse_keep_flag("--keep", options.keep),
        may_create,
        parse_schedule_flag("--verify-schedule", options.verify),
    )


def describe_policy(name: str, policy: BackupPolicy | None) -> str:
    """Describe a volume's backup policy in one sentence."""
    if policy is None:
        return f"{name} has no backup target; its existing backups are kept"
    verified = policy.verify and f"; the newest backup is verified {format_schedule(policy.verify)}"
    return (
        f"{name} is backed up to {policy.target} {format_schedule(policy.schedule)}, keeping "
        f"{format_retention(policy.keep)}{verified}"
    )


def back_up(context: Context, name: str, wait: WaitOptions) -> None:
    """Back up a volume and the volumes that are used together with it, and print the new backups."""
    operations = context.ask(BackUpVolume(name))
    hint = f"run `swarm volume backups {name}` to see the result"
    if wait.detach:
        context.show(operations, [it.id for it in operations], lambda: output.note(f"the backup is queued; {hint}"))
        return

    def build_label(operation: BackupOperation) -> str:
        return f"backup of {name} to {operation.repository.partition('/')[0]}"

    created = {(it.repository, it.snapshot) for it in wait_for_operations(context, operations, build_label, wait, hint)}
    backups = [
        it for it in context.ask(ListVolumeBackups(name)) if (it.backup.repository, it.backup.snapshot) in created
    ]
    context.show(backups, map(_get_snapshot, backups), lambda: output.print_lines(map(_describe_backup, backups)))
    # A backup can succeed and still be worthless.
    output.warn(text for status in context.ask(InspectVolume(name)).backups for text in status.problems)


def _describe_backup(view: VolumeBackupView) -> str:
    backup = view.backup
    pause = f"; paused for {backup.paused_s:.2f} s" if backup.paused_s else ""
    return (
        f"backup {backup.snapshot} of {', '.join(view.volumes)} is in {view.target}: "
        f"{format_size(backup.size_bytes)}, {format_size(backup.added_bytes)} new{pause}"
    )


def list_backups(context: Context, name: str, now: float) -> None:
    """Print a volume's backups, newest first."""

    def build_row(view: VolumeBackupView) -> tuple[str, ...]:
        backup = view.backup
        return (
            backup.snapshot,
            output.format_time(backup.at),
            output.format_age(now, backup.at),
            view.target,
            ", ".join(view.volumes),
            format_size(backup.size_bytes),
            format_size(backup.added_bytes) if backup.added_bytes else "",
            view.note,
        )

    columns = "ID", "TIME", "AGE", "TARGET", "VOLUMES", "SIZE", "ADDED", "NOTE"
    keys = {"id": lambda view: [view.backup.snapshot], "target": lambda view: [view.target]}
    views = context.ask(ListVolumeBackups(name))
    listing.show_list(context, views, Listing(columns, partial(map, build_row), _get_snapshot, keys))


def _get_snapshot(view: VolumeBackupView) -> str:
    return view.backup.snapshot
