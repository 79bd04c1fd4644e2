"""Tests copying a directory tree while it changes, with a final pass once it is idle."""

from __future__ import annotations

import io
import json
import mmap
import os
import random
import shutil
import stat
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import IO

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarm.ports.volumes import tree_copy, tree_files
from swarm.ports.volumes.tree_copy import BLOCK_BYTES, CHUNK_BYTES, TreeCopyError, TreeSender
from swarm.ports.volumes.tree_files import link_tree
from swarm.ports.volumes.tree_receiver import TreeReceiver


def content(root: Path) -> dict[str, tuple[object, ...]]:
    """Return the content and metadata that a copy must preserve, by relative path."""
    found: dict[str, tuple[object, ...]] = {}
    for path in (root, *root.rglob("*")):
        info = path.lstat()
        data: object = None
        if stat.S_ISLNK(info.st_mode):
            data = os.readlink(path)
        elif stat.S_ISREG(info.st_mode):
            data = path.read_bytes()
        elif not stat.S_ISDIR(info.st_mode):
            continue
        found[str(path.relative_to(root))] = info.st_mode, info.st_uid, info.st_gid, info.st_mtime_ns, data
    return found


def copy(sender: TreeSender, receiver: TreeReceiver) -> None:
    receiver.start_pass()
    for part in sender.generate_chunks(receiver.number):
        for at in range(0, len(part), 7_001):
            receiver.write(part[at : at + 7_001])
    assert receiver.is_whole


@pytest.fixture
def pair(tmp_path: Path) -> tuple[TreeSender, TreeReceiver]:
    for name in ("here", "there"):
        (tmp_path / name).mkdir()
    return TreeSender(tmp_path / "here"), TreeReceiver(tmp_path / "there")


def test_tree_with_all_file_types_is_copied(pair: tuple[TreeSender, TreeReceiver]) -> None:
    here, there = pair[0].root, pair[1].root
    (here / "deep" / "er").mkdir(parents=True)
    (here / "deep" / "er" / "file").write_bytes(os.urandom(3 * BLOCK_BYTES + 5))
    (here / "empty").touch(mode=0o640)
    (here / os.fsdecode(b"\xff\n name")).write_text("a strange name")
    (here / "link").symlink_to("../outside")
    os.mkfifo(here / "pipe")
    (here / "hole").write_bytes(bytes(5 * BLOCK_BYTES) + b"end")
    (here / "deep").chmod(0o2750)
    (there / "old").mkdir()
    (there / "old" / "file").write_text("of another time")
    copy(*pair)
    assert content(there) == content(here)
    assert pair[0].sent < 5 * BLOCK_BYTES, "holes are not sent"


def test_later_pass_sends_only_changed_blocks(pair: tuple[TreeSender, TreeReceiver]) -> None:
    sender, receiver = pair
    large = sender.root / "large"
    large.write_bytes(os.urandom(100 * BLOCK_BYTES))
    (sender.root / "gone").write_text("x")
    copy(*pair)
    with large.open("r+b") as opened:
        opened.seek(50 * BLOCK_BYTES)
        opened.write(b"changed")
    (sender.root / "gone").unlink()
    (sender.root / "new").write_text("new")
    copy(*pair)
    assert content(receiver.root) == content(sender.root)
    assert sender.sent == BLOCK_BYTES + 3


def test_write_through_memory_map_is_detected(pair: tuple[TreeSender, TreeReceiver]) -> None:
    path = pair[0].root / "map"
    path.write_bytes(bytes(4 * BLOCK_BYTES))
    with path.open("r+b") as opened, mmap.mmap(opened.fileno(), 0) as mapped:
        mapped[0] = 1
        copy(*pair)
        mapped[1] = 2  # A write to a page that is already dirty does not update the timestamp by itself.
        copy(*pair)
        assert (pair[1].root / "map").read_bytes()[:2] == b"\1\2"


