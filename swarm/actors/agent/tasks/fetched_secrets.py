"""Fetches the secrets and configs for this node's tasks, and keeps them in memory for each task's lifetime.

A task's files are written before any executor operation that needs them. Files that already exist are not fetched
again. Files are fetched over the agent's current session. Without a session the task waits, and its status names the
file that it is waiting for.
"""

from __future__ import annotations

import trio

from swarm.actors.agent.session import SessionUp
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.template import expand_files
from swarm.model.ids import TaskId
from swarm.model.shipped_files import join_parts, map_declared_sizes, may_be_executable
from swarm.model.specs import FileReference, ServiceSpec
from swarm.ports.storage.task_files import TaskFiles, TaskFilesFailed
from swarm.runtime import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import FileContent, GetFile

FETCH_TIMEOUT_S = 10.0
NON_RETRYABLE_CODES = (ErrorCode.DENIED, ErrorCode.PRECONDITION)
"""The dispatcher error codes for which a retry cannot succeed."""


class TaskFileManager:
    """The manager of the secret and config files of one node's tasks. The agent sets `session`, and supervisors call
    the methods from their jobs.
    """

    kind = "files"
    """The name of this component in log messages. It mirrors the `kind` attribute of executors, because the cleanup of
    leftover task resources treats this class like an executor.
    """

    def __init__(self, files: TaskFiles) -> None:
        self._files = files
        self.session: SessionUp | None = None

    def get_directory(self, id: TaskId, spec: ServiceSpec) -> str:
        """Return the directory that holds a task's files, or an empty string if the task uses none."""
        if not spec.task.files:
            return ""
        return self._files.directory(id, has_executables=any(map(may_be_executable, spec.task.files)))

    async def write_files(self, workload: Workload) -> None:
        """Fetch the task's secrets and configs and write them to its `files_dir`.

        Raise `TemporaryError` if no manager can send them right now. Raise `ExecutorError` if they will never be sent
        or cannot be stored on this host.
        """
        task = workload.spec.task
        try:
            if not await self._files.are_placed(workload.files_dir):
                fetched = {use: await self._fetch(workload.task_id, use) for use in task.files}
                sizes = {use: file.unpacked_bytes for use, file in fetched.items()}
                parts = {use: fetched.pop(use).data for use in tuple(fetched) if use.part}
                contents = {use: file.data for use, file in fetched.items()}
                files = {use.get_relative_path(task.runtime): data for use, data in contents.items()}
                templates = [use for use, file in fetched.items() if file.template]
                for index, (use, data) in enumerate(expand_files(workload, templates, contents), 1):
                    files[use.get_relative_path(task.runtime)] = data
                    if index < len(templates):
                        await trio.lowlevel.checkpoint()  # each file has its own budget, so let other work run
                await self._files.place(workload.files_dir, files, join_parts(parts), map_declared_sizes(parts, sizes))
        except TaskFilesFailed as error:
            raise ExecutorError(error.text) from None

    async def _fetch(self, id: TaskId, reference: FileReference) -> FileContent:
        waiting = f"waiting for a manager to send {reference.kind.value} {reference.name}"
        session = self.session
        if session is None:
            raise TemporaryError(waiting)
        request = GetFile(session.session_id, id, reference.kind, reference.name, reference.number)
        try:
            return await session.dispatcher.ask(request, timeout_s=FETCH_TIMEOUT_S)
        except SwarmError as error:
            if error.code in NON_RETRYABLE_CODES:
                raise ExecutorError(error.text) from None
            raise TemporaryError(f"{waiting}: {error.text}") from None

    # --- the executor methods that leftover cleanup uses -----------------------------------------------------------
    async def known_tasks(self) -> frozenset[TaskId]:
        """Return the IDs of the tasks that have files on this node."""
        try:
            return await self._files.known_tasks()
        except TaskFilesFailed as error:
            raise ExecutorError(error.text) from None

    async def discard(self, task_id: TaskId) -> None:
        """Delete a task's files. It is not an error if there are none."""
        try:
            await self._files.remove(task_id)
        except TaskFilesFailed as error:
            raise ExecutorError(error.text) from None
