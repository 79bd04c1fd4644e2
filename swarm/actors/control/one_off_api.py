"""Handles the requests that create, renew and remove one-off tasks."""

from __future__ import annotations

from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.control.user_permissions import authorize_message
from swarm.ca.identity import TOKEN_CREDENTIAL_PREFIX
from swarm.model.changes import Transaction
from swarm.model.ids import NodeId, TaskId
from swarm.model.one_off import OneOff, OneOffSpec
from swarm.model.store.node_names import format_author_name
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX
from swarm.plan.access.tokens import require_valid_token
from swarm.plan.one_off import CLIENT_GONE_REASON
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.one_off import (
    create_one_off_task,
    release_one_off_task,
    remove_one_off_task,
    renew_one_off_task,
)
from swarm.runtime.actor import handles
from swarm.runtime.turn import Turn
from swarm.wire.messages.exec import RunExec
from swarm.wire.messages.one_off import CreateOneOffTask, RemoveOneOffTask, UpdateOneOffLease


class OneOffApi(OperatorApiActor):
    """The handlers for the messages in `wire/messages/one_off.py`."""

    @handles(CreateOneOffTask)
    def create_one_off_task(self, request: CreateOneOffTask, turn: Turn[None]) -> None:
        """Create a one-off task of the service's current revision."""
        author = NodeId(f"{USER_PREFIX}{request.person}") if request.person else self._get_author(turn)

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            now = self._clock.now()
            # The client's manager has authorized the request, but the service may have gained privileges since then.
            if (user := find_author(view, author)) is not None:
                authorize_message(view, user, RunExec(request.service, OneOffSpec(), ""))
                if request.credential.startswith(TOKEN_CREDENTIAL_PREFIX):
                    require_valid_token(user, request.credential.removeprefix(TOKEN_CREDENTIAL_PREFIX), now)
            one_off = OneOff(author, request.text, is_detached=request.is_detached, credential=request.credential)
            return create_one_off_task(view, request.task_id, request.service, request.slot, one_off, now), None

        self.answer_in_job(turn, self._commit_with_retry, decide, author)

    @handles(UpdateOneOffLease)
    def update_one_off_lease(self, request: UpdateOneOffLease, turn: Turn[None]) -> None:
        """Renew or release the lease of a one-off task."""

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            if request.is_released:
                return release_one_off_task(view, request.task_id, CLIENT_GONE_REASON), None
            return renew_one_off_task(view, request.task_id), None

        self.answer_in_job(turn, self._commit_with_retry, decide, None)

    @handles(RemoveOneOffTask)
    def remove_one_off_task(self, request: RemoveOneOffTask, turn: Turn[TaskId]) -> None:
        """Stop and remove a one-off task at an operator's request."""
        author = self._get_author(turn)
        self._write_and_return(
            turn, lambda view: remove_one_off_task(view, request.who, format_author_name(view, author))
        )
