"""Tests supervision: crashed actors restart behind the same ref, and too many crashes fail the scope."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.runtime import (
    Actor,
    ActorDied,
    ActorFailed,
    ErrorCode,
    LocalRef,
    Message,
    Restart,
    SwarmError,
    Trace,
    Turn,
    handles,
    open_scope,
)
from swarm.runtime.ref import Caller
from tests.runtime.probe_actor import Crash, CrashInJob, Hang, Lives, Probe


@pytest.mark.parametrize("crash", [Crash(), CrashInJob()])
async def test_a_crashed_actor_is_restarted_behind_the_same_ref(crash: Message, autojump_clock: Any) -> None:
    async with open_scope("s") as scope:
        log: list[str] = []
        ref = await scope.start("a", lambda: Probe(log))
        await ref.tell(crash)
        await trio.sleep(1)
        assert await ref.ask(Lives(), timeout_s=1) == 2


async def test_crash_keeps_queued_messages_and_fails_current_request(autojump_clock: Any) -> None:
    async with open_scope("s") as scope:
        log: list[str] = []
        ref = await scope.start("a", lambda: Probe(log))
        ref.offer(Crash())
        assert await ref.ask(Lives(), timeout_s=1) == 2  # was queued behind the crash

        class CrashOnAsk(Actor):
            @handles(Hang)
            def hang(self, request: Hang, turn: Turn[None]) -> None:
                raise RuntimeError("a bug")

        other = await scope.start("b", CrashOnAsk)
        with pytest.raises(ActorDied, match="s/b crashed"):
            await other.ask(Hang(), timeout_s=100)
        assert trio.current_time() < 1


async def test_too_many_crashes_within_period_fail_the_scope(autojump_clock: Any) -> None:
    log: list[str] = []
    with pytest.raises(
        ActorFailed, match="s/a crashed 3 times in 10 s and will not be restarted: RuntimeError: a bug"
    ) as failed:
        async with open_scope("s") as scope:
            await scope.start("left", lambda: Probe(log))
            ref = await scope.start("a", lambda: Probe(log), restart=Restart(intensity=2, period_s=10))
            for _ in range(3):
                await ref.tell(Crash())
                await trio.sleep(1)
    assert isinstance(failed.value.__cause__, RuntimeError)
    assert log == ["+left", "+a", "+a", "+a", "-left"]  # the others stop in order


async def test_only_one_error_is_raised_when_two_actors_fail_together(autojump_clock: Any) -> None:
    with pytest.raises(ActorFailed, match=r"s/[ab] crashed once"):
        async with open_scope("s") as scope:
            refs = [await scope.start(name, lambda: Probe([]), restart=Restart.NEVER) for name in ("a", "b")]
            for ref in refs:
                ref.offer(Crash())
            await trio.sleep_forever()


async def test_a_bug_while_an_actor_stops_is_logged_and_not_restarted(
    autojump_clock: Any, caplog: pytest.LogCaptureFixture
) -> None:
    starts: list[str] = []

    class Bad(Actor):
        async def on_start(self) -> None:
            starts.append("started")

        async def on_stop(self) -> None:
            raise RuntimeError("a bug at the end")

    async with open_scope("s") as scope:
        ref = await scope.start("bad", Bad, restart=Restart.NEVER)
        await scope.stop_actor(ref, "over")
        assert ref.ended and scope.children == ()
    assert starts == ["started"]
    assert "a bug at the end" in caplog.text


async def test_queued_request_is_rejected_if_next_incarnation_has_no_handler(autojump_clock: Any) -> None:
    class Other(Actor):
        """The actor that the factory returns after the crash."""

    lives = iter([Probe([]), Other()])
    async with open_scope("s") as scope:
        ref = await scope.start("a", lambda: next(lives))
        ref.offer(Crash())
        with pytest.raises(SwarmError, match="s/a does not handle Lives") as caught:
            await ref.ask(Lives(), timeout_s=1)
        assert caught.value.code is ErrorCode.INVALID


async def test_crashes_outside_period_do_not_count_toward_restart_limit(autojump_clock: Any) -> None:
    async with open_scope("s") as scope:
        log: list[str] = []
        ref = await scope.start("a", lambda: Probe(log), restart=Restart(intensity=1, period_s=10))
        for _ in range(5):
            await ref.tell(Crash())
            await trio.sleep(11)
        assert await ref.ask(Lives(), timeout_s=1) == 6


async def test_a_restart_whose_start_fails_counts_as_a_crash(autojump_clock: Any) -> None:
    starts = 0

    class Flaky(Probe):
        async def on_start(self) -> None:
            nonlocal starts
            starts += 1
            if starts > 1:
                raise OSError("gone")

    with pytest.raises(ActorFailed, match="OSError: gone"):
        async with open_scope("s") as scope:
            ref = await scope.start("a", lambda: Flaky([]), restart=Restart(intensity=2))
            await ref.tell(Crash())
            await trio.sleep(1000)
    assert starts == 3


async def test_failure_escalates_to_parent_scope(autojump_clock: Any) -> None:
    """When the inner scope fails, the actor that opened it crashes and the outer scope restarts that actor."""
    log: list[str] = []
    inner_refs: list[LocalRef] = []

    class Host(Probe):
        async def on_start(self) -> None:
            await super().on_start()
            self.job(self.run_inner)

        async def run_inner(self) -> None:
            async with self.scope.open("inner") as inner:
                inner_refs.append(await inner.start("x", lambda: Probe(log), restart=Restart.NEVER))
                await trio.sleep_forever()

    with pytest.raises(ActorFailed, match="outer/host crashed 2 times"):
        async with open_scope("outer") as outer:
            await outer.start("host", lambda: Host(log), restart=Restart(intensity=1))
            await trio.sleep(1)
            await inner_refs[-1].tell(Crash())
            await trio.sleep(1)
            assert log == ["+host", "+x", "+host", "+x"]
            await inner_refs[-1].tell(Crash())
            await trio.sleep(1000)


async def test_trace_records_turns_and_lifecycle_events(autojump_clock: Any) -> None:
    seen: list[str] = []

    class Recorder(Trace):
        def on_turn_finished(self, actor: str, message: Any, caller: Caller, duration_s: float) -> None:
            seen.append(f"{actor} {type(message).__name__} {caller.role} {duration_s:g}")

        def on_actor_started(self, actor: str, restarts: int) -> None:
            seen.append(f"{actor} started {restarts}")

        def on_actor_crashed(self, actor: str, error: Exception) -> None:
            seen.append(f"{actor} crashed {error}")

        def on_actor_exited(self, actor: str, reason: str) -> None:
            seen.append(f"{actor} ended {reason}")

    async with open_scope("s", trace=Recorder()) as scope, scope.open("t") as inner:
        ref = await inner.start("a", lambda: Probe([]))
        await ref.ask(Lives(), timeout_s=1)
        await ref.tell(Crash())
        await trio.sleep(1)
        await inner.stop("done")
    assert seen == [
        "s/t/a started 0",
        "s/t/a Lives actor 0",
        "s/t/a crashed a bug",
        "s/t/a started 1",
        "s/t/a ended done",
    ]
