"""An in-memory directory for the kept output of removed tasks."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from typing import TypeVar

import trio
from attrs import define, field

from swarm.model.disk_usage import DiskUsage
from swarm.plan.volumes.disk_room import DiskState

T = TypeVar("T")


@define(eq=False)
class MemoryLogFiles:
    """An in-memory `ports.log_files.LogFiles`, on a disk of which other files take `other_bytes`."""

    content: dict[str, bytes] = field(factory=dict)
    capacity_bytes: int = 100 << 30
    other_bytes: int = 0

    async def run(self, function: Callable[[], T]) -> T:
        await trio.lowlevel.checkpoint()
        return function()

    def list_sizes(self) -> dict[str, int]:
        return {name: len(data) for name, data in self.content.items()}

    def read(self, name: str, offset: int, size: int) -> bytes:
        if name not in self.content:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        return self.content[name][offset : offset + size]

    def append(self, name: str, data: bytes) -> None:
        if len(data) > self.measure_disk().free.size_bytes:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self.content[name] = self.content.get(name, b"") + data

    def commit(self, name: str, final_name: str) -> None:
        self.content[final_name] = self.content.pop(name)

    def remove(self, name: str) -> None:
        self.content.pop(name, None)

    def measure_disk(self) -> DiskState:
        free_bytes = self.capacity_bytes - self.other_bytes - sum(map(len, self.content.values()))
        return DiskState(DiskUsage(self.capacity_bytes), DiskUsage(max(0, free_bytes)))
