"""Implements `swarm backup` and `swarm restore`, which save the cluster's state to a file and create a new manager from it."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from swarm.ca import backup
from swarm.commands.common import output
from swarm.commands.common.backup_coverage import fetch_unprotected_volumes
from swarm.commands.common.confirmation import confirm, is_interactive
from swarm.commands.common.context import (
    Context,
    direct_suggestions,
    exit_on_error,
    exit_with_error,
    exit_with_usage_error,
    read_secret,
)
from swarm.commands.local.options import StartOptions, build_node_config, validate_options
from swarm.model.text.quantities import format_size, pluralize
from swarm.model.users import User
from swarm.plan.formatting import format_list
from swarm.ports.storage.disk import sync_parent_directory
from swarm.ports.storage.paths import SOCKET_NAME
from swarm.wire.messages.control import TakeBackup

if TYPE_CHECKING:
    from swarm.actors.manager.restore import RestoreResult

BACKUP_TIMEOUT_S = 600.0
WORKERS_HINT = (
    "workers reconnect automatically if the node has the address of a former manager; otherwise, run on each worker: "
    "swarm stop; swarm up --manager HOST:PORT --detach"
)


def save_backup(context: Context, file: str, passphrase: str | None, force: bool) -> None:
    """Write the cluster's state to a file, encrypted if there is a passphrase."""
    from swarm.ports.entropy import SystemEntropy

    path = Path(file)
    try:
        path.stat()  # Not `exists`, which hides errors since Python 3.14.
        exists = True
    except (FileNotFoundError, NotADirectoryError):
        exists = False
    except OSError as error:
        exit_with_error(f"{file} cannot be written: {error.strerror}")
    if exists and not force:
        if not is_interactive():
            exit_with_error(f"{file} exists; choose another file, or overwrite it with --force")
        confirm([f"the backup replaces the existing file {file}"], "Overwrite it?")
    if not path.absolute().parent.is_dir():
        exit_with_error(f"there is no directory {path.absolute().parent}")
    secret = read_secret(passphrase, "SWARM_PASSPHRASE", "--passphrase") or ""
    body, last = bytearray(), None
    with exit_on_error():
        for part in context.stream(TakeBackup(), timeout_s=BACKUP_TIMEOUT_S):
            body += part.data
            last = part
    if last is None or not last.last:
        exit_with_error("the backup stream ended before the cluster's state was complete; try again")
    random = SystemEntropy().bytes(backup.SALT_BYTES + backup.NONCE_BYTES)
    data = backup.encode(last.cluster_id, last.index, last.created_at, bytes(body), secret, random)
    _write_atomically(path, data)
    if not secret:
        output.note(
            f"warning: {file} is not encrypted and holds the cluster's keys, tokens and secrets: anyone who "
            "reads it can take over the cluster. On this machine only you can read the file; use --passphrase "
            "-, --passphrase @FILE or SWARM_PASSPHRASE to encrypt it"
        )
    _warn_about_volumes(context, file)
    output.print_lines([f"{file}: cluster {last.cluster_id} as of change {last.index}, {format_size(len(data))}"])


def _warn_about_volumes(context: Context, file: str) -> None:
    if names := fetch_unprotected_volumes(context):
        text = f"{file} has no volume data, and these volumes are not backed up: {format_list(names)}"
        output.warn([f"{text}; use `swarm volume update NAME --backup TARGET`"])


