"""Directories that are copied while they change, and once more when they are at rest."""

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
from swarm.ports.volumes.tree_copy import BLOCK_BYTES, PART_BYTES, CopyBroken, Sender
from swarm.ports.volumes.tree_files import link_tree
from swarm.ports.volumes.tree_receiver import Receiver


def content(root: Path) -> dict[str, tuple[object, ...]]:
    """Everything that a copy has to keep."""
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


def copy(sender: Sender, receiver: Receiver) -> None:
    receiver.begin()
    for part in sender.parts(receiver.number):
        for at in range(0, len(part), 7_001):
            receiver.write(part[at : at + 7_001])
    assert receiver.is_whole


@pytest.fixture
def pair(tmp_path: Path) -> tuple[Sender, Receiver]:
    for name in ("here", "there"):
        (tmp_path / name).mkdir()
    return Sender(tmp_path / "here"), Receiver(tmp_path / "there")


def test_a_directory_with_everything_in_it(pair: tuple[Sender, Receiver]) -> None:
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


def test_only_what_changed_travels_again(pair: tuple[Sender, Receiver]) -> None:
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


def test_a_write_through_a_memory_map_is_noticed(pair: tuple[Sender, Receiver]) -> None:
    path = pair[0].root / "map"
    path.write_bytes(bytes(4 * BLOCK_BYTES))
    with path.open("r+b") as opened, mmap.mmap(opened.fileno(), 0) as mapped:
        mapped[0] = 1
        copy(*pair)
        mapped[1] = 2  # on a page that was written before, which alone sets no new time
        copy(*pair)
        assert (pair[1].root / "map").read_bytes()[:2] == b"\1\2"


def test_a_pass_flushes_only_changed_files_of_the_source(pair: tuple[Sender, Receiver], monkeypatch) -> None:
    """With 100,000 files, each pass took over a minute."""
    monkeypatch.setattr(tree_copy, "YOUNG_NS", -(10**9))
    for name in ("changed", "unchanged"):
        (pair[0].root / name).write_text("first")
    copy(*pair)
    (pair[0].root / "changed").write_text("second")
    flushed = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: flushed.append(os.fstat(descriptor).st_ino))
    list(pair[0].parts(pair[1].number))
    assert flushed == [(pair[0].root / "changed").stat().st_ino]


def test_a_broken_pass_is_begun_again_from_nothing(pair: tuple[Sender, Receiver]) -> None:
    sender, receiver = pair
    (sender.root / "file").write_bytes(os.urandom(100 * BLOCK_BYTES))
    copy(*pair)
    (sender.root / "file").write_bytes(os.urandom(100 * BLOCK_BYTES))
    receiver.begin()
    receiver.write(next(sender.parts(receiver.number)))
    assert not receiver.is_whole and receiver.number == 0
    copy(*pair)
    assert content(receiver.root) == content(sender.root)
    with pytest.raises(CopyBroken, match="changes of another copy"):
        other = Receiver(receiver.root, number=7)
        other.begin()
        other.write(b'{"base":3,"number":4}\n')


def test_a_file_with_a_new_name_does_not_travel_again(pair: tuple[Sender, Receiver]) -> None:
    """As a database's old logs, which get the names of the next ones."""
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
def test_no_file_is_taken_from_outside_of_the_copy(was: str, pair: tuple[Sender, Receiver], tmp_path: Path) -> None:
    receiver = pair[1]
    (tmp_path / "secret").write_text("secret")
    (receiver.root / "link").symlink_to(tmp_path)
    receiver.number = 1
    receiver.begin()
    about = '"owner":[0,0],"time":0,"more":{}'
    receiver.write(b'{"base":1,"number":2}\n' + f'{{"name":"2e","mode":{stat.S_IFDIR | 0o700},{about}}}\n'.encode())
    for former in (was, str(tmp_path / "secret")):
        with pytest.raises(CopyBroken):
            named = f'"name":"{b"mine".hex()}","was":"{former.encode().hex()}","mode":{stat.S_IFREG | 0o600},"size":6'
            receiver.write(f"{{{named},{about}}}\n".encode())
    assert (tmp_path / "secret").read_text() == "secret"


@pytest.mark.parametrize("name", ["../out", "link/out", "/etc/out", "a/../../out", ".."])
def test_no_name_leads_out_of_the_copy(name: str, pair: tuple[Sender, Receiver], tmp_path: Path) -> None:
    receiver = pair[1]
    (tmp_path / "target").mkdir()
    receiver.begin()
    about = f'"mode":{stat.S_IFDIR | 0o700},"owner":[0,0],"time":0,"more":{{}}'
    receiver.write(b'{"base":0,"number":1}\n' + f'{{"name":"2e",{about}}}\n'.encode())
    link = b"link".hex()
    receiver.write(f'{{"name":"{link}","link":"{os.fsencode(tmp_path / "target").hex()}",{about}}}\n'.encode())
    with pytest.raises(CopyBroken, match="leads out"):
        receiver.write(f'{{"name":"{name.encode().hex()}",{about}}}\n'.encode())
    assert not list((tmp_path / "target").iterdir())


