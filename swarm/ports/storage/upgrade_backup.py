"""Examines and encrypts the backup that `swarm cluster upgrade` leaves on a manager. The calls block."""

from __future__ import annotations

from pathlib import Path

from swarm.ca import backup
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import disk
from swarm.ports.storage.paths import ROOT_STATE_DIR, UPGRADE_BACKUP_PATH


def read_upgrade_backup_header(state_dir: Path) -> backup.BackupHeader | None:
    """Return the backup's header, or None if there is no backup. Only the node in the default directory can have one."""
    if state_dir != ROOT_STATE_DIR:
        return None
    try:
        start = disk.read_at(UPGRADE_BACKUP_PATH, 0, len(backup.BACKUP_MAGIC) + backup.HEADER_BYTES_MAX)
        return backup.parse_header(start)
    except (OSError, backup.BackupError):
        return None


def encrypt_upgrade_backup(state_dir: Path, passphrase: str) -> bool:
    """Encrypt the backup in place. Return False if it is missing or already encrypted.

    Raises OSError and BackupError.
    """
    header = read_upgrade_backup_header(state_dir)
    if header is None or header.sealed:
        return False
    _, body = backup.decode(disk.read_bytes(UPGRADE_BACKUP_PATH), "")
    random = SystemEntropy().bytes(backup.SALT_BYTES + backup.NONCE_BYTES)
    data = backup.encode(header.cluster_id, header.index, header.created_at, body, passphrase, random)
    disk.replace_bytes(UPGRADE_BACKUP_PATH, data)
    return True