def _write_atomically(path: Path, data: bytes) -> None:
    """Replace the file at `path` atomically with `data`. The file is never readable by other users, even temporarily."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as stream:
            stream.write(data)
            stream.flush()
            os.fsync(stream.fileno())
        os.replace(temporary, path)
        sync_parent_directory(str(path))
    except OSError as error:
        temporary.unlink(missing_ok=True)
        exit_with_error(f"{path} cannot be written: {error.strerror}")


def restore(options: StartOptions, file: str, passphrase: str | None, keeps_webhooks: bool = True) -> None:
    """Create a state directory from a backup."""
    validate_options(options)
    direct_suggestions(str(options.directory / SOCKET_NAME), is_recovery=True)
    config = build_node_config(options, None)
    header, body = read_backup(file, passphrase)
    import trio

    from swarm.actors.manager.restore import restore_state
    from swarm.actors.node.system_ports import SystemPorts

    with exit_on_error():
        restored = trio.run(restore_state, config, SystemPorts(), body, header.index, keeps_webhooks)
    output.note(
        f"cluster {header.cluster_id} as of change {header.index}: "
        f"{pluralize(restored.services, 'service')}, {pluralize(restored.workers, 'worker')}"
    )
    if restored.forgotten:
        output.note(
            f"the restored state does not include the former managers: {', '.join(restored.forgotten)}. If this is "
            "only a rehearsal, leave them running: nothing has changed for them. Before you use the restored cluster "
            "in their place, stop them and their tasks: power them off, or run `swarm leave --force` on "
            "them. After that command, they can rejoin with a token"
        )
    warn_about_unserved_routes(restored)
    warn_about_restored_access(header, restored)
    if restored.writable_targets:
        output.note(
            f"once started, the restored cluster adds and deletes backups in these targets: "
            f"{', '.join(restored.writable_targets)}. If this is only a rehearsal, use `swarm recover --rehearse`"
        )
    output.print_lines([restored.node.node_id])
    output.note(f"start the node: swarm up --state-dir {shlex.quote(str(config.state_dir))}")
    output.note(WORKERS_HINT)


def warn_about_unserved_routes(restored: RestoreResult) -> None:
    """Warn if the restored cluster may have no ingress node."""
    if constraints := restored.unmatched_ingress_constraints:
        warning = (
            f"only nodes that match {', '.join(constraints)} serve your sites, and none is known to match; if the new "
            "node does not, change the constraints with `swarm cluster update --ingress-constraint`, or add a missing "
            "label with `swarm node update NODE --label-add NAME=VALUE`"
        )
        output.warn([warning])


def warn_about_restored_access(header: backup.BackupHeader, restored: RestoreResult, is_recovery: bool = False) -> None:
    """Tell the operator what a restore has done to tokens, logins, webhooks and the unlock key."""
    if restored.workers or not is_recovery:
        output.note(
            "any node removals and join token rotations made after the backup have been undone: check "
            "`swarm node ls`, and repeat `swarm node rm --force NAME` and `swarm token worker|manager --rotate`"
        )
    else:
        output.note("if you rotated a join token after the backup, repeat `swarm token worker|manager --rotate`")
    if restored.ended_hold:
        output.note(
            f"warning: the backup is of an upgrade that was held at protocol {restored.ended_hold}, but the restored "
            "cluster is not held, so that upgrade cannot be undone in it; to return to the previous version, restore "
            "this backup with that version instead"
        )
    if restored.users:
        output.note(describe_revoked_logins(restored.users))
    if restored.users and restored.node.joined_at < header.created_at:
        output.note(
            "warning: this machine's clock is behind the time of the backup, so recent logins may still work; "
            "set the clock, delete the state directory, and restore again"
        )
    if restored.webhooks:
        output.note(
            f"once started, the restored cluster posts alerts to these webhooks: {', '.join(restored.webhooks)}. If "
            "this is only a rehearsal, "
            + (
                "run `swarm leave --force` and recover again with --rehearse"
                if is_recovery
                else "delete the state directory and restore again with --no-webhooks"
            )
        )
    if restored.is_locked:
        output.note(
            "managers of this cluster are locked: after its next restart, this manager needs the key from the "
            "time of the backup; run `swarm unlock-key` to see that key"
        )


def describe_revoked_logins(users: Sequence[User]) -> str:
    """Return a notice that lists the users restored from a backup, with their permissions. The notice tells the admin
    what to do about their revoked logins.
    """
    lines = [
        "all logins, invitations and SSH keys are revoked; these users are restored with their permissions as of the backup:"
    ]
    for user in users:
        stacks = f" of {', '.join(user.stacks)}" if user.stacks else ""
        privileges = ", with host privileges" if user.has_power else ""
        lines.append(f"  {user.name}: {user.access.name.lower()}{stacks}{privileges}")
    lines.append(
        "run `swarm user rm NAME` for users who were removed after the backup, `swarm user update NAME` for "
        "users whose permissions have changed, and `swarm user invite NAME` for users who should log in again"
    )
    return "\n".join(lines)


def read_backup(file: str, passphrase: str | None) -> tuple[backup.BackupHeader, bytes]:
    """Return a backup's header and the cluster state. Exit with an error if the file cannot be read."""
    try:
        with Path(file).open("rb") as opened:
            head = opened.read(backup.DETECTION_PREFIX_BYTES)
            backup.parse_header(head)  # Check the header first: a file that is not a backup may be endless.
            data = head + opened.read()
    except OSError as error:
        exit_with_usage_error(f"{file}: {error.strerror}")
    except backup.BackupError as error:
        exit_with_error(f"{file}: {error}")
    try:
        sealed = backup.parse_header(data).sealed
        secret = (read_secret(passphrase, "SWARM_PASSPHRASE", "--passphrase") or "") if sealed else ""
        return backup.decode(data, secret)
    except backup.BackupError as error:
        exit_with_error(f"{file}: {error}")
