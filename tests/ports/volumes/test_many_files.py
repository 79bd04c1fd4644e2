"""Tests what keeps the cost of each file low: unchanged files are not opened, and many files are flushed together."""

from __future__ import annotations

import errno
import io
import mmap
import os
import random
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarm.ports.storage import disk
from swarm.ports.volumes import replica_records, tree_copy, tree_files, tree_flushes, tree_manifest
from swarm.ports.volumes.replica_records import PauseTooLong, TooManyFiles, capture_snapshots
from swarm.ports.volumes.tree_copy import TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver
from tests.ports.storage.loop_disks import LoopDisk
from tests.ports.storage.test_file_systems import snapshot
from tests.ports.volumes.test_tree_copy import apply_random_change, copy, pair

__all__ = ["pair"]

Pair = tuple[TreeSender, TreeReceiver]
FSYNCS_MAX = 3


@pytest.fixture(autouse=True)
def lower_thresholds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", 0)
    monkeypatch.setattr(tree_flushes, "INDIVIDUAL_FSYNCS_MAX", FSYNCS_MAX)


@pytest.fixture
def flushes(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record the flushes instead of waiting for the disk."""
    calls: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append("fsync"))
    monkeypatch.setattr(disk, "sync_file_system", lambda path: calls.append("syncfs"))
    return calls


def wait_for_next_timestamp(folder: Path) -> None:
    """Wait until a change would get a later timestamp than all earlier ones, as `TIMESTAMP_GRANULARITY_NS` normally ensures."""
    now, probe = time.time_ns(), folder / "probe"
    probe.touch()
    while probe.stat().st_ctime_ns <= now:
        probe.touch()


def create_files(root: Path, number: int) -> None:
    for index in range(number):
        (root / str(index % 3)).mkdir(exist_ok=True)
        (root / str(index % 3) / f"file-{index}").write_text(str(index))
    wait_for_next_timestamp(root.parent)


def receive(receiver: TreeReceiver, chunks: Iterator[bytes]) -> None:
    receiver.start_pass()
    for chunk in chunks:
        receiver.write(chunk)
    assert receiver.is_whole


def resynchronize(sender: TreeSender, receiver: TreeReceiver) -> None:
    reader = tree_manifest.ManifestReader()
    reader.feed(b"".join(tree_manifest.generate_manifest(receiver.root)))
    receiver.number = int(b"".join(tree_manifest.seed_sender_from_manifest(sender, reader.finish())))


@pytest.mark.parametrize("is_restarted", [False, True])
def test_pause_opens_only_directories_and_changed_files(
    pair: Pair, flushes: list[str], monkeypatch: pytest.MonkeyPatch, is_restarted: bool
) -> None:
    sender, receiver = pair
    create_files(sender.root, 12)
    copy(*pair)
    if is_restarted:
        resynchronize(sender := TreeSender(sender.root), receiver)
    (sender.root / "1/file-4").write_text("changed")
    opened, real_open = [], os.open
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", lambda path, *args, **kwargs: opened.append(path) or real_open(path, *args, **kwargs))
        (held,) = capture_snapshots([sender], sender.root.parent, 60.0)
    assert [name for name in map(str, opened) if name.startswith("file-")] == ["file-4"]
    receive(receiver, held.generate_chunks())
    assert snapshot(receiver.root) == snapshot(sender.root)


def test_first_copy_and_resynchronization_flush_the_files_together(pair: Pair, flushes: list[str]) -> None:
    create_files(pair[0].root, 30)
    copy(*pair)
    assert flushes == ["fsync"] * FSYNCS_MAX + ["syncfs", "syncfs"], "one for the sender, and one for the receiver"
    flushes.clear()
    resynchronize(TreeSender(pair[0].root), pair[1])
    assert flushes == ["fsync"] * FSYNCS_MAX + ["syncfs"]


def test_pass_is_incomplete_if_a_write_has_failed_since_it_began(
    pair: Pair, flushes: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """syncfs reports an error that another process has seen only to descriptors that were open when it happened."""
    sender, receiver = pair
    create_files(sender.root, 10)
    *body, end = b"".join(sender.generate_chunks(0)).splitlines(keepends=True)
    receiver.write(body[0])
    open_before_first_write = {
        int(name) for name in os.listdir("/proc/self/fd") if os.path.exists(f"/proc/self/fd/{name}")
    }
    receiver.write(b"".join(body[1:]))

    def fail_for_old_descriptors(path: str | int) -> None:
        if path in open_before_first_write:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(disk, "sync_file_system", fail_for_old_descriptors)
    with closing(receiver), pytest.raises(OSError, match="Input/output error"):
        receiver.write(end)
    assert not receiver.is_whole and receiver.number == 0


@pytest.mark.parametrize("first_write", ["before the pass", "after the syncfs"])
def test_write_through_memory_map_is_detected_among_many_files(
    loop_disk: LoopDisk, monkeypatch: pytest.MonkeyPatch, first_write: str
) -> None:
    """A write to a page that is already dirty changes no timestamp."""
    sender, receiver = TreeSender(loop_disk.path / "here"), TreeReceiver(loop_disk.path / "there")
    sender.root.mkdir()
    receiver.root.mkdir()
    (sender.root / "last").write_bytes(bytes(mmap.PAGESIZE))
    create_files(sender.root, 10)
    monkeypatch.setattr(tree_flushes.TargetFlusher, "flush", lambda self: None)  # it would clean the page, too
    with (sender.root / "last").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        real_sync = disk.sync_file_system

        def write(value: int) -> None:
            wait_for_next_timestamp(loop_disk.path)
            mapped[0] = value
            wait_for_next_timestamp(loop_disk.path)

        if first_write == "before the pass":
            write(1)
        else:
            monkeypatch.setattr(disk, "sync_file_system", lambda path: (real_sync(path), write(1)))
        copy(sender, receiver)
        write(2)
        (held,) = capture_snapshots([sender], loop_disk.path, 60.0)
        receive(receiver, held.generate_chunks())
    assert (receiver.root / "last").read_bytes()[0] == 2


def test_file_with_a_recent_timestamp_is_read_again(
    pair: Pair, flushes: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second write within one tick of the file system's clock leaves the stamp as it was."""
    sender, receiver = pair
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", 1 << 62)
    monkeypatch.setattr(tree_copy, "get_stamp", lambda info: (info.st_ino, info.st_size, 1, 1))
    for text in ("one", "two"):
        (sender.root / "file").write_text(text)
        copy(*pair)
        assert (receiver.root / "file").read_text() == text


@pytest.mark.parametrize("what", ["file", "folder"])
def test_entry_that_becomes_a_link_after_its_lstat_is_not_followed(
    pair: Pair, flushes: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    sender, receiver = pair
    for root in (sender.root, tmp_path):
        (root / "folder").mkdir()
        for name in ("file", "folder/inner"):
            (root / name).write_text(str(root))
    real_lstat = os.lstat

    def swap_afterward(name: str, *, dir_fd: int | None = None) -> os.stat_result:
        info = real_lstat(name, dir_fd=dir_fd)
        if name == what:
            (sender.root / what).rename(tmp_path / "gone")
            (sender.root / what).symlink_to(tmp_path / what)
        return info

    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", swap_afterward)
        chunks = list(sender.generate_chunks(0))
    receive(receiver, iter(chunks))
    assert (receiver.root / what).is_symlink() and str(tmp_path).encode() + b"{" not in b"".join(chunks)


def test_unchanged_file_that_is_renamed_during_the_scan_is_copied_under_both_names(
    pair: Pair, flushes: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The line that keeps the old name comes last, so the receiver must not be told to rename the file."""
    sender, receiver = pair
    create_files(sender.root, 2)
    copy(*pair)
    monkeypatch.setattr(tree_copy, "ENTRIES_PER_CHUNK_MAX", 3)
    chunks = sender.generate_chunks(receiver.number)
    first = next(chunks)  # the root, the directory `0` and its file
    (sender.root / "0/file-0").rename(sender.root / "1/moved")
    receive(receiver, iter([first, *chunks]))
    assert (receiver.root / "0/file-0").read_text() == (receiver.root / "1/moved").read_text() == "0"


def test_metadata_of_an_unchanged_file_is_repaired_on_the_receiver(pair: Pair, flushes: list[str]) -> None:
    create_files(pair[0].root, 2)
    copy(*pair)
    (pair[1].root / "0/file-0").chmod(0o777)
    os.utime(pair[1].root / "1/file-1", (1, 1))
    copy(*pair)
    assert snapshot(pair[1].root) == snapshot(pair[0].root) and not pair[0].sent


def change_tree(root: Path, draw: random.Random) -> None:
    """Change names and contents, and make changes that only the ctime reveals."""
    for _ in range(draw.randrange(10)):
        apply_random_change(root, draw)
    files = sorted(path for path in root.rglob("*") if not path.is_symlink() and path.is_file())
    for path in draw.sample(files, min(len(files), draw.randrange(3))):
        kind, info = draw.choice(("mode", "attribute", "no attribute", "content")), path.stat()
        with suppress(OSError):  # there is no such attribute, or the file system has none
            if kind == "mode":
                path.chmod(0o600 | draw.randrange(0o100))
            elif kind == "attribute":
                os.setxattr(path, 'user."key"', draw.randbytes(3))
            elif kind == "no attribute":
                os.removexattr(path, 'user."key"')
            else:
                path.write_bytes(draw.randbytes(info.st_size))
                os.utime(path, ns=(info.st_atime_ns, info.st_mtime_ns))


STEPS = st.sampled_from(["pass", "pass", "snapshot", "snapshot", "pass during changes", "restart", "forget metadata"])


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(steps=st.lists(STEPS, min_size=4, max_size=10), seed=st.integers(0, 1 << 32), can_clone=st.booleans())
def test_copy_equals_the_tree_at_the_pause_whatever_changes_before_and_after(
    tmp_path_factory: pytest.TempPathFactory, flushes: list[str], steps: list[str], seed: int, can_clone: bool
) -> None:
    folder, draw = tmp_path_factory.mktemp("many"), random.Random(seed)
    for name in ("here", "there"):
        (folder / name).mkdir()
    sender, receiver = TreeSender(folder / "here"), TreeReceiver(folder / "there")

    def change() -> None:
        wait_for_next_timestamp(folder)
        change_tree(sender.root, draw)
        wait_for_next_timestamp(folder)

    def change_between(chunks: Iterator[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            yield chunk
            if draw.random() < 0.2:
                change()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tree_copy, "ENTRIES_PER_CHUNK_MAX", 1)
        patch.setattr(tree_files, "create_reflink", lambda file, _: io.BytesIO(file.read()) if can_clone else None)
        for _ in range(3):
            change()
        for step in ("pass", *steps, "snapshot"):
            change()
            expected = snapshot(sender.root)
            if step == "restart":
                resynchronize(sender := TreeSender(sender.root), receiver)
            elif step == "forget metadata":  # as in the index of an earlier release
                receiver.number = sender.seed({name: evolve(file, metadata="") for name, file in sender.files.items()})
            elif step == "pass during changes":
                receive(receiver, change_between(sender.generate_chunks(receiver.number)))
            elif step == "pass":
                copy(sender, receiver)
                assert snapshot(receiver.root) == expected
            else:
                (held,) = capture_snapshots([sender], folder, 60.0)
                change()
                receive(receiver, held.generate_chunks())
                assert snapshot(receiver.root) == expected


@pytest.mark.parametrize("is_changed", [False, True])
def test_long_pause_is_blamed_on_what_took_the_time(
    pair: Pair, flushes: list[str], monkeypatch: pytest.MonkeyPatch, is_changed: bool
) -> None:
    sender = pair[0]
    create_files(sender.root, 12)
    copy(*pair)
    if is_changed:
        (sender.root / "0/file-0").write_bytes(os.urandom(20 * tree_copy.CHUNK_BYTES))
    # Each chunk takes a second, whether it comes from a file or from the scan.
    ticks, now = count(), [0.0]

    def advance() -> float:
        now[0] = next(ticks)
        return now[0]

    monkeypatch.setattr(replica_records, "time", SimpleNamespace(monotonic=advance))
    monkeypatch.setattr(tree_copy, "time", SimpleNamespace(monotonic=lambda: now[0], time_ns=time.time_ns))
    monkeypatch.setattr(tree_copy, "ENTRIES_PER_CHUNK_MAX", 1)
    monkeypatch.setattr(replica_records, "MANY_FILES_MIN", 10)
    monkeypatch.setattr(tree_files, "create_reflink", lambda file, folder: None)
    with pytest.raises(PauseTooLong) as raised:
        capture_snapshots([sender], sender.root.parent, 10.0)
    assert isinstance(raised.value, TooManyFiles) != is_changed
    assert ("XFS" in str(raised.value), "12 files" in str(raised.value)) == (is_changed, not is_changed)


def test_directory_that_vanishes_and_returns_is_left_to_the_next_pass(
    pair: Pair, flushes: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    sender, receiver = pair
    create_files(sender.root, 1)
    folder, aside, open_entry = sender.root / "0", sender.root.parent / "aside", tree_files.TreeScan.open_entry
    calls = count()

    def open_while_renamed(tree: tree_files.TreeScan) -> tree_files.TreeEntry | None:
        if next(calls) != 1:  # the root comes first
            return open_entry(tree)
        folder.rename(aside)
        entry = open_entry(tree)
        aside.rename(folder)
        return entry

    monkeypatch.setattr(tree_files.TreeScan, "open_entry", open_while_renamed)
    copy(*pair)
    assert not list(receiver.root.iterdir())
    copy(*pair)
    assert (receiver.root / "0/file-0").read_text() == "0"
