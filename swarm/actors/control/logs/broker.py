"""The actor `logs`, on the leader: gathers the output of a service's tasks from the nodes that ran them.

There is one reader job per node and subscription. It passes lines on as fast as the subscriber takes them, so nothing
is buffered beyond the streams' windows. Existing lines are sent in order of time (`time_order`), later ones as they
arrive. If a node cannot be asked, the subscriber gets a note and the output of the others. A subscriber that follows
gets the rest once the node is back, starting after its last line.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import TypeAlias

import trio
from attrs import define, evolve, field

from swarm.actors.control.requests import READ_TIMEOUT_S
from swarm.actors.control.slices import in_slices
from swarm.actors.control.views import task_view
from swarm.actors.store.messages import ReadBarrier, WatchStore
from swarm.backoff import Backoff
from swarm.executors import log_merge
from swarm.executors.base import LineEnd, LogOptions, Stream
from swarm.executors.log_merge import Source, TimeOrder
from swarm.model.changes import Kind
from swarm.model.ids import SHORT_ID, Instant, NodeId, ServiceId, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Task
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.progress.progress import SLICE, tasks_in_slices
from swarm.plan.requests.lookup import find_service, find_task
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Ref, Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.control import FollowLogs, LogItem
from swarm.wire.messages.node import ReadLogs, RelayLogs, TaskLogLine

LINES_WINDOW = 256
"""Lines that a node may send ahead of the subscriber."""
WATCHED = WatchStore(frozenset({Kind.SERVICE, Kind.TASK}))
WATCH_WINDOW = 256
PATIENCE_S = 2.5 * log_merge.PATIENCE_S
"""Longer than a node waits for the output of its own tasks."""
RESUME_S = 1.0
"""First pause before a follower checks whether a lost node is back. It doubles up to `RESUME_S_MAX`."""
RESUME_S_MAX = 16.0
_NOT_THERE = frozenset({ErrorCode.NOT_FOUND, ErrorCode.UNAVAILABLE})
"""The node has no connection to the manager that was asked, or has just lost it."""
_INTERRUPTIONS = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.ACTOR_DIED})
"""The node is gone or its daemon has stopped, while the output itself continues."""


_Sent: TypeAlias = dict[tuple[TaskId, Stream], tuple[Instant, float]]
"""For each output, the time of the newest line passed on, and how many lines had that time. The number is infinite
where a tail began."""


@define
class _Target:
    """The tasks that a subscription reads: those of a service or a stack, or one."""

    service_id: ServiceId | None
    task_id: TaskId | None
    stack: str = ""
    asked: set[TaskId] = field(factory=set)
    over: trio.Event = field(factory=trio.Event)
    """Set when waiting for lost nodes is over."""

    async def tasks(self, view: StoreView) -> Collection[Task]:
        """All tasks that the subscription names now. Lets other work run in between."""
        if self.task_id is not None:
            task = view.task(self.task_id)
            return () if task is None else (task,)
        return [task for id in [*self._services(view)] for task in await in_slices(tasks_in_slices(view, id))]

    def is_new(self, view: StoreView, task: Task) -> bool:
        """Whether the task belongs to the subscription, has started on a node, and is not read yet."""
        if task.id in self.asked or not task.node_id or task.status.state < TaskState.STARTING:
            return False
        if self.stack:
            service = view.service(task.service_id)
            return service is not None and service.spec.labels.get(STACK_LABEL) == self.stack
        return task.id == self.task_id if self.task_id is not None else task.service_id == self.service_id

    def gone(self, view: StoreView) -> bool:
        """Whether no further task can appear."""
        if self.task_id is not None:
            task = view.task(self.task_id)
            return task is None or task.status.state.is_terminal
        return next(self._services(view), None) is None

    def _services(self, view: StoreView) -> Iterator[ServiceId]:
        if self.stack:
            yield from (it.id for it in view.services() if it.spec.labels.get(STACK_LABEL) == self.stack)
        elif self.service_id is not None and view.service(self.service_id) is not None:
            yield self.service_id


class LogBroker(Actor):
    """Serves `FollowLogs`."""

    def __init__(
        self, store: Ref, agent_of: Callable[[NodeId], Ref | None], relays: Callable[[], Sequence[Ref]]
    ) -> None:
        """`agent_of` gives a node's agent while the node is linked to this manager; `relays` gives the other managers'
        `LogRelay`."""
        self._store = store
        self._agent_of = agent_of
        self._relays = relays

    @on(FollowLogs)
    def follow(self, request: FollowLogs, turn: StreamTurn[LogItem]) -> None:
        """Start reading. The job ends when the subscriber leaves."""
        scope = self.job(self._serve, request, turn.sink, name="logs")
        turn.sink.on_close(scope.cancel)

    async def _serve(self, request: FollowLogs, sink: Sink[LogItem]) -> None:
        try:
            view = await self._store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
            target = _target_of(view, request)
        except SwarmError as error:
            sink.fail(error)
            return
        async with trio.open_nursery() as nursery:
            await self._read_new(nursery, view, await target.tasks(view), target, request, sink)
            if request.follow:
                await self._read_later_ones(nursery, target, request, sink)
            target.over.set()
        sink.close()

    async def _read_later_ones(
        self, nursery: trio.Nursery, target: _Target, request: FollowLogs, sink: Sink[LogItem]
    ) -> None:
        """Read tasks that start later. After one look at all tasks it checks only those that change, so a commit costs
        the same for a large service."""
        while True:
            try:
                async with self._store.stream(WATCHED, window=WATCH_WINDOW) as inlet:
                    view = (await inlet.receive()).view
                    tasks = await target.tasks(view)
                    while True:
                        await self._read_new(nursery, view, tasks, target, request, sink)
                        if target.gone(view):
                            return
                        committed = await inlet.receive()
                        view = committed.view
                        tasks = [event.after for event in committed.events if isinstance(event.after, Task)]
            except trio.EndOfChannel:
                return
            except SwarmError as error:
                if error.code is not ErrorCode.OVERRUN:  # the look took longer than the window lasts
                    sink.fail(error)
                    nursery.cancel_scope.cancel()  # there is no subscriber any longer
                    return

    async def _read_new(
        self,
        nursery: trio.Nursery,
        view: StoreView,
        tasks: Collection[Task],
        target: _Target,
        request: FollowLogs,
        sink: Sink[LogItem],
    ) -> None:
        names: dict[NodeId, dict[TaskId, str]] = {}
        where: dict[NodeId, str] = {}
        for number, task in enumerate(tasks, 1):
            if target.is_new(view, task):
                target.asked.add(task.id)
                names.setdefault(task.node_id, {})[task.id] = f"{task_view(view, task).name}.{task.id[:8]}"
                where[task.node_id] = node_name(view, task.node_id)
            if number % SLICE == 0:
                await trio.lowlevel.checkpoint()
        order = TimeOrder(len(names), PATIENCE_S)
        if names and request.follow:
            nursery.start_soon(order.watch)
        for source, node_id in zip(order.sources, names, strict=True):
            ways = partial(self._ways_to, view, node_id)
            is_gone = view.node(node_id) is None
            reader = _NodeReader(ways, where[node_id], is_gone, names[node_id], request, sink, target.over, source)
            nursery.start_soon(reader.run)

    def _ways_to(
        self, view: StoreView, node_id: NodeId, read: ReadLogs
    ) -> Iterator[AbstractAsyncContextManager[Inlet[TaskLogLine]]]:
        """The node's own link, or else every manager that may have a link to it. None to a node that is down: if its
        machine hangs, the link lasts for minutes, and nobody answers."""
        node = view.node(node_id)
        if node is not None and node.status.state is NodeState.DOWN:
            return
        agent = self._agent_of(node_id)
        if agent is not None:
            yield agent.stream(read, window=LINES_WINDOW)
            return
        for relay in self._relays():
            yield relay.stream(RelayLogs(node_id, read), window=LINES_WINDOW)


@define(eq=False)
class _NodeReader:
    """Reads the output of one node's tasks for one subscription."""

    ways: Callable[[ReadLogs], Iterator[AbstractAsyncContextManager[Inlet[TaskLogLine]]]]
    """Streams to try in this order."""
    where: str
    is_gone: bool
    """Whether the node is no longer in the cluster, so that it will never send anything."""
    names: dict[TaskId, str]
    request: FollowLogs
    sink: Sink[LogItem]
    over: trio.Event
    """Set when waiting for a lost node is over."""
    source: Source
    sent: _Sent = field(factory=dict)

    async def run(self) -> None:
        """Pass the output on. After the node was lost, each task is resumed separately, since each stopped at a
        different line."""
        if self.is_gone:
            self.source.is_live()
            text = f"node {self.where[:SHORT_ID]} has left the cluster: the output of {_listed(self.names)} is missing"
            await _send(self.sink, LogItem(note=text))
            return
        why = await self._read(self.names, self._options())
        self.source.is_live()
        if not why:
            return
        follows = self.request.follow
        await _send(self.sink, LogItem(note=f"{why}; it continues when the node is back" if follows else why))
        if follows:
            async with trio.open_nursery() as nursery:
                for id in self.names:
                    nursery.start_soon(self._resume, id)

    def _options(self) -> LogOptions:
        request = self.request
        streams = tuple(dict.fromkeys(request.streams))
        return LogOptions(request.follow, request.tail, request.since, streams, request.joined, request.text)

    async def _resume(self, id: TaskId) -> None:
        backoff, is_interrupted = Backoff(RESUME_S, RESUME_S_MAX), True
        while is_interrupted:
            with trio.move_on_after(backoff.next_delay_s()):
                await self.over.wait()
                return
            options = self._options()
            sent = self._sent_of((id,)).values()
            if sent:
                options = evolve(options, since=max(at for at, _ in sent), tail=None)
            began = trio.current_time()
            is_interrupted = bool(await self._read({id: self.names[id]}, options))
            if trio.current_time() - began >= RESUME_S_MAX:
                backoff.reset()

    def _sent_of(self, ids: Iterable[TaskId]) -> _Sent:
        outputs = ((id, stream) for id in ids for stream in Stream)
        return {output: self.sent[output] for output in outputs if output in self.sent}

    async def _read(self, names: dict[TaskId, str], options: LogOptions) -> str:
        """Why the output was interrupted; empty when it has ended."""
        before = self._sent_of(names)
        begun = False
        for lines_of in self.ways(ReadLogs(tuple(names), options)):
            try:
                async with lines_of as lines:
                    async for line in lines:
                        begun = True
                        if line.is_sign:
                            self.source.is_live()
                        elif (new := _unsent(line, before)) is not None:
                            await self.source.turn(line.at)
                            await self._pass_on(new, options)
                            self.source.sent()
                return ""
            except SwarmError as error:
                if not begun and error.code in _NOT_THERE:
                    continue
                text = "the daemon there has stopped" if error.code is ErrorCode.ACTOR_DIED else error.text
                why = f"the output of {_listed(names)} on {self.where} is not complete: {text}"
                if error.code in _INTERRUPTIONS:
                    return why
                await _send(self.sink, LogItem(note=why))
                return ""
        return f"node {self.where} is not connected: the output of {_listed(names)} is missing"

    async def _pass_on(self, line: TaskLogLine, options: LogOptions) -> None:
        output = line.task_id, line.stream
        at, count = self.sent.get(output, (line.at, math.inf if options.tail is not None else 0))
        self.sent[output] = line.at, (count if at == line.at else 0) + _ends(line)
        name = self.names.get(line.task_id, "")
        if line.gap:
            await _send(self.sink, LogItem(note=f"{name}@{self.where}: {line.gap}"))
        await _send(self.sink, LogItem(line=line, task_name=name, node_name=self.where))


