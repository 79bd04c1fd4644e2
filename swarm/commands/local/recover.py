"""Implements `swarm recover`, which rebuilds a cluster with its images and volumes from a backup target.

The command only creates the first manager and starts it. The leader restores the images and volumes, so an interrupted
command loses nothing. Nothing is written to the state directory until the backup has been read.
"""

from __future__ import annotations

import os
import shlex
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from swarm.classes import frozen
from swarm.commands.backups.connection import PASSWORD_VARIABLE, ConnectionOptions, read_connection, require_password
from swarm.commands.backups.waiting import follow_operation
from swarm.commands.common import output
from swarm.commands.common.confirmation import confirm
from swarm.commands.common.context import (
    Context,
    ExitCode,
    direct_suggestions,
    exit_on_error,
    exit_with_error,
    exit_with_usage_error,
    report_usage_errors,
)
from swarm.commands.common.progress import (
    Done,
    Goal,
    Pending,
    ProgressDisplay,
    Status,
    WaitOptions,
    poll,
    try_wait_for,
)
from swarm.commands.diagnostics.events import parse_instant
from swarm.commands.local import backup, daemon
from swarm.commands.local.options import StartOptions, build_node_config, validate_options
from swarm.model.backups.connections import normalize_url
from swarm.model.backups.operations import OperationPhase
from swarm.model.backups.recovery import RecoveryItem, RecoveryState, RecoveryStatus
from swarm.model.backups.targets import CLUSTER_REPOSITORY, RepositoryAccess
from swarm.model.ids import NEVER, Instant
from swarm.model.text.quantities import format_span, pluralize
from swarm.model.text.rehearsals import DISCARD_COMMAND, HELD_BACK_TEXT
from swarm.plan.backups.lost_cluster import RecoveryOptions
from swarm.plan.backups.schedule import is_misdated
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.clock import monotonic_seconds
from swarm.ports.storage import disk
from swarm.ports.storage.foreign_files import check_no_foreign_files
from swarm.ports.storage.paths import NODE_FILE, RECOVERY_FILE, format_state_dir_flag
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.node import GetNodeStatus
from swarm.wire.messages.recovery import GetRecoveryStatus

if TYPE_CHECKING:
    from swarm.actors.backups.cluster_backup import StoredClusterBackup
    from swarm.actors.manager.restore import RestoreResult
    from swarm.model.store.view import StoreView

STALL_TIMEOUT_S = 30.0
"""Seconds for which the command keeps waiting while all remaining images and volumes are blocked. A new node needs a
few seconds to send its first reports.
"""
REQUEST_TIMEOUT_S = 30.0
RECENT_BACKUP_S = 3600.0
"""The age below which a backup suggests that its cluster still runs. By default, a cluster saves its state every hour."""
RESUME_HINT = "run the same command again to follow it"
_STATE_TEXTS = {
    RecoveryState.SEARCHING: "looking for its backup",
    RecoveryState.WAITING_FOR_NODE: "waiting for a node",
    RecoveryState.RESTORING: "restoring",
    RecoveryState.NO_BACKUP: "no backup",
    RecoveryState.RESTORED: "restored",
    RecoveryState.REPLACED: "available",
}
_UNFINISHED_STATES = (RecoveryState.SEARCHING, RecoveryState.WAITING_FOR_NODE, RecoveryState.RESTORING)


@frozen
class RecoverFlags:
    """The arguments of `swarm recover`, apart from the new node's options."""

    url: str
    connection: ConnectionOptions
    password: str | None = None
    at: str | None = None
    is_read_only: bool = False
    keeps_webhooks: bool = True
    is_cluster_only: bool = False
    detach: bool = False
    is_confirmed: bool = False
    is_rehearsal: bool = False

    def describe(self) -> str:
        """Return the arguments that determine the outcome. A recovery is resumed only with the same arguments."""
        flags = {
            f"--at {self.at}": self.at is not None,
            "--rehearse": self.is_rehearsal,
            "--read-only": self.is_read_only,
            "--no-webhooks": not self.keeps_webhooks,
            "--cluster-only": self.is_cluster_only,
        }
        return " ".join([normalize_url(self.url), *(flag for flag, is_set in flags.items() if is_set)])


