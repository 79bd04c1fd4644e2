"""Tests that the source of a bind mount is never created where a disk may be missing."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm.model.reports.host_checks import NewDirectory
from swarm.ports.volumes import bind_sources


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A host with the tables `fstab` and `mounts`, and its units in the same directory."""
    (tmp_path / "fstab").write_text(f"/dev/a / ext4 defaults\n# /dev/b {tmp_path}/srv ext4\n/swap none swap sw\n\n")
    (tmp_path / "mounts").write_text("/dev/a / ext4 rw 0 0\n")
    for name, path in (("FSTAB", "fstab"), ("MOUNT_TABLE", "mounts"), ("UNIT_DIRECTORY", ".")):
        monkeypatch.setattr(bind_sources, name, tmp_path / path)
    return tmp_path


def create(path: Path, *required_parents: Path) -> str:
    """Create a directory, and check that a dry run predicts the result and that only a success leaves anything."""
    directory, before = NewDirectory(str(path), tuple(map(str, required_parents))), [*filter(Path.exists, path.parents)]
    predicted = bind_sources.create_source(directory, (0, 0), is_dry_run=True)
    assert not path.exists()
    assert bind_sources.create_source(directory, (0, 0), is_dry_run=False) == predicted
    assert [*filter(Path.exists, path.parents)] == before if predicted else path.is_dir()
    return predicted


def test_directory_and_its_parents_are_readable_by_all_whatever_the_umask(root: Path) -> None:
    umask = os.umask(0o077)
    try:
        assert create(root / "srv/app/data") == ""
    finally:
        os.umask(umask)
    assert {(root / it).stat().st_mode & 0o777 for it in ("srv", "srv/app", "srv/app/data")} == {0o755}


@pytest.mark.parametrize("below", ["", "app/data"])
@pytest.mark.parametrize("is_unit", [False, True])
def test_configured_disk_must_be_mounted_even_if_its_mount_point_is_missing(
    root: Path, is_unit: bool, below: str
) -> None:
    point, line = root / "my disk", f"/dev/b {root}/my\\040disk ext4 nofail 0 0\n"
    if is_unit:
        (root / "disk.mount").write_text(f"[Mount]\nWhat=/dev/b\nWhere={point}\n")
    else:
        (root / "fstab").write_text(line)
    assert create(point / below) == f"the disk that belongs at {point} is not mounted"
    point.mkdir()
    (root / "mounts").write_text(line)
    assert create(point / "app/data") == ""


def test_link_to_an_unmounted_disk_is_followed(root: Path) -> None:
    (root / "disk/stray").mkdir(parents=True)
    (root / "srv").symlink_to("disk")
    (root / "fstab").write_text(f"/dev/b {root}/disk ext4\n")
    assert "is not mounted" in create(root / "srv/data")


def test_signs_of_a_disk_that_was_mounted_by_hand_are_obstacles(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (root / "empty").mkdir()
    (root / "link").symlink_to("pool/data")
    assert "may be the mount point" in create(root / "empty/app/data")
    assert "leads nowhere" in create(root / "link/app")
    assert "is missing too" in create(root / "used/app", root / "used", root)
    monkeypatch.setattr(bind_sources, "EMPTY_BY_DEFAULT", {str(root / "empty")})
    assert create(root / "empty/app/data") == ""


def test_file_in_the_way_is_reported(root: Path) -> None:
    assert "Not a directory" in create(root / "fstab/data")
