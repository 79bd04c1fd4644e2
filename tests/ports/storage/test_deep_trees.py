"""Directory trees that are deeper than Python's stack, the descriptor limit and PATH_MAX."""

from __future__ import annotations

import errno
import os
import resource
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from swarm.ports.storage import disk
from swarm.ports.storage.files import DiskFiles
from swarm.ports.volumes import replica_records, tree_files
from swarm.ports.volumes.disk import open_folder_storage
from swarm.ports.volumes.tree_copy import TreeCopyError, TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver

BEYOND_STACK = 1100
BEYOND_PATH_MAX = 2500


def make_deep_tree(root: Path, depth: int, name: str = "d") -> None:
    """Create `depth` nested directories with the file `leaf` in the innermost one, and `z` halfway down."""
    root.mkdir(parents=True, exist_ok=True)
    current = os.open(root, os.O_RDONLY)
    for level in range(1, depth + 1):
        os.mkdir(name, dir_fd=current)
        parent, current = current, os.open(name, os.O_RDONLY, dir_fd=current)
        os.close(parent)
        if level in (depth // 2, depth):
            file = os.open("leaf" if level == depth else "z", os.O_WRONLY | os.O_CREAT, 0o644, dir_fd=current)
            os.write(file, b"data")
            os.close(file)
    os.close(current)


def list_tree(root: Path, columns: str = "%d %f %y %m %T@") -> list[str]:
    """Describe a tree with find(1), which shares no code with the walk under test."""
    found = subprocess.run(["find", ".", "-printf", columns + "\\n"], cwd=root, capture_output=True, check=True)
    return sorted(found.stdout.decode().splitlines())


@pytest.fixture
def root(tmp_path: Path) -> Iterator[Path]:
    """A directory for deep trees, which pytest could not remove itself. The open file limit is lowered during the test."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/proc/self/fd")) + 400, limits[1]))
    (tmp_path / "root").mkdir()
    yield tmp_path / "root"
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    subprocess.run(["rm", "-rf", tmp_path / "root"], check=True)


def send(sender: TreeSender, receiver: TreeReceiver) -> None:
    with closing(receiver), closing(sender.generate_chunks(receiver.number)) as parts:
        receiver.start_pass()
        for part in parts:
            receiver.write(part)
    assert receiver.is_whole


@pytest.mark.parametrize(
    "remove",
    [
        tree_files.remove,
        lambda path: disk.remove_tree(str(path)),
        lambda path: DiskFiles(path.parent, lock_descriptor=-1).remove(path.name),
    ],
)
def test_deep_tree_is_removed_without_following_links(root: Path, remove) -> None:
    make_deep_tree(root / "tree", BEYOND_PATH_MAX)
    make_deep_tree(root / "kept", 2)
    (root / "tree/d/link").symlink_to(root / "kept")
    remove(root / "tree")
    assert os.listdir(root) == ["kept"] and (root / "kept/d/d/leaf").exists()


def test_deep_volume_is_measured_and_deleted(root: Path) -> None:
    make_deep_tree(root / "v/_data", BEYOND_PATH_MAX)
    storage, volume = open_folder_storage(root / "v/_data")
    assert storage.measure(volume, "_data").size_bytes == 8
    assert not storage.shares_files(volume, "_data")
    storage.remove_volume(volume)
    assert not os.listdir(root)


def test_deep_tree_is_linked(root: Path) -> None:
    make_deep_tree(root / "old", BEYOND_PATH_MAX)
    (root / "old/link").symlink_to("d")
    (root / "old/d").chmod(0o2750)
    tree_files.link_tree(root / "old", root / "new")
    assert list_tree(root / "new") == list_tree(root / "old")
    assert {"leaf 2", "z 2", "link 1"} <= set(list_tree(root / "new", "%f %n"))


def test_deep_tree_is_copied(root: Path) -> None:
    make_deep_tree(root / "source", BEYOND_STACK)
    (root / "target").mkdir()
    send(TreeSender(root / "source"), TreeReceiver(root / "target"))
    assert list_tree(root / "target") == list_tree(root / "source")


def test_path_beyond_path_max_is_rejected_and_named_in_error(root: Path) -> None:
    make_deep_tree(root / "source/cache", 30, "n" * 200)
    (root / "target").mkdir()
    with pytest.raises(TreeCopyError, match=r"the path 'cache/nnn.*' is too long") as refused:
        send(TreeSender(root / "source"), TreeReceiver(root / "target"))
    assert len(str(refused.value)) < 400
    with pytest.raises(TreeCopyError, match=r"the path 'cache/nnn.*' is too long"):
        replica_records.capture_snapshots([TreeSender(root / "source")], root, 60)


def test_overlong_paths_in_the_previous_replica_are_removed(root: Path) -> None:
    sender, receiver = TreeSender(root / "source"), TreeReceiver(root / "target")
    for path in (sender.root, receiver.root):
        path.mkdir()
    send(sender, receiver)
    make_deep_tree(receiver.root, 30, "n" * 200)
    send(sender, receiver)
    assert not os.listdir(receiver.root)


def test_walk_does_not_follow_a_deep_directory_that_is_moved_out(root: Path) -> None:
    make_deep_tree(root / "tree", 300)
    with pytest.raises(OSError, match="was moved") as failed:
        for found in tree_files.walk(root / "tree"):
            if found.name.endswith("leaf"):
                (root / "tree" / ("d/" * 200)).rename(root / "moved")
    assert failed.value.errno == errno.ESTALE
