"""Tests an actor's handler table and the calls that send messages to it."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.lowlevel
from attrs import frozen

from swarm.runtime import Actor, ActorDied, Caller, ErrorCode, Message, Restart, SwarmError, Turn, handles, open_scope
from tests.runtime.world import Desk, Echo, Note, Notes, Pay, Refuse, Slow, WhoAmI


# --- the handler table ---
def test_duplicate_handler_fails_at_class_creation() -> None:
    with pytest.raises(TypeError, match="handles Note twice: first and second"):

        class Twice(Actor):
            @handles(Note)
            def first(self, message: Note, turn: Turn[None]) -> None: ...

            @handles(Note)
            def second(self, message: Note, turn: Turn[None]) -> None: ...


def test_subclass_cannot_add_second_handler_for_inherited_message() -> None:
    with pytest.raises(TypeError, match="twice"):

        class Worse(Desk):
            @handles(Note)
            def other(self, message: Note, turn: Turn[None]) -> None: ...


def test_handler_for_non_message_type_is_rejected() -> None:
    with pytest.raises(TypeError, match="must be a subclass"):
        handles(str)

    class Bare(Message):
        pass

    with pytest.raises(TypeError, match="must be a frozen attrs class"):
        handles(Bare)


def test_handler_must_accept_message_and_turn() -> None:
    with pytest.raises(TypeError, match="must take"):

        class Short(Actor):
            @handles(Note)
            def noted(self, message: Note) -> None: ...


def test_handler_cannot_shadow_actor_method() -> None:
    with pytest.raises(TypeError, match="hides a method"):

        class Hiding(Actor):
            @handles(Note)
            def post_self(self, message: Note, turn: Turn[None]) -> None: ...  # type: ignore[override]


async def test_handlers_are_inherited_and_overridden_by_name(autojump_clock: Any) -> None:
    class Loud(Desk):
        def echo(self, request: Echo, turn: Turn[str]) -> str:
            return request.text.upper()

    async with open_scope("test") as scope:
        ref = await scope.start("loud", Loud)
        assert await ref.ask(Echo("a"), timeout_s=1) == "A"
        await ref.tell(Note("kept"))
        assert await ref.ask(Notes(), timeout_s=1) == ["kept"]


async def test_message_without_handler_is_rejected_at_sender(autojump_clock: Any) -> None:
    @frozen
    class Unknown(Message):
        pass

    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk)
        assert ref.can_handle(Note) and not ref.can_handle(Unknown)
        with pytest.raises(SwarmError, match="test/desk does not handle Unknown"):
            ref.offer(Unknown())
        with pytest.raises(SwarmError, match="does not handle Unknown"):
            await ref.tell(Unknown())
        with pytest.raises(SwarmError, match="does not handle Note"):
            await ref.ask(Note("not a request"), timeout_s=1)  # type: ignore[arg-type,misc]


# --- the four calls ------------------------------------------------------------------------------------------------
async def test_messages_of_one_sender_are_handled_in_order(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk)
        for number in range(50):
            await ref.tell(Note(str(number)))
        assert await ref.ask(Notes(), timeout_s=1) == [str(number) for number in range(50)]


async def test_offer_returns_false_when_mailbox_is_full(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk)
        assert [ref.offer(Note("x")) for _ in range(6)] == [True] * 4 + [False] * 2
        assert await ref.ask(Notes(), timeout_s=1) == ["x"] * 4


async def test_tell_blocks_on_full_mailbox_and_offer_cannot_overtake_it(autojump_clock: Any) -> None:
    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("desk", Desk)
        nursery.start_soon(lambda: ref.ask(Slow(5), timeout_s=10))
        await trio.sleep(0.1)
        for number in range(4):
            assert ref.offer(Note(str(number)))
        nursery.start_soon(ref.tell, Note("waited"))
        await trio.sleep(0.1)
        assert not ref.offer(Note("late"))
        await trio.sleep(5)
        assert await ref.ask(Notes(), timeout_s=1) == ["0", "1", "2", "3", "waited"]


async def test_cancelled_tell_is_not_delivered(autojump_clock: Any) -> None:
    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("desk", Desk)
        nursery.start_soon(lambda: ref.ask(Slow(5), timeout_s=10))
        await trio.sleep(0.1)
        while ref.offer(Note("x")):
            pass
        with trio.move_on_after(1) as patience:
            await ref.tell(Note("given up"))
        assert patience.cancelled_caught
        assert "given up" not in await ref.ask(Notes(), timeout_s=10)


async def test_rejection_reaches_caller_and_actor_survives(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk, restart=Restart.NEVER)
        with pytest.raises(SwarmError) as refusal:
            await ref.ask(Refuse(), timeout_s=1)
        assert refusal.value.code is ErrorCode.PRECONDITION
        assert refusal.value.details == {"day": "monday"}
        assert await ref.ask(Echo("alive"), timeout_s=1) == "alive"


async def test_actor_runs_one_turn_at_a_time(autojump_clock: Any) -> None:
    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("desk", Desk)
        for _ in range(3):
            nursery.start_soon(lambda: ref.ask(Slow(1), timeout_s=10))
        await trio.sleep(0.5)
        assert await ref.ask(Slow(1), timeout_s=10) == "alone"
        assert trio.current_time() >= 4


async def test_local_callers_have_the_role_actor(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk)
        assert await ref.ask(WhoAmI(), timeout_s=1) == Caller.here()
        assert Caller.here().role == "actor" and Caller.here().is_local_actor
        worker = Caller("node1", "worker", "cluster1", "10.0.0.1:99")
        assert await ref.ask(WhoAmI(), timeout_s=1, caller=worker) == worker


async def test_tell_self_resumes_job_after_message_is_accepted(autojump_clock: Any) -> None:
    seen: list[list[str]] = []

    class Diary(Desk):
        def pay(self, message: Pay, turn: Turn[None]) -> None:
            self.job(self.write, message.text)

        async def write(self, text: str) -> None:
            await trio.sleep(1)
            await self.tell_self(Note(text))
            seen.append(list(self.notes))

    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("diary", Diary)
        await ref.tell(Pay("idle"))
        await trio.sleep(2)
        assert seen == [["idle"]]
        await ref.tell(Pay("busy"))
        nursery.start_soon(lambda: ref.ask(Slow(5), timeout_s=10))
        await trio.sleep(0.5)
        while ref.offer(Note("before")):
            pass
        await trio.sleep(2)
        assert len(seen) == 1  # The mailbox has no room for the job's message yet.
        await trio.sleep(5)
        assert len(seen) == 2
        assert (await ref.ask(Notes(), timeout_s=1))[-1] == "busy"


async def test_reason_for_failed_offer_is_available(autojump_clock: Any) -> None:
    async with open_scope("test") as scope:
        ref = await scope.start("desk", Desk)
        while ref.offer(Note("x")):
            pass
        assert (ref.make_offer_error().code, "try again" in ref.make_offer_error().text) == (
            ErrorCode.MAILBOX_FULL,
            True,
        )
        await scope.stop_actor(ref, "not needed")
        assert not ref.offer(Note("x"))
        assert isinstance(ref.make_offer_error(), ActorDied) and "not needed" in ref.make_offer_error().text
