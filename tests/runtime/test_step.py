"""Tests that actors woken during a step run their turns within that step.

The turns run in order and on behalf of the woken actor. Anything that requires the actor's own task is left to that
task.
"""

from __future__ import annotations

import logging

import pytest
import trio
from attrs import define, field, frozen

from swarm.runtime import Actor, LocalRef, Message, Request, SwarmError, Turn, handles, open_scope
from swarm.runtime.step import RUNS_PER_STEP_MAX, schedule_in_step, step


@frozen
class Note(Message):
    text: str


@frozen
class Wait(Message):
    pass


@frozen
class Crash(Message):
    pass


@frozen
class End(Message):
    pass


@frozen
class Notes(Request[list[str]]):
    pass


class Desk(Actor):
    """An actor that records each note and forwards it to another actor."""

    def __init__(self, notes: list[str], other: LocalRef | None = None) -> None:
        self.notes = notes
        self.other = other

    @handles(Note)
    def noted(self, message: Note, turn: Turn[None]) -> None:
        self.notes.append(f"{self.name} {message.text}")
        if self.other is not None:
            self.other.offer(message)
            self.notes.append(f"{self.name} passed it on")

    @handles(Wait)
    async def wait(self, message: Wait, turn: Turn[None]) -> None:
        await trio.sleep(1)
        self.notes.append(f"{self.name} waited")

    @handles(Crash)
    def crash(self, message: Crash, turn: Turn[None]) -> None:
        raise RuntimeError("a bug")

    @handles(End)
    def end(self, message: End, turn: Turn[None]) -> None:
        self.finish("it is done")
        self.notes.append(f"{self.name} ends")

    @handles(Notes)
    def list_notes(self, request: Notes, turn: Turn[list[str]]) -> list[str]:
        return list(self.notes)


async def test_idle_actors_run_their_turns_before_step_ends(autojump_clock: trio.testing.MockClock) -> None:
    notes: list[str] = []
    async with open_scope("test") as scope:
        second = await scope.start("second", lambda: Desk(notes))
        first = await scope.start("first", lambda: Desk(notes, second))
        await trio.testing.wait_all_tasks_blocked()
        with step():
            first.offer(Note("one"))
            first.offer(Note("two"))
            assert notes == []
        assert notes == [
            "first one",
            "first passed it on",
            "first two",
            "first passed it on",
            "second one",
            "second two",
        ]
        notes.clear()
        second.offer(Note("three"))
        assert notes == []
        await trio.testing.wait_all_tasks_blocked()
        assert notes == ["second three"]


async def test_ask_to_idle_actor_takes_exactly_one_event_loop_pass(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """A task that sends requests in a tight loop must not starve other tasks."""
    passes = 0

    async def count() -> None:
        nonlocal passes
        while True:
            await trio.lowlevel.checkpoint()
            passes += 1

    async with open_scope("test") as scope, trio.open_nursery() as nursery:
        desk = await scope.start("desk", lambda: Desk([]))
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(count)
        for _ in range(100):
            await desk.ask(Notes(), timeout_s=5)
        assert 98 <= passes <= 102
        nursery.cancel_scope.cancel()


async def test_async_turn_runs_in_the_actors_own_task(autojump_clock: trio.testing.MockClock) -> None:
    notes: list[str] = []
    async with open_scope("test") as scope:
        desk = await scope.start("desk", lambda: Desk(notes))
        await trio.testing.wait_all_tasks_blocked()
        with step():
            for message in (Note("before"), Wait(), Note("after")):
                desk.offer(message)
        assert notes == ["desk before"]
        assert await desk.ask(Notes(), timeout_s=5) == ["desk before", "desk waited", "desk after"]


async def test_crash_during_step_affects_only_the_crashing_actor(
    autojump_clock: trio.testing.MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    notes: list[str] = []
    async with open_scope("test", log=logging.getLogger("test")) as scope:
        desk = await scope.start("desk", lambda: Desk(notes))
        other = await scope.start("other", lambda: Desk(notes))
        await trio.testing.wait_all_tasks_blocked()
        with step():
            desk.offer(Crash())
            desk.offer(Note("for the next life"))
            other.offer(Note("here"))
        assert notes == ["other here"]
        await trio.testing.wait_all_tasks_blocked()
        assert notes == ["other here", "desk for the next life"]
    assert "actor test/desk crashed: RuntimeError('a bug')" in caplog.text


async def test_actor_can_finish_itself_during_step(autojump_clock: trio.testing.MockClock) -> None:
    notes: list[str] = []
    async with open_scope("test") as scope:
        desk = await scope.start("desk", lambda: Desk(notes))
        await trio.testing.wait_all_tasks_blocked()
        with step():
            desk.offer(End())
            desk.offer(Note("too late"))
        await trio.testing.wait_all_tasks_blocked()
        assert notes == ["desk ends"]
        assert desk.ended
        with pytest.raises(SwarmError):
            await desk.tell(Note("gone"))


@define
class Endless:
    """A step participant that requeues itself every time it runs."""

    nows: int = 0
    left: list[str] = field(factory=list)

    def run_inline(self) -> None:
        self.nows += 1
        assert schedule_in_step(self)

    def wake_task(self) -> None:
        self.left.append("to its task")


async def test_step_ends_after_round_limit_despite_pending_work(autojump_clock: trio.testing.MockClock) -> None:
    endless = Endless()
    with step():
        assert schedule_in_step(endless)
    assert (endless.nows, endless.left) == (RUNS_PER_STEP_MAX, ["to its task"])
    assert not schedule_in_step(endless)


@define
class Named:
    name: str
    seen: list[str]

    def run_inline(self) -> None:
        self.seen.append(self.name)

    def wake_task(self) -> None:
        raise AssertionError


async def test_last_flag_runs_last_and_nested_step_joins_outer_step() -> None:
    seen: list[str] = []
    with step():
        schedule_in_step(Named("sends", seen), last=True)
        with step():
            schedule_in_step(Named("first", seen))
        assert seen == []
        schedule_in_step(Named("second", seen))
    assert seen == ["first", "second", "sends"]
