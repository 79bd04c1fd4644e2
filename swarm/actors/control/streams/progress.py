"""Streams the progress of a service update, node drain or root rotation to a waiting client, based on store changes."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio
from attrs import evolve

from swarm.actors.control.requests import READ_TIMEOUT_S, closing_sink
from swarm.actors.control.slices import run_in_slices
from swarm.actors.control.streams.file_comparisons import wait_for_file_comparisons
from swarm.actors.store.messages import Committed, ReadBarrier, WatchStore
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId, Version
from swarm.model.objects import Node, Revision, Service, Task
from swarm.model.reports.progress import DrainProgress, ServiceProgress
from swarm.model.store.view import StoreView
from swarm.plan.progress.drain import ServiceSlot, compute_drain_progress, find_interrupted_slots
from swarm.plan.progress.filters import StableConvergenceFilter, StallGracePeriod
from swarm.plan.progress.progress import compute_service_progress
from swarm.plan.requests.published_ports import describe_unserved_ports
from swarm.ports.clock import Clock
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Ref, Sink
from swarm.wire.messages.control import WatchService

T = TypeVar("T")

STORE_WATCH_REQUEST = WatchStore(frozenset(Kind) - {Kind.CLUSTER})
STORE_WATCH_WINDOW = 256
"""The maximum number of committed store batches that a progress stream may lag behind. A stream that lags further has
to restart.
"""
IDLE_TO_WORK_RATIO = 9
"""The pause after each progress check, as a multiple of the time the check took.

A client that waits for a service with 100,000 tasks must not keep the leader busy.
"""
RECHECK_INTERVAL_S = 0.25
"""Seconds between checks of state that changes with time alone, such as an update's monitor period."""


async def follow_service(
    store: Ref,
    request: WatchService,
    clock: Clock,
    sink: Sink[ServiceProgress],
    get_quarantine_reason: Callable[[str], str] = lambda id: "",
) -> None:
    """Stream a service's progress whenever it changes, until the service and all its tasks are gone.

    `get_quarantine_reason` returns the reason why a service is quarantined. A quarantined service cannot converge, so
    it is reported as failed.
    """
    id = request.id
    hold, stall_grace = StableConvergenceFilter(request.hold_s), StallGracePeriod(request.patience_s)

    def is_relevant(event: Event) -> bool:
        obj = event.object
        match obj:
            case Service():
                return obj.id == id
            case Task() | Revision():
                return obj.service_id == id
            case Node():
                return True
        return False

    async def describe(view: StoreView) -> ServiceProgress:
        now = clock.now()
        progress = await run_in_slices(compute_service_progress(view, id, now, request.revision))
        if (reason := get_quarantine_reason(id)) and not progress.converged:
            return evolve(progress, failed=True, text=reason)
        now_s, service = clock.monotonic(), view.service(id)
        notes = () if service is None else describe_unserved_ports(view, service.spec)
        steady_s = max(0.0, now - progress.began_at) if progress.began_at else 0.0
        return hold.evaluate(
            stall_grace.evaluate(evolve(progress, notes=(*progress.notes, *notes)), now_s), now_s, steady_s
        )

    async def describe_with_warnings(view: StoreView) -> ServiceProgress:
        progress = await describe(view)
        service = view.service(id) if progress.converged else None
        return await describe(view) if service and await wait_for_file_comparisons(view, [service]) else progress

    await stream_progress(
        store, clock, sink, is_relevant, describe_with_warnings, is_final=lambda progress: progress.removed
    )


async def follow_drain(store: Ref, id: NodeId, clock: Clock, sink: Sink[DrainProgress]) -> None:
    """Stream a node drain's progress whenever it changes, until the drain is complete."""
    interrupted: list[ServiceSlot] = []

    def is_relevant(event: Event) -> bool:
        obj = event.object
        if event.kind is Kind.NODE:
            return isinstance(obj, Node) and obj.id == id
        return event.kind in (Kind.TASK, Kind.VOLUME)

    async def describe(view: StoreView) -> DrainProgress:
        if view.node(id) is None:
            return DrainProgress(id, remaining=0, converged=True)
        interrupted[:] = find_interrupted_slots(view, id, interrupted)
        return compute_drain_progress(view, id, interrupted)

    await stream_progress(store, clock, sink, is_relevant, describe, is_final=lambda progress: progress.converged)


async def stream_progress(
    store: Ref,
    clock: Clock,
    sink: Sink[T],
    is_relevant: Callable[[Event], bool],
    describe: Callable[[StoreView], Awaitable[T]],
    is_final: Callable[[T], bool],
    watch_request: WatchStore = STORE_WATCH_REQUEST,
) -> None:
    """Stream progress updates, which `describe` computes from the latest cluster state. Send an update whenever the
    result changes, and stop once `is_final` returns True for it.

    `is_relevant` selects the store events that can change the result.
    """

    async def serve(inlet: Inlet[Committed]) -> None:
        last_sent: T | None = None
        view: StoreView | None = None
        seen = Version(0)
        recheck_at = math.inf
        while True:
            committed: Committed | None = None
            with trio.move_on_at(recheck_at):
                committed = await inlet.receive()
            if committed is not None:
                first, view = view is None, committed.view
                # Skip batches that the last check already saw, or that cannot affect the result.
                if not first and (committed.index <= seen or not any(is_relevant(event) for event in committed.events)):
                    continue
            assert view is not None, "the store watch must deliver its initial view before progress is checked"
            started_at, seen = clock.monotonic(), view.version
            facts = await describe(view)
            if facts != last_sent:
                last_sent = facts
                await sink.send(facts)
            if is_final(facts):
                return
            await trio.sleep(IDLE_TO_WORK_RATIO * (clock.monotonic() - started_at))
            recheck_at = trio.current_time() + RECHECK_INTERVAL_S

    await serve_store_watch(store, watch_request, sink, serve)


async def serve_store_watch(
    store: Ref, watch_request: WatchStore, sink: Sink[T], serve: Callable[[Inlet[Committed]], Awaitable[None]]
) -> None:
    """Run `serve` on the store's changes until it returns or the subscriber disconnects.

    If `serve` falls too far behind, it is restarted from the current state.
    """
    with trio.CancelScope() as scope, closing_sink(sink):
        sink.on_close(scope.cancel)
        while True:
            try:
                await store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
                async with store.stream(watch_request, window=STORE_WATCH_WINDOW) as store_changes:
                    return await serve(store_changes)
            except SwarmError as error:
                if error.code is not ErrorCode.OVERRUN:  # on OVERRUN a pause outlasted the watch window, so start over
                    raise
