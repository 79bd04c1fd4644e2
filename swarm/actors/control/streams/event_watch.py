"""Streams the cluster's events from this manager's journal."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

import trio

from swarm.actors.control.requests import READ_TIMEOUT_S, ending
from swarm.actors.store.messages import ReadBarrier, WatchStore
from swarm.model.store.view import StoreView
from swarm.plan.cluster_events import KINDS, ClusterEvent
from swarm.plan.journal import BEGINNING, Journal, Position, position_of
from swarm.ports.clock import Clock
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.wire.messages.events import EventsSeen, FollowEvents

EVENTS_AT_ONCE = 500
"""Events in one item, some 200 KB."""


async def follow_events(
    store: Ref, journal: Callable[[], Journal], request: FollowEvents, clock: Clock, sink: Sink[EventsSeen]
) -> None:
    """Send the events that the request asks for. Fails when this manager no longer leads."""
    with trio.CancelScope() as scope, ending(sink):
        sink.on_close(scope.cancel)
        view: StoreView = await store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
        end = math.inf if request.until is None else trio.current_time() + request.until - clock.now()
        last = journal().newest
        first: list[ClusterEvent] = []
        missed = False
        if request.after_index is not None:
            asked = request.after_index, request.after_number
            first, missed = journal().after(asked), not journal().has_all_after(asked)
            last = max(last, asked)
        elif request.since is not None:
            first = journal().since(view, request.since)
        if request.until is not None:
            first = [event for event in first if event.at <= request.until]
        for start in range(0, max(len(first), 1), EVENTS_AT_ONCE):
            reached = last if start + EVENTS_AT_ONCE >= len(first) else BEGINNING
            await sink.send(EventsSeen(tuple(first[start : start + EVENTS_AT_ONCE]), missed and not start, *reached))
        async with aclosing(new_events(store, journal, last, end)) as items:
            async for item in items:
                await sink.send(item)


async def new_events(
    store: Ref, journal: Callable[[], Journal], last: Position, end: float
) -> AsyncGenerator[EventsSeen, None]:
    """Each new event after `last` in batches, until the time `end` of the event loop's clock.

    Raises `SwarmError` or `EndOfChannel` when this manager stops.
    """
    while trio.current_time() < end:
        try:
            async with store.stream(WatchStore(KINDS)) as inlet:
                while trio.current_time() < end:
                    with trio.move_on_at(end):
                        await inlet.receive()  # only a sign that there may be more
                    while new := journal().after(last)[:EVENTS_AT_ONCE]:
                        missed = not journal().has_all_after(last)  # the reader was too slow
                        last = position_of(new[-1])
                        yield EventsSeen(tuple(new), missed, *last)
        except SwarmError as error:
            if error.code is not ErrorCode.OVERRUN:  # the journal has what was missed
                raise
