"""Tests deferred replies, which are sent from a later turn or from a job."""

from __future__ import annotations

import math
from functools import partial
from typing import Any

import pytest
import trio
import trio.lowlevel

from swarm.runtime import (
    Actor,
    ActorDied,
    ActorFailed,
    AskTimeout,
    Caller,
    ErrorCode,
    Later,
    Request,
    Restart,
    SwarmError,
    Turn,
    handles,
    open_scope,
)
from tests.runtime.world import CrashQuietly, Desk, Echo, Note, Owe, Pay, Refuse, Slow


async def test_deferred_reply_can_be_sent_from_another_turn(autojump_clock: Any) -> None:
    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("desk", Desk)
        answers: list[str] = []

        async def ask() -> None:
            answers.append(await ref.ask(Owe(), timeout_s=10))

        nursery.start_soon(ask)
        nursery.start_soon(ask)
        await trio.sleep(1)
        assert answers == []
        await ref.tell(Pay("paid"))
        await trio.sleep(1)
        assert answers == ["paid", "paid"]


async def test_deferring_reply_to_one_way_message_raises_type_error(autojump_clock: Any) -> None:
    class Wrong(Actor):
        @handles(Note)
        def noted(self, message: Note, turn: Turn[None]) -> None:
            turn.defer()

    with pytest.raises(ActorFailed) as failed:
        async with open_scope("test") as scope:
            ref = await scope.start("wrong", Wrong, restart=Restart.NEVER)
            await ref.tell(Note("x"))
            await trio.sleep_forever()
    assert isinstance(failed.value.__cause__, TypeError)


async def test_deferred_replies_fail_at_once_when_actor_dies(autojump_clock: Any) -> None:
    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("desk", Desk)

        async def ask() -> None:
            with pytest.raises(ActorDied, match="test/desk crashed"):
                await ref.ask(Owe(), timeout_s=1000)

        nursery.start_soon(ask)
        await trio.sleep(1)
        await ref.tell(CrashQuietly())
    assert trio.current_time() < 2


async def test_deferred_reply_is_cancelled_when_caller_times_out(autojump_clock: Any) -> None:
    gone: list[str] = []

    class Patient(Actor):
        @handles(Owe)
        def owe(self, request: Owe, turn: Turn[str]) -> None:
            later = turn.defer()
            later.on_cancel(lambda: gone.append("gone"))
            self.later = later

        @handles(Echo)
        def late(self, request: Echo, turn: Turn[str]) -> str:
            assert self.later.done
            self.later.answer("nobody hears this")
            return "fine"

    async with open_scope("test") as scope:
        ref = await scope.start("patient", Patient)
        with pytest.raises(AskTimeout):
            await ref.ask(Owe(), timeout_s=1)
        assert gone == ["gone"]
        assert await ref.ask(Echo(""), timeout_s=1) == "fine"


async def test_all_cancel_callbacks_run_when_caller_times_out(autojump_clock: Any) -> None:
    gone: list[str] = []
    owed: list[Later[str]] = []

    class Patient(Actor):
        @handles(Owe)
        def owe(self, request: Owe, turn: Turn[str]) -> None:
            owed.append(turn.defer())
            for name in ("first", "second"):
                turn.defer().on_cancel(partial(gone.append, name))

        @handles(Slow)
        async def slow(self, request: Slow, turn: Turn[str]) -> None:
            await trio.sleep(request.seconds)
            owed.append(turn.defer())

    async with open_scope("test") as scope:
        ref = await scope.start("patient", Patient)
        with pytest.raises(AskTimeout):
            await ref.ask(Owe(), timeout_s=1)
        assert gone == ["first", "second"]
        with pytest.raises(AskTimeout):
            await ref.ask(Slow(5), timeout_s=1)
        await trio.sleep(5)
        owed[1].on_cancel(partial(gone.append, "late"))  # the caller had timed out before the reply was deferred
        assert owed[1].done and gone == ["first", "second", "late"]


async def test_ask_with_infinite_timeout_waits_for_reply(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk)
        assert await ref.ask(Slow(1_000_000), timeout_s=math.inf) == "alone"


async def test_reply_job_is_cancelled_when_caller_times_out(autojump_clock: Any) -> None:
    log: list[str] = []

    class Busy(Actor):
        @handles(Slow)
        def slow(self, request: Slow, turn: Turn[str]) -> None:
            self.answer_in_job(turn, self.work, request.seconds)

        @handles(Refuse)
        def refuse(self, request: Refuse, turn: Turn[str]) -> None:
            self.answer_in_job(turn, self.fail)

        async def work(self, seconds: float) -> str:
            try:
                await trio.sleep(seconds)
            finally:
                log.append("ended")
            return "worked"

        async def fail(self) -> str:
            raise SwarmError(ErrorCode.DENIED, "no")

    async with open_scope("test") as scope:
        ref = await scope.start("busy", Busy, restart=Restart.NEVER)
        assert await ref.ask(Slow(1), timeout_s=2) == "worked"
        with pytest.raises(SwarmError, match="no"):
            await ref.ask(Refuse(), timeout_s=2)
        with pytest.raises(AskTimeout):
            await ref.ask(Slow(100), timeout_s=1)
        await trio.sleep(0.01)
        assert log == ["ended", "ended"]
        assert trio.current_time() < 5


async def test_deliver_replies_by_callback_and_can_be_cancelled(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk)
        done: list[Any] = []

        def deliver(request: Request[Any]) -> Any:
            return ref.deliver(
                request,
                caller=Caller("n1", "worker"),
                deadline=float("inf"),
                chain=(),
                on_done=lambda call: done.append((call.value, call.error and call.error.code)),
            )

        deliver(Echo("x"))
        deliver(Refuse())
        owed = deliver(Owe())
        await trio.sleep(0.1)
        owed.abandon()
        assert done == [("x", None), (None, ErrorCode.PRECONDITION)]
        done.clear()
        waiting = [deliver(Echo(str(number))) for number in range(6)]  # two more than the mailbox holds: they wait
        waiting[5].abandon()
        await trio.sleep(0.1)
        assert [value for value, _ in done] == ["0", "1", "2", "3", "4"]
