"""Streams the progress of a service, a node or the root to a client that waits for it, computed from the store's
changes."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio
from attrs import evolve

from swarm.actors.control.requests import READ_TIMEOUT_S, ending
from swarm.actors.control.slices import in_slices
from swarm.actors.store.messages import Committed, ReadBarrier, WatchStore
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId, TaskId, Version
from swarm.model.objects import Node, Revision, Service, Task
from swarm.model.specs import UpdateConfig
from swarm.model.store.view import StoreView
from swarm.plan.progress.drain import drain_progress
from swarm.plan.progress.progress import progress_in_slices
from swarm.plan.progress.reports import DrainProgress, ServiceProgress
from swarm.plan.requests.published_ports import unserved
from swarm.ports.clock import Clock
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Ref, Sink
from swarm.wire.messages.control import WatchService

T = TypeVar("T")

WATCHED = WatchStore(frozenset(Kind) - {Kind.CLUSTER})
WATCH_WINDOW = 256
"""Batches that a watcher may fall behind before it has to start again."""
PAUSE_SHARE = 9
"""After each check, wait this many times as long as it took. A client that waits for a service of 100,000 tasks must not
keep the leader busy."""
DOUBTFUL_HOLD_S = UpdateConfig().monitor_s
"""Seconds that tasks must run before they count as converged, once one has failed. Otherwise a task that lives for two
seconds would count."""
LONGER = 1.5
"""How many times as long as the last attempt the next one must run, once a task has failed. One that always ends just after
the hold would count otherwise."""
PATIENCE_REFUSED_S = 5.0
"""Seconds that nodes must have refused to start a task before waiting is hopeless. Only a registry that was briefly
unavailable changes that."""
RECHECK_S = 0.25
"""Seconds between checks of facts that change with time alone, such as an update's monitor period."""


async def follow_service(
    store: Ref,
    request: WatchService,
    clock: Clock,
    sink: Sink[ServiceProgress],
    set_aside: Callable[[str], str] = lambda id: "",
) -> None:
    """Send a service's progress whenever it changes, until the service and all of its tasks are gone.

    `set_aside` says why planners skip a service; waiting for it is then in vain.
    """
    id = request.id
    hold, patience = Hold(request.hold_s), Patience(request.patience_s)

    def touches(event: Event) -> bool:
        found = event.object
        match found:
            case Service():
                return found.id == id
            case Task() | Revision():
                return found.service_id == id
            case Node():
                return True
        return False

    async def describe(view: StoreView) -> ServiceProgress:
        now = clock.now()
        progress = await in_slices(progress_in_slices(view, id, now))
        if (why := set_aside(id)) and not progress.converged:
            return evolve(progress, failed=True, text=why)
        now_s, service = clock.monotonic(), view.service(id)
        notes = () if service is None else unserved(view, service.spec)
        steady_s = max(0.0, now - progress.began_at) if progress.began_at else 0.0
        return hold.judge(patience.judge(evolve(progress, notes=notes), now_s), now_s, steady_s)

    await follow(store, clock, sink, touches, describe, last=lambda progress: progress.removed)


class Hold:
    """Reports convergence only once it has lasted. Completed jobs and stopped services count at once.

    The time counts from the start of the newest task. Tasks that an update has already monitored, or that remain after
    scaling down, are not watched again. If a task fails during the wait, the following ones must run as long as in an
    update, and clearly longer than the failed one did.
    """

    def __init__(self, hold_s: float) -> None:
        self._hold_s = hold_s
        self._since: float | None = None
        self._lasted_s = 0.0
        """How long everything ran the last time."""
        self._failed_before: TaskId | None = None
        """The task whose failure was known when the wait began."""

    def judge(self, progress: ServiceProgress, now_s: float, steady_s: float = 0.0) -> ServiceProgress:
        """The progress to report. `now_s` is monotonic, and all tasks have been running for `steady_s` seconds."""
        if self._since is not None and not progress.converged:
            self._lasted_s = now_s - self._since
        if self._failed_before is None:
            self._failed_before = progress.failed_task
        elif progress.failed_task != self._failed_before and self._hold_s:
            self._hold_s = max(self._hold_s, DOUBTFUL_HOLD_S, LONGER * self._lasted_s)
        if not progress.converged:
            self._since = None
            return progress
        if progress.mode.endswith("-job") or not progress.desired:
            return progress  # nothing runs that could still fail
        if self._since is None:
            self._since = now_s
        left_s = self._hold_s - max(now_s - self._since, steady_s)
        if left_s <= 0:
            return progress
        stay = "it stays" if progress.desired == 1 else "they stay"
        text = f"{progress.running} of {progress.desired} running; checking for {math.ceil(left_s)} s that {stay} up"
        return evolve(progress, converged=False, text=text)


