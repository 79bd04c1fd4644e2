"""Tests the context that is propagated with a call: its deadline and the chain of waiting callers."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.lowlevel
from attrs import frozen

from swarm.runtime import (
    Actor,
    AskTimeout,
    Caller,
    LocalRef,
    Message,
    Request,
    Turn,
    WouldDeadlock,
    handles,
    open_scope,
)
from tests.runtime.world import Desk, Echo, Note, Notes, Slow


# --- deadlines -----------------------------------------------------------------------------------------------------
async def test_ask_times_out(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk)
        with pytest.raises(AskTimeout, match="test/desk did not answer Slow"):
            await ref.ask(Slow(10), timeout_s=2)
        assert trio.current_time() == pytest.approx(2, abs=0.5)


@frozen
class Append(Request[None]):
    text: str


class Log(Desk):
    @handles(Append)
    def append(self, request: Append, turn: Turn[None]) -> None:
        self.notes.append(request.text)


async def test_a_message_past_its_deadline_is_dropped_unhandled(autojump_clock: Any) -> None:
    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("log", Log)
        nursery.start_soon(lambda: ref.ask(Slow(5), timeout_s=10))
        await trio.sleep(0.1)
        with pytest.raises(AskTimeout):
            await ref.ask(Append("late"), timeout_s=1)
        failed: list[Any] = []
        ref.deliver(
            Append("delivered late"),
            caller=Caller.here(),
            deadline=trio.current_time() + 1,
            chain=(),
            on_done=lambda call: failed.append(call.error),
        )
        await trio.sleep(10)
        assert await ref.ask(Notes(), timeout_s=1) == []
        assert [type(error) for error in failed] == [AskTimeout]


@frozen
class Pass(Request[str]):
    """A request to forward `request` to another actor, with a long timeout."""

    to: LocalRef
    timeout_s: float = 100.0
    request: Request[str] = Slow(50)


class Middle(Actor):
    @handles(Pass)
    async def pass_on(self, request: Pass, turn: Turn[str]) -> str:
        return await request.to.ask(request.request, timeout_s=request.timeout_s)


async def test_deadline_propagates_to_nested_ask(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        desk = await scope.start("desk", Desk)
        middle = await scope.start("middle", Middle)
        with pytest.raises(AskTimeout):
            await middle.ask(Pass(desk), timeout_s=3)
        await trio.lowlevel.checkpoint()
        # The inner ask ended with the outer one, so the middle actor handles messages again long before its own 100 s
        # timeout.
        with pytest.raises(AskTimeout):
            await middle.ask(Pass(desk), timeout_s=1)
        assert trio.current_time() < 10
        scope.cancel("done")


# --- cyclic asks ---
async def test_cyclic_ask_raises_would_deadlock(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        one = await scope.start("one", Middle)
        two = await scope.start("two", Middle)
        with pytest.raises(WouldDeadlock, match="test/one > test/two"):
            await one.ask(Pass(two, request=Pass(one, request=Echo("never"))), timeout_s=10)
        with pytest.raises(WouldDeadlock):
            await one.ask(Pass(one), timeout_s=10)
        assert trio.current_time() == 0


async def test_explicit_call_chain_is_checked_for_cycles(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        desk = await scope.start("desk", Desk)
        with pytest.raises(WouldDeadlock):
            await desk.ask(Echo("x"), timeout_s=1, chain=("far@node2", "test/desk"))
        assert await desk.ask(Echo("x"), timeout_s=1, chain=("test/desk@node2",)) == "x"


@frozen
class AskBackFromJob(Request[str]):
    back: LocalRef


@frozen
class Relay(Request[str]):
    to: LocalRef


class Worker(Actor):
    @handles(AskBackFromJob)
    def ask_back(self, request: AskBackFromJob, turn: Turn[str]) -> None:
        self.answer_in_job(turn, self.really_ask, request.back)

    async def really_ask(self, back: LocalRef) -> str:
        return await back.ask(Echo("from a job"), timeout_s=5)


class Blocked(Desk):
    @handles(Relay)
    async def relay(self, request: Relay, turn: Turn[str]) -> str:
        return await request.to.ask(AskBackFromJob(self.ref), timeout_s=5)


class Free(Desk):
    @handles(Relay)
    def relay(self, request: Relay, turn: Turn[str]) -> None:
        async def work() -> str:
            return await request.to.ask(AskBackFromJob(self.ref), timeout_s=5)

        self.answer_in_job(turn, work)


async def test_call_chain_propagates_through_jobs(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        worker = await scope.start("worker", Worker)
        blocked = await scope.start("blocked", Blocked)
        with pytest.raises(WouldDeadlock):
            await blocked.ask(Relay(worker), timeout_s=10)
        assert trio.current_time() == 0


async def test_an_actor_that_asks_from_a_job_can_be_asked_back(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        worker = await scope.start("worker", Worker)
        free = await scope.start("free", Free)
        assert await free.ask(Relay(worker), timeout_s=10) == "from a job"


@frozen
class AskMyself(Message):
    how: str


async def test_asking_self_is_rejected_from_turn_but_not_from_job_or_task(autojump_clock: Any) -> None:
    """A job or a task that the turn started outlives the turn, so it does not block the actor."""
    answers: dict[str, str] = {}

    class Curious(Desk):
        @handles(AskMyself)
        async def ask_myself(self, message: AskMyself, turn: Turn[None]) -> None:
            if message.how == "turn":
                await self.ask(message.how)
            elif message.how == "job":
                self.job(self.ask, message.how)
            else:
                nursery.start_soon(self.ask, message.how)

        async def ask(self, how: str) -> None:
            try:
                answers[how] = await self.ref.ask(Echo("answered"), timeout_s=5)
            except WouldDeadlock:
                answers[how] = "refused"

    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("curious", Curious)
        for how in ("turn", "job", "task"):
            await ref.tell(AskMyself(how))
        await trio.sleep(1)
    assert answers == {"turn": "refused", "job": "answered", "task": "answered"}


@frozen
class Fill(Request[None]):
    """A request to send messages to `other` until its mailbox is full."""

    other: LocalRef
    back: bool = False


class Chatty(Desk):
    @handles(Fill)
    async def fill(self, request: Fill, turn: Turn[None]) -> None:
        if request.back:
            await trio.sleep(1)
        for _ in range(self.mailbox_capacity + 1):
            await request.other.tell(Note("x"))


async def test_cycle_of_blocked_tells_raises_would_deadlock(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        one = await scope.start("one", Chatty)
        two = await scope.start("two", Chatty)
        with pytest.raises(WouldDeadlock, match="`tell` from a background job, or use `offer`"):
            await one.ask(Fill(one), timeout_s=10)
        results: list[str] = []

        async def fill(ref: LocalRef, request: Fill) -> None:
            try:
                await ref.ask(request, timeout_s=100)
                results.append("done")
            except WouldDeadlock:
                results.append("refused")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fill, one, Fill(two, back=True))
            nursery.start_soon(fill, two, Fill(one, back=True))
        assert sorted(results) == ["done", "refused"]
