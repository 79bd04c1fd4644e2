"""Tests how an undone import gives a project's directory the data of its volume, on real directories."""

import errno
import os
import stat
import subprocess
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest

from swarm.model.compose_projects import RecordedCopy
from swarm.ports.volumes import copy_back, host_paths
from swarm.ports.volumes.storage import VolumeError


class Crash(BaseException):
    """Ends the work as SIGKILL does: no later change reaches the disk."""


@pytest.fixture(autouse=True)
def skip_syncfs(monkeypatch):
    monkeypatch.setattr(copy_back.disk, "sync_file_system", lambda path: None)


def ignore(size_bytes):
    pass


def read_tree(root):
    return {
        str(path.relative_to(root)): (path.lstat().st_mode, path.is_file() and path.read_text())
        for path in (root, *root.rglob("*"))
    }


def import_directory(directory, volume):
    volume.parent.mkdir(parents=True, exist_ok=True)
    host_paths.copy_directory(str(directory), volume, ignore)
    fingerprints = copy_back.compute_fingerprint(volume), copy_back.compute_source_fingerprint(str(directory))
    return RecordedCopy(f"id{volume.name}", str(directory), volume.name, *fingerprints)


class Project:
    """A directory, and a copy of it to which the stack has written."""

    def __init__(self, root):
        self.directory, self.volume = root / "shop/data", root / "volumes/data"
        (self.directory / "base").mkdir(parents=True)
        for name in ("base/rows", "deleted", "kept"):
            (self.directory / name).write_text("old")
        self.directory.chmod(0o750)
        self.copy, self.old = import_directory(self.directory, self.volume), read_tree(self.directory)
        (self.volume / "base/rows").write_text("old and new")
        (self.volume / "deleted").unlink()
        (self.volume / "link").symlink_to("kept")
        self.volume.chmod(0o700)
        self.new = read_tree(self.volume)

    def undo(self):
        return undo(self.copy, self.volume)


def undo(copy, volume):
    """Make the calls of the step `COPY_BACK`, and return the path of the former content."""
    copy_back.finish_copy_back(copy)
    fingerprint = copy_back.compute_fingerprint(volume)
    if not copy_back.find_former_content(copy, fingerprint):
        copy_back.check_copy_back([(copy, volume)])
        copy_back.copy_back(copy, volume, fingerprint, ignore)
    return Path(copy_back.find_former_content(copy, fingerprint))


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_directory_gets_the_new_data_and_both_originals_are_kept(project):
    inode, former = project.directory.stat().st_ino, project.undo()
    assert read_tree(project.directory) == read_tree(project.volume) == project.new
    assert read_tree(former) == project.old and project.directory.stat().st_ino == inode
    assert sorted(project.directory.parent.iterdir()) == [project.directory, former]


def test_repetition_keeps_what_the_project_has_written_since(project):
    former = project.undo()
    (project.directory / "kept").write_text("newest")
    assert project.undo() == former and (project.directory / "kept").read_text() == "newest"


def crash_after(changes):
    left = [changes]

    def wrap(function):
        def change(*arguments, **options):
            left[0] -= 1
            if left[0] < 0:
                raise Crash
            return function(*arguments, **options)

        return change

    names = ("mkdir", "rename", "rmdir", "unlink", "chmod", "pwrite", "symlink")
    return patch.multiple(os, **{name: wrap(getattr(os, name)) for name in names})


def test_crash_at_any_change_leaves_one_whole_version_and_a_repetition_finishes(tmp_path):
    outcomes = set()
    for changes in count():
        project = Project(tmp_path / str(changes))
        try:
            with crash_after(changes):
                project.undo()
            break
        except Crash:
            pass
        assert copy_back.is_copy_back_unfinished(project.copy) or read_tree(project.directory) == project.old
        copy_back.finish_copy_back(project.copy)
        assert read_tree(project.directory) in (project.old, project.new)
        outcomes.add(read_tree(project.directory) == project.new)
        assert read_tree(project.undo()) == project.old
        assert read_tree(project.directory) == read_tree(project.volume) == project.new
        assert len(list(project.directory.parent.iterdir())) == 2
    assert outcomes == {False, True}