def recover(context: Context, options: StartOptions, flags: RecoverFlags, now: float) -> None:
    """Recover a cluster on this machine, or resume the recovery that was begun in the state directory."""
    validate_options(options)
    direct_suggestions(context.socket, is_recovery=True)
    if flags.is_rehearsal and flags.is_cluster_only:
        exit_with_usage_error(
            "--rehearse cannot be used with --cluster-only: a rehearsal never accepts the real workers"
        )
    with report_usage_errors():
        until, description = parse_instant("--at", flags.at, now) or NEVER, flags.describe()
    directory = options.directory
    if _is_resumable(directory, description):
        output.note(f"resuming the recovery from {description}")
    else:
        _create_manager(options, flags, until, Instant(now))
    if not _is_daemon_running(context):
        os.environ.pop(PASSWORD_VARIABLE, None)
        daemon.start_detached_node(options)
    if flags.is_cluster_only:  # the workers bring their images and volumes, so there is nothing to wait for
        (directory / RECOVERY_FILE).unlink(missing_ok=True)
        return
    if flags.detach:
        _note_rehearsal(options, flags, ())
        output.note(f"the images and volumes are being restored; {RESUME_HINT}, without --detach")
        return
    status = _wait_for_recovery(context)
    _print_items(context, status.items)
    _print_next_steps(status.items, flags)
    _note_rehearsal(options, flags, status.items)
    if unfinished := _list_unfinished(status):
        text = f"the recovery has not finished: {_describe_item(unfinished[0])}"
        exit_with_error(text, ExitCode.NOT_CONVERGED, f"the cluster keeps trying; {RESUME_HINT}")
    (directory / RECOVERY_FILE).unlink(missing_ok=True)


def _is_resumable(directory: Path, description: str) -> bool:
    """Return True if the directory holds a recovery with these arguments, or False if it holds no node. Otherwise exit
    with an error.
    """
    with exit_on_error():
        check_no_foreign_files(directory)
    if not disk.is_file(str(directory / NODE_FILE)):
        return False
    hint = f"discard that node with `swarm leave --force{format_state_dir_flag(directory)}`, or use another --state-dir"
    try:
        begun = disk.read_bytes(str(directory / RECOVERY_FILE)).decode(errors="replace")
    except OSError:
        exit_with_error(f"{directory} already belongs to a node of a cluster", hint=hint)
    if begun != description:
        exit_with_error(f"{directory} holds another recovery: {begun}", hint=f"repeat those arguments; or {hint}")
    return True


def _create_manager(options: StartOptions, flags: RecoverFlags, until: Instant, now: Instant) -> None:
    import trio

    from swarm.actors.manager.restore import load_backup_state, restore_state
    from swarm.actors.node.system_ports import SystemPorts
    from swarm.commands.local.recovery_site import check_rehearsal_site, find_listening_managers

    config, connection = build_node_config(options, None), read_connection(flags.url, flags.connection)
    access = RepositoryAccess(connection, CLUSTER_REPOSITORY, require_password(flags.password))
    output.note(f"reading the cluster's backup from {connection.url}")
    stored = _read_backup(access, until)
    header = stored.header
    # Either clock may be the wrong one, so neither this backup nor an earlier one is a safe default.
    if until == NEVER and is_misdated(Instant(header.created_at), now):
        exit_with_error(
            f"the newest backup of the cluster is dated in the future: {output.format_time(header.created_at)}",
            hint="set this machine's clock; if it is correct, add `--at 0s` to ignore the backups with a future date",
        )
    with exit_on_error():
        state = trio.run(load_backup_state, stored.body, header.index)
        if flags.is_rehearsal:
            trio.run(check_rehearsal_site, state, options.directory)
    if not flags.is_rehearsal:
        effects = _describe_twin(
            flags, connection.url, now - header.created_at, trio.run(find_listening_managers, state)
        )
        if NEVER < until < now and not flags.is_read_only:
            effects.append(_describe_earlier_recovery(now))
        confirm(effects, "Is the original cluster gone for good?", is_confirmed=flags.is_confirmed)
    recovery = RecoveryOptions(
        stored.target,
        connection,
        until,
        flags.is_read_only,
        flags.is_cluster_only,
        password=access.password,
        is_rehearsal=flags.is_rehearsal,
    )
    marker = flags.describe()
    with exit_on_error():
        restored = trio.run(
            restore_state, config, SystemPorts(), stored.body, header.index, flags.keeps_webhooks, recovery, marker
        )
    output.note(f"the backup is from {output.format_time(header.created_at)}")
    output.note(f"cluster {header.cluster_id}: {pluralize(restored.services, 'service')}")
    backup.warn_about_unserved_routes(restored)
    if flags.is_rehearsal:
        _warn_about_held_services(state, restored)
        return
    output.note(f"these nodes are treated as lost, and are refused if they return: {', '.join(restored.forgotten)}")
    output.note("power off any of them that still runs, or its tasks will run beside their replacements")
    backup.warn_about_restored_access(header, restored, is_recovery=True)
    if flags.is_cluster_only:
        output.note(backup.WORKERS_HINT)


