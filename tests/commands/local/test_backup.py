"""Tests for the file that `swarm backup` writes."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.commands.local import backup


def test_backup_is_private_and_its_directory_entry_is_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: a power loss seconds after the command reported success could lose the backup's directory entry."""
    path, flushed = tmp_path / "cluster.backup", list[tuple[str, bytes]]()
    monkeypatch.setattr(backup, "sync_parent_directory", lambda name: flushed.append((name, Path(name).read_bytes())))
    backup._write_atomically(path, b"content")
    assert flushed == [(str(path), b"content")]
    assert path.stat().st_mode & 0o777 == 0o600
