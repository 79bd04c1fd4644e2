"""Tests the eviction of slow handshakes."""

from __future__ import annotations

import math
from typing import Any

import trio

from swarm.wire.websocket.handshake_limiter import HANDSHAKE_GRACE_PERIOD_S, HandshakeLimiter


async def test_idle_handshakes_are_evicted_when_a_connection_waits(autojump_clock: Any) -> None:
    limiter, ended = HandshakeLimiter(2), []

    async def stay_idle(name: str) -> None:
        with limiter.track_handshake() as scope:
            await trio.sleep_forever()
        ended.append((name, scope.cancelled_caught))

    async with trio.open_nursery() as nursery:
        for name in ("a", "b"):
            await limiter.acquire()
            nursery.start_soon(stay_idle, name)
        await trio.sleep(60)
        assert ended == []  # no other connection is waiting
        began = trio.current_time()
        await limiter.acquire()
        assert trio.current_time() - began == HANDSHAKE_GRACE_PERIOD_S
        assert sorted(ended) == [("a", True), ("b", True)]
        with limiter.track_handshake():
            pass
        nursery.cancel_scope.cancel()


async def test_only_old_handshakes_are_evicted(autojump_clock: Any) -> None:
    limiter, ended = HandshakeLimiter(2), []

    async def connect(name: str, stay_s: float) -> None:
        await limiter.acquire()
        with limiter.track_handshake() as scope:
            await trio.sleep(stay_s)
        ended.append((name, scope.cancelled_caught))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(connect, "silent", math.inf)
        nursery.start_soon(connect, "normal", HANDSHAKE_GRACE_PERIOD_S * 1.5)
        await trio.sleep(HANDSHAKE_GRACE_PERIOD_S * 1.2)
        for name in ("new", "newer"):  # one gets the slot of "normal", the other has to wait
            nursery.start_soon(connect, name, HANDSHAKE_GRACE_PERIOD_S * 0.9)
        await trio.sleep(HANDSHAKE_GRACE_PERIOD_S * 10)
    assert sorted(ended) == [("new", False), ("newer", False), ("normal", False), ("silent", True)]


async def test_recent_handshake_is_allowed_to_finish(autojump_clock: Any) -> None:
    limiter = HandshakeLimiter(1)

    async def finish_slowly() -> None:
        with limiter.track_handshake() as scope:
            await trio.sleep(HANDSHAKE_GRACE_PERIOD_S * 0.9)
        assert not scope.cancelled_caught

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            await limiter.acquire()
            nursery.start_soon(finish_slowly)
    await limiter.acquire()
    limiter.release()
    await limiter.acquire()
