"""Implements `swarm backup` and `swarm restore`: the whole cluster as one file, and a new manager made from it."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from pathlib import Path

from swarm.ca import backup
from swarm.commands.common import output
from swarm.commands.common.context import Context, failing_if_refused, read_secret, stop, usage
from swarm.commands.local.options import StartOptions, check, config_of
from swarm.model.users import Person
from swarm.ports.storage.disk import sync_name
from swarm.wire.messages.control import TakeBackup

TIMEOUT_S = 600.0


def save(context: Context, file: str, passphrase: str | None, force: bool) -> None:
    """Write the cluster's state to a file, encrypted when there is a passphrase."""
    from swarm.ports.entropy import SystemEntropy

    path = Path(file)
    try:
        path.stat()  # `exists` hides errors from Python 3.14 on
        exists = True
    except (FileNotFoundError, NotADirectoryError):
        exists = False
    except OSError as error:
        stop(f"{file} cannot be written: {error.strerror}")
    if exists and not force:
        stop(f"{file} exists; name another file, or replace it with --force")
    if not path.absolute().parent.is_dir():
        stop(f"there is no directory {path.absolute().parent}")
    secret = read_secret(passphrase, "SWARM_PASSPHRASE", "--passphrase") or ""
    body, last = bytearray(), None
    with failing_if_refused():
        for part in context.stream(TakeBackup(), timeout_s=TIMEOUT_S):
            body += part.data
            last = part
    if last is None or not last.last:
        stop("the cluster's state arrived incomplete; try again")
    random = SystemEntropy().bytes(backup.SALT_BYTES + backup.NONCE_BYTES)
    data = backup.encode(last.cluster_id, last.index, last.created_at, bytes(body), secret, random)
    _replace(path, data)
    if not secret:
        output.note(
            f"warning: {file} is not encrypted and holds the cluster's keys, tokens and secrets: anyone who reads it can "
            "take over the cluster. Only you can read the file here; give --passphrase -, --passphrase @FILE or "
            "SWARM_PASSPHRASE to seal it"
        )
    output.print_lines([f"{file}: cluster {last.cluster_id} as of change {last.index}, {output.size(len(data))}"])


def _replace(path: Path, data: bytes) -> None:
    """Replace the file atomically; other users can never read it."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with os.fdopen(descriptor, "wb") as stream:
            stream.write(data)
            stream.flush()
            os.fsync(stream.fileno())
        os.replace(temporary, path)
        sync_name(str(path))
    except OSError as error:
        temporary.unlink(missing_ok=True)
        stop(f"{path} cannot be written: {error.strerror}")


def restore(options: StartOptions, file: str, passphrase: str | None) -> None:
    """Create a state directory that continues from a backup."""
    check(options)
    config = config_of(options, None)
    header, body = read(file, passphrase)
    import trio

    from swarm.actors.manager.restore import restore_state
    from swarm.actors.node.system_ports import SystemPorts

    with failing_if_refused():
        made = trio.run(restore_state, config, SystemPorts(), body, header.index)
    output.note(
        f"cluster {header.cluster_id} as of change {header.index}: "
        f"{output.counted(made.services, 'service')}, {output.counted(made.workers, 'worker')}"
    )
    if made.forgotten:
        output.note(
            f"the managers it had then are removed and refused: {', '.join(made.forgotten)}. Do not start them again; "
            "their machines can join again with a token, after swarm leave --force there"
        )
    output.note(
        "nodes that were removed and join tokens that were rotated after the backup are valid again: check swarm node ls, "
        "and repeat swarm node rm --force NAME and swarm token worker|manager --rotate"
    )
    if made.users:
        output.note(describe_ended_logins(made.users))
    if made.users and made.node.joined_at < header.created_at:
        output.note(
            "warning: this machine's clock is behind the time of the backup, so recent logins may still work; "
            "set the clock, delete the state directory, and restore again"
        )
    if made.is_locked:
        output.note(
            "managers of this cluster are locked: after its next restart this one needs the key from the time of the "
            "backup, which swarm unlock-key shows"
        )
    output.print_lines([made.node.node_id])
    output.note(
        f"start it: swarm up --state-dir {shlex.quote(str(config.state_dir))}\n"
        "workers find it by themselves at the address of a former manager; at any other address, run on each worker: "
        "swarm stop; swarm up --manager HOST:PORT --detach"
    )


def describe_ended_logins(users: Sequence[Person]) -> str:
    """Return the note that lists the restored users with their rights, and tells the admin what to do about them."""
    lines = ["all logins and invitations have ended; these users are restored with the rights that they had then:"]
    for user in users:
        stacks = f" of {', '.join(user.stacks)}" if user.stacks else ""
        privileges = ", with host privileges" if user.has_power else ""
        lines.append(f"  {user.name}: {user.access.name.lower()}{stacks}{privileges}")
    lines.append(
        "run swarm user rm NAME for those who were removed after the backup, swarm user update NAME for those whose "
        "rights have changed, and swarm user invite NAME for those who should log in again"
    )
    return "\n".join(lines)


def read(file: str, passphrase: str | None) -> tuple[backup.Header, bytes]:
    """What a backup says about itself, and the state. Ends the command if it cannot be read."""
    try:
        with Path(file).open("rb") as opened:
            head = opened.read(backup.HEAD_BYTES_MAX)
            backup.header_of(head)  # a file that is not a backup may be endless
            data = head + opened.read()
    except OSError as error:
        usage(f"{file}: {error.strerror}")
    except backup.BackupError as error:
        stop(f"{file}: {error}")
    try:
        sealed = backup.header_of(data).sealed
        secret = (read_secret(passphrase, "SWARM_PASSPHRASE", "--passphrase") or "") if sealed else ""
        return backup.decode(data, secret)
    except backup.BackupError as error:
        stop(f"{file}: {error}")
