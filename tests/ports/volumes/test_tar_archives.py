"""Tests the packing and unpacking of volumes on real files, with complete, broken and hostile archives."""

from __future__ import annotations

import gzip
import io
import os
import socket
import stat
import subprocess
import tarfile
import tracemalloc
from itertools import accumulate
from types import SimpleNamespace

import pytest

from swarm.ports.storage.disk import open_descriptor
from swarm.ports.volumes import tar_export
from swarm.ports.volumes.storage import VolumeError
from swarm.ports.volumes.tar_export import generate_archive
from swarm.ports.volumes.tar_import import UnpackOptions, merge_directory, unpack_archive
from swarm.ports.volumes.tree_files import read_attributes, walk

CAPABILITY = bytes.fromhex("0100000200200000000000000000000000000000")
ACL = bytes.fromhex("0200000001000700ffffffff02000500e803000004000500ffffffff10000500ffffffff20000000ffffffff")
UNOWNED = UnpackOptions(keeps_owners=False)


def pack(root, parts=(), warnings=None, *, is_privileged=True):
    return list(
        generate_archive(root, parts, ".", ([] if warnings is None else warnings).append, is_privileged=is_privileged)
    )


def unpack(data, tmp_path, options=UNOWNED):
    """Unpack into a new directory below `tmp_path`, and return it with the warnings."""
    staging, source, warnings = tmp_path / f"staging-{len(os.listdir(tmp_path))}", io.BytesIO(data), []
    staging.mkdir()
    unpack_archive(lambda: source.read(50_000), staging, options, warnings.append)
    return staging, warnings


def member(name, kind=tarfile.REGTYPE, data=b"", **fields):
    """Return the bytes of one member."""
    info = tarfile.TarInfo(name)
    info.type, info.size, info.mode = kind, len(data), 0o755
    for field, value in fields.items():
        setattr(info, field, value)
    return info.tobuf(tarfile.PAX_FORMAT) + data + bytes(-len(data) % 512)


def archive(*members):
    return b"".join(members) + bytes(1024)


def describe(root):
    """Return everything about a tree that an archive must preserve."""
    found = {}
    for entry in walk(root):
        info, path = entry.info, root / entry.name
        content = os.readlink(path) if path.is_symlink() else path.read_bytes() if path.is_file() else None
        attributes = read_attributes(path, follow_symlinks=False)
        found[entry.name] = info.st_mode, info.st_uid, info.st_gid, info.st_mtime_ns, info.st_nlink, content, attributes
    return found


@pytest.fixture
def tree(tmp_path):
    root = tmp_path / "tree"
    (root / "dir" / ("long" * 50)).mkdir(parents=True)
    (root / "dir/big").write_bytes(os.urandom(150_001))
    (root / "empty").touch()
    (root / os.fsdecode(b"caf\xe9\n")).write_text("not UTF-8")
    (root / "link").symlink_to("/etc/passwd")
    os.link(root / "dir/big", root / "twin")
    os.mkfifo(root / "fifo")
    os.utime(root / "empty", ns=(0, -1_500_000_001))
    return root


@pytest.mark.needs("root")
def test_round_trip_keeps_all_metadata_and_tar_reads_the_same(tree, tmp_path):
    for path, mode in ((tree, 0o700), (tree / "dir", 0o2550), (tree / "twin", 0o4711)):
        os.chown(path, 999, 3_000_000)
        path.chmod(mode)
    os.chown(tree / "link", 5, 6, follow_symlinks=False)
    os.setxattr(tree / "twin", "security.capability", CAPABILITY)
    os.setxattr(tree / "dir", "system.posix_acl_default", ACL)
    os.setxattr(tree, "user.a=b%3D", b"\xff\0\n")
    os.setxattr(tree / "empty", "trusted.x", b"1")
    data = b"".join(pack(tree))
    for encoded in (data, gzip.compress(data)):
        staging, warnings = unpack(encoded, tmp_path, UnpackOptions(is_privileged=True))
        assert (describe(staging), warnings) == (describe(tree), [])
    (out := tmp_path / "out").mkdir()
    subprocess.run(["tar", "-xp", "--xattrs", "--xattrs-include=*", "-C", out], input=data, check=True)
    assert describe(out) == describe(tree)