def test_a_pass_flushes_only_changed_files_of_the_source(pair: tuple[TreeSender, TreeReceiver], monkeypatch) -> None:
    """Regression test: with 100,000 files, each pass took over a minute."""
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", -(10**9))
    for name in ("changed", "unchanged"):
        (pair[0].root / name).write_text("first")
    copy(*pair)
    (pair[0].root / "changed").write_text("second")
    flushed = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: flushed.append(os.fstat(descriptor).st_ino))
    list(pair[0].generate_chunks(pair[1].number))
    assert flushed == [(pair[0].root / "changed").stat().st_ino]


def test_interrupted_pass_restarts_from_scratch(pair: tuple[TreeSender, TreeReceiver]) -> None:
    sender, receiver = pair
    (sender.root / "file").write_bytes(os.urandom(100 * BLOCK_BYTES))
    copy(*pair)
    (sender.root / "file").write_bytes(os.urandom(100 * BLOCK_BYTES))
    receiver.start_pass()
    receiver.write(next(sender.generate_chunks(receiver.number)))
    assert not receiver.is_whole and receiver.number == 0
    copy(*pair)
    assert content(receiver.root) == content(sender.root)
    with pytest.raises(TreeCopyError, match="based on a different copy"):
        other = TreeReceiver(receiver.root, number=7)
        other.start_pass()
        other.write(b'{"base":3,"number":4}\n')


def test_renamed_file_is_not_sent_again(pair: tuple[TreeSender, TreeReceiver]) -> None:
    """Databases recycle their old log files by renaming them."""
    sender, receiver = pair
    logs = {name: os.urandom(10 * BLOCK_BYTES) for name in ("logs/1", "logs/2", "logs/3", "spare")}
    (sender.root / "logs").mkdir()
    (sender.root / "old").mkdir()
    for name, data in logs.items():
        (sender.root / name).write_bytes(data)
    copy(*pair)
    (sender.root / "logs" / "1").rename(sender.root / "logs" / "4")
    (sender.root / "logs" / "1").write_text("another one")
    (sender.root / "logs" / "2").rename(sender.root / "logs" / "5")
    with (sender.root / "logs" / "5").open("r+b") as again:
        again.write(b"used again")
    (sender.root / "spare").rename(sender.root / "logs" / "0")
    os.link(sender.root / "logs" / "3", sender.root / "logs" / "6")
    copy(*pair)
    assert content(receiver.root) == content(sender.root)
    assert sender.sent == (1 + 10) * BLOCK_BYTES + len("another one"), "1 has a successor, and 3 has two names"
    (sender.root / "old").rmdir()
    (sender.root / "logs" / "0").rename(sender.root / "old")
    copy(*pair)
    assert content(receiver.root) == content(sender.root) and not sender.sent, "a directory had the name"
    (sender.root / "logs" / "dir").mkdir()
    (sender.root / "old").rename(sender.root / "logs" / "dir" / "0")
    copy(*pair)
    assert content(receiver.root) == content(sender.root) and not sender.sent


@pytest.mark.parametrize("was", ["../secret", "link/secret", "secret/../../secret"])
def test_rename_source_outside_of_tree_is_rejected(
    was: str, pair: tuple[TreeSender, TreeReceiver], tmp_path: Path
) -> None:
    receiver = pair[1]
    (tmp_path / "secret").write_text("secret")
    (receiver.root / "link").symlink_to(tmp_path)
    receiver.number = 1
    receiver.start_pass()
    about = '"owner":[0,0],"time":0,"more":{}'
    receiver.write(b'{"base":1,"number":2}\n' + f'{{"name":"2e","mode":{stat.S_IFDIR | 0o700},{about}}}\n'.encode())
    for former in (was, str(tmp_path / "secret")):
        with pytest.raises(TreeCopyError):
            named = f'"name":"{b"mine".hex()}","was":"{former.encode().hex()}","mode":{stat.S_IFREG | 0o600},"size":6'
            receiver.write(f"{{{named},{about}}}\n".encode())
    assert (tmp_path / "secret").read_text() == "secret"