NAMES = st.sampled_from(["a", "b", "d/a", "d/b", "d/e/a"])
CHANGES = st.lists(st.tuples(NAMES, st.one_of(st.none(), st.binary(max_size=70)), st.integers(0, 40)), max_size=6)


@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(CHANGES, min_size=1, max_size=4), st.integers(0, 2))
def test_whatever_changes_between_passes_the_last_one_is_equal(
    tmp_path_factory: pytest.TempPathFactory, rounds: list[list[tuple[str, bytes | None, int]]], lost: int
) -> None:
    root = tmp_path_factory.mktemp("copies")
    (root / "here").mkdir()
    (root / "there").mkdir()
    sender, receiver = Sender(root / "here"), Receiver(root / "there")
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
            receiver.begin()  # a pass whose end never comes
            list(sender.parts(receiver.number))
        copy(sender, receiver)
        assert content(receiver.root) == content(sender.root)


def test_digests_are_of_whole_blocks() -> None:
    assert len(tree_copy._ZEROS) == tree_copy.DIGEST_BYTES


def test_a_block_that_became_zeros_arrives_after_a_pass_that_never_left(pair: tuple[Sender, Receiver]) -> None:
    sender, receiver = pair
    (sender.root / "log").write_bytes(os.urandom(3 * BLOCK_BYTES))
    copy(*pair)
    (sender.root / "log").write_bytes(bytes(3 * BLOCK_BYTES))
    (sender.root / "large").write_bytes(os.urandom(100 * BLOCK_BYTES))  # more than one part
    broken = sender.parts(receiver.number)
    next(broken)
    broken.close()
    copy(*pair)
    assert content(receiver.root) == content(sender.root)