@pytest.mark.needs("root")
def test_unprivileged_user_gets_only_what_a_container_could_create(tmp_path):
    names = ("user.a", "trusted.overlay.opaque", "security.ima", "com.apple.provenance")
    headers = {f"SCHILY.xattr.{name}": "y" for name in names}
    data = archive(member("sh", mode=0o4755, pax_headers=headers), member("disk", tarfile.BLKTYPE, devmajor=8))
    staging, warnings = unpack(data, tmp_path, UnpackOptions())
    assert os.listdir(staging) == ["sh"] and (staging / "sh").stat().st_mode & stat.S_ISUID
    assert list(read_attributes(staging / "sh", follow_symlinks=False)) == ["user.a"] and len(warnings) == 4

    os.setxattr(staging / "sh", "trusted.secret", b"1")
    os.mknod(staging / "null", stat.S_IFCHR, os.makedev(1, 3))
    with socket.socket(socket.AF_UNIX) as listener, open_descriptor(str(staging), os.O_RDONLY) as folder:
        listener.bind(f"/proc/self/fd/{folder}/socket")
    exported = b"".join(pack(staging, (), warnings := [], is_privileged=False))
    with tarfile.open(fileobj=io.BytesIO(exported)) as opened:
        assert opened.getnames() == [".", "./sh"] and b"trusted" not in exported and len(warnings) == 2


def test_copy_drops_setuid_bits_and_attributes(tmp_path):
    data = archive(member("a/b", mode=0o6755, pax_headers={"SCHILY.xattr.user.a": "1"}), member("f", tarfile.FIFOTYPE))
    staging, _ = unpack(data, tmp_path, UnpackOptions(is_exact=False, keeps_owners=False))
    assert (staging / "f").is_fifo() and not read_attributes(staging / "a/b", follow_symlinks=False)
    assert [stat.S_IMODE((staging / name).stat().st_mode) for name in ("a", "a/b")] == [0o755, 0o755]


def test_stream_that_stops_after_any_chunk_is_an_error_for_tar(tree, monkeypatch):
    monkeypatch.setattr(tar_export, "CHUNK_BYTES", 1024)
    (tree / "dir/big").write_bytes(b"x" * 1500)
    *prefixes, whole = accumulate(pack(tree))
    assert len(prefixes) > 8
    for data in (*prefixes, whole):
        assert (subprocess.run(["tar", "-t"], input=data, capture_output=True).returncode == 0) is (data is whole)


