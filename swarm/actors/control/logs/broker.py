"""The `logs` actor on the leader: collects the logs of a service's tasks from the nodes that ran them.

There is one reader job per node and subscription. It forwards lines only as fast as the subscriber consumes them, so
nothing is buffered beyond the stream windows. Existing lines are sent in timestamp order (`time_order`), and later
lines as they arrive. If a node is unreachable, the subscriber gets a notice and the logs from the other nodes. In
follow mode, the node's logs resume after the last line sent once the node is back.

The output of tasks that were deleted from the store is read by one additional reader for each node that has kept some
(`kept.py`).
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import TypeAlias

import trio
from attrs import define, evolve, field

from swarm.actors.control.logs.kept import list_kept_logs
from swarm.actors.control.requests import READ_TIMEOUT_S
from swarm.actors.control.slices import run_in_slices
from swarm.actors.control.views import build_task_view
from swarm.actors.node_calls import (
    CONCURRENT_NODES_MAX,
    NodeLinks,
    NodeNotConnected,
    stream_node,
)
from swarm.actors.store.messages import ReadBarrier, WatchStore
from swarm.backoff import Backoff
from swarm.executors import log_merge
from swarm.executors.base import LineEnd, LogOptions, Stream
from swarm.executors.log_merge import LogMerger, LogMergeSource
from swarm.model.changes import Kind
from swarm.model.features import Feature
from swarm.model.ids import NEVER, SHORT_ID_LENGTH, Instant, NodeId, ServiceId, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.logs import KeptLogFilter
from swarm.model.objects import Service, Task
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.failures.missing_logs import (
    describe_deleted_output,
    describe_expired_output,
    describe_missing_kept_output,
    format_names,
    suggest_recorded_output,
)
from swarm.plan.progress.progress import ITEMS_PER_SLICE, list_tasks_in_slices
from swarm.plan.requests.lookup import find_service, find_task
from swarm.plan.services.run_records import has_run_ended
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Ref, Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.control import FollowLogs, LogItem
from swarm.wire.messages.node import ReadLogs, TaskLogLine

LOG_STREAM_WINDOW_LINES = 256
"""The number of lines that a node may send ahead of the subscriber."""
STORE_WATCH_REQUEST = WatchStore(frozenset({Kind.SERVICE, Kind.TASK}))
STORE_WATCH_WINDOW = 256
MERGE_TIMEOUT_S = 2.5 * log_merge.SOURCE_IDLE_TIMEOUT_S
"""Seconds to wait for a silent node when merging by timestamp. Must exceed the time a node waits for its own tasks' logs."""
RESUME_DELAY_S = 1.0
"""The initial delay before retrying a lost node in follow mode. It doubles up to `RESUME_DELAY_MAX_S`."""
RESUME_DELAY_MAX_S = 16.0
DELETION_NOTES_MAX = 5
"""The maximum number of a stack's services for which a reader is told that output was deleted."""
FOLLOWED_KEPT_LINES_MAX = 1000
"""The default number of lines of removed tasks that each node sends at the start of a subscription in follow mode."""
_RESUMABLE_CODES = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.ACTOR_DIED})
"""Error codes meaning that the node is unreachable or its daemon has stopped, although its tasks may still be logging."""


_LineConsumer: TypeAlias = Callable[[TaskLogLine], Awaitable[None]]
_LogPositions: TypeAlias = dict[tuple[TaskId, Stream], tuple[Instant, float]]
"""The position in each task's log stream: the timestamp of the newest forwarded line, and the number of lines with that
timestamp.

When only the tail of a log was requested, the count is infinite for the timestamp at which the tail starts.
"""


