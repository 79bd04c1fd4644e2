"""Who has connected and says nothing."""

from __future__ import annotations

import math
from typing import Any

import trio

from swarm.wire.websocket.handshake_limiter import PATIENCE_S, Doorway


async def test_who_says_nothing_gives_way_to_who_waits(autojump_clock: Any) -> None:
    doorway, ended = Doorway(2), []

    async def silent(name: str) -> None:
        with doorway.within() as scope:
            await trio.sleep_forever()
        ended.append((name, scope.cancelled_caught))

    async with trio.open_nursery() as nursery:
        for name in ("a", "b"):
            await doorway.place()
            nursery.start_soon(silent, name)
        await trio.sleep(60)
        assert ended == []  # nobody else came
        began = trio.current_time()
        await doorway.place()
        assert trio.current_time() - began == PATIENCE_S
        assert sorted(ended) == [("a", True), ("b", True)]
        with doorway.within():
            pass
        nursery.cancel_scope.cancel()


async def test_only_those_give_way_who_have_been_there_for_long(autojump_clock: Any) -> None:
    doorway, ended = Doorway(2), []

    async def come(name: str, stay_s: float) -> None:
        await doorway.place()
        with doorway.within() as scope:
            await trio.sleep(stay_s)
        ended.append((name, scope.cancelled_caught))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(come, "silent", math.inf)
        nursery.start_soon(come, "in order", PATIENCE_S * 1.5)
        await trio.sleep(PATIENCE_S * 1.2)
        for name in ("new", "newer"):  # one gets the place of who was in order, the other has to wait
            nursery.start_soon(come, name, PATIENCE_S * 0.9)
        await trio.sleep(PATIENCE_S * 10)
    assert sorted(ended) == [("in order", False), ("new", False), ("newer", False), ("silent", True)]


async def test_who_came_just_now_is_let_finish(autojump_clock: Any) -> None:
    doorway = Doorway(1)

    async def slow() -> None:
        with doorway.within() as scope:
            await trio.sleep(PATIENCE_S * 0.9)
        assert not scope.cancelled_caught

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            await doorway.place()
            nursery.start_soon(slow)
    await doorway.place()
    doorway.give_back()
    await doorway.place()
