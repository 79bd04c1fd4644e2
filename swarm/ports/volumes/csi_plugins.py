"""The drivers of volumes that run on this machine, and the directories in which they mount.

A driver has a socket `csi/NAME.sock` in the node's state directory. What it mounts is in `volumes/NAME/HANDLE`, and these
directories are the node's whole memory of it: nothing is forgotten when the daemon ends. They are removed one by one, and only
while they are empty, never as a tree: a mount that was left would lose its data.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote, unquote

from attrs import frozen

from swarm.csi.errors import CallError
from swarm.ports.storage import disk
from swarm.ports.storage.paths import MOUNTS, SOCKETS

_SUFFIX = ".sock"
_MODE = 0o750
_NAME_BYTES_MAX = 255


@frozen
class Place:
    """Where a volume is mounted, or may be."""

    driver: str
    handle: str
    directory: str

    @property
    def stage(self) -> str:
        """Where the driver prepares it, once for this node."""
        return f"{self.directory}/stage"

    @property
    def data(self) -> str:
        """Where tasks find it."""
        return f"{self.directory}/data"


class VolumeDrivers(Protocol):
    """What a node uses of its machine for the volumes of drivers. The simulator has its own."""

    def names(self) -> Collection[str]:
        """The drivers that have a socket here."""
        ...

    async def ask(self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
        """The answer to a call of the Container Storage Interface. Raises `CallError`."""
        ...

    def place(self, driver: str, handle: str) -> Place:
        """Where the volume belongs."""
        ...

    def places(self) -> Collection[Place]:
        """Every volume that may be mounted."""
        ...

    def make(self, place: Place) -> None:
        """Create its directories, but the last: that is for the driver. Raises `CallError`."""
        ...

    def clear(self, place: Place) -> None:
        """Remove its directories. Raises `CallError` when there is still something in one."""
        ...

    def mounted(self) -> Collection[str]:
        """The directories below which this process sees a mount."""
        ...


class MachineDrivers:
    """`VolumeDrivers` of the real machine."""

    def __init__(self, state: Path) -> None:
        self._sockets = state / SOCKETS
        self._mounts = state.resolve() / MOUNTS  # as the table of mounts has it

    def names(self) -> Collection[str]:
        try:
            found = os.listdir(self._sockets)
        except OSError:
            return ()
        return sorted(name.removesuffix(_SUFFIX) for name in found if name.endswith(_SUFFIX) and name != _SUFFIX)

    async def ask(self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float) -> dict[str, Any]:
        from swarm.csi.methods import ask  # only nodes with a driver pay for it

        return await ask(str(self._sockets / f"{driver}{_SUFFIX}"), method, values, timeout_s)

    def place(self, driver: str, handle: str) -> Place:
        name = quote(handle, safe="")
        if not name.strip(".") or len(name) > _NAME_BYTES_MAX:
            raise CallError("INVALID_ARGUMENT", f"no directory can have the name of volume {handle!r}")
        return Place(driver, handle, str(self._mounts / driver / name))

    def places(self) -> Collection[Place]:
        found = self._mounts.glob("*/*")
        return [Place(path.parent.name, unquote(path.name), str(path)) for path in sorted(found)]

    def make(self, place: Place) -> None:
        try:
            disk.make_directory(place.stage, _MODE)
        except OSError as error:
            raise CallError("INTERNAL", f"{error.filename}: {error.strerror}") from None

    def clear(self, place: Place) -> None:
        try:
            for path in (place.stage, place.data, place.directory):
                if not disk.remove_empty_directory(path):
                    raise CallError("INTERNAL", f"{path} is not empty, so something may still be mounted there")
        except OSError as error:
            raise CallError("INTERNAL", f"{error.filename}: {error.strerror}") from None

    def mounted(self) -> Collection[str]:
        lines = disk.read_bytes("/proc/self/mountinfo").splitlines()
        return frozenset([os.fsdecode(_unescaped(line.split(b" ")[4])) for line in lines])


def _unescaped(path: bytes) -> bytes:
    """A path of the table of mounts, in which some characters are octal numbers (proc_pid_mountinfo(5))."""
    first, *others = path.split(b"\\")
    return first + b"".join(bytes([int(part[:3], 8)]) + part[3:] for part in others)