@define
class _LogTarget:
    """The tasks that a log subscription covers: all tasks of a service, all tasks of a stack, or a single task."""

    service_id: ServiceId | None
    task_id: TaskId | None
    stack: str = ""
    only: frozenset[TaskId] = frozenset()
    """The tasks of the service to which the subscription is restricted. Empty for all."""
    run: int = 0
    """The number of the job run to which the subscription is restricted, or 0."""
    not_found: SwarmError | None = None
    """The error to raise if no node has kept output under the requested name. None if the store knows the name."""
    asked: set[TaskId] = field(factory=set)
    over: trio.Event = field(factory=trio.Event)
    """An event that is set when the log readers should stop waiting for unreachable nodes to return."""

    async def list_tasks(self, view: StoreView) -> Collection[Task]:
        """Return all tasks that the subscription currently covers, yielding to the event loop along the way."""
        if self.task_id is not None:
            task = view.task(self.task_id)
            return () if task is None else (task,)
        return [
            task
            for id in [*self._iter_service_ids(view)]
            for task in await run_in_slices(list_tasks_in_slices(view, id))
        ]

    def is_new(self, view: StoreView, task: Task) -> bool:
        """Return True if the task belongs to the subscription, has started on a node, and is not being read yet."""
        if task.id in self.asked or not task.node_id or task.status.state < TaskState.STARTING:
            return False
        if (self.only and task.id not in self.only) or (self.run and task.job_iteration != self.run - 1):
            return False
        if task.one_off is not None:  # its output is not the service's, and is logged only if it has no client
            return task.one_off.is_detached and task.id == self.task_id
        if self.stack:
            service = view.service(task.service_id)
            return service is not None and service.spec.labels.get(STACK_LABEL) == self.stack
        return task.id == self.task_id if self.task_id is not None else task.service_id == self.service_id

    def is_finished(self, view: StoreView) -> bool:
        """Return True if no more tasks can appear for this subscription."""
        if ids := self.only if self.task_id is None else (self.task_id,):
            return all(task is None or task.status.state.is_terminal for task in map(view.task, ids))
        if self.run and self.service_id is not None and (job := view.service(self.service_id)) is not None:
            return has_run_ended(job, self.run)
        return next(self._iter_service_ids(view), None) is None

    def list_services(self, view: StoreView) -> list[Service]:
        return list(filter(None, map(view.service, self._iter_service_ids(view))))

    def build_kept_filter(self, view: StoreView, request: FollowLogs) -> KeptLogFilter | None:
        """Return the filter for the subscription's removed tasks, or None if it covers only tasks in the store.

        A service that exists is selected by its ID, so it never shows the output of an earlier one with the same name.
        """
        if self.task_id is not None or self.only or (request.tail == 0 and self.not_found is None):
            return None
        tail = FOLLOWED_KEPT_LINES_MAX if request.tail is None and _wants_only_recent(request) else request.tail
        wanted = KeptLogFilter(run=request.run, since=request.since, until=request.until, tail=tail)
        services = self.list_services(view)
        wanted = evolve(wanted, service_ids=tuple(service.id for service in services))
        if self.stack:
            return evolve(wanted, stack=self.stack, reused_names=tuple(service.spec.name for service in services))
        return wanted if self.not_found is None else evolve(wanted, name=request.who)

    def describe_deleted_output(self, view: StoreView, request: FollowLogs, now: float) -> list[str]:
        """Return a note for each service that has lost some of the requested output."""
        is_search = bool(request.text)
        if self.only or self.run or (request.tail is not None and request.since is None and not is_search):
            return []
        services = self.list_services(view)
        if all(node.description.version >= Feature.KEPT_LOGS for node in view.nodes() if node.description.hostname):
            note = describe_expired_output(services, request.since, request.until, now, is_search=is_search)
            return [note] if note else []
        notes = (describe_deleted_output(view, service, request.since, is_search=is_search) for service in services)
        return list(islice(filter(None, notes), DELETION_NOTES_MAX))

    def _iter_service_ids(self, view: StoreView) -> Iterator[ServiceId]:
        if self.stack:
            yield from (service.id for service in view.services() if service.spec.labels.get(STACK_LABEL) == self.stack)
        elif self.service_id is not None and view.service(self.service_id) is not None:
            yield self.service_id


@define
class _KeptOutput:
    """The ended tasks that the nodes have listed for a subscription."""

    tail: int | None = None
    """The number of lines to read from all removed tasks of a node together, or None for all lines."""
    notes: list[str] = field(factory=list)
    names: dict[NodeId, dict[TaskId, str]] = field(factory=dict)


