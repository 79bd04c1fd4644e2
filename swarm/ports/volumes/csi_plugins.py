"""Provides access to the CSI plugins on this host, and manages the directories in which they mount volumes.

A plugin has a socket `csi/NAME.sock` in the node's state directory, and mounts volumes under `volumes/NAME/HANDLE`.
If its controller is a separate process on the same host, that process has the socket `csi/NAME.controller.sock`.

The mount directories are the node's only record of its mounts, so nothing is lost when the daemon exits. They are
removed one by one and only while empty, never recursively, because that would destroy the data of a leftover mount.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote, unquote

from swarm.classes import frozen
from swarm.csi.errors import CsiCallError
from swarm.ports import threads
from swarm.ports.storage import disk
from swarm.ports.storage.paths import MOUNTS, SOCKETS
from swarm.ports.volumes.csi_directories import bind_subpath, is_broken_mount, remove_mount_point

_SOCKET_SUFFIX = ".sock"
_CONTROLLER_SOCKET_SUFFIX = ".controller.sock"
_DIRECTORY_MODE = 0o750
_NAME_BYTES_MAX = 255


@frozen
class CsiMountPaths:
    """The directories at which a CSI volume is, or may be, mounted on this node."""

    driver: str
    handle: str
    directory: str

    @property
    def stage(self) -> str:
        """The staging path, at which the plugin stages the volume once per node."""
        return f"{self.directory}/stage"

    @property
    def data(self) -> str:
        """The target path, at which the volume is published for tasks."""
        return f"{self.directory}/data"

    @property
    def subpaths(self) -> str:
        """The directory that holds a mount point for each of the volume's subpaths that a task has used."""
        return f"{self.directory}/subpaths"


class CsiPlugins(Protocol):
    """A node's interface to its host's CSI plugins and mount directories. The simulator has its own implementation."""

    def list_plugins(self) -> Collection[str]:
        """Return the names of the CSI plugins that have a socket on this host."""
        ...

    async def call_plugin(
        self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float
    ) -> dict[str, Any]:
        """Make a CSI call and return the reply. Raises `CsiCallError`."""
        ...

    def get_mount_paths(self, driver: str, handle: str) -> CsiMountPaths:
        """Return the mount directories for a volume."""
        ...

    def list_mount_paths(self) -> Collection[CsiMountPaths]:
        """Return the mount directories of every volume that may be mounted."""
        ...

    def create_directories(self, paths: CsiMountPaths) -> None:
        """Create a volume's mount directories, except for the target path, which the plugin creates. Raises `CsiCallError`."""
        ...

    def remove_directories(self, paths: CsiMountPaths) -> None:
        """Remove a volume's mount directories. Raises `CsiCallError` if one of them is not empty."""
        ...

    def list_mount_points(self) -> Collection[str]:
        """Return the mount points that are visible to this process."""
        ...

    async def is_mount_broken(self, paths: CsiMountPaths) -> bool:
        """Return whether a published volume has stopped working, and has to be mounted again."""
        ...

    async def mount_subpath(self, paths: CsiMountPaths, subpath: str, may_create: bool) -> str:
        """Mount a subpath of a published volume where no task can replace it, and return the mount point. Raises `OSError`."""
        ...

    async def unmount_subpaths(self, paths: CsiMountPaths) -> None:
        """Unmount all subpaths of a volume. Raises `CsiCallError`."""
        ...


class HostCsiPlugins:
    """The `CsiPlugins` implementation for the real host."""

    def __init__(self, state_dir: Path) -> None:
        self._sockets = state_dir / SOCKETS
        self._mounts = state_dir.resolve() / MOUNTS  # resolved, to match the paths in the mount table

    def list_plugins(self) -> Collection[str]:
        try:
            names = os.listdir(self._sockets)
        except OSError:
            return ()
        return sorted(
            {
                name.removesuffix(
                    _CONTROLLER_SOCKET_SUFFIX if name.endswith(_CONTROLLER_SOCKET_SUFFIX) else _SOCKET_SUFFIX
                )
                for name in names
                if name.endswith(_SOCKET_SUFFIX)
            }
            - {""}
        )

    async def call_plugin(
        self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float
    ) -> dict[str, Any]:
        from swarm.csi.methods import call_csi_method  # imported lazily, so that only nodes with a plugin load it

        return await call_csi_method(str(self._choose_socket(driver, method)), method, values, timeout_s)

    def _choose_socket(self, driver: str, method: str) -> Path:
        main, controller = (
            self._sockets / f"{driver}{suffix}" for suffix in (_SOCKET_SUFFIX, _CONTROLLER_SOCKET_SUFFIX)
        )
        # The controller also gets the query for the plugin's capabilities, because some node plugins omit the
        # Controller service from their reply.
        is_for_node = method.startswith("Node/") and os.path.lexists(main)
        return controller if os.path.lexists(controller) and not is_for_node else main

    def get_mount_paths(self, driver: str, handle: str) -> CsiMountPaths:
        name = quote(handle, safe="")
        if not name.strip(".") or len(name) > _NAME_BYTES_MAX:
            raise CsiCallError("INVALID_ARGUMENT", f"the volume id {handle!r} is not a valid directory name")
        return CsiMountPaths(driver, handle, str(self._mounts / driver / name))

    def list_mount_paths(self) -> Collection[CsiMountPaths]:
        paths = self._mounts.glob("*/*")
        return [CsiMountPaths(path.parent.name, unquote(path.name), str(path)) for path in sorted(paths)]

    def create_directories(self, paths: CsiMountPaths) -> None:
        try:
            disk.make_directory(paths.stage, _DIRECTORY_MODE)
        except OSError as error:
            raise CsiCallError("INTERNAL", f"{error.filename}: {error.strerror}") from None

    def remove_directories(self, paths: CsiMountPaths) -> None:
        try:
            for path in (paths.stage, paths.data, paths.subpaths, paths.directory):
                if not disk.remove_empty_directory(path):
                    raise CsiCallError("INTERNAL", f"{path} is not empty, so something may still be mounted there")
        except OSError as error:
            raise CsiCallError("INTERNAL", f"{error.filename}: {error.strerror}") from None

    def list_mount_points(self) -> Collection[str]:
        return read_mount_points()

    async def is_mount_broken(self, paths: CsiMountPaths) -> bool:
        return await threads.run_sync(is_broken_mount, paths.data, abandon_on_cancel=True)

    async def mount_subpath(self, paths: CsiMountPaths, subpath: str, may_create: bool) -> str:
        return await threads.run_sync(
            bind_subpath, paths.data, subpath, paths.subpaths, may_create, abandon_on_cancel=True
        )

    async def unmount_subpaths(self, paths: CsiMountPaths) -> None:
        try:
            for name in disk.list_directory(paths.subpaths):
                await threads.run_sync(remove_mount_point, f"{paths.subpaths}/{name}", abandon_on_cancel=True)
        except OSError as error:
            raise CsiCallError("INTERNAL", f"{error.filename}: {error.strerror}") from None


def read_mount_points() -> frozenset[str]:
    """Return the mount points that this process sees."""
    lines = disk.read_bytes("/proc/self/mountinfo").splitlines()
    return frozenset([os.fsdecode(_unescape_mount_path(line.split(b" ")[4])) for line in lines])


def _unescape_mount_path(path: bytes) -> bytes:
    """Decode the octal escapes in a path from the mount table (proc_pid_mountinfo(5))."""
    first, *others = path.split(b"\\")
    return first + b"".join(bytes([int(part[:3], 8)]) + part[3:] for part in others)
