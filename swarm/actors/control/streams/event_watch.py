"""Streams the cluster's events from this manager's journal."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

import trio

from swarm.actors.control.requests import READ_TIMEOUT_S, closing_sink
from swarm.actors.store.messages import ReadBarrier, WatchStore
from swarm.model.store.view import StoreView
from swarm.plan.cluster_events import EVENT_KINDS, ClusterEvent
from swarm.plan.journal import START_POSITION, EventPosition, Journal, get_event_position
from swarm.ports.clock import Clock
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.wire.messages.events import EventBatch, FollowEvents

EVENT_BATCH_SIZE = 500
"""The maximum number of events in one stream item, which amounts to about 200 KB."""


async def follow_events(
    store: Ref, get_journal: Callable[[], Journal], request: FollowEvents, clock: Clock, sink: Sink[EventBatch]
) -> None:
    """Stream the requested past events, then new ones. The stream fails when this manager stops being the leader."""
    with trio.CancelScope() as scope, closing_sink(sink):
        sink.on_close(scope.cancel)
        view: StoreView = await store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
        end = math.inf if request.until is None else trio.current_time() + request.until - clock.now()
        last = get_journal().newest
        backlog: list[ClusterEvent] = []
        missed = False
        if request.after_index is not None:
            start_position = request.after_index, request.after_number
            backlog, missed = (
                get_journal().list_after(start_position),
                not get_journal().has_all_events_after(start_position),
            )
            last = max(last, start_position)
        elif request.since is not None:
            backlog = get_journal().list_since(view, request.since)
        if request.until is not None:
            backlog = [event for event in backlog if event.at <= request.until]
        # At least one item is sent, even without events. Only the last one carries the position to resume from.
        for start in range(0, max(len(backlog), 1), EVENT_BATCH_SIZE):
            reached = last if start + EVENT_BATCH_SIZE >= len(backlog) else START_POSITION
            await sink.send(
                EventBatch(tuple(backlog[start : start + EVENT_BATCH_SIZE]), missed and not start, *reached)
            )
        async with aclosing(stream_new_events(store, get_journal, last, end)) as items:
            async for item in items:
                await sink.send(item)


async def stream_new_events(
    store: Ref, get_journal: Callable[[], Journal], last_position: EventPosition, deadline: float
) -> AsyncGenerator[EventBatch, None]:
    """Yield batches of the events after `last_position`, until the event loop's clock reaches `deadline`.

    Raises `SwarmError` or `EndOfChannel` when this manager stops.
    """
    while trio.current_time() < deadline:
        try:
            async with store.stream(WatchStore(EVENT_KINDS)) as store_changes:
                while trio.current_time() < deadline:
                    with trio.move_on_at(deadline):
                        await store_changes.receive()  # only a wakeup; the events come from the journal
                    while new := get_journal().list_after(last_position)[:EVENT_BATCH_SIZE]:
                        missed = not get_journal().has_all_events_after(last_position)  # the reader was too slow
                        last_position = get_event_position(new[-1])
                        yield EventBatch(tuple(new), missed, *last_position)
        except SwarmError as error:
            if error.code is not ErrorCode.OVERRUN:  # an overrun is harmless, since the journal still has the events
                raise
