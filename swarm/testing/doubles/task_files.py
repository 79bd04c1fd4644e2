"""Holds tasks' secrets and configs in a simulated host's memory. They survive daemon restarts, but not a power loss."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping

import trio
from attrs import define, field

from swarm.model.ids import TaskId
from swarm.model.shipped_files import EntryKind
from swarm.ports.storage.task_files import Archives, TaskFilesFailed, unpack_trees

TASK_FILES_ROOT = "/simulated/files"


@define
class MemoryTaskFiles:
    """An in-memory `ports.storage.task_files.TaskFiles`. While `refusing` is set, placing and removing files fail with
    that message.
    """

    content: dict[str, dict[str, bytes]] = field(factory=dict, repr=False)
    """The files in each task's directory, by relative path."""
    refusing: str = ""
    on_place: Callable[[TaskId, Mapping[str, bytes]], None] = lambda task_id, files: None
    """A callback that receives each task's files when they are placed."""

    def directory(self, task_id: TaskId, *, has_executables: bool = False) -> str:
        return f"{TASK_FILES_ROOT}/{task_id}"

    async def are_placed(self, directory: str) -> bool:
        await trio.lowlevel.checkpoint()
        return directory in self.content

    async def place(
        self,
        directory: str,
        files: Mapping[str, bytes],
        archives: Archives | None = None,
        declared_bytes: Mapping[bytes, int] | None = None,
    ) -> None:
        await self._check_writable()
        placed = self.content[directory] = {**files, **list_unpacked_files(archives or {}, declared_bytes)}
        self.on_place(_parse_task_id(directory), placed)

    async def remove(self, task_id: TaskId) -> None:
        await self._check_writable()
        self.content.pop(self.directory(task_id), None)

    async def known_tasks(self) -> frozenset[TaskId]:
        await trio.lowlevel.checkpoint()
        return frozenset(self.get_files_by_task())

    def get_files_by_task(self) -> dict[TaskId, dict[str, bytes]]:
        """Return the current files of each task."""
        return {_parse_task_id(directory): files for directory, files in self.content.items()}

    async def _check_writable(self) -> None:
        await trio.lowlevel.checkpoint()
        if self.refusing:
            raise TaskFilesFailed(self.refusing)


def list_unpacked_files(archives: Archives, declared_bytes: Mapping[bytes, int] | None = None) -> dict[str, bytes]:
    """Return the content of the regular files in the archives, by their path among the task's files."""
    return {
        f"{root}/{os.fsdecode(entry.path)}".rstrip("/"): entry.data
        for root, entries in unpack_trees(archives, declared_bytes).items()
        for entry in entries
        if entry.kind is EntryKind.FILE
    }


def _parse_task_id(directory: str) -> TaskId:
    return TaskId(directory.rpartition("/")[2])
