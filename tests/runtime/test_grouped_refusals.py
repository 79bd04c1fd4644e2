"""Tests that a rejection that passes through a handler's nursery is still a rejection and does not crash the actor."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import frozen

from swarm.runtime import Actor, ErrorCode, Request, Restart, SwarmError, Turn, handles, open_scope


@frozen
class InJob(Request[None]):
    pass


@frozen
class InTurn(Request[None]):
    pass


async def refuse_in_nursery() -> None:
    async with trio.open_nursery():
        raise SwarmError(ErrorCode.DENIED, "not allowed")


class Refuser(Actor):
    @handles(InJob)
    def refuse_in_job(self, request: InJob, turn: Turn[None]) -> None:
        self.answer_in_job(turn, refuse_in_nursery)

    @handles(InTurn)
    async def refuse_in_turn(self, request: InTurn, turn: Turn[None]) -> None:
        await refuse_in_nursery()


@pytest.mark.parametrize("message", [InJob(), InTurn()])
async def test_grouped_refusal_reaches_the_caller(message: Request[None], autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("refuser", Refuser, restart=Restart.NEVER)
        for _ in range(2):
            with pytest.raises(SwarmError) as refused:
                await ref.ask(message, timeout_s=1)
            assert refused.value.code is ErrorCode.DENIED