class LogBroker(Actor):
    """The actor that serves `FollowLogs` subscriptions."""

    def __init__(self, store: Ref, links: NodeLinks, get_time: Callable[[], float] = lambda: NEVER) -> None:
        self._store = store
        self._get_time = get_time
        self._links = links

    @handles(FollowLogs)
    def follow(self, request: FollowLogs, turn: StreamTurn[LogItem]) -> None:
        """Start streaming logs in a job that is canceled when the subscriber disconnects."""
        scope = self.job(self._serve_subscription, request, turn.sink, name="logs")
        turn.sink.on_close(scope.cancel)

    async def _serve_subscription(self, request: FollowLogs, sink: Sink[LogItem]) -> None:
        try:
            view = await self._store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)
            target = _resolve_target(view, request)
            tasks = await target.list_tasks(view)
            _check_until(view, request, tasks)
            kept = await self._find_kept_output(view, tasks, target, request)
        except SwarmError as error:
            sink.fail(error)
            return
        notes = target.describe_deleted_output(view, request, self._get_time()) if request.notes_deletions else []
        for note in (*notes, *kept.notes):
            await _send_log_item(sink, LogItem(note=note))
        async with trio.open_nursery() as nursery:
            await self._start_readers(nursery, view, tasks, target, request, sink, kept)
            if request.follow and target.not_found is None:
                await self._follow_new_tasks(nursery, target, request, sink)
            target.over.set()
        sink.close()

    async def _find_kept_output(
        self, view: StoreView, tasks: Collection[Task], target: _LogTarget, request: FollowLogs
    ) -> _KeptOutput:
        """Ask the nodes for the subscription's ended tasks.

        Raises NOT_FOUND if neither the store nor any node knows the requested name.
        """
        wanted = target.build_kept_filter(view, request)
        if wanted is None:
            return _KeptOutput()
        nodes, is_brief = list(view.nodes()), _wants_only_recent(request)
        if is_brief:  # the live views send such requests all the time, so their cost must not grow with the cluster
            hosts = {task.node_id for task in tasks}
            nodes.sort(key=lambda node: (node.status.state is not NodeState.READY, node.id not in hosts))
        asked = nodes[:CONCURRENT_NODES_MAX] if is_brief else nodes
        replies = await list_kept_logs(self._links, asked, wanted, is_brief=is_brief)
        services = [] if target.stack else target.list_services(view)  # a stack may be older than its services
        created_at = min((service.created_at for service in services), default=NEVER)
        notes = describe_missing_kept_output(view, replies, max(created_at, request.since or NEVER), self._get_time())
        if len(asked) < len(nodes):
            notes.append(f"only {len(asked)} of {len(nodes)} nodes were asked for removed tasks; --since asks all")
        kept = _KeptOutput(wanted.tail, notes if request.notes_deletions and not (is_brief and tasks) else [])
        for node_id, reply in replies.items():
            if reply is not None and reply.tasks:
                node = format_node_name(view, node_id)
                kept.names[node_id] = {id: f"{service}.{slot or node}.{id[:8]}" for id, service, slot in reply.tasks}
                await trio.lowlevel.checkpoint()
        if target.not_found is not None and not kept.names:
            raise SwarmError(
                target.not_found.code, "; ".join([target.not_found.text, *notes]), target.not_found.details
            )
        if target.not_found is not None and request.notes_deletions:
            kept.notes.append(f"{target.not_found.text}; showing the output that the nodes have kept")
        return kept

    async def _follow_new_tasks(
        self, nursery: trio.Nursery, target: _LogTarget, request: FollowLogs, sink: Sink[LogItem]
    ) -> None:
        """Start readers for tasks that start later.

        After one full scan, only changed tasks are checked, so the cost per commit does not grow with the size of the
        service.
        """
        while True:
            try:
                async with self._store.stream(STORE_WATCH_REQUEST, window=STORE_WATCH_WINDOW) as store_changes:
                    view = (await store_changes.receive()).view
                    tasks = await target.list_tasks(view)
                    while True:
                        await self._start_readers(nursery, view, tasks, target, request, sink, _KeptOutput())
                        if target.is_finished(view):
                            return
                        committed = await store_changes.receive()
                        view = committed.view
                        tasks = [event.after for event in committed.events if isinstance(event.after, Task)]
            except trio.EndOfChannel:
                return
            except SwarmError as error:
                if error.code is not ErrorCode.OVERRUN:  # on OVERRUN we fell behind the watch window, so rescan
                    sink.fail(error)
                    nursery.cancel_scope.cancel()  # the subscriber is gone
                    return

    async def _start_readers(
        self,
        nursery: trio.Nursery,
        view: StoreView,
        tasks: Collection[Task],
        target: _LogTarget,
        request: FollowLogs,
        sink: Sink[LogItem],
        kept: _KeptOutput,
    ) -> None:
        names: dict[NodeId, dict[TaskId, str]] = {}
        for number, task in enumerate(tasks, 1):
            if target.is_new(view, task):
                target.asked.add(task.id)
                names.setdefault(task.node_id, {})[task.id] = f"{build_task_view(view, task).name}.{task.id[:8]}"
            if number % ITEMS_PER_SLICE == 0:
                await trio.lowlevel.checkpoint()
        reads = [(node_id, own, request) for node_id, own in names.items()]
        for node_id, own in kept.names.items():
            if removed := {id: name for id, name in own.items() if id not in target.asked}:
                target.asked.update(removed)
                reads.append((node_id, removed, evolve(request, follow=False, tail=kept.tail)))
        order = LogMerger(len(reads), MERGE_TIMEOUT_S)
        if reads and request.follow:
            nursery.start_soon(order.expire_idle_sources)
        for source, (node_id, own, own_request) in zip(order.sources, reads, strict=True):
            read_logs = partial(self._read_logs, view, node_id)
            where, is_gone = format_node_name(view, node_id), view.node(node_id) is None
            reader = _NodeLogReader(read_logs, where, is_gone, own, own_request, sink, target.over, source)
            nursery.start_soon(reader.run)

    async def _read_logs(self, view: StoreView, node_id: NodeId, request: ReadLogs, consume: _LineConsumer) -> None:
        node = view.node(node_id)
        # The link to a hung host can stay open for minutes without a reply.
        if node is not None and node.status.state is NodeState.DOWN:
            raise NodeNotConnected
        await stream_node(self._links, node_id, request, consume, window=LOG_STREAM_WINDOW_LINES)


