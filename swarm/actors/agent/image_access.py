"""Asks the dispatcher whether a confined task may run a local image. The rules are in `plan/images/access.py`."""

from __future__ import annotations

from attrs import asdict

from swarm.actors.agent.session import CALL_TIMEOUT_S, SessionUp
from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.confined import ConfinedWorkload
from swarm.model.ids import TaskId
from swarm.runtime import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import AuthorizeLocalImage

AWAITING_AUTHORIZATION_MESSAGE = "waiting for a manager to permit the use of a local image"


class ImageAuthorizer:
    """The component that checks whether this node's tasks may use local images. The agent sets `session`, and executors
    call the authorizer from the task supervisors' jobs.
    """

    def __init__(self) -> None:
        self.session: SessionUp | None = None

    def attach(self, workload: Workload) -> Workload:
        """Return the workload as a `ConfinedWorkload` if its spec is confined, and otherwise unchanged."""
        if workload.spec.confinement is None:
            return workload
        return ConfinedWorkload(**asdict(workload, recurse=False), authorize_image=self._authorize)

    async def _authorize(self, task_id: TaskId, names: tuple[str, ...]) -> None:
        session = self.session
        if session is None:
            raise TemporaryError(AWAITING_AUTHORIZATION_MESSAGE)
        try:
            request = AuthorizeLocalImage(session.session_id, task_id, names)
            await session.dispatcher.ask(request, timeout_s=CALL_TIMEOUT_S)
        except SwarmError as error:
            if error.code is ErrorCode.DENIED:
                raise ExecutorError(error.text) from None
            raise TemporaryError(f"{AWAITING_AUTHORIZATION_MESSAGE}: {error.text}") from None
