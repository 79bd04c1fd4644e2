"""Tests the measurement of free disk space."""

from __future__ import annotations

import shutil
from pathlib import Path

from swarm.ports.system.disk_space import measure_disk_space


def test_each_file_system_is_measured_once_and_missing_directories_are_skipped(tmp_path: Path) -> None:
    (tmp_path / "engine").mkdir()
    (disk,) = measure_disk_space([str(tmp_path), "", str(tmp_path / "missing"), str(tmp_path / "engine")])
    assert (disk.path, disk.size_bytes) == (str(tmp_path), shutil.disk_usage(tmp_path).total)