@pytest.mark.parametrize("name", ["../out", "link/out", "/etc/out", "a/../../out", ".."])
def test_path_escaping_tree_is_rejected(name: str, pair: tuple[TreeSender, TreeReceiver], tmp_path: Path) -> None:
    receiver = pair[1]
    (tmp_path / "target").mkdir()
    receiver.start_pass()
    about = f'"mode":{stat.S_IFDIR | 0o700},"owner":[0,0],"time":0,"more":{{}}'
    receiver.write(b'{"base":0,"number":1}\n' + f'{{"name":"2e",{about}}}\n'.encode())
    link = b"link".hex()
    receiver.write(f'{{"name":"{link}","link":"{os.fsencode(tmp_path / "target").hex()}",{about}}}\n'.encode())
    with pytest.raises(TreeCopyError, match="points outside"):
        receiver.write(f'{{"name":"{name.encode().hex()}",{about}}}\n'.encode())
    assert not list((tmp_path / "target").iterdir())


NAMES = st.sampled_from(["a", "b", "d/a", "d/b", "d/e/a"])
CHANGES = st.lists(st.tuples(NAMES, st.one_of(st.none(), st.binary(max_size=70)), st.integers(0, 40)), max_size=6)


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(CHANGES, min_size=1, max_size=4), st.integers(0, 2))
def test_target_equals_source_after_arbitrary_changes_between_passes(
    tmp_path_factory: pytest.TempPathFactory, rounds: list[list[tuple[str, bytes | None, int]]], lost: int
) -> None:
    root = tmp_path_factory.mktemp("copies")
    (root / "here").mkdir()
    (root / "there").mkdir()
    sender, receiver = TreeSender(root / "here"), TreeReceiver(root / "there")
    for number, changes in enumerate(rounds):
        for name, data, at in changes:
            path = sender.root / name
            if data is None:
                path.unlink(missing_ok=True)
                continue
            path.parent.mkdir(parents=True, exist_ok=True)
            before = path.read_bytes() if path.exists() else b""
            path.write_bytes(before[:at].ljust(at, b"\0") + data + before[at + len(data) :])
        if number == lost:
            receiver.start_pass()  # A pass that never completes.
            list(sender.generate_chunks(receiver.number))
        copy(sender, receiver)
        assert content(receiver.root) == content(sender.root)


def test_zero_block_digest_has_full_length() -> None:
    assert len(tree_copy._ZERO_BLOCK_DIGEST) == tree_copy.BLOCK_DIGEST_BYTES


def test_zeroed_block_is_sent_after_aborted_pass(pair: tuple[TreeSender, TreeReceiver]) -> None:
    sender, receiver = pair
    (sender.root / "log").write_bytes(os.urandom(3 * BLOCK_BYTES))
    copy(*pair)
    (sender.root / "log").write_bytes(bytes(3 * BLOCK_BYTES))
    (sender.root / "large").write_bytes(os.urandom(100 * BLOCK_BYTES))  # more than one part
    broken = sender.generate_chunks(receiver.number)
    next(broken)
    broken.close()
    copy(*pair)
    assert content(receiver.root) == content(sender.root)


