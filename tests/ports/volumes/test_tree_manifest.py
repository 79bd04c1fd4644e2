"""A sender that has lost its state resynchronizes from the receiver's manifest."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import msgpack
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from swarm.ports.volumes import tree_copy, tree_files, tree_manifest
from swarm.ports.volumes.tree_copy import BLOCK_BYTES, BLOCK_DIGEST_BYTES, BYTES_READ_PER_CHUNK_MAX, TreeSender
from swarm.ports.volumes.tree_manifest import (
    BadManifest,
    ManifestFile,
    ManifestReader,
    generate_manifest,
    punch_holes,
    seed_sender_from_manifest,
)
from swarm.ports.volumes.tree_receiver import TreeReceiver
from tests.ports.volumes.test_tree_copy import content, copy

DIGEST = bytes(BLOCK_DIGEST_BYTES)


@pytest.fixture(autouse=True)
def trust_recent_stamps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", 0)


@pytest.fixture
def source(tmp_path: Path) -> Path:
    (tmp_path / "source").mkdir()
    return tmp_path / "source"


def parse(parts: Iterable[bytes]) -> dict[str, ManifestFile]:
    reader = ManifestReader()
    for part in parts:
        for at in range(0, len(part), 7_001):
            reader.feed(part[at : at + 7_001])
    return reader.finish()


def copy_fully(source: Path, name: str) -> Path:
    source.with_name(name).mkdir()
    copy(TreeSender(source), TreeReceiver(source.with_name(name)))
    return source.with_name(name)


def resync(source: Path, base: Path, before_pass: Callable[[], object] = lambda: None) -> tuple[Path, int]:
    """Make a replica from `base` with a new sender and receiver. Return it, and the bytes of blocks sent."""
    replica, sender = base.with_name("replica"), TreeSender(source)
    tree_files.link_tree(base, replica)
    receiver = TreeReceiver(
        replica, int(b"".join(seed_sender_from_manifest(sender, parse(generate_manifest(replica)))))
    )
    before_pass()
    copy(sender, receiver)
    punch_holes(replica)
    return replica, sender.sent


def inspect(root: Path) -> dict[str, object]:
    """Return the content and metadata of each name, with its attributes, hard links and allocated blocks."""
    found: dict[str, object] = {}
    first_names: dict[int, str] = {}
    for name, basics in sorted(content(root).items()):
        path, allocated = root / name, []
        if path.is_file() and not path.is_symlink():
            with path.open("rb") as opened, suppress(OSError):  # ENXIO: only a hole follows
                for at in range(0, path.stat().st_size, BLOCK_BYTES):
                    if os.lseek(opened.fileno(), at, os.SEEK_DATA) == at:
                        allocated.append(at)
        first = first_names.setdefault(path.lstat().st_ino, name)
        found[name] = basics, tree_files.read_attributes(path, follow_symlinks=False), first, allocated
    return found


NAMES = st.sampled_from(["a", "b", "d", "d/a", "d/b"])
BLOCKS = st.lists(st.sampled_from([0, 1, 2]), max_size=4).map(lambda it: b"".join(bytes([n]) * BLOCK_BYTES for n in it))
DATA = st.builds(bytes.__add__, BLOCKS, st.sampled_from([b"", b"\0", b"tail"]))
Change = tuple[str, str, bytes | str]
CHANGES = st.lists(
    st.tuples(st.sampled_from(["replace", "overwrite"]), NAMES, DATA)
    | st.tuples(st.sampled_from(["link", "symlink", "rename", "unshare", "mkdir", "remove", "chmod", "xattr"]), NAMES, NAMES),
    max_size=8,
)  # fmt: skip


def apply(root: Path, changes: list[Change]) -> None:
    """Apply the changes that are possible. All files get the same modification time, so that it cannot reveal a change."""
    for kind, name, argument in changes:
        path = root / name
        if (root / "d").is_symlink() and ("/" in name or (isinstance(argument, str) and "/" in argument)):
            continue
        with suppress(OSError):
            path.parent.mkdir(exist_ok=True)
            if kind == "unshare":
                kind, argument = "replace", path.read_bytes()
            if kind in ("replace", "link", "symlink", "mkdir", "remove") or path.is_symlink():
                tree_files.remove(path)
            if isinstance(argument, bytes):
                path.write_bytes(argument)
                os.utime(path, ns=(1, 1))
            elif kind == "link" and not (root / argument).is_symlink():
                os.link(root / argument, path)
            elif kind == "symlink":
                path.symlink_to(argument)
            elif kind == "rename":
                (root / argument).rename(path)
            elif kind == "mkdir":
                path.mkdir()
            elif kind == "chmod":
                path.chmod(0o750)
            elif kind == "xattr":
                os.setxattr(path, "user.note", argument.encode())


ONE, ZERO = b"\1" * BLOCK_BYTES, bytes(BLOCK_BYTES)


@settings(max_examples=150, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(CHANGES, CHANGES, CHANGES)
@example([("replace", "a", ONE)], [("overwrite", "a", b"\2" * BLOCK_BYTES)], [])  # same size and time
@example([("replace", "a", ONE * 3)], [("overwrite", "a", ONE + ZERO + ONE)], [])  # a new hole
@example([("replace", "a", ONE), ("link", "b", "a")], [("unshare", "b", "b")], [])
@example([("replace", "a", ONE), ("replace", "b", ONE)], [("link", "b", "a")], [])
@example([("replace", "a", ONE)], [("chmod", "a", "a")], [])
@example([("replace", "a", ONE)], [("xattr", "a", "a")], [])
@example([("replace", "a", ONE)], [("remove", "a", "a")], [("replace", "a", ZERO)])
@example([("replace", "a", ONE)], [], [("overwrite", "a", ZERO)])
def test_resync_equals_a_full_copy_and_leaves_the_base_unchanged(
    tmp_path_factory: pytest.TempPathFactory, initial: list[Change], before_seed: list[Change], after_seed: list[Change]
) -> None:
    source = tmp_path_factory.mktemp("resync") / "source"
    source.mkdir()
    apply(source, [("replace", "a", ONE + ZERO + ONE), ("replace", "d/a", ONE), *initial])
    base = copy_fully(source, "base")
    original = inspect(base)
    apply(source, before_seed)

    def write_later() -> None:
        time.sleep(0.011)  # a tick of the kernel's file clock, which YOUNG_NS covers outside of this test
        apply(source, after_seed)

    replica, _ = resync(source, base, write_later)
    assert inspect(replica) == inspect(copy_fully(source, "full"))
    assert inspect(base) == original


def test_only_changed_blocks_are_sent_and_identical_files_stay_linked(source: Path) -> None:
    for name in ("same", "changed", "chmod", os.fsdecode(b"\xff\n")):
        (source / name).write_bytes(os.urandom(100 * BLOCK_BYTES + 5))
    os.link(source / "same", source / "twin")
    base = copy_fully(source, "base")
    with (source / "changed").open("r+b") as opened:
        os.pwrite(opened.fileno(), b"changed", 70 * BLOCK_BYTES)
    (source / "chmod").chmod(0o400)
    replica, sent = resync(source, base)
    assert sent == BLOCK_BYTES
    assert {path.name for path in replica.iterdir() if not path.samefile(base / path.name)} == {"changed", "chmod"}


def test_corrupt_block_in_the_base_is_repaired(source: Path) -> None:
    (source / "table").write_bytes(os.urandom(100 * BLOCK_BYTES))
    base, info = copy_fully(source, "base"), (source / "table").stat()
    with (base / "table").open("r+b") as opened:
        os.pwrite(opened.fileno(), b"bit rot", 99 * BLOCK_BYTES)
    os.utime(base / "table", ns=(info.st_atime_ns, info.st_mtime_ns))
    replica, sent = resync(source, base)
    assert content(replica) == content(source) and sent == BLOCK_BYTES


def test_both_sides_send_keepalives_while_they_read(source: Path) -> None:
    with (source / "large").open("wb") as opened:
        opened.truncate(3 * BYTES_READ_PER_CHUNK_MAX)
    for number in range(200):
        (source / str(number)).mkdir()
    manifest = list(generate_manifest(source))
    assert len(manifest) > 6 and all(manifest)
    assert list(seed_sender_from_manifest(TreeSender(source), parse(manifest))).count(b" ") >= 6


def pack(*values: object) -> bytes:
    return b"".join(msgpack.packb(value) for value in values)


@pytest.mark.parametrize(
    "manifest",
    [
        pytest.param(b"", id="empty"),
        pytest.param(pack([b"a", 1, DIGEST], DIGEST), id="no end"),
        pytest.param(pack(True, [b"a", 1, DIGEST]), id="entry after the end"),
        pytest.param(pack(DIGEST, True), id="digests without a file"),
        pytest.param(pack([b"a", 1, DIGEST], b"short", True), id="partial digest"),
        pytest.param(pack(["a", 1, DIGEST], True), id="wrong type"),
        pytest.param(pack({"a": 1}, True), id="map"),
        pytest.param(b"\xc1", id="not msgpack"),
        pytest.param(b"\x91" * 5000, id="deep nesting"),
        pytest.param(pack([b"a", 1, DIGEST], bytes(2 << 20), True), id="large value"),
        pytest.param(pack([b"a", 1, DIGEST], *[DIGEST * 1000] * 300, True), id="too many digests"),
        pytest.param(pack(*([b"%d" % n, n, DIGEST] for n in range(11_000)), True), id="too many files"),
    ],
)
def test_bad_manifest_is_rejected(manifest: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tree_manifest, "MANIFEST_BYTES_MAX", 4 << 20)
    with pytest.raises(BadManifest):
        parse([manifest])


def test_names_outside_of_the_volume_have_no_effect(source: Path, tmp_path: Path) -> None:
    """Not even a correct guess of an outside file's inode and digests changes the sender's output."""
    (tmp_path / "secret").write_text("secret")
    (source / "link").symlink_to(tmp_path)
    (source / "direct").symlink_to(tmp_path / "secret")
    (source / "file").write_text("data")
    guess, inode = parse(generate_manifest(tmp_path))["secret"], (source / "file").stat().st_ino
    names = ["../secret", "link/secret", "direct", str(tmp_path / "secret"), "../missing", "", ".", "\0"]

    def send(listed: dict[str, ManifestFile]) -> bytes:
        sender = TreeSender(source)
        return b"".join(sender.generate_chunks(int(b"".join(seed_sender_from_manifest(sender, listed))))).partition(
            b"\n"
        )[2]

    for name in names:
        assert send({name: ManifestFile(inode, guess.metadata_digest, guess.digests)}) == send({})
