"""Follows one event stream per engine and wakes the tasks that are waiting for containers, so that waiting blocks no
thread.

An event is only a hint to inspect the container again. After every reconnection, this node's containers are also listed
and reconciled, so an event that was lost while the engine was unavailable causes only a delay.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any

import trio

from swarm.backoff import Backoff
from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.config import LABEL_NODE_ID, LABEL_TASK_ID
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.connection.streams import InterruptibleStream
from swarm.executors.docker.listings import fetch_task_containers, list_containers
from swarm.model.ids import NodeId, TaskId
from swarm.ports import threads

RECONNECT_DELAY_MIN_S = 0.2
RECONNECT_DELAY_MAX_S = 10.0
RECONCILE_PERIOD_S = 60.0
"""Seconds between reconciliations. This bounds how long a lost event goes unnoticed while the stream appears healthy."""
WATCHED_EVENT_ACTIONS = ("start", "die", "destroy", "health_status", "unpause")
"""The container events to subscribe to. Pausing a container sets its health status to "unhealthy" without emitting a
`health_status` event, so the "unpause" event is watched to detect that change.
"""
NOT_EXITED_STATES = frozenset({"running", "paused", "restarting", "created"})


class ContainerChangeNotifier:
    """Notifies waiters when a task's container changes, using one event per task."""

    def __init__(self) -> None:
        self._waiting: dict[TaskId, trio.Event] = {}
        self._restarting: set[TaskId] = set()
        self.disconnects = 0
        """The number of times that the event stream has ended. Each time, the engine may have restarted."""

    def subscribe(self, task_id: TaskId) -> trio.Event:
        """Return an event that is set when the task's container next changes. To avoid a race, subscribe first, then
        inspect the container, then wait.
        """
        return self._waiting.setdefault(task_id, trio.Event())

    def is_awaited(self, task_id: TaskId) -> bool:
        """Return True if a caller has subscribed to the task since its last change, or is restarting it."""
        return task_id in self._waiting or task_id in self._restarting

    @contextmanager
    def expect_restart(self, task_id: TaskId) -> Iterator[None]:
        """Count the task as awaited, so that its start is not taken for `docker restart` however slow the engine is."""
        self._restarting.add(task_id)
        try:
            yield
        finally:
            self._restarting.discard(task_id)

    def notify(self, task_id: TaskId) -> None:
        waiting = self._waiting.pop(task_id, None)
        if waiting is not None:
            waiting.set()

    def notify_all_but(self, unchanged: Iterable[TaskId]) -> None:
        """Wake the waiters of every task not in `unchanged`."""
        unchanged_ids = frozenset(unchanged)
        for task_id in [task_id for task_id in self._waiting if task_id not in unchanged_ids]:
            self.notify(task_id)


class EngineEventWatcher:
    """Watches the engine's events for this node's containers for as long as `run` is running."""

    def __init__(
        self,
        engine: Engine,
        node_id: NodeId,
        changes: ContainerChangeNotifier,
        started: Callable[[TaskId, str], None],
        ended: Callable[[str], None],
    ) -> None:
        """Create a watcher. `started` is called with the task ID and container ID whenever a container starts, and
        `ended` with the container ID whenever one exits. Neither callback may block.
        """
        self._started = started
        self._ended = ended
        self._engine = engine
        self._node_id = node_id
        self._changes = changes
        self._since: int | None = None
        """The engine's timestamp of the last event, in whole seconds. The stream resumes from it after a disconnect."""

    async def run(self) -> None:
        """Follow events until canceled, reconnecting across engine restarts."""
        backoff = Backoff(RECONNECT_DELAY_MIN_S, RECONNECT_DELAY_MAX_S)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reconcile_periodically)
            while True:
                started_at = trio.current_time()
                await self._follow_event_stream()
                if trio.current_time() - started_at > RECONNECT_DELAY_MAX_S:
                    backoff.reset()
                else:
                    backoff.increase()
                await trio.sleep(backoff.delay_s)

    async def reconcile(self) -> None:
        """Wake the callers that are waiting for a container whose exit or health change may have been missed by the
        event stream.
        """
        self._notify_changed(await fetch_task_containers(self._engine, f"{LABEL_NODE_ID}={self._node_id}"))

    async def _reconcile_periodically(self) -> None:
        while True:
            await trio.sleep(RECONCILE_PERIOD_S)
            with suppress(ExecutorError):  # the stream fails too, and reconciles when it reconnects
                await self.reconcile()

    async def _follow_event_stream(self) -> None:
        """Follow events over one connection. Return when the connection fails or cannot be opened."""
        answer = InterruptibleStream()
        try:
            await threads.run_sync(self._read_events, answer, abandon_on_cancel=True)
        except ExecutorError:
            return
        finally:
            answer.interrupt()
            self._changes.disconnects += 1

    def _read_events(self, stream: InterruptibleStream) -> None:
        """Read the stream until it ends or the canceled caller interrupts it. Runs in a worker thread."""
        with closing(self._iter_event_callbacks(stream)) as callbacks:
            while True:
                with self._engine.translate_errors():
                    callback = next(callbacks, None)
                if callback is None:
                    return
                trio.from_thread.run_sync(callback)

    def _iter_event_callbacks(self, stream: InterruptibleStream) -> Generator[Callable[[], None], None, None]:
        """Yield the callbacks to run in the trio thread. The first callback reconciles the container list, and each
        later callback handles one event. The list is requested after the stream has opened, so no change is missed.
        """
        label = f"{LABEL_NODE_ID}={self._node_id}"
        filters = {"type": ["container"], "label": [label], "event": list(WATCHED_EVENT_ACTIONS)}
        parameters = {"filters": json.dumps(filters), "since": self._since}
        self._engine.ask(lambda api: api.ping())  # renegotiates the API version if the engine has changed
        api = self._engine.api
        with stream.open_response(api, "/events", parameters) as response:
            yield partial(self._notify_changed, list_containers(api, label))
            for line in response.iter_lines(chunk_size=None):  # type: ignore[call-overload]  # passed to iter_content
                yield partial(self._handle_event, parse_event(line))

    def _notify_changed(self, containers: list[dict[str, Any]]) -> None:
        unchanged = [
            TaskId(container["Labels"][LABEL_TASK_ID]) for container in containers if not may_have_changed(container)
        ]
        self._changes.notify_all_but(unchanged)

    def _handle_event(self, event: Mapping[str, Any]) -> None:
        self._since = int(event["time"]) if "time" in event else self._since
        actor = event.get("Actor", {})
        attributes = actor.get("Attributes", {})
        if LABEL_TASK_ID in attributes:
            task_id = TaskId(attributes[LABEL_TASK_ID])
            self._changes.notify(task_id)
            if event.get("Action") == "start":
                self._started(task_id, str(actor["ID"]))
            elif event.get("Action") == "die":
                self._ended(str(actor["ID"]))


def may_have_changed(listed: Mapping[str, Any]) -> bool:
    """Return True if a listed container is in a state that callers may be waiting for: it has exited, or it is healthy
    or unhealthy.
    """
    return listed["State"] not in NOT_EXITED_STATES or listed["Status"].endswith(
        "healthy)"
    )  # "Up 5 minutes (unhealthy)"


def parse_event(line: bytes) -> dict[str, Any]:
    """Parse one line of the event stream. Raises `TemporaryError` if it is not an event, which causes the stream to be
    reopened.
    """
    try:
        event = json.loads(line)
    except (ValueError, RecursionError):
        event = None
    if not isinstance(event, dict):
        raise TemporaryError(f"the Docker Engine sent an invalid event: {line[:80]!r}")
    return event
