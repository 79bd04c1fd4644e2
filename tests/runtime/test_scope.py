"""Tests scopes: start and stop order, cancellation, and stopping a single actor."""

from __future__ import annotations

import ast
import re
from pathlib import Path
from typing import Any

import pytest
import trio
from attrs import frozen

import swarm
from swarm.runtime import (
    Actor,
    ActorDied,
    ErrorCode,
    LocalRef,
    Request,
    Scope,
    SwarmError,
    Turn,
    WouldDeadlock,
    handles,
    open_scope,
)
from tests.runtime.probe_actor import Crash, Finish, Hang, Lives, Probe, StopScope


async def test_children_start_left_to_right_and_stop_right_to_left(autojump_clock: Any) -> None:
    log: list[str] = []
    async with open_scope("outer") as outer:
        await outer.start("a", lambda: Probe(log))
        async with outer.open("inner") as inner:
            assert inner.path == "outer/inner"
            await inner.start("b", lambda: Probe(log))
            await inner.start("c", lambda: Probe(log))
            assert outer.children == ("a", "inner")
        log.append("left inner")
        await outer.start("d", lambda: Probe(log))
    assert log == ["+a", "+b", "+c", "-c", "-b", "left inner", "+d", "-d", "-a"]


async def test_queue_lengths_include_inner_scopes(autojump_clock: Any) -> None:
    async with open_scope("outer") as outer:
        idle = await outer.start("idle", lambda: Probe([]))
        async with outer.open("inner") as inner:
            busy = await inner.start("busy", lambda: Probe([]))
            for _ in range(3):
                assert busy.offer(Finish())
            assert dict(outer.iter_queue_lengths()) == {"outer/idle": 0, "outer/inner/busy": 3}
            assert dict(inner.iter_queue_lengths()) == {"outer/inner/busy": 3}
        assert dict(outer.iter_queue_lengths()) == {idle.path: 0}


async def test_stopping_outer_scope_stops_inner_scopes_in_order(autojump_clock: Any) -> None:
    log: list[str] = []

    class Host(Probe):
        async def on_start(self) -> None:
            await super().on_start()
            self.job(self.run_inner)

        async def run_inner(self) -> None:
            async with self.scope.open("inner") as inner:
                await inner.start("x", lambda: Probe(log, slow_stop_s=1))
                await inner.start("y", lambda: Probe(log))
                await trio.sleep_forever()
            log.append(f"inner left: {inner.reason}")

    async with open_scope("outer") as outer:
        await outer.start("host", lambda: Host(log))
        await trio.sleep(1)
        await outer.stop("over")
        assert outer.children == ()
        log.append("stopped")
    assert log == ["+host", "+x", "+y", "-y", "-x", "inner left: over", "-host", "stopped"]


async def test_stop_from_another_task_exits_the_context(autojump_clock: Any) -> None:
    log: list[str] = []
    scopes: list[Scope] = []

    async def owner() -> None:
        async with open_scope("s") as scope:
            scopes.append(scope)
            await scope.start("a", lambda: Probe(log))
            await trio.sleep_forever()
        log.append("left")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(owner)
        await trio.testing.wait_all_tasks_blocked()
        await scopes[0].stop("enough")
        log.append("stop returned")
    assert log == ["+a", "-a", "stop returned", "left"] or log == ["+a", "-a", "left", "stop returned"]
    with pytest.raises(SwarmError, match="cannot start actors: enough"):
        await scopes[0].start("b", lambda: Probe(log))


class Host(Actor):
    """An actor that starts an actor in another scope for each `Finish` message."""

    def __init__(self, other: Scope) -> None:
        self._other = other

    @handles(Finish)
    async def begin(self, message: Finish, turn: Turn[None]) -> None:
        await self._other.start("x", lambda: Probe([]))

    @handles(Crash)
    def refuse(self, message: Crash, turn: Turn[None]) -> None:
        raise SwarmError(ErrorCode.INVALID, "not so")