def test_file_that_appears_after_a_crash_is_not_overwritten(project):
    with patch.object(copy_back, "_copy_metadata", side_effect=[None, Crash]), pytest.raises(Crash):
        project.undo()
    (project.directory / "kept").write_text("mine")
    with pytest.raises(VolumeError, match="move one of them"):
        project.undo()
    assert (project.directory / "kept").read_text() == "mine"


def test_full_disk_leaves_the_directory_as_it_was(project):
    with patch.object(copy_back, "read_free_bytes", return_value=1), pytest.raises(VolumeError, match="has room for"):
        project.undo()
    with patch.object(os, "pwrite", side_effect=OSError(errno.ENOSPC, "")), pytest.raises(VolumeError, match="not fit"):
        project.undo()
    assert read_tree(project.directory) == project.old and os.listdir(project.directory.parent) == ["data"]
    assert read_tree(project.undo()) == project.old


def test_volume_that_changes_during_the_copy_is_not_used(project):
    fingerprint = copy_back.compute_fingerprint(project.volume)
    with pytest.raises(VolumeError, match="while it was copied"):
        copy_back.copy_back(project.copy, project.volume, fingerprint, lambda _: (project.volume / "more").touch())
    assert read_tree(project.directory) == project.old


def test_directory_with_changes_of_its_own_is_replaced_only_once_they_are_moved_away(project):
    (project.directory / "base/rows").write_text("old and other")
    with pytest.raises(VolumeError, match="both"):
        project.undo()
    project.directory.rename(project.directory.with_name("mine"))
    with pytest.raises(VolumeError, match="create it again"):
        project.undo()
    project.directory.mkdir()
    project.undo()
    assert read_tree(project.directory) == project.new


def test_fingerprint_ignores_reads_but_not_a_write_whose_time_was_reset(project):
    before, file = copy_back.compute_fingerprint(project.volume), project.volume / "kept"
    read_tree(project.volume)
    os.mkfifo(project.volume / "pipe")
    assert copy_back.compute_fingerprint(project.volume) == before
    info = file.stat()
    while file.stat().st_ctime_ns == info.st_ctime_ns:
        file.write_text("new")
        os.utime(file, ns=(info.st_atime_ns, info.st_mtime_ns))
    assert copy_back.compute_fingerprint(project.volume) != before


def test_inner_directory_with_its_own_volume_follows_the_outer_one(tmp_path):
    (inner := tmp_path / "data/db").mkdir(parents=True)
    (inner / "rows").write_text("old")
    volumes = tmp_path / "volumes/outer", tmp_path / "volumes/inner"
    copies = import_directory(inner.parent, volumes[0]), import_directory(inner, volumes[1])
    (volumes[0] / "upload").write_text("new")
    (volumes[1] / "rows").write_text("new")
    for copy, volume in [*zip(copies, volumes, strict=True)] * 2:
        undo(copy, volume)
    assert (inner / "rows").read_text() == (inner.parent / "upload").read_text() == "new"


def test_link_to_the_directory_stays_a_link(tmp_path):
    (tmp_path / "disk").mkdir()
    (link := tmp_path / "data").symlink_to("disk")
    copy = import_directory(link, volume := tmp_path / "volumes/data")
    (volume / "rows").write_text("new")
    undo(copy, volume)
    assert stat.S_ISLNK(link.lstat().st_mode) and (tmp_path / "disk/rows").read_text() == "new"


@pytest.mark.needs("root")
def test_mount_point_keeps_its_former_content_inside_and_one_within_the_directory_is_refused(project):
    def mount(path):
        subprocess.run(["mount", "--bind", path, path], check=True)
        return path

    inner = mount(project.directory / "base")
    try:
        with pytest.raises(VolumeError, match="base is mounted"):
            project.undo()
    finally:
        subprocess.run(["umount", inner], check=True)
    mount(project.directory)
    try:
        former = project.undo()
    finally:
        subprocess.run(["umount", project.directory], check=True)
    assert former.parent == project.directory and read_tree(former) == project.old
    assert read_tree(project.directory).items() > project.new.items()
