"""Serves a node's part of `swarm import compose`. The transfer process does the work (`transfer/compose`).

A step runs apart from the request that started it, so that it survives a leader change, and the command asks for its
progress. One step of a project runs at a time. A copy gives way to the next step, so that an undo need not wait for it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from typing import TypeVar

import trio
from attrs import define, field

from swarm.actors.images.node_images import NodeImages
from swarm.actors.volumes.node_directories import NodeDirectories
from swarm.model.access.privileges import Privilege
from swarm.model.compose_projects import HostPath, ImportAction, ImportStep, StepStatus
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind, TransferRequest
from swarm.transfer.service import OnProgress, ignore_progress
from swarm.wire.messages.compose_imports import ProjectSearch, ReadPathOnNode, RunStepOnNode

R = TypeVar("R")

STEP_WAIT_S = 1.0
"""Seconds that a request waits for its step to finish, before it returns the progress."""
_COPYING_ACTIONS = (ImportAction.COPY, ImportAction.COPY_PATH)


@define(eq=False)
class _RunningStep:
    step: ImportStep
    text: str = ""
    error: SwarmError | None = None
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    ended: trio.Event = field(factory=trio.Event)


class NodeComposeImports:
    """The component that serves the `compose.*_there` requests. Its methods raise `SwarmError`."""

    def __init__(self, images: NodeImages, directories: NodeDirectories | None, refuses: tuple[str, ...]) -> None:
        self._images = images
        self._directories = directories
        self._refuses = refuses
        self._steps: dict[str, _RunningStep] = {}
        """The step of each project whose result has not been returned yet."""

    async def find_project(self, name: str) -> ProjectSearch:
        self._require_file_access()
        return ProjectSearch((await self._ask(transfer.InspectProject(name))).projects)

    async def read_path(self, request: ReadPathOnNode) -> HostPath:
        self._require_file_access()
        return await self._ask(transfer.InspectHostPath(request.path, request.wants_files))

    async def run_step(
        self, request: RunStepOnNode, start_job: Callable[[Callable[[], Awaitable[None]]], object]
    ) -> StepStatus:
        """Start a step with `start_job` unless it is running, and return its state."""
        self._require_file_access()
        step, running = request.step, self._steps.get(request.step.project)
        if running is None or running.step != step:
            if request.is_follow_up:
                raise SwarmError(ErrorCode.OUT_OF_DATE, "the node is no longer running this step")
            previous, new = running, _RunningStep(step)
            running = self._steps[step.project] = new
            start_job(lambda: self._run(new, previous))
        with trio.move_on_after(STEP_WAIT_S):
            await running.ended.wait()
        if running.ended.is_set() and self._steps.get(step.project) is running:
            del self._steps[step.project]
        if running.error is not None:
            raise running.error
        return StepStatus(running.ended.is_set(), running.text)

    async def _run(self, running: _RunningStep, previous: _RunningStep | None) -> None:
        error: SwarmError | None = SwarmError(ErrorCode.PRECONDITION, "another command has taken over the import")
        try:
            if previous is not None:
                if previous.step.action in (*_COPYING_ACTIONS, ImportAction.SHARE_IMAGE):
                    previous.scope.cancel()
                await previous.ended.wait()
            with running.scope:
                running.text = await self._execute(running.step, lambda text: setattr(running, "text", text))
                error = None
        except SwarmError as failure:
            error = failure
        finally:
            running.error = error
            running.ended.set()

    async def _execute(self, step: ImportStep, on_progress: OnProgress) -> str:
        if step.action is ImportAction.SHARE_IMAGE:
            return (await self._images.offer(step.target, on_progress, step.source)).digest
        is_copy, directories = step.action in _COPYING_ACTIONS, self._directories
        with directories.stagings.hold(step.staging_id) if is_copy and directories else nullcontext():
            return (await self._ask(transfer.ChangeProject(step), on_progress)).text

    async def _ask(self, request: TransferRequest[R], on_progress: OnProgress = ignore_progress) -> R:
        result = await self._images.ask_transfer(request, on_progress)
        if isinstance(result, Failure):
            code = ErrorCode.UNAVAILABLE if result.kind is FailureKind.TEMPORARY else ErrorCode.PRECONDITION
            raise SwarmError(code, result.text.encode(errors="backslashreplace").decode())
        return result

    def _require_file_access(self) -> None:
        # The leader checks this too, but a node's own configuration must hold against the managers.
        if Privilege.BINDS in self._refuses:
            raise SwarmError(ErrorCode.PRECONDITION, "the node refuses access to its files")