class Patience:
    """Reports that waiting is hopeless only after it has been for `patience_s`, and never while all tasks run, since
    they may stay up.

    If nodes refuse to start the tasks, `PATIENCE_REFUSED_S` is enough, because nothing can come up in the meantime.
    """

    def __init__(self, patience_s: float) -> None:
        self._patience_s = patience_s
        self._since: float | None = None

    def judge(self, progress: ServiceProgress, now_s: float) -> ServiceProgress:
        """The progress to report. `now_s` is monotonic."""
        if not progress.hopeless:
            self._since = None
            return progress
        if self._since is None:
            self._since = now_s
        patience_s = min(self._patience_s, PATIENCE_REFUSED_S) if progress.is_refused else self._patience_s
        is_over = patience_s > 0 and now_s - self._since >= patience_s
        return progress if is_over and not progress.converged else evolve(progress, hopeless="")


async def follow_drain(store: Ref, id: NodeId, clock: Clock, sink: Sink[DrainProgress]) -> None:
    """Send a drain's progress whenever it changes, until it has converged."""

    def touches(event: Event) -> bool:
        found = event.object
        if event.kind is Kind.NODE:
            return isinstance(found, Node) and found.id == id
        return event.kind in (Kind.TASK, Kind.VOLUME)

    async def describe(view: StoreView) -> DrainProgress:
        node = view.node(id)
        return drain_progress(view, id) if node is not None else DrainProgress(id, remaining=0, converged=True)

    await follow(store, clock, sink, touches, describe, last=lambda progress: progress.converged)


async def follow(
    store: Ref,
    clock: Clock,
    sink: Sink[T],
    touches: Callable[[Event], bool],
    describe: Callable[[StoreView], Awaitable[T]],
    last: Callable[[T], bool],
    watched: WatchStore = WATCHED,
) -> None:
    """Send what `describe` makes of the newest state whenever it changes, until `last` accepts it. `touches` chooses the
    events that can change it."""

    async def serve(inlet: Inlet[Committed]) -> None:
        shown: T | None = None
        view: StoreView | None = None
        seen = Version(0)
        recheck_at = math.inf
        while True:
            committed: Committed | None = None
            with trio.move_on_at(recheck_at):
                committed = await inlet.receive()
            if committed is not None:
                first, view = view is None, committed.view
                if not first and (committed.index <= seen or not any(touches(event) for event in committed.events)):
                    continue
            assert view is not None, "the first item is waited for without a limit"
            began, seen = clock.monotonic(), view.version
            facts = await describe(view)
            if facts != shown:
                shown = facts
                await sink.send(facts)
            if last(facts):
                return
            await trio.sleep(PAUSE_SHARE * (clock.monotonic() - began))
            recheck_at = trio.current_time() + RECHECK_S

    await keep_following(store, watched, sink, serve)


async def keep_following(
    store: Ref, watched: WatchStore, sink: Sink[T], serve: Callable[[Inlet[Committed]], Awaitable[None]]
) -> None:
    """Run `serve` with the store's changes until it returns or the reader leaves. If it was too slow for the changes, it
    starts again from the present state."""
    with trio.CancelScope() as scope, ending(sink):
        sink.on_close(scope.cancel)
        while True:
            try:
                await store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
                async with store.stream(watched, window=WATCH_WINDOW) as inlet:
                    return await serve(inlet)
            except SwarmError as error:
                if error.code is not ErrorCode.OVERRUN:  # a pause took longer than the window lasts
                    raise
