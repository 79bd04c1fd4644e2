"""Fetches secrets and configs for this node's tasks, and keeps them in memory while a task lasts.

A task's files are placed before its executor is asked for anything that needs them. Files that are already there are
not fetched again. They are fetched over the agent's present session. Without a session the task waits, and its status
says for which file.
"""

from __future__ import annotations

import trio

from swarm.actors.agent.session import SessionUp
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.template import expand_files
from swarm.model.ids import TaskId
from swarm.model.specs import FileUse, ServiceSpec
from swarm.ports.storage.task_files import TaskFiles, TaskFilesFailed
from swarm.runtime import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import FileContent, GetFile

GET_TIMEOUT_S = 10.0
FINAL = (ErrorCode.DENIED, ErrorCode.PRECONDITION)
"""Error codes of the dispatcher that asking again cannot change."""


class FileKeeper:
    """Keeps the files of one node's tasks. The agent sets `session`; supervisors call the methods from their jobs."""

    kind = "files"
    """The name used in logs. Leftovers are removed from here as from an executor, and executors have a `kind`."""

    def __init__(self, files: TaskFiles) -> None:
        self._files = files
        self.session: SessionUp | None = None

    def directory(self, id: TaskId, spec: ServiceSpec) -> str:
        """The directory where a task finds its files; empty when it uses none."""
        return self._files.directory(id) if spec.task.files else ""

    async def place(self, workload: Workload) -> None:
        """Place the task's files in its `files_dir`.

        `TemporaryError`: no manager can send them now. `ExecutorError`: they will never arrive, or cannot be kept on
        this machine.
        """
        task = workload.spec.task
        try:
            if not await self._files.are_placed(workload.files_dir):
                found = {use: await self._fetch(workload.task_id, use) for use in task.files}
                contents = {use: file.data for use, file in found.items()}
                files = {use.place(task.runtime): data for use, data in contents.items()}
                templates = [use for use, file in found.items() if file.template]
                for index, (use, data) in enumerate(expand_files(workload, templates, contents), 1):
                    files[use.place(task.runtime)] = data
                    if index < len(templates):
                        await trio.lowlevel.checkpoint()  # each file has its own budget, so let other work run
                await self._files.place(workload.files_dir, files)
        except TaskFilesFailed as error:
            raise ExecutorError(error.text) from None

    async def _fetch(self, id: TaskId, use: FileUse) -> FileContent:
        waiting = f"waiting for a manager to send {use.kind.value} {use.name}"
        session = self.session
        if session is None:
            raise TemporaryError(waiting)
        request = GetFile(session.session_id, id, use.kind, use.name, use.number)
        try:
            return await session.dispatcher.ask(request, timeout_s=GET_TIMEOUT_S)
        except SwarmError as error:
            if error.code in FINAL:
                raise ExecutorError(error.text) from None
            raise TemporaryError(f"{waiting}: {error.text}") from None

    # --- as an executor does it ------------------------------------------------------------------------------------
    async def known_tasks(self) -> frozenset[TaskId]:
        """The tasks that have files here."""
        try:
            return await self._files.known_tasks()
        except TaskFilesFailed as error:
            raise ExecutorError(error.text) from None

    async def discard(self, task_id: TaskId) -> None:
        """Delete a task's files. Succeeds when there are none."""
        try:
            await self._files.remove(task_id)
        except TaskFilesFailed as error:
            raise ExecutorError(error.text) from None