def test_archive_that_is_cut_anywhere_is_refused(tmp_path):
    data = archive(member("d", tarfile.DIRTYPE), member("d/" + "n" * 120, data=b"x" * 600), member("e"))
    compressed = gzip.compress(data)
    for cut in (*(data[:size] for size in range(0, len(data), 256)), compressed[:40], compressed[:-1]):
        with pytest.raises(VolumeError):
            unpack(cut, tmp_path)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (archive(member("../outside/file")), "outside the target"),
        (archive(member("/absolute")), "outside the target"),
        (archive(member("l", tarfile.SYMTYPE, linkname="../outside"), member("l/file")), "symbolic link"),
        (archive(member("h", tarfile.LNKTYPE, linkname="../outside/file")), "outside the target"),
        (archive(member("h", tarfile.LNKTYPE, linkname="missing")), "not a file in the archive"),
        (
            archive(
                member("l", tarfile.SYMTYPE, linkname="../outside"), member("h", tarfile.LNKTYPE, linkname="l/file")
            ),
            "symbolic link",
        ),
        (archive(member(".", tarfile.SYMTYPE, linkname="../outside")), "replace the target"),
        (archive(member("a", uid=1 << 40, pax_headers={"mtime": "inf"})), "damaged"),
        (archive(member("a", b"M")), "unsupported type"),
        (archive(member("a"), b"garbage!" * 64, member("b")), "damaged"),
        (archive(member("a"), bytes(512), member("b")), "after its end marker"),
        (archive(), "is empty"),
        (b"text\n" * 200, "not a tar archive"),
        (b"\x28\xb5\x2f\xfd" + bytes(600), "zstd"),
        (gzip.compress(archive(member("a")))[:-8] + bytes(8), "gzip stream is damaged"),
        (archive(member("x", tarfile.XHDTYPE, bytes(1 << 19)) * 9, member("a")), "headers of more than"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_bad_archive_is_refused_and_changes_nothing_outside(data, reason, tmp_path):
    (outside := tmp_path / "outside").mkdir()
    (outside / "file").write_text("mine")
    before = describe(outside)
    with pytest.raises(VolumeError, match=reason):
        unpack(data, tmp_path)
    assert describe(outside) == before


def test_later_member_replaces_a_link_instead_of_writing_through_it(tmp_path):
    (outside := tmp_path / "outside").mkdir(0o700)
    (outside / "file").write_text("mine")
    before = describe(outside)
    links = member("f", tarfile.SYMTYPE, linkname="../outside/file") + member(
        "d", tarfile.SYMTYPE, linkname="../outside"
    )
    hard_link = member("h", tarfile.LNKTYPE, linkname="f")
    staging, _ = unpack(archive(links, hard_link, member("f", data=b"new"), member("d", tarfile.DIRTYPE)), tmp_path)
    assert describe(outside) == before and (staging / "f").read_text() == "new" and (staging / "h").is_symlink()


def test_large_input_needs_little_memory_and_zeros_become_holes(tmp_path):
    padded = member("d", tarfile.DIRTYPE, pax_headers={"comment": "x" * 200_000})
    data = gzip.compress(archive(padded * 60, member("zeros", data=bytes(16 << 20))), 1)
    tracemalloc.start()
    try:
        staging, _ = unpack(data, tmp_path)
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()
    info = (staging / "zeros").stat()
    assert info.st_size == 16 << 20 and info.st_blocks < 100


def test_path_to_pack_never_passes_through_a_link(tree):
    (tree / "up").symlink_to("..")
    for parts in (("up", "tree"), ("..",), ("dir/big",)):
        with pytest.raises(VolumeError):
            pack(tree, parts)
    with tarfile.open(fileobj=io.BytesIO(b"".join(pack(tree, ("link",))))) as opened:
        assert [one.linkname for one in opened] == ["/etc/passwd"]


def test_merge_keeps_other_files_and_a_conflict_changes_nothing(tree, tmp_path):
    (tree / "dir").chmod(0o700)
    (tree / "up").symlink_to("..")
    before = describe(tree)
    for conflict in ("up/file", "empty/file", "dir"):
        with pytest.raises(VolumeError, match="would replace"):
            merge_directory(unpack(archive(member("a"), member(conflict), member("z")), tmp_path)[0], tree)
        assert describe(tree) == before
    merge_directory(unpack(archive(member("dir/new/file"), member("link", data=b"1")), tmp_path)[0], tree)
    assert (
        describe(tree).keys() - before.keys() == {"dir/new", "dir/new/file"} and before.keys() < describe(tree).keys()
    )
    assert not (tree / "link").is_symlink() and stat.S_IMODE((tree / "dir").stat().st_mode) == 0o700


def test_import_stops_before_the_disk_is_full(tmp_path, monkeypatch):
    size = 20 << 20

    def count_free_bytes():
        return size // 2 - sum(path.stat().st_size for path in tmp_path.rglob("*") if path.is_file())

    def statvfs(path):
        assert count_free_bytes() > size // 25, "the services' share of the disk was used"
        return SimpleNamespace(f_files=0, f_favail=0, f_frsize=1, f_blocks=size, f_bavail=count_free_bytes())

    monkeypatch.setattr(os, "statvfs", statvfs)
    with pytest.raises(OSError, match="No space left"):
        unpack(archive(member("large", data=b"x" * size)), tmp_path)
