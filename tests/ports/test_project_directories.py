"""Tests the directories that a node prepares in the volume of a project path."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarm.ports.volumes.project_directories import change_owner, create_directories, list_unclaimed


@pytest.mark.needs("root")
def test_new_directories_get_the_owner_of_their_parent(tmp_path: Path) -> None:
    change_owner(str(tmp_path), "", 1000, 1001)
    assert [create_directories(str(tmp_path), "a/b") for _ in range(2)] == [True, False]
    assert {(it.stat().st_uid, it.stat().st_gid) for it in (tmp_path / "a", tmp_path / "a/b")} == {(1000, 1001)}


def test_directory_is_claimed_by_a_file_or_by_another_owner(tmp_path: Path) -> None:
    root, me = str(tmp_path), os.geteuid()
    for path in ("media/thumbnails", "cache/pages"):
        (tmp_path / path).mkdir(parents=True)
    (tmp_path / "media/photo").touch()
    assert list_unclaimed(root, "", me) == ["", "cache", "cache/pages"]
    assert list_unclaimed(root, "", me + 1) == list_unclaimed(root, "media/photo", me) == []


def test_link_in_the_volume_is_not_followed(tmp_path: Path) -> None:
    volume, outside = tmp_path / "volume", tmp_path / "outside"
    for directory in (volume, outside):
        directory.mkdir()
    (volume / "link").symlink_to(outside)
    with pytest.raises(OSError, match="symbolic link"):
        create_directories(str(volume), "link/new")
    with pytest.raises(OSError, match="symbolic link"):
        change_owner(str(volume), "link", os.geteuid(), os.getegid())
    assert not list(outside.iterdir())
