"""Real ext4, XFS and btrfs file systems on loop devices, with simulated power loss.

    def test_marker_survives(loop_disk: LoopDisk) -> None:  # runs once for each file system
        write_marker(loop_disk.path)
        loop_disk.lose_power()
        assert read_marker(loop_disk.path)

Tests under `tests/ports` have the fixtures; others import them from here.

A power loss is the shutdown ioctl without a log flush, as in xfstests, followed by a remount. It discards everything that the
file system has not yet written to its device. It does not model a disk that loses the contents of its own write cache.

Many kernels lack that ioctl for btrfs. There, the image is copied before the unmount flushes it, and the copy is mounted.
The copy is consistent, because btrfs overwrites nothing that its last commit refers to.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from attrs import frozen

FILE_SYSTEMS = ("ext4", "xfs", "btrfs")
IMAGE_BYTES = 320 << 20
"""mkfs.xfs refuses less than 300 MB. The image is sparse."""
RELEASE_S_MAX = 30.0
"""How long to wait for the kernel to release an unmounted image."""

_FS_IOC_SHUTDOWN = 0x8004587D
_SHUTDOWN_NOLOGFLUSH = 2
_MOUNT_OPTIONS = {"ext4": "loop,commit=300", "xfs": "loop", "btrfs": "loop,commit=300"}
"""A periodic commit in the middle of a test would hide a missing sync. XFS has no such mount option."""


@frozen
class LoopDisk:
    """A mounted file system that belongs to one test."""

    file_system: str
    image: Path
    path: Path
    """The mount point."""

    def flush(self) -> None:
        """Write everything to the device, as the kernel would have done after a few minutes."""
        _run("sync", "--file-system", self.path)

    def lose_power(self) -> None:
        """Discard all unflushed writes and mount the file system again. No file on it may be open."""
        written = self.image
        if not self._shut_down():
            written = self.image.with_name("written")
            _run("cp", "--sparse=always", self.image, written)
        self.unmount()
        # Mounting before the old superblock is gone would attach to it again, still shut down.
        deadline = time.monotonic() + RELEASE_S_MAX
        while _run("losetup", "--associated", self.image):
            if time.monotonic() > deadline:
                raise OSError(f"{self.path} is still in use; is a file on it open?")
            time.sleep(0.01)
        written.replace(self.image)
        self.mount()

    def _shut_down(self) -> bool:
        """Stop all writes to the device. Return False if this is btrfs, and the kernel cannot do that."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _FS_IOC_SHUTDOWN, struct.pack("I", _SHUTDOWN_NOLOGFLUSH))
        except OSError as error:
            if error.errno == errno.ENOTTY and self.file_system == "btrfs":
                return False
            raise
        finally:
            os.close(descriptor)
        return True

    def mount(self) -> None:
        """Create the mount point and mount the image."""
        self.path.mkdir()
        _run("mount", "-t", self.file_system, "-o", _MOUNT_OPTIONS[self.file_system], self.image, self.path)

    def unmount(self) -> None:
        """Detach the file system everywhere. The kernel releases the loop device when the last open file is closed."""
        _run("umount", "--lazy", self.path)
        # A mount namespace that another test has created meanwhile has a copy of the mount. Removing the mount point detaches it.
        self.path.rmdir()


@contextmanager
def mount_new_disk(file_system: str, directory: Path) -> Iterator[LoopDisk]:
    """Create an empty file system in `directory` and keep it mounted during the block."""
    disk = LoopDisk(file_system, directory / "image", directory / "mount")
    directory.mkdir(parents=True, exist_ok=True)
    with disk.image.open("xb") as image:
        image.truncate(IMAGE_BYTES)
    try:
        _run(f"mkfs.{file_system}", "-q", disk.image)
        disk.mount()
        yield disk
    finally:
        # Not `is_mount`: it cannot stat a file system that has shut down.
        if f" {disk.path.parent.resolve() / disk.path.name} " in Path("/proc/self/mounts").read_text():
            disk.unmount()
        disk.image.unlink()


FILE_SYSTEM_PARAMS = [pytest.param(name, marks=pytest.mark.needs(name)) for name in FILE_SYSTEMS]


@pytest.fixture(params=FILE_SYSTEM_PARAMS)
def loop_disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[LoopDisk]:
    """Run the test once on each file system."""
    with mount_new_disk(request.param, tmp_path / "loop-disk") as disk:
        yield disk


@pytest.fixture(params=FILE_SYSTEM_PARAMS)
def other_loop_disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[LoopDisk]:
    """Provide a second disk. A test that takes both runs on all nine pairs of file systems."""
    with mount_new_disk(request.param, tmp_path / "other-loop-disk") as disk:
        yield disk


def _run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise OSError(f"{' '.join(map(str, command))} failed: {result.stderr.strip()}")
    return result.stdout
