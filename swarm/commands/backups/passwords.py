"""Generates and shows the password of a backup target, and follows a change of it."""

from __future__ import annotations

import base64

from swarm.commands.backups.waiting import wait_for_operations
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.progress import WaitOptions
from swarm.model.backups.operations import OperationKind
from swarm.model.text.quantities import pluralize
from swarm.ports.entropy import SystemEntropy
from swarm.wire.messages.backups import BackupTargetView, ListBackupTargets, StartTargetOperations

PASSWORD_RANDOM_BYTES = 20


def generate_password() -> str:
    """Return a random password of 32 letters and digits."""
    return base64.b32encode(SystemEntropy().bytes(PASSWORD_RANDOM_BYTES)).decode().lower()


def show_password(context: Context, name: str, url: str, password: str, outcome_on_failure: str) -> None:
    """Print the password as the command's only output on stdout. Exit if it cannot be written."""
    if not context.quiet:
        output.note(
            "Store this password outside the cluster. It is shown only once, and no backup can be read without it."
        )
    document = {"name": name, "url": url, "password": password}
    try:
        output.write(output.format_json_line(document) if context.json else f"{password}\n")
        is_written = output.flush_stdout()
    except SystemExit:  # `write` treats a closed pipe as success
        is_written = False
    if not is_written:
        exit_with_error(f"the password could not be written, so {outcome_on_failure}")


def finish_password_change(context: Context, name: str) -> BackupTargetView:
    """Wait until every repository in the catalog has the target's password, and return the target."""
    hint = f"the cluster continues the change; keep both passwords while `swarm backup-target inspect {name}` shows it"
    wait = WaitOptions(quiet=context.quiet)
    while operations := context.ask(StartTargetOperations(name, OperationKind.CHANGE_PASSWORD)):
        try:
            wait_for_operations(context, operations, lambda it: f"password change of {it.repository}", wait, hint)
        except SystemExit as end:
            if end.code == ExitCode.FAILED:  # the wait shows the hint only if it is interrupted
                output.note(f"hint: {hint}")
            raise
    (view,) = context.ask(ListBackupTargets((name,)))
    return view


def describe_finished_change(view: BackupTargetView) -> list[str]:
    """Return the notes that say what a change of password has covered."""
    count = pluralize(sum(entry.backup_count for entry in view.repositories), "backup")
    return [
        f"the new password now opens the {count} that `swarm backup-target inspect {view.name}` lists",
        f"note: any other repository in {view.url} keeps the old password until the cluster scans or uses it",
        "note: the data is not encrypted anew; if someone has had both the old password and the storage, use a new target",
    ]