@define(eq=False)
class _NodeLogReader:
    """A reader of one node's task logs for one subscription."""

    read_logs: Callable[[ReadLogs, _LineConsumer], Awaitable[None]]
    """A function that streams the node's logs to a consumer."""
    where: str
    is_gone: bool
    """Whether the node has left the cluster and so will never send anything."""
    names: dict[TaskId, str]
    request: FollowLogs
    sink: Sink[LogItem]
    over: trio.Event
    """An event that is set when the log reader should stop waiting for an unreachable node to return."""
    source: LogMergeSource
    sent: _LogPositions = field(factory=dict)

    async def run(self) -> None:
        """Forward the node's logs. After an interruption, resume each task's log separately, since each log was cut off
        at a different line.
        """
        if self.is_gone:
            self.source.mark_live()
            text = (
                f"node {self.where[:SHORT_ID_LENGTH]} has left the cluster: the output of "
                f"{_format_task_names(self.names)} is missing"
            )
            await _send_log_item(self.sink, LogItem(note=text))
            return
        problem = await self._forward_task_logs(self.names, self._build_options())
        self.source.mark_live()
        if not problem:
            return
        follows = self.request.follow
        await _send_log_item(
            self.sink,
            LogItem(note=f"{problem}; log streaming will resume when the node reconnects" if follows else problem),
        )
        if follows:
            async with trio.open_nursery() as nursery:
                for id in self.names:
                    nursery.start_soon(self._resume_task_logs, id)

    def _build_options(self) -> LogOptions:
        request = self.request
        streams = tuple(dict.fromkeys(request.streams))
        return LogOptions(request.follow, request.tail, request.since, streams, request.joined, request.text)

    async def _resume_task_logs(self, id: TaskId) -> None:
        backoff, is_interrupted = Backoff(RESUME_DELAY_S, RESUME_DELAY_MAX_S), True
        while is_interrupted:
            with trio.move_on_after(backoff.next_delay_s()):
                await self.over.wait()
                return
            options = self._build_options()
            sent = self._get_positions((id,)).values()
            if sent:
                options = evolve(options, since=max(timestamp for timestamp, _ in sent), tail=None)
            started_at = trio.current_time()
            is_interrupted = bool(await self._forward_task_logs({id: self.names[id]}, options))
            if trio.current_time() - started_at >= RESUME_DELAY_MAX_S:
                backoff.reset()

    def _get_positions(self, ids: Iterable[TaskId]) -> _LogPositions:
        outputs = ((id, stream) for id in ids for stream in Stream)
        return {output: self.sent[output] for output in outputs if output in self.sent}

    async def _forward_task_logs(self, names: dict[TaskId, str], options: LogOptions) -> str:
        """Forward the logs of the given tasks. If the stream is interrupted, return the reason. If it ends normally,
        return an empty string.
        """
        before = self._get_positions(names)
        has_received = False

        async def consume(line: TaskLogLine) -> None:
            nonlocal has_received
            has_received = True
            if line.is_backlog_end:
                self.source.mark_live()
            elif self.request.until is not None and line.at > self.request.until:
                return  # an older node or relay ignores `until`
            elif (new := _strip_sent_lines(line, before)) is not None:
                await self.source.wait_for_turn(line.at)
                await self._forward_line(new, options)
                self.source.mark_sent()

        try:
            await self.read_logs(ReadLogs(tuple(names), options, self.request.until), consume)
        except SwarmError as error:
            if isinstance(error, NodeNotConnected) or (error.code is ErrorCode.UNAVAILABLE and not has_received):
                return f"node {self.where} is not connected: the output of {_format_task_names(names)} is missing"
            text = "the node's daemon has stopped" if error.code is ErrorCode.ACTOR_DIED else error.text
            note = f"the output of {_format_task_names(names)} on {self.where} is incomplete: {text}"
            if error.code in _RESUMABLE_CODES:
                return note
            await _send_log_item(self.sink, LogItem(note=note))
        return ""

    async def _forward_line(self, line: TaskLogLine, options: LogOptions) -> None:
        output = line.task_id, line.stream
        timestamp, count = self.sent.get(output, (line.at, math.inf if options.tail is not None else 0))
        self.sent[output] = line.at, (count if timestamp == line.at else 0) + _count_complete_lines(line)
        name = self.names.get(line.task_id, "")
        if line.gap:
            await _send_log_item(self.sink, LogItem(note=f"{name}@{self.where}: {line.gap}"))
        await _send_log_item(self.sink, LogItem(line=line, task_name=name, node_name=self.where))


