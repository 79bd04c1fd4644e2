"""Decoders of file transfers: the passes of a volume copy, replica manifests, and the archives of `swarm cp`.

The receivers also have to leave everything outside of their directory unchanged.
"""

from __future__ import annotations

import io
import json
import os
import stat
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

import msgpack

from swarm.ports.storage import disk, tar_archives
from swarm.ports.volumes.tree_copy import BLOCK_DIGEST_BYTES, TreeCopyError
from swarm.ports.volumes.tree_manifest import BadManifest, ManifestReader
from swarm.ports.volumes.tree_receiver import TreeReceiver
from tests.fuzz.trial import Decoder

_CHECKSUM: Final = slice(148, 156)
_MAGIC: Final = slice(257, 262)


@contextmanager
def _guarded_target() -> Iterator[Path]:
    """Yield a directory with a file and with links to a sibling directory, and assert that the sibling does not change."""
    # In memory if possible, since the tree receiver flushes the whole file system.
    top = Path(tempfile.mkdtemp(prefix="swarm-fuzz-", dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None))
    target, outside = top / "target", top / "outside"

    def describe() -> object:
        infos = [path.lstat() for path in (top, outside, outside / "file")]
        return [(info.st_mode, info.st_uid, info.st_mtime_ns) for info in infos], (outside / "file").read_bytes()

    try:
        target.mkdir()
        outside.mkdir()
        (outside / "file").write_text("outside")
        (target / "old").write_text("old")
        (target / "out").symlink_to("../outside")
        for path in (top, outside):
            os.utime(path, (0, 0))
        before = describe()
        try:
            yield target
        finally:
            assert describe() == before, "something outside of the target has changed"
    finally:
        disk.remove_tree(str(top))


# --- volume copies ---------------------------------------------------------------------------------------------------
def _receive_pass(data: bytes) -> None:
    with _guarded_target() as target, closing(TreeReceiver(target, number=1)) as receiver:
        receiver.start_pass()
        receiver.write(data[: len(data) // 2])
        receiver.write(data[len(data) // 2 :])


def _encode_entry(name: str, kind: int, **fields: object) -> bytes:
    about = {"name": name.encode().hex(), "mode": kind | 0o755, "owner": [os.geteuid(), os.getegid()], "time": 5}
    return json.dumps(about | {"more": {"btrfs.compression": "bm8="}} | fields).encode() + b"\n"


_TREE: Final = b"".join(
    [
        _encode_entry(".", stat.S_IFDIR),
        _encode_entry("d", stat.S_IFDIR),
        _encode_entry("d/f", stat.S_IFREG, size=9),
        b'{"at":4,"bytes":5}\nhello{"size":9}\n',
        _encode_entry("out", stat.S_IFLNK, link=b"../outside".hex()),
        _encode_entry("twin", stat.S_IFREG, twin=b"d/f".hex()),
    ]
)
_PASSES: Final = tuple(
    b'{"base":%d,"number":2}\n%b%b{"end":true}\n' % (base, _TREE, rest)
    for base, rest in (
        (0, b""),
        (1, _encode_entry("old", stat.S_IFREG, size=3, same=True)),
        (1, _encode_entry("new", stat.S_IFREG, size=3, was=b"old".hex()) + b'{"size":3}\n'),
    )
)


def _read_manifest(data: bytes) -> None:
    reader = ManifestReader()
    reader.feed(data)
    reader.finish()


_MANIFEST: Final = b"".join(
    map(msgpack.packb, (None, (b"d/f", 7, bytes(BLOCK_DIGEST_BYTES)), bytes(2 * BLOCK_DIGEST_BYTES), True))
)


# --- swarm cp --------------------------------------------------------------------------------------------------------
def _unpack_archive(data: bytes) -> None:
    with _guarded_target() as target, tar_archives.open_archive_stream(io.BytesIO(_fix_checksums(data))) as archive:
        tar_archives.extract_archive(archive, str(target), ".", lambda path: None)


def _fix_checksums(data: bytes) -> bytes:
    """Correct the checksums of all headers. Otherwise nearly every mutation would just end the archive."""
    blocks = [bytearray(data[at : at + tarfile.BLOCKSIZE]) for at in range(0, len(data), tarfile.BLOCKSIZE)]
    for block in blocks:
        if block[_MAGIC] == b"ustar":
            block[_CHECKSUM] = b" " * 8
            block[_CHECKSUM] = b"%06o\0 " % sum(block)
    return b"".join(blocks)


def _make_archive(format: int) -> bytes:
    members = (
        (tarfile.DIRTYPE, "top", ""),
        (tarfile.REGTYPE, "top/old", ""),
        # `out` is a link in the target, which a directory may not replace. One mutation turns `our` into it.
        (tarfile.DIRTYPE, "top/our", ""),
        (tarfile.REGTYPE, "top/our/file", ""),
        (tarfile.SYMTYPE, "top/" + "l" * 120, "../outside"),
        (tarfile.LNKTYPE, "top/d/twin", "top/old"),
        (tarfile.FIFOTYPE, "top/fifo", ""),
    )
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w", format=format) as archive:
        for kind, name, destination in members:
            info = tarfile.TarInfo(name)
            info.type, info.linkname, info.mode = kind, destination, 0o755
            if kind == tarfile.REGTYPE:
                info.size, info.pax_headers = 5, {"mtime": "1.5", "size": "5", "uid": "0"}
            archive.addfile(info, io.BytesIO(b"hello"))
        size_bytes = archive.offset + tarfile.BLOCKSIZE  # without the padding, which would absorb the mutations
    return data.getvalue()[:size_bytes]


DECODERS: Final = (
    Decoder("tree-pass", _receive_pass, (TreeCopyError, OSError), _PASSES),
    Decoder("tree-manifest", _read_manifest, (BadManifest,), (_MANIFEST,)),
    Decoder(
        "cp-archive",
        _unpack_archive,
        (tarfile.TarError, OSError),
        (_make_archive(tarfile.PAX_FORMAT), _make_archive(tarfile.GNU_FORMAT)),
    ),
)
