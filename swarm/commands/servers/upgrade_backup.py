"""Moves the backup from before an upgrade off the servers when the upgrade ends.

The backup has the cluster's keys and secrets, so it must not stay on a server. A downgrade needs it, so it must not be
lost either. It is therefore deleted only once this machine has an encrypted copy, and the user has seen its passphrase.
"""

from __future__ import annotations

import base64
from collections.abc import Sequence
from pathlib import Path

from swarm.ca import backup
from swarm.commands.common import output
from swarm.commands.servers import upgrade_steps as steps
from swarm.commands.servers.session import Server
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import disk
from swarm.ports.storage.default_paths import get_contexts_path
from swarm.ports.storage.upgrade_backup import encrypt_backup

CHUNK_BYTES = 8 << 20
"""The size of one read. The reply to a step has a limit."""
PASSPHRASE_BYTES = 16


async def retrieve_backups(servers: Sequence[Server]) -> None:
    """Move each server's backup to this machine. Earlier upgrades may have left some. If that fails, only warn."""
    for server in servers:
        try:
            if data := await _download_backup(server):
                _save_backup(data, server.name)
                await server.run(steps.REMOVE_BACKUP, steps.BACKUP_PATH)
        except (OSError, ValueError, backup.BackupError) as error:
            remedy = "it has all secrets, so copy it if you may need a downgrade, and delete it"
            output.warn([f"cannot move {server.name}:{steps.BACKUP_PATH} to this machine ({error}); {remedy}"])


async def _download_backup(server: Server) -> bytes:
    """Return the file's content, or nothing if there is no file."""
    data = bytearray()
    while len(data) % CHUNK_BYTES == 0:
        # `Server.run` would put the output of a failed step into its error.
        result = await server.attempt(steps.READ_BACKUP, steps.BACKUP_PATH, str(len(data) + 1), str(CHUNK_BYTES))
        size, _, text = result.stdout.partition("\n")
        chunk = base64.b64decode(text)
        if result.exit_code or len(chunk) != min(CHUNK_BYTES, int(size or 0) - len(data)):
            raise OSError("it could not be read completely")
        if not chunk:
            break
        data += chunk
    return bytes(data)


def _save_backup(data: bytes, server: str) -> None:
    header = backup.parse_header(data)
    protection = "its passphrase is the unlock key that the managers had when it was encrypted"
    if not header.sealed:
        passphrase = SystemEntropy().bytes(PASSPHRASE_BYTES).hex()
        data, protection = (
            encrypt_backup(data, passphrase),
            f"store its passphrase, which is shown only now: {passphrase}",
        )
    directory = Path(get_contexts_path()).with_name("backups")
    directory.mkdir(0o700, parents=True, exist_ok=True)
    # A repeated run must not replace a file whose passphrase the user has stored.
    path = directory / f"before-upgrade-{SystemEntropy().new()}.backup"
    disk.replace_bytes(str(path), data)
    output.note(
        f"the backup of {output.format_time(header.created_at)}, which a downgrade needs, has moved from {server} to "
        f"{path} on this machine; {protection}"
    )