async def test_message_that_fails_because_a_scope_has_stopped_is_not_logged(
    autojump_clock: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async with open_scope("ended") as ended:
        pass
    async with open_scope("s") as scope:
        host = await scope.start("host", lambda: Host(ended))
        await host.tell(Finish())
        await trio.testing.wait_all_tasks_blocked()
        assert caplog.messages == []
        await host.tell(Crash())
        await trio.testing.wait_all_tasks_blocked()
        assert caplog.messages == ["actor s/host refused Crash: SwarmError(invalid: not so)"]


async def test_a_stop_that_takes_too_long_is_cancelled(autojump_clock: Any) -> None:
    log: list[str] = []
    async with open_scope("s") as scope:
        await scope.start("quick", lambda: Probe(log, slow_stop_s=1))
        await scope.start("slow", lambda: Probe(log, slow_stop_s=100))
    assert log == ["+quick", "+slow", "-quick"]
    assert trio.current_time() == pytest.approx(3)


async def test_stop_waits_for_current_turn_and_cancels_it_if_it_hangs(autojump_clock: Any) -> None:
    log: list[str] = []
    async with open_scope("s") as scope, trio.open_nursery() as nursery:
        ref = await scope.start("a", lambda: Probe(log))

        async def ask(request: Request[Any]) -> None:
            with pytest.raises(ActorDied):
                await ref.ask(request, timeout_s=100)
            log.append(f"{type(request).__name__} failed at {trio.current_time():g}")

        nursery.start_soon(ask, Hang())
        await trio.sleep(0.5)
        nursery.start_soon(ask, Lives())  # queued behind it: fails as the mailbox closes
        await trio.sleep(0.5)
        await scope.stop("over")
    assert log == ["+a", "Lives failed at 1", "Hang failed at 3"]


async def test_cancel_has_no_grace_period(autojump_clock: Any) -> None:
    log: list[str] = []
    async with open_scope("s") as scope:
        await scope.start("a", lambda: Probe(log))
        async with scope.open("inner") as inner:
            await inner.start("b", lambda: Probe(log))
            scope.cancel("pulled the plug")
            await trio.sleep_forever()
    assert log == ["+a", "+b"]
    assert scope.reason == inner.reason == "pulled the plug"
    assert trio.current_time() == 0


async def test_a_cancel_reaches_inner_scopes_of_other_tasks(autojump_clock: Any) -> None:
    log: list[str] = []

    async with trio.open_nursery() as nursery:
        async with open_scope("outer") as outer:

            async def foreign() -> None:
                async with outer.open("inner") as inner:
                    await inner.start("b", lambda: Probe(log))
                    await trio.sleep_forever()
                log.append("inner left")

            nursery.start_soon(foreign)
            await trio.testing.wait_all_tasks_blocked()
            outer.cancel("now")
        log.append("outer left")
    assert log[0] == "+b" and sorted(log[1:]) == ["inner left", "outer left"]


async def test_exiting_scope_waits_for_all_jobs_to_finish(autojump_clock: Any) -> None:
    running = 0

    class Jobs(Actor):
        async def on_start(self) -> None:
            for _ in range(3):
                self.job(self.work)

        async def work(self) -> None:
            nonlocal running
            running += 1
            try:
                await trio.sleep_forever()
            finally:
                running -= 1

    async with open_scope("s") as scope:
        await scope.start("jobs", Jobs)
        await trio.testing.wait_all_tasks_blocked()
        assert running == 3
    assert running == 0


async def test_jobs_keep_running_until_stopping_hook_returns(autojump_clock: Any) -> None:
    log: list[str] = []

    class Flush(Actor):
        async def on_start(self) -> None:
            self.wish, self.done = trio.Event(), trio.Event()
            self.job(self.work)

        async def work(self) -> None:
            await self.wish.wait()
            log.append("flushed")
            self.done.set()
            await trio.sleep_forever()

        async def on_stop(self) -> None:
            self.wish.set()
            await self.done.wait()
            log.append("stopping")

    async with open_scope("s") as scope:
        ref = await scope.start("flush", Flush)
    assert log == ["flushed", "stopping"]
    assert ref.ended


async def test_job_that_messages_its_stopping_actor_exits_silently(
    autojump_clock: Any, caplog: pytest.LogCaptureFixture
) -> None:
    log: list[str] = []

    class Late(Probe):
        async def on_start(self) -> None:
            self.job(self.work)

        async def work(self) -> None:
            await trio.sleep(1.5)
            await self.ref.tell(Finish())

    async with open_scope("s") as scope:
        await scope.start("late", lambda: Late(log, slow_stop_s=1))
        await trio.sleep(1)
    assert log == ["-late"] and not caplog.records


# --- starting ------------------------------------------------------------------------------------------------------
async def test_start_failure_is_raised_to_the_caller(autojump_clock: Any) -> None:
    class Bad(Actor):
        async def on_start(self) -> None:
            raise OSError("no disk")

    def bad_factory() -> Actor:
        raise ValueError("no such thing")

    async with open_scope("s") as scope:
        with pytest.raises(OSError, match="no disk"):
            await scope.start("bad", Bad)
        with pytest.raises(ValueError, match="no such thing"):
            await scope.start("bad", bad_factory)
        assert scope.children == ()
        await scope.start("bad", lambda: Probe([]))
        with pytest.raises(ValueError, match="already has a child named 'bad'"):
            await scope.start("bad", lambda: Probe([]))


async def test_cancelled_start_leaves_no_child(autojump_clock: Any) -> None:
    class Slow(Actor):
        async def on_start(self) -> None:
            await trio.sleep(100)

    async with open_scope("s") as scope:
        with trio.move_on_after(1):
            await scope.start("slow", Slow)
        await trio.sleep(0.1)
        assert scope.children == ()


async def test_start_raises_actor_died_if_scope_stops_meanwhile(autojump_clock: Any) -> None:
    class Slow(Actor):
        shutdown_s = 2.0

        async def on_start(self) -> None:
            await trio.sleep(100)

    async def start() -> None:
        with pytest.raises(ActorDied, match="s/slow was stopped during startup: enough"):
            await scope.start("slow", Slow)

    async with trio.open_nursery() as nursery, open_scope("s") as scope:
        nursery.start_soon(start)
        await trio.sleep(1)
        await scope.stop("enough")
    assert trio.current_time() == pytest.approx(3)


# --- ending one actor ----------------------------------------------------------------------------------------------
async def test_single_actor_can_be_stopped(autojump_clock: Any) -> None:
    log: list[str] = []
    async with open_scope("s") as scope:
        a = await scope.start("a", lambda: Probe(log))
        await scope.start("b", lambda: Probe(log))
        await scope.stop_actor(a, "not needed")
        await scope.stop_actor(a, "not needed")
        assert scope.children == ("b",)
        assert not a.offer(Crash())
        with pytest.raises(ActorDied, match="not needed"):
            await a.tell(Crash())
        with pytest.raises(ActorDied, match="not needed"):
            await a.ask(Lives(), timeout_s=1)
        await scope.start("a", lambda: Probe(log))
    assert log == ["+a", "+b", "-a", "+a", "-a", "-b"]


async def test_an_actor_can_finish_itself(autojump_clock: Any) -> None:
    log: list[str] = []
    async with open_scope("s") as scope:
        ref = await scope.start("a", lambda: Probe(log))
        await ref.tell(Finish())
        await trio.testing.wait_all_tasks_blocked()
        assert ref.ended and log == ["+a", "-a"]


async def test_actor_waiting_for_its_own_stop_raises_would_deadlock(autojump_clock: Any) -> None:
    async with open_scope("s") as scope:
        ref = await scope.start("a", lambda: Probe([]))
        with pytest.raises(WouldDeadlock, match="its own exit"):
            await ref.ask(StopScope(), timeout_s=1)


@frozen
class EndOther(Request[None]):
    ref: LocalRef


async def test_actor_can_wait_for_another_actor_to_stop(autojump_clock: Any) -> None:
    class Ender(Actor):
        @handles(EndOther)
        async def end(self, request: EndOther, turn: Turn[None]) -> None:
            await self.scope.stop_actor(request.ref, "its work is done")

    async with open_scope("s") as scope:
        other = await scope.start("other", lambda: Probe([]))
        ender = await scope.start("ender", Ender)
        await ender.ask(EndOther(other), timeout_s=1)
        assert other.ended and scope.children == ("ender",)


async def test_error_in_scope_body_stops_actors_and_propagates_unchanged(autojump_clock: Any) -> None:
    log: list[str] = []
    with pytest.raises(KeyError):
        async with open_scope("s") as scope:
            await scope.start("a", lambda: Probe(log))
            raise KeyError("mine")
    assert log == ["+a", "-a"]
    with pytest.RaisesGroup(KeyError):
        async with open_scope("s") as scope, trio.open_nursery():
            await scope.start("a", lambda: Probe(log))
            raise KeyError("mine")


def list_caught_exceptions(tree: ast.AST) -> list[str]:
    """Return the exception types that async functions catch. A bare `except` counts as `BaseException`."""
    found = []
    for function in ast.walk(tree):
        if isinstance(function, ast.AsyncFunctionDef):
            for node in ast.walk(function):
                if isinstance(node, ast.ExceptHandler):
                    found.append("BaseException" if node.type is None else ast.unparse(node.type))
    return found


def test_only_scope_module_shields_and_no_module_catches_cancelled() -> None:
    root = Path(swarm.__file__).parent
    for path in root.rglob("*.py"):
        text = path.read_text()
        if path.name != "scope.py" and "testing" not in path.parts:
            assert "shield=" not in text and ".shield" not in text, f"{path} shields"
        if re.search(r"except:|BaseException|Cancelled", text) is None:
            continue
        for caught in list_caught_exceptions(ast.parse(text)):
            assert "BaseException" not in caught and "Cancelled" not in caught, f"{path} catches {caught}"
