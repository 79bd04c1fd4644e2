"""Streams the cluster's events from this manager's journal."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing

import trio
from attrs import evolve

from swarm.actors.control.requests import READ_TIMEOUT_S, closing_sink
from swarm.actors.store.messages import ReadBarrier, WatchStore
from swarm.model.features import Feature
from swarm.model.store.view import StoreView
from swarm.plan.cluster_events import EVENT_KINDS, ClusterEvent, EventAction
from swarm.plan.failures.events import add_recorded_failures, attach_output, is_record_expected
from swarm.plan.journal import START_POSITION, EventPosition, Journal, get_event_position
from swarm.ports.clock import Clock
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.wire.messages.events import EventBatch, FollowEvents

EVENT_BATCH_SIZE = 500
"""The maximum number of events in one stream item, which amounts to about 200 KB."""
OUTPUT_BATCH_SIZE = 100
"""The maximum number of events in one stream item if they may include output, which amounts to at most 500 KB."""
OUTPUT_WAIT_S = 3.0
"""Seconds for which the event of a failed task is held back until the task's output has been recorded."""
OUTPUT_POLL_INTERVAL_S = 0.05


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
            backlog = add_recorded_failures(view, get_journal().list_since(view, request.since), request.since)
        if request.until is not None:
            backlog = [event for event in backlog if event.at <= request.until]
        size = OUTPUT_BATCH_SIZE if request.with_output else EVENT_BATCH_SIZE

        async def send(batch: EventBatch) -> None:
            await sink.send(await _add_output(view, batch, clock) if request.with_output else batch)

        # At least one item is sent, even without events. Only the last one carries the position to resume from.
        for start in range(0, max(len(backlog), 1), size):
            reached = last if start + size >= len(backlog) else START_POSITION
            await send(EventBatch(tuple(backlog[start : start + size]), missed and not start, *reached))
        async with aclosing(stream_new_events(store, get_journal, last, end, size)) as items:
            async for item in items:
                await send(item)


async def _add_output(view: StoreView, batch: EventBatch, clock: Clock) -> EventBatch:
    """Return the batch with the output of its failed tasks, waiting briefly for output that is still being read."""
    if not any(event.action == EventAction.FAIL for event in batch.events):
        return batch
    is_recording = view.versions.supports(Feature.TASK_FAILURES)
    awaited = [event for event in batch.events if is_recording and clock.now() - event.at < OUTPUT_WAIT_S]
    with trio.move_on_after(OUTPUT_WAIT_S):
        # Polling is brief and bounded, and is simpler than a second store subscription for each reader.
        while awaited := [event for event in awaited if is_record_expected(view, event)]:  # noqa: ASYNC110
            await trio.sleep(OUTPUT_POLL_INTERVAL_S)
    return evolve(batch, events=tuple(attach_output(view, batch.events, is_recording=is_recording)))


async def stream_new_events(
    store: Ref,
    get_journal: Callable[[], Journal],
    last_position: EventPosition,
    deadline: float,
    batch_size: int = EVENT_BATCH_SIZE,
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
                    while new := get_journal().list_after(last_position)[:batch_size]:
                        missed = not get_journal().has_all_events_after(last_position)  # the reader was too slow
                        last_position = get_event_position(new[-1])
                        yield EventBatch(tuple(new), missed, *last_position)
        except SwarmError as error:
            if error.code is not ErrorCode.OVERRUN:  # an overrun is harmless, since the journal still has the events
                raise
