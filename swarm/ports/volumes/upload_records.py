"""Decides whether restic may skip the files of a hard-linked replica that look unchanged.

Linking a file changes its ctime, so restic must ignore that time, or it would read every file. It then compares only the
size, the mtime and the inode number. A replication round gives each changed file a new inode, but file systems reuse inode
numbers, and an application may change a file and keep its size and mtime. An inode's generation number tells a reused
number from the original. So the node records the generations of the files that it has uploaded, and lets restic ignore the
ctime only relative to that upload, and only if no file could be mistaken for its predecessor.
"""

from __future__ import annotations

import fcntl
import os
import stat
import struct
from contextlib import closing
from pathlib import Path
from typing import TypeAlias

import msgpack
from xxhash import xxh3_128_digest as digest_of

from swarm.ports.storage import disk
from swarm.ports.volumes.tree_files import walk

InodeGenerations: TypeAlias = dict[bytes, bytes]
"""Maps a digest of a file's path, inode number, size and mtime to the generation number of its inode."""

_FS_IOC_GETVERSION = 0x80007601 | struct.calcsize("l") << 16
"""The request code that returns an inode's generation number, for which Python has no constant."""


def read_inode_generations(root: Path) -> InodeGenerations | None:
    """Return the generations of all files in a tree, or None if the file system does not report them."""
    generations: InodeGenerations = {}
    with closing(walk(root)) as tree:
        for entry in tree:
            info = entry.info
            if stat.S_ISREG(info.st_mode):
                key = b"%d %d %d %b" % (info.st_ino, info.st_size, info.st_mtime_ns, os.fsencode(entry.name))
                try:
                    with disk.open_descriptor(entry.fd_path, os.O_RDONLY) as descriptor:
                        generation = fcntl.ioctl(descriptor, _FS_IOC_GETVERSION, bytes(struct.calcsize("l")))
                except OSError:
                    return None
                if not any(generation):
                    return None  # for example, a FUSE file system
                generations[digest_of(key)] = generation
    return generations


def find_verified_parent(record: Path, generations: InodeGenerations) -> str:
    """Return the ID of the recorded restic snapshot, if restic may use it as the parent and ignore ctimes. Return an
    empty string if there is no record, or if a file has the recorded path, inode number, size and mtime but another
    inode generation.
    """
    try:
        snapshot, uploaded = msgpack.unpackb(record.read_bytes())
    except (FileNotFoundError, ValueError, TypeError):
        return ""
    is_safe = all(uploaded.get(key, generation) == generation for key, generation in generations.items())
    return str(snapshot) if is_safe else ""


def record_upload(record: Path, snapshot: str, generations: InodeGenerations) -> None:
    """Record that restic has saved the files with these generations as `snapshot`."""
    disk.replace_bytes(str(record), msgpack.packb((snapshot, generations)), is_durable=False)
