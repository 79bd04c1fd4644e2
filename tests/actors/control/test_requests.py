"""Behavior common to all operator requests: bug handling and author attribution."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorApiActor, format_author
from swarm.model.ids import NodeId, ServiceId
from swarm.model.store.view import StoreView
from swarm.runtime import ErrorCode, StreamTurn, SwarmError, Turn, handles, open_scope
from swarm.runtime.ref import Caller
from swarm.wire.local import LOCAL_SOCKET_DESCRIPTION
from swarm.wire.messages.control import GetService, ServiceProgress, ServiceView, WatchService


async def test_handler_bug_is_returned_as_an_error_without_restarting_the_actor(autojump_clock: Any) -> None:
    def incident(bug: Exception, tag: str) -> SwarmError:
        return SwarmError(ErrorCode.INTERNAL, f"{type(bug).__name__} in {tag}")

    context = SimpleNamespace(
        store=None, raft=None, view=lambda: None, node_id="n", clock=None, router=SimpleNamespace(report_bug=incident)
    )

    class Answers(OperatorApiActor):
        lives = 0

        async def on_start(self) -> None:
            Answers.lives += 1

        @handles(GetService)
        def get(self, request: GetService, turn: Turn[ServiceView]) -> None:
            def answer(view: StoreView) -> ServiceView:
                raise RecursionError

            self._serve_read(turn, True, answer)

        @handles(WatchService)
        def watch(self, request: WatchService, turn: StreamTurn[ServiceProgress]) -> None:
            async def tell() -> None:
                raise KeyError

            self._stream_in_job(turn, tell)

    async with open_scope("manager") as scope:
        ref = await scope.start("control", lambda: Answers(cast(ManagerContext, context)))
        for _ in range(5):
            with pytest.raises(SwarmError, match="RecursionError in Answers"):
                await ref.ask(GetService("web"), timeout_s=1)
            with pytest.raises(SwarmError, match="KeyError in tell"):
                async with ref.stream(WatchService(ServiceId("web")), window=1) as inlet:
                    await inlet.receive()
    assert Answers.lives == 1


@pytest.mark.parametrize(
    ("caller", "author"),
    [
        (Caller("", "local", "", LOCAL_SOCKET_DESCRIPTION), "me"),
        (Caller("n2", "local", "", LOCAL_SOCKET_DESCRIPTION), "n2"),
        (Caller("", "local", "", login_name="anna"), "anna@me"),
        (Caller("n2", "local", "", login_name="anna"), "anna@n2"),
        (Caller("n2", "manager", "c", "10.0.0.2:4242"), "n2"),
        (Caller("anna", "person", "c", "10.0.0.9:50000"), "@anna"),
    ],
)
def test_author_is_derived_from_the_caller(caller: Caller, author: str) -> None:
    assert format_author(caller, NodeId("me")) == author