def _describe_twin(flags: RecoverFlags, url: str, age_s: float, listening: Sequence[str]) -> list[str]:
    """Describe what a recovery does if the original cluster still runs, and the signs that it does."""
    effects = []
    if listening:
        effects.append(
            f"the original cluster seems to be running: its manager's port is open at {', '.join(listening)}"
        )
    elif flags.at is None and age_s < RECENT_BACKUP_S:
        effects.append(
            f"the original cluster may still be running: its last backup is {format_span(max(0, age_s))} old"
        )
    writes = "" if flags.is_read_only else f", and writes to {url}"
    return [
        *effects,
        f"the recovered cluster runs your services and scheduled jobs with their real secrets{writes}; if the original "
        "cluster still runs, everything happens twice, so use --rehearse to try a recovery",
    ]


def _describe_earlier_recovery(now: Instant) -> str:
    """Describe how a recovery to an earlier time affects later recoveries."""
    timestamp = datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return (
        "the recovered cluster soon backs up this older data, which then becomes the newest backup; to return to the "
        f"backups that are the newest now, recover again with `--at {timestamp}`"
    )


def _warn_about_held_services(state: StoreView, restored: RestoreResult) -> None:
    from swarm.model.rehearsals import describe_held_task, list_ways_out

    for service in sorted(state.services(), key=lambda service: service.spec.name):
        if ways := list_ways_out(service.spec):
            output.note(f"service {service.spec.name} is held back: {describe_held_task(ways)}")
    if restored.is_locked:
        output.note("after a restart, this manager needs the unlock key that `swarm unlock-key` shows")


def _note_rehearsal(options: StartOptions, flags: RecoverFlags, items: Sequence[RecoveryItem]) -> None:
    if not flags.is_rehearsal:
        return
    discard = f"`{DISCARD_COMMAND}{format_state_dir_flag(options.directory)}`"
    if volumes := [item.name for item in items if item.kind == "volume" and item.state is RecoveryState.RESTORED]:
        discard += f", then `{shlex.join(['docker', 'volume', 'rm', *volumes])}`"
    output.note(f"this is a rehearsal: {HELD_BACK_TEXT}")
    output.note(f"`swarm svc ls` and `swarm doctor` show the result; to discard it, run {discard}")


def _read_backup(access: RepositoryAccess, until: Instant) -> StoredClusterBackup:
    import trio

    from swarm.actors.backups.cluster_backup import read_cluster_backup
    from swarm.ports.backups.system_restic import SystemRestic

    try:
        with tempfile.TemporaryDirectory(prefix="swarm-recover-") as cache:
            stored = trio.run(read_cluster_backup, SystemRestic(Path(cache)), access, until)
    except ResticError as error:
        _exit_with_restic_error(error, access.connection.url)
    if stored is None:
        before = f" from before {output.format_time(until)}" if until else ""
        exit_with_error(f"{access.connection.url} has no complete backup of a cluster{before}")
    output.warn(filter(None, [stored.warning]))
    if stored.doubt:
        exit_with_error(stored.doubt, hint=stored.doubt_hint)
    return stored