def test_swapped_directories_are_detected_despite_equal_size_and_time(
    pair: tuple[TreeSender, TreeReceiver], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Files written within one kernel clock tick have the same timestamps, and keep them when their directory is moved."""
    here = pair[0].root
    for name in ("new", "old"):
        (here / name).mkdir()
        (here / name / "version").write_text(name)
    fstat = os.fstat

    def of_one_tick(descriptor: int) -> SimpleNamespace:
        found = fstat(descriptor)
        return SimpleNamespace(**{name: getattr(found, name) for name in dir(found) if name.startswith("st_")}
                               | {"st_mtime_ns": 1, "st_ctime_ns": 1})  # fmt: skip

    with monkeypatch.context() as patch:
        patch.setattr(os, "fstat", of_one_tick)
        copy(*pair)
        for before, after in (("old", "spare"), ("new", "old"), ("spare", "new")):
            (here / before).rename(here / after)
        copy(*pair)
    assert (pair[1].root / "old" / "version").read_text() == "new"


@pytest.mark.parametrize("becomes", ["file", "link"])
def test_file_moved_out_of_replaced_directory_is_copied(becomes: str, pair: tuple[TreeSender, TreeReceiver]) -> None:
    here = pair[0].root
    for name in ("current", "other"):
        (here / name).mkdir()
        (here / name / "table").write_text(f"of {name}")
    copy(*pair)
    (here / "current" / "table").rename(here / "saved")
    (here / "other" / "table").unlink()
    (here / "current").rmdir()
    if becomes == "link":
        (here / "current").symlink_to("other")
    else:
        (here / "current").write_text("a file")
    copy(*pair)
    assert content(pair[1].root) == content(here)


def test_file_that_grows_during_read_is_copied_correctly(pair: tuple[TreeSender, TreeReceiver]) -> None:
    """Data read after a short block would not be block-aligned, so its digests would describe the wrong offsets."""
    sender, receiver = pair
    path, size = sender.root / "log", CHUNK_BYTES - 1
    path.write_bytes(os.urandom(size))
    receiver.start_pass()
    for number, part in enumerate(sender.generate_chunks(0)):
        receiver.write(part)
        if not number:
            with path.open("ab") as opened:
                opened.write(bytes(BLOCK_BYTES) + b"x" * BLOCK_BYTES)
    with path.open("r+b") as opened:
        opened.seek(CHUNK_BYTES)
        opened.write(bytes(BLOCK_BYTES))
    copy(*pair)
    assert content(receiver.root) == content(sender.root)


@pytest.mark.parametrize("what", ["file", "folder"])
@pytest.mark.parametrize("becomes", ["file", "folder", "link"])
def test_entry_that_changes_type_during_scan_is_tolerated(
    what: str, becomes: str, pair: tuple[TreeSender, TreeReceiver], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pass continues, because the next one would otherwise start from scratch, and it reads nothing outside the tree."""
    sender, receiver = pair
    for root in (sender.root, tmp_path):
        (root / "folder").mkdir()
        for name in ("file", "folder/inner"):
            (root / name).write_text("ours" if root == sender.root else "the machine's")
    path, listxattr, is_done = sender.root / what, os.listxattr, False

    def exchanged(looked_at: Path, *, follow_symlinks: bool) -> list[str]:
        nonlocal is_done
        if os.path.basename(os.path.realpath(looked_at)) == what and not is_done:
            is_done = True
            path.rename(tmp_path / "gone")
            {"file": path.touch, "folder": path.mkdir, "link": lambda: path.symlink_to(tmp_path / what)}[becomes]()
        return listxattr(looked_at, follow_symlinks=follow_symlinks)

    monkeypatch.setattr(os, "listxattr", exchanged)
    copy(*pair)
    assert is_done and b"the machine's" not in [found[-1] for found in content(receiver.root).values()]
    copy(*pair)
    assert content(receiver.root) == content(sender.root)


@pytest.mark.parametrize("files", [1, 8])
def test_sender_emits_keepalives_while_scanning_unchanged_data(
    files: int, pair: tuple[TreeSender, TreeReceiver], monkeypatch: pytest.MonkeyPatch
) -> None:
    """An overlong pause can be ended only between two parts, and a receiver gives up on a silent sender."""
    sender, receiver = pair
    monkeypatch.setattr(tree_copy, "BYTES_READ_PER_CHUNK_MAX", CHUNK_BYTES)
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", 1 << 62)
    for number in range(files):
        (sender.root / str(number)).write_bytes(os.urandom(8 * CHUNK_BYTES // files))
    copy(*pair)
    parts = list(sender.generate_chunks(receiver.number))
    assert len(parts) >= 8 and all(parts) and not sender.sent
    receiver.start_pass()
    receiver.write(b"".join(parts))
    assert receiver.is_whole and content(receiver.root) == content(sender.root)


def test_sender_emits_parts_while_scanning_many_entries(
    pair: tuple[TreeSender, TreeReceiver], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tree_copy, "CHUNK_BYTES", 1)
    for number in range(8):
        (pair[0].root / str(number)).mkdir()
    assert len(list(pair[0].generate_chunks(0))) >= 8


def test_holes_are_preserved_in_file_shared_with_earlier_replica(
    pair: tuple[TreeSender, TreeReceiver], tmp_path: Path
) -> None:
    sender, receiver = pair
    path, size = sender.root / "disk", 8 << 20
    with path.open("wb") as opened:
        opened.truncate(size)
        opened.write(b"first")
    copy(*pair)
    before = (receiver.root / "disk").stat().st_blocks
    link_tree(receiver.root, tmp_path / "earlier")
    with path.open("r+b") as opened:
        opened.write(b"later")
    copy(*pair)
    assert content(receiver.root) == content(sender.root)
    assert (tmp_path / "earlier" / "disk").read_bytes() == b"first".ljust(size, b"\0")
    assert 512 * ((receiver.root / "disk").stat().st_blocks - before) < size // 2


def test_only_changed_database_pages_are_sent(pair: tuple[TreeSender, TreeReceiver]) -> None:
    sender, page = pair[0], 8192
    (sender.root / "table").write_bytes(os.urandom(100 * page))
    copy(*pair)
    with (sender.root / "table").open("r+b") as opened:
        for number in (0, 31, 32, 33, 99):
            opened.seek(number * page)
            opened.write(os.urandom(page))
    copy(*pair)
    assert content(pair[1].root) == content(sender.root) and sender.sent == 5 * page


def test_symlinked_volume_root_is_followed(pair: tuple[TreeSender, TreeReceiver], tmp_path: Path) -> None:
    (pair[0].root / "table").write_text("data")
    for name in ("here", "there"):
        (tmp_path / f"to {name}").symlink_to(name)
    copy(TreeSender(tmp_path / "to here"), TreeReceiver(tmp_path / "to there"))
    assert content(pair[1].root) == content(pair[0].root) and (tmp_path / "to there").is_symlink()


def test_missing_source_is_error_and_does_not_empty_target(pair: tuple[TreeSender, TreeReceiver]) -> None:
    (pair[0].root / "table").write_text("data")
    copy(*pair)
    shutil.rmtree(pair[0].root)
    with pytest.raises(FileNotFoundError):
        copy(*pair)
    assert (pair[1].root / "table").read_text() == "data"


def group_hard_links(root: Path) -> list[list[str]]:
    """Return the paths of all regular files, grouped by inode."""
    found: dict[int, list[str]] = {}
    for path in sorted(root.rglob("*")):
        if path.is_file() and not path.is_symlink():
            found.setdefault(path.stat().st_ino, []).append(str(path.relative_to(root)))
    return sorted(found.values())


def apply_random_change(root: Path, draw: random.Random) -> None:
    """Apply one random change to the tree, or none if the chosen change is impossible."""
    one, other = (root.joinpath(*draw.choices("abc", k=draw.choice((1, 1, 2, 2, 3)))) for _ in range(2))
    what = draw.choice(("write", "write", "write", "cut", "rename", "rename", "folder", "link", "twin", "remove"))
    with suppress(OSError):
        if what in ("write", "cut"):
            with os.fdopen(os.open(one, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW), "r+b") as opened:
                opened.seek(draw.randrange(6) * BLOCK_BYTES // 2)
                size = draw.choice((1, BLOCK_BYTES, 2 * BLOCK_BYTES, CHUNK_BYTES))
                opened.write(draw.choice((bytes(size), draw.randbytes(size)))) if what == "write" else opened.truncate()
        elif what == "rename":
            one.replace(other)
        elif what == "twin" and not one.is_symlink():
            os.link(one, other)
        else:
            tree_files.remove(one)
            if what != "remove":
                one.mkdir() if what == "folder" else one.symlink_to(other.name)


@pytest.mark.parametrize("seed", range(20))
def test_random_changes_are_copied_and_previous_replica_is_unchanged(
    seed: int, pair: tuple[TreeSender, TreeReceiver], monkeypatch: pytest.MonkeyPatch
) -> None:
    def cloned(opened: IO[bytes], folder: Path) -> IO[bytes]:
        return io.BytesIO(opened.read())

    monkeypatch.setattr(tree_files, "create_reflink", cloned)
    draw, (sender, receiver) = random.Random(seed), pair
    for number in range(12):
        earlier, before = receiver.root, content(receiver.root)
        if is_beside := draw.random() < 0.5:
            receiver = TreeReceiver(earlier.with_name(str(number)), receiver.number)
            link_tree(earlier, receiver.root)
        for _ in range(draw.randrange(15)):
            apply_random_change(sender.root, draw)
        receiver.start_pass()
        parts = list(sender.generate_chunks(receiver.number, is_snapshot=is_beside))
        receiver.write(b"".join(parts))
        assert receiver.is_whole and parts.count(b"") == is_beside
        assert content(receiver.root) == content(sender.root) and group_hard_links(receiver.root) == group_hard_links(
            sender.root
        )
        assert not is_beside or content(earlier) == before


def encode_entry(name: str, mode: int = stat.S_IFDIR | 0o700, **more: object) -> bytes:
    entry = {"name": name.encode().hex(), "mode": mode, "owner": [0, 0], "time": 0, "more": {}}
    return json.dumps(entry | more).encode() + b"\n"


@pytest.mark.parametrize("alias", ["a/", "a/.", "./a", ""])
def test_non_canonical_directory_path_cannot_replace_it_with_symlink(
    alias: str, pair: tuple[TreeSender, TreeReceiver], tmp_path: Path
) -> None:
    (tmp_path / "outside").mkdir()
    link = encode_entry(alias, stat.S_IFLNK, link=os.fsencode(tmp_path / "outside").hex())
    start = b'{"base":0,"number":1}\n' + encode_entry(".") + encode_entry("a")
    with pytest.raises(TreeCopyError, match="points outside"):
        pair[1].write(start + link + encode_entry("a/x" if alias else "x"))
    assert not os.listdir(tmp_path / "outside")


@pytest.mark.parametrize(
    "line",
    [
        b"\xff\n",
        b"[]\n",
        b"[" * 20_000 + b"\n",
        b"{}\n",
        b'{"name":"61"}\n',
        b'{"size":1}\n',
        b'{"at":0,"bytes":1}\nx',
        encode_entry("f", stat.S_IFREG),
        encode_entry("f", stat.S_IFREG, size=1 << 70),
        encode_entry("f", stat.S_IFREG, size=1) + b'{"at":0,"bytes":-20}\n',
        encode_entry("f", stat.S_IFREG, size=1) + b'{"at":0,"bytes":1000000000000}\n',
        encode_entry("a\0"),
        encode_entry("a", owner=[0]),
        encode_entry("a", more={"user.a": "!A"}),
        encode_entry("a", stat.S_IFLNK, link="zz"),
    ],
    ids=lambda line: repr(line[-30:]),
)
def test_malformed_entry_raises_copy_broken(line: bytes, pair: tuple[TreeSender, TreeReceiver]) -> None:
    with closing(pair[1]), pytest.raises(TreeCopyError, match="malformed"):
        pair[1].write(b'{"base":0,"number":1}\n' + encode_entry(".") + line)