def test_files_of_one_size_and_time_whose_directories_change_places(
    pair: tuple[Sender, Receiver], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Files that are written within one tick of the kernel's clock have the same times, and keep them when a directory moves."""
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
def test_a_file_leaves_a_directory_that_becomes_something_else(becomes: str, pair: tuple[Sender, Receiver]) -> None:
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


def test_a_file_that_grows_while_its_end_is_read(pair: tuple[Sender, Receiver]) -> None:
    """What is read after a short block would not begin at a block's border, and its digests would be those of other places."""
    sender, receiver = pair
    path, size = sender.root / "log", PART_BYTES - 1
    path.write_bytes(os.urandom(size))
    receiver.begin()
    for number, part in enumerate(sender.parts(0)):
        receiver.write(part)
        if not number:
            with path.open("ab") as opened:
                opened.write(bytes(BLOCK_BYTES) + b"x" * BLOCK_BYTES)
    with path.open("r+b") as opened:
        opened.seek(PART_BYTES)
        opened.write(bytes(BLOCK_BYTES))
    copy(*pair)
    assert content(receiver.root) == content(sender.root)


@pytest.mark.parametrize("what", ["file", "folder"])
@pytest.mark.parametrize("becomes", ["file", "folder", "link"])
def test_what_becomes_something_else_while_it_is_looked_at(
    what: str, becomes: str, pair: tuple[Sender, Receiver], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pass goes on, since the next one would begin from nothing, and takes nothing from outside."""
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
def test_a_sender_that_finds_no_changes_is_not_silent(
    files: int, pair: tuple[Sender, Receiver], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Between two parts, a pause is ended that takes too long, and a receiver gives up a source that says nothing."""
    sender, receiver = pair
    monkeypatch.setattr(tree_copy, "QUIET_BYTES", PART_BYTES)
    monkeypatch.setattr(tree_copy, "YOUNG_NS", 1 << 62)
    for number in range(files):
        (sender.root / str(number)).write_bytes(os.urandom(8 * PART_BYTES // files))
    copy(*pair)
    parts = list(sender.parts(receiver.number))
    assert len(parts) >= 8 and all(parts) and not sender.sent
    receiver.begin()
    receiver.write(b"".join(parts))
    assert receiver.is_whole and content(receiver.root) == content(sender.root)


def test_nor_one_that_finds_many_names(pair: tuple[Sender, Receiver], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree_copy, "PART_BYTES", 1)
    for number in range(8):
        (pair[0].root / str(number)).mkdir()
    assert len(list(pair[0].parts(0))) >= 8


def test_holes_stay_in_a_file_that_an_earlier_copy_has_too(pair: tuple[Sender, Receiver], tmp_path: Path) -> None:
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


def test_a_page_of_a_database_travels_alone(pair: tuple[Sender, Receiver]) -> None:
    sender, page = pair[0], 8192
    (sender.root / "table").write_bytes(os.urandom(100 * page))
    copy(*pair)
    with (sender.root / "table").open("r+b") as opened:
        for number in (0, 31, 32, 33, 99):
            opened.seek(number * page)
            opened.write(os.urandom(page))
    copy(*pair)
    assert content(pair[1].root) == content(sender.root) and sender.sent == 5 * page


def test_a_volume_whose_directory_is_a_link_to_another_disk(pair: tuple[Sender, Receiver], tmp_path: Path) -> None:
    (pair[0].root / "table").write_text("data")
    for name in ("here", "there"):
        (tmp_path / f"to {name}").symlink_to(name)
    copy(Sender(tmp_path / "to here"), Receiver(tmp_path / "to there"))
    assert content(pair[1].root) == content(pair[0].root) and (tmp_path / "to there").is_symlink()


def test_a_directory_that_is_gone_is_not_an_empty_one(pair: tuple[Sender, Receiver]) -> None:
    (pair[0].root / "table").write_text("data")
    copy(*pair)
    shutil.rmtree(pair[0].root)
    with pytest.raises(FileNotFoundError):
        copy(*pair)
    assert (pair[1].root / "table").read_text() == "data"


def twins(root: Path) -> list[list[str]]:
    """The names of each file."""
    found: dict[int, list[str]] = {}
    for path in sorted(root.rglob("*")):
        if path.is_file() and not path.is_symlink():
            found.setdefault(path.stat().st_ino, []).append(str(path.relative_to(root)))
    return sorted(found.values())


def shake(root: Path, draw: random.Random) -> None:
    """One change of any kind, if it is possible."""
    one, other = (root.joinpath(*draw.choices("abc", k=draw.choice((1, 1, 2, 2, 3)))) for _ in range(2))
    what = draw.choice(("write", "write", "write", "cut", "rename", "rename", "folder", "link", "twin", "remove"))
    with suppress(OSError):
        if what in ("write", "cut"):
            with os.fdopen(os.open(one, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW), "r+b") as opened:
                opened.seek(draw.randrange(6) * BLOCK_BYTES // 2)
                size = draw.choice((1, BLOCK_BYTES, 2 * BLOCK_BYTES, PART_BYTES))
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
def test_whatever_becomes_of_names_each_copy_is_equal_and_the_one_before_stays(
    seed: int, pair: tuple[Sender, Receiver], monkeypatch: pytest.MonkeyPatch
) -> None:
    def cloned(opened: IO[bytes], folder: Path) -> IO[bytes]:
        return io.BytesIO(opened.read())

    monkeypatch.setattr(tree_files, "clone", cloned)
    draw, (sender, receiver) = random.Random(seed), pair
    for number in range(12):
        earlier, before = receiver.root, content(receiver.root)
        if is_beside := draw.random() < 0.5:
            receiver = Receiver(earlier.with_name(str(number)), receiver.number)
            link_tree(earlier, receiver.root)
        for _ in range(draw.randrange(15)):
            shake(sender.root, draw)
        receiver.begin()
        parts = list(sender.parts(receiver.number, is_moment=is_beside))
        receiver.write(b"".join(parts))
        assert receiver.is_whole and parts.count(b"") == is_beside
        assert content(receiver.root) == content(sender.root) and twins(receiver.root) == twins(sender.root)
        assert not is_beside or content(earlier) == before


def encode_entry(name: str, mode: int = stat.S_IFDIR | 0o700, **more: object) -> bytes:
    entry = {"name": name.encode().hex(), "mode": mode, "owner": [0, 0], "time": 0, "more": {}}
    return json.dumps(entry | more).encode() + b"\n"


@pytest.mark.parametrize("alias", ["a/", "a/.", "./a", ""])
def test_second_spelling_of_a_directory_cannot_replace_it_with_a_link(
    alias: str, pair: tuple[Sender, Receiver], tmp_path: Path
) -> None:
    (tmp_path / "outside").mkdir()
    link = encode_entry(alias, stat.S_IFLNK, link=os.fsencode(tmp_path / "outside").hex())
    start = b'{"base":0,"number":1}\n' + encode_entry(".") + encode_entry("a")
    with pytest.raises(CopyBroken, match="leads out"):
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
def test_malformed_entry_breaks_the_copy(line: bytes, pair: tuple[Sender, Receiver]) -> None:
    with closing(pair[1]), pytest.raises(CopyBroken, match="malformed"):
        pair[1].write(b'{"base":0,"number":1}\n' + encode_entry(".") + line)
