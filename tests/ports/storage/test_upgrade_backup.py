"""Tests what a node does about the backup from before an upgrade."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest
import trio

from swarm.actors.manager.lock import DiskLock
from swarm.ca import backup
from swarm.ca.unlock_key import format_unlock_key
from swarm.model.objects import ManagerLock
from swarm.plan.doctor.node_findings import _check_upgrade_backup
from swarm.ports.storage import upgrade_backup
from swarm.ports.storage.paths import HELD_VERSION_FILE, UPGRADE_BACKUP_PATH
from swarm.ports.system.checkup import collect_machine_facts

PLAIN = backup.encode("cluster", 1, 0, b"the secrets", "", bytes(backup.SALT_BYTES + backup.NONCE_BYTES))
KEY = bytes(range(32))


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return an unencrypted backup of the node whose state directory is `tmp_path`."""
    path = tmp_path / "before-upgrade.backup"
    path.write_bytes(PLAIN)
    monkeypatch.setattr(upgrade_backup, "ROOT_STATE_DIR", tmp_path)
    monkeypatch.setattr(upgrade_backup, "UPGRADE_BACKUP_PATH", str(path))
    return path


def apply_lock(state_dir: Path, key: bytes) -> None:
    lock = DiskLock(MagicMock(), MagicMock(root=state_dir), AsyncMock(), MagicMock(), lambda: None)
    trio.run(lock._apply_lock, ManagerLock(generation=1, key=key))


def test_autolock_encrypts_the_backup_of_its_own_node_once(file: Path, tmp_path: Path) -> None:
    apply_lock(tmp_path, b"")
    apply_lock(tmp_path / "rehearsal", KEY)
    assert file.read_bytes() == PLAIN
    apply_lock(tmp_path, KEY)
    apply_lock(tmp_path, bytes(32))
    assert b"the secrets" not in file.read_bytes()
    assert backup.decode(file.read_bytes(), format_unlock_key(KEY))[1] == b"the secrets"


def test_doctor_names_a_backup_that_is_left_over_or_defeats_autolock(file: Path, tmp_path: Path) -> None:
    def list_suggestions(*, is_locked: bool) -> list[bool]:
        findings = list(_check_upgrade_backup("m1", collect_machine_facts(tmp_path), is_locked=is_locked))
        assert all((finding.on, finding.remedy) == ("m1", f"rm {UPGRADE_BACKUP_PATH}") for finding in findings)
        return [finding.is_suggestion for finding in findings]

    assert (list_suggestions(is_locked=False), list_suggestions(is_locked=True)) == ([True], [False])
    (tmp_path / HELD_VERSION_FILE).write_text("13")
    assert (list_suggestions(is_locked=False), list_suggestions(is_locked=True)) == ([], [False])
    file.unlink()
    assert list_suggestions(is_locked=True) == []
