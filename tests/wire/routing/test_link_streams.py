"""Tests streams over a link: flow-control windows, and closing from either side."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.model.specs import NodeDescription
from swarm.runtime.errors import ActorDied, ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import OpenSession, SessionOpened
from tests.wire.linked import Clock, count_open_calls, get_heartbeat_error, pair, settle


def session(count: int) -> OpenSession:
    return OpenSession(NodeDescription(hostname=str(count)))


async def test_stream_delivers_all_items_in_order_and_closes(autojump_clock: Clock) -> None:
    async with pair() as (_, _, link):
        async with link.ref("dispatcher").stream(session(500), window=7) as inlet:
            items = [item async for item in inlet]
        assert [item.session_id for item in items] == [str(number) for number in range(500)]
        await settle()
        assert count_open_calls(link) == 0


async def test_slow_reader_applies_backpressure_to_sender(autojump_clock: Clock) -> None:
    async with pair() as (_, _, link), link.ref("dispatcher").stream(session(100), window=4) as inlet:
        await inlet.receive()
        await trio.sleep(10)
        [connection] = link.connections.values()
        assert connection.pending[1].pipe.unread <= 4


async def test_closing_stream_notifies_remote_sink(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        async with link.ref("dispatcher").stream(session(0)):
            await settle()
            assert len(manager.actors["dispatcher"].sinks) == 1
        await settle()
        assert manager.actors["dispatcher"].gave_up == 1
        assert count_open_calls(link) == 0


async def test_failed_stream_delivers_items_before_error(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link), link.ref("dispatcher").stream(session(0)) as inlet:
        await settle()
        [sink] = manager.actors["dispatcher"].sinks
        assert sink.offer(SessionOpened("a", 1.0))
        sink.fail(SwarmError(ErrorCode.OVERRUN, "too slow"))
        assert (await inlet.receive()).session_id == "a"
        with pytest.raises(SwarmError, match="too slow"):
            await inlet.receive()


async def test_remote_sink_uses_readers_window(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        async with link.ref("dispatcher").stream(session(0), window=3) as inlet:
            await settle()
            [sink] = manager.actors["dispatcher"].sinks
            assert [sink.offer(SessionOpened(str(number), 1.0)) for number in range(5)] == [True] * 3 + [False] * 2
            await settle()
            for _ in range(2):
                await inlet.receive()
            await settle()
            assert sink.offer(SessionOpened("again", 1.0))
            sink.close()
            assert sink.closed
            sink.close()
            sink.on_close(manager.actors["dispatcher"]._gone)
            assert not sink.offer(SessionOpened("late", 1.0))
            with pytest.raises(trio.BrokenResourceError):
                await sink.send(SessionOpened("late", 1.0))
            assert [item.session_id async for item in inlet] == ["2", "again"]
        await settle()
        assert manager.actors["dispatcher"].gave_up == 0  # the sender closed the sink itself, so it is not notified


async def test_all_blocked_senders_resume_when_reader_resumes(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link), link.ref("dispatcher").stream(session(0), window=4) as inlet:
        await settle()
        [sink] = manager.actors["dispatcher"].sinks

        async def feed(name: str) -> None:
            for number in range(10):
                await sink.send(SessionOpened(f"{name}{number}", 1.0))

        async def feed_all() -> None:
            async with trio.open_nursery() as feeders:
                for name in "abc":
                    feeders.start_soon(feed, name)
            sink.close()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(feed_all)
            await settle()
            with trio.fail_after(60):
                found = [item.session_id async for item in inlet]
        assert sorted(found) == [f"{name}{number}" for name in "abc" for number in range(10)]


async def test_actor_crash_fails_remote_streams_without_leaking_them(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        async with link.ref("dispatcher").stream(session(0)) as inlet:
            await settle()
            await get_heartbeat_error(link, "crash")
            with pytest.raises(ActorDied, match="crashed"):
                await inlet.receive()
        assert manager.actors["dispatcher"]._cell.streams == {}
        async with link.ref("dispatcher").stream(session(3)) as inlet:
            assert len([item async for item in inlet]) == 3
        assert manager.actors["dispatcher"]._cell.streams == {}
        async with link.ref("dispatcher").stream(session(0)) as inlet:
            await settle()
        await settle()
        assert manager.actors["dispatcher"]._cell.streams == {}


async def test_item_of_wrong_type_is_logged_as_incident_without_crashing_actor(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async with pair() as (manager, _, link), link.ref("dispatcher").stream(session(0)) as inlet:
        await settle()
        [sink] = manager.actors["dispatcher"].sinks
        assert not sink.offer("nonsense")
        with pytest.raises(SwarmError, match="incident") as caught:
            await inlet.receive()
        assert caught.value.details["incident"] in caplog.text