def _ends(line: TaskLogLine) -> int:
    """Number of lines that end in this item."""
    return 0 if line.ending is LineEnd.PIECE else line.data.count(b"\n") + 1


def _unsent(line: TaskLogLine, before: _Sent) -> TaskLogLine | None:
    """The new part of an item when output is read again from its newest time on. Counts down what was sent `before`."""
    output = line.task_id, line.stream
    at, left = before.get(output, (line.at, 0))
    if line.at != at or not left:
        return line
    before[output] = at, max(0, left - _ends(line))
    if _ends(line) <= left:
        return None
    return evolve(line, data=line.data.split(b"\n", int(left))[-1])


async def _send(sink: Sink[LogItem], item: LogItem) -> None:
    """Pass one item on. A subscriber that has left is not an error, since its job is being cancelled."""
    with suppress(trio.BrokenResourceError):
        await sink.send(item)


def _target_of(view: StoreView, request: FollowLogs) -> _Target:
    who = request.who
    if request.is_stack:
        target = _Target(None, None, who)
        if target.gone(view):
            raise SwarmError(ErrorCode.NOT_FOUND, f"there is no stack {who!r}", {"hint": "swarm stack ls lists them"})
        return target
    try:
        return _Target(find_service(view, who).id, None)
    except SwarmError as not_a_service:
        if not_a_service.code is not ErrorCode.NOT_FOUND:
            raise
    try:
        return _Target(None, find_task(view, who).id)
    except SwarmError as not_a_task:
        if not_a_task.code is not ErrorCode.NOT_FOUND:
            raise
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no service or task {who!r}", not_a_task.details) from None


def _listed(names: dict[TaskId, str]) -> str:
    return ", ".join(sorted(names.values()))