def _count_complete_lines(line: TaskLogLine) -> int:
    """Return the number of lines that end in this item."""
    return 0 if line.ending is LineEnd.PIECE else line.data.count(b"\n") + 1


def _strip_sent_lines(line: TaskLogLine, sent_positions: _LogPositions) -> TaskLogLine | None:
    """Remove the lines that were already forwarded from an item of a resumed log stream. Return the rest of the item,
    or None if nothing is left.

    A resumed stream repeats the lines with the last timestamp. The counts in `sent_positions` are decremented as the
    repeated lines are skipped.
    """
    output = line.task_id, line.stream
    timestamp, skip_count = sent_positions.get(output, (line.at, 0))
    if line.at != timestamp or not skip_count:
        return line
    sent_positions[output] = timestamp, max(0, skip_count - _count_complete_lines(line))
    if _count_complete_lines(line) <= skip_count:
        return None
    return evolve(line, data=line.data.split(b"\n", int(skip_count))[-1])


async def _send_log_item(sink: Sink[LogItem], item: LogItem) -> None:
    """Send one item to the subscriber. A disconnected subscriber is not an error, since its job is about to be canceled."""
    with suppress(trio.BrokenResourceError):
        await sink.send(item)


def _resolve_target(view: StoreView, request: FollowLogs) -> _LogTarget:
    name_or_id = request.who
    if request.is_stack:
        target = _LogTarget(None, None, name_or_id)
        if target.is_finished(view):
            details = {"hint": "run `swarm stack ls` to list the stacks"}
            target.not_found = SwarmError(ErrorCode.NOT_FOUND, f"there is no stack {name_or_id!r}", details)
        return target
    try:
        only = frozenset(() if request.run else request.task_ids)
        return _LogTarget(find_service(view, name_or_id).id, None, only=only, run=request.run)
    except SwarmError as not_a_service:
        if not_a_service.code is not ErrorCode.NOT_FOUND:
            raise
    try:
        return _LogTarget(None, find_task(view, name_or_id).id)
    except SwarmError as not_a_task:
        if not_a_task.code is not ErrorCode.NOT_FOUND:
            raise
        hint = suggest_recorded_output(view, name_or_id)
        text, details = f"there is no service or task {name_or_id!r}", {"hint": hint} if hint else not_a_task.details
        return _LogTarget(None, None, not_found=SwarmError(ErrorCode.NOT_FOUND, text, details))


def _wants_only_recent(request: FollowLogs) -> bool:
    """Return True if the request is for the end of the output, and not for a time range, a text or a job run."""
    is_search = request.since is not None or request.until is not None or request.text or request.run
    return (request.follow or request.tail is not None) and not is_search


def _check_until(view: StoreView, request: FollowLogs, tasks: Collection[Task]) -> None:
    """Raise an error if the request has an `until` that cannot be applied."""
    if request.until is None:
        return
    if request.follow:
        raise SwarmError(ErrorCode.INVALID, "logs cannot be followed up to a given time")
    if request.tail is None:
        return
    # An older node, or one behind an older relay, would send the tail of the whole log.
    nodes = filter(None, map(view.node, {task.node_id for task in tasks}))
    older = {format_node_name(view, node.id) for node in nodes if node.description.version < Feature.KEPT_LOGS}
    if older := older.union(view.versions.list_older_managers(Feature.KEPT_LOGS)):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"--until cannot be combined with --tail while node {min(older)} runs an older version",
            {"hint": "use --since instead of --tail, or finish the upgrade"},
        )


def _format_task_names(names: dict[TaskId, str]) -> str:
    return format_names(names.values())