def _exit_with_restic_error(error: ResticError, url: str) -> NoReturn:
    if error.kind is ResticErrorKind.NOT_INSTALLED:
        exit_with_error("restic is not installed on this machine", hint="install it, as with `apt-get install restic`")
    if error.kind is ResticErrorKind.WRONG_PASSWORD:
        hint = "use the password that `swarm backup-target add` printed or was given, or the latest new password"
        exit_with_error(f"the password does not open the backups in {url}", hint=hint)
    if error.kind is ResticErrorKind.NO_REPOSITORY:
        hint = f"use the URL that `swarm backup-target add` was given, without /{CLUSTER_REPOSITORY}"
        exit_with_error(f"{url} has no backup of a cluster", hint=hint)
    exit_with_error(f"cannot read {url}: {error}", hint="check the URL, the credentials and the network")


def _is_daemon_running(context: Context) -> bool:
    try:
        context.ask_or_raise(GetNodeStatus(), REQUEST_TIMEOUT_S)
    except SwarmError:
        return False
    return True


def _wait_for_recovery(context: Context) -> RecoveryStatus:
    """Show the progress until everything with a backup is restored or the recovery stalls. Return the last status."""
    display, left, progressed_at_s = ProgressDisplay(context.quiet), -1, 0.0
    wait = WaitOptions(quiet=context.quiet)

    def describe(status: RecoveryStatus) -> Status:
        nonlocal left, progressed_at_s
        unfinished = _list_unfinished(status)
        if unfinished and status.operation_id:
            display.end()
            # The result is ignored: the cluster retries a failed restore, and the next status includes the error.
            phases = (OperationPhase.DOWNLOADED, OperationPhase.SWAPPING)
            label = f"restore of {status.operation_subject}"
            follow_operation(context, status.operation_id, label, wait, RESUME_HINT, phases)
            return Pending()
        if len(unfinished) != left or not all(item.reason for item in unfinished):
            left, progressed_at_s = len(unfinished), monotonic_seconds()
        if not unfinished or monotonic_seconds() > progressed_at_s + STALL_TIMEOUT_S:
            return Done()
        return Pending(_describe_item(min(unfinished, key=lambda item: bool(item.reason))))

    source = poll(context, lambda ask: ask(GetRecoveryStatus()))
    return try_wait_for(source, describe, wait, Goal("the recovery", RESUME_HINT), display).get_or_exit()


def _list_unfinished(status: RecoveryStatus) -> list[RecoveryItem]:
    return [item for item in status.items if item.state in _UNFINISHED_STATES]


def _describe_item(item: RecoveryItem) -> str:
    return ": ".join(filter(None, (f"{item.kind} {item.name}", _STATE_TEXTS[item.state], item.reason)))


def _print_items(context: Context, items: Sequence[RecoveryItem]) -> None:
    rows = [
        (item.kind, item.name, _STATE_TEXTS[item.state], output.format_time(item.backup_at), item.node)
        for item in items
    ]
    if context.format == "json":
        output.print_json(items)
    elif context.quiet:
        output.print_names([item.name for item in items if item.state is RecoveryState.RESTORED])
    elif rows:
        output.print_table(("KIND", "NAME", "STATE", "BACKUP", "NODE"), rows, no_truncate=True)


def _print_next_steps(items: Sequence[RecoveryItem], flags: RecoverFlags) -> None:
    for warning in filter(None, [item.warning for item in items]):
        output.note(f"warning: {warning}")
    lacking = {item.kind for item in items if item.state is RecoveryState.NO_BACKUP}
    if "volume" in lacking:
        output.note(
            "warning: no task starts on a volume without a backup. Fill it with `swarm volume import NAME`, join a "
            "machine that has its disk, or start it empty with `swarm volume promote NAME NODE --empty`"
        )
    if "image" in lacking:
        output.note("warning: an image without a backup must be built and deployed again")
    if flags.is_rehearsal:
        return
    if flags.is_read_only:
        output.note(
            "warning: all targets are read-only, so nothing is backed up. Only if the original cluster is gone for good, "
            "run `swarm backup-target update NAME --read-write`; otherwise two clusters write to one target"
        )
    output.note(
        "`swarm svc ls` shows the services; `swarm token worker` and `swarm token manager` show how to add machines"
    )
