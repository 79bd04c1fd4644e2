"""Follows one event stream per engine, and wakes the tasks that wait for containers. No thread is blocked by waiting.

An event is only a hint to inspect the container again. After every connection, the whole list of this node's containers
is compared too, so an event that was lost while the engine was away causes only a delay.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any

import trio

from swarm.backoff import Backoff
from swarm.executors.base import ExecutorError, TemporaryError
from swarm.executors.docker.config import LABEL_NODE_ID, LABEL_TASK_ID
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.connection.streams import LongAnswer
from swarm.executors.docker.listings import containers_with, list_containers
from swarm.model.ids import NodeId, TaskId
from swarm.ports import threads

RECONNECT_S_MIN = 0.2
RECONNECT_S_MAX = 10.0
RECONCILE_PERIOD_S = 60.0
"""Seconds for which a lost event may go unnoticed while the stream seems to work."""
ACTIONS = ("start", "die", "destroy", "health_status", "unpause")
"""A pause sets the health status to "unhealthy" without a `health_status` event, so "unpause" stands in for that one."""
RUNNING = frozenset({"running", "paused", "restarting", "created"})


class Changes:
    """The events that callers wait for, one per task."""

    def __init__(self) -> None:
        self._waiting: dict[TaskId, trio.Event] = {}

    def next(self, task_id: TaskId) -> trio.Event:
        """An event that is set at the task's next change. Take it first, then inspect the container, then wait."""
        return self._waiting.setdefault(task_id, trio.Event())

    def is_awaited(self, task_id: TaskId) -> bool:
        """Whether a caller has taken the event of the task's next change since the last one."""
        return task_id in self._waiting

    def notify(self, task_id: TaskId) -> None:
        waiting = self._waiting.pop(task_id, None)
        if waiting is not None:
            waiting.set()

    def notify_all_but(self, unchanged: Iterable[TaskId]) -> None:
        """Wake the waiters of every task not in `unchanged`."""
        kept = frozenset(unchanged)
        for task_id in [task_id for task_id in self._waiting if task_id not in kept]:
            self.notify(task_id)


class EventStream:
    """Follows the engine's events for this node's containers while `run` runs."""

    def __init__(
        self,
        engine: Engine,
        node_id: NodeId,
        changes: Changes,
        started: Callable[[TaskId, str], None],
        ended: Callable[[str], None],
    ) -> None:
        """`started` is called at each start of a container with its task and ID, `ended` at each end with the ID.
        Neither may wait."""
        self._started = started
        self._ended = ended
        self._engine = engine
        self._node_id = node_id
        self._changes = changes
        self._since: int | None = None
        """The engine's time of the last event, in whole seconds, used to resume the stream where it broke."""

    async def run(self) -> None:
        """Follow events until cancelled, across restarts of the engine."""
        backoff = Backoff(RECONNECT_S_MIN, RECONNECT_S_MAX)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reconcile_now_and_then)
            while True:
                began = trio.current_time()
                await self._follow_once()
                if trio.current_time() - began > RECONNECT_S_MAX:
                    backoff.reset()
                else:
                    backoff.increase()
                await trio.sleep(backoff.delay_s)

    async def reconcile(self) -> None:
        """Wake the waiters of containers whose end or health may not have been reported."""
        self._compare(await containers_with(self._engine, f"{LABEL_NODE_ID}={self._node_id}"))

    async def _reconcile_now_and_then(self) -> None:
        while True:
            await trio.sleep(RECONCILE_PERIOD_S)
            with suppress(ExecutorError):  # the stream breaks too, and reconciles when it is back
                await self.reconcile()

    async def _follow_once(self) -> None:
        """Follow one connection. Returns when it broke or could not be made."""
        answer = LongAnswer()
        try:
            await threads.run_sync(self._read, answer, abandon_on_cancel=True)
        except ExecutorError:
            return
        finally:
            answer.end()

    def _read(self, answer: LongAnswer) -> None:
        """Read the stream until it ends, or the cancelled caller ends it. Runs in a thread."""
        with closing(self._heard(answer)) as heard:
            while True:
                with self._engine.translated():
                    hearing = next(heard, None)
                if hearing is None:
                    return
                trio.from_thread.run_sync(hearing)

    def _heard(self, answer: LongAnswer) -> Generator[Callable[[], None], None, None]:
        """The steps to take in trio's thread: compare the list, which is requested once the stream has begun, then
        handle each event."""
        label = f"{LABEL_NODE_ID}={self._node_id}"
        filters = {"type": ["container"], "label": [label], "event": list(ACTIONS)}
        parameters = {"filters": json.dumps(filters), "since": self._since}
        self._engine.ask(lambda api: api.ping())  # finds the API version that the engine supports now
        api = self._engine.api
        with answer.reading(api, "/events", parameters) as response:
            yield partial(self._compare, list_containers(api, label))
            for line in response.iter_lines(chunk_size=None):
                yield partial(self._take, parse_event(line))

    def _compare(self, containers: list[dict[str, Any]]) -> None:
        unchanged = [TaskId(each["Labels"][LABEL_TASK_ID]) for each in containers if not may_have_changed(each)]
        self._changes.notify_all_but(unchanged)

    def _take(self, event: Mapping[str, Any]) -> None:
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
    """Whether callers may be waiting for the state of a listed container: it has ended, or its health was judged."""
    return listed["State"] not in RUNNING or listed["Status"].endswith("healthy)")  # "Up 5 minutes (unhealthy)"


def parse_event(line: bytes) -> dict[str, Any]:
    """Parse one event of the stream. Raises `TemporaryError` for anything else; the stream is then opened again."""
    try:
        event = json.loads(line)
    except (ValueError, RecursionError):
        event = None
    if not isinstance(event, dict):
        raise TemporaryError(f"the Docker Engine sent {line[:80]!r} among its events")
    return event
