"""Merges the output of several local tasks, present or removed, into one stream, and counts each task's log readers.

Existing lines are sent in timestamp order, and new lines as they arrive. A task is removed only after its readers have
received its last lines.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress

import trio
from attrs import evolve, field

from swarm.actors.agent.kept_logs.keeper import LogKeeper
from swarm.actors.agent.kept_logs.reader import KeptOutputReader
from swarm.classes import frozen
from swarm.executors.base import Controller, Executor, ExecutorError, LineEnd, LogLine, LogOptions, Stream, Workload
from swarm.executors.guarded import make_bug_error
from swarm.executors.lines import take_last_lines
from swarm.executors.log_merge import LogMerger, LogMergeSource
from swarm.model.ids import NEVER, Instant, NodeId, TaskId
from swarm.plan.kept_logs import KeptFile
from swarm.runtime import ErrorCode, Sink, SwarmError
from swarm.wire.log_lines import filter_lines
from swarm.wire.messages.node import ReadLogs, TaskLogLine

log = logging.getLogger("swarm.logs")

DRAIN_TIMEOUT_S = 2.0
"""Seconds that log readers have to receive a task's last output before the task is removed. A reader that takes longer
is told that it may have missed some.
"""
STREAM_SKEW_S = 1.0
"""Seconds by which an executor may return stdout and stderr out of order."""
TAIL_TRIM_ITEMS = 64
"""The buffer for a tail is trimmed when it holds twice the requested number of lines plus this many items."""


class LogReaders:
    """The number of active log readers for each of this node's tasks."""

    def __init__(self) -> None:
        self.overtaken: set[TaskId] = set()
        """The tasks that still had log readers when `DRAIN_TIMEOUT_S` expired and their removal went ahead."""
        self._reading: Counter[TaskId] = Counter()
        self._reader_left = trio.Event()

    @contextmanager
    def track_reader(self, id: TaskId) -> Iterator[None]:
        """Count one reader of the task for the duration of the `with` block."""
        self._reading[id] += 1
        try:
            yield
        finally:
            self._reading[id] -= 1
            if not self._reading[id]:
                del self._reading[id]
                self.overtaken.discard(id)
                self._reader_left.set()
                self._reader_left = trio.Event()

    async def wait_for_readers(self, id: TaskId) -> None:
        """Wait until the task has no more log readers, for at most `DRAIN_TIMEOUT_S`."""
        with trio.move_on_after(DRAIN_TIMEOUT_S):
            while id in self._reading:
                await self._reader_left.wait()
        if id in self._reading:
            self.overtaken.add(id)


async def send_logs(
    sink: Sink[TaskLogLine],
    tasks: Mapping[TaskId, tuple[Executor, Workload]],
    request: ReadLogs,
    node_id: NodeId,
    readers: LogReaders,
    keeper: LogKeeper | None = None,
) -> None:
    """Send the requested output to `sink` until all of it has ended, then close the stream. `tasks` are the requested
    tasks that are still on this node.

    Run this as a job, and cancel the job when the reader disconnects. If some output cannot be read, everything
    readable is sent first, and then the stream fails with the reasons.
    """
    reasons: set[str] = set()
    options = request.options
    kept = [] if keeper is None else await keeper.find_files(request.task_ids)
    kept_until = {file.owner.task_id: file.end for file in kept}
    order = LogMerger(len(tasks) + bool(kept))
    forwarders = (_LogForwarder(sink, source, node_id, request, reasons) for source in order.sources)
    async with trio.open_nursery() as nursery:
        if options.follow:
            nursery.start_soon(order.expire_idle_sources)
        if options.follow and options.joined and order.sources:
            nursery.start_soon(_send_caught_up_marker, sink, order, request.task_ids[0], node_id)
        for id, (executor, workload) in tasks.items():
            # Register the reader before the next checkpoint. Otherwise the task could be copied and removed after
            # `find_files` returned, and its output would be missed.
            tracking = ExitStack()
            tracking.enter_context(readers.track_reader(id))
            send = next(forwarders).send_task_output
            nursery.start_soon(send, executor, workload, kept_until.get(id), readers, tracking)
        if keeper is not None and kept:
            nursery.start_soon(next(forwarders).send_kept_output, keeper, kept)
    if reasons:
        sink.fail(SwarmError(ErrorCode.PRECONDITION, "; ".join(sorted(reasons))))
    else:
        sink.close()


async def _send_caught_up_marker(sink: Sink[TaskLogLine], merger: LogMerger, id: TaskId, node_id: NodeId) -> None:
    await merger.settled.wait()
    with suppress(trio.BrokenResourceError):  # The reader has disconnected, and this job is being canceled.
        await sink.send(TaskLogLine(id, node_id, Stream.STDOUT, Instant(0.0), b"", LineEnd.PIECE))


@frozen
class _LogForwarder:
    """The forwarder that copies one source of output into the merged stream."""

    sink: Sink[TaskLogLine]
    source: LogMergeSource
    node_id: NodeId
    request: ReadLogs
    errors: set[str]
    """The reasons why output could not be read, which all forwarders of a stream share."""
    _continued: set[tuple[TaskId, Stream]] = field(factory=set, init=False)
    """The task ID and stream of each long line that has been sent only in part."""

    async def send_kept_output(self, keeper: LogKeeper, kept: Sequence[KeptFile]) -> None:
        """Send the output in these files."""
        reader = KeptOutputReader(keeper.files, kept, self.request.options, self.request.until)
        with suppress(trio.BrokenResourceError):  # The reader has disconnected.
            while (batch := await keeper.files.run(reader.read_batch)) is not None:
                for id, line in batch:
                    await self._send_line(id, line)
        keeper.forget(reader.missing)
        self.errors.update(reader.problems)
        self.source.mark_live()

    async def send_task_output(
        self,
        executor: Executor,
        workload: Workload,
        kept_until: Instant | None,
        readers: LogReaders,
        tracking: ExitStack,
    ) -> None:
        """Send a task's output from its executor, and then close `tracking`.

        `kept_until` is the end time of the task's kept output, if it has any. Earlier lines are skipped.
        """
        id, options = workload.task_id, self.request.options
        if kept_until is not None:  # between the copy and the removal, the executor has the same lines as the file
            options = evolve(options, since=max(options.since or NEVER, kept_until))
        try:
            with tracking:
                await self._send_lines(id, executor.controller(workload), options)
                if id in readers.overtaken:
                    self.errors.add(
                        f"task {id[:8]} was removed during the read; read the logs again for its last lines"
                    )
        except trio.BrokenResourceError:
            return  # The reader has disconnected.
        except ExecutorError as error:
            log.info("cannot read the output of task %s: %s", id, error)
            if kept_until is None:  # otherwise the task is being removed, and its file has the output
                self.errors.add(str(error))
        except Exception as bug:  # Contain executor bugs here, as `executors/guarded.py` does.
            log.error("cannot read the output of task %s", id, exc_info=bug)
            self.errors.add(str(make_bug_error(executor.kind, bug)))
        finally:
            self.source.mark_live()

    async def _send_lines(self, id: TaskId, controller: Controller, options: LogOptions) -> None:
        if (until := self.request.until) is None:
            async for line in controller.logs(options):
                await self._send_line(id, line)
            return
        # Executors know only the tail of the whole log, so the last lines before `until` are collected here.
        last: list[LogLine] = []
        async for line in controller.logs(evolve(options, tail=None)):
            if line.at > until + STREAM_SKEW_S:
                break
            if line.at <= until and options.tail is None:
                await self._send_line(id, line)
            elif line.at <= until and options.tail is not None and options.tail > 0:
                last.append(line)
                if len(last) % (2 * options.tail + TAIL_TRIM_ITEMS) == 0:
                    last = take_last_lines(last, options.tail)
        for line in take_last_lines(last, options.tail or 0):
            await self._send_line(id, line)

    async def _send_line(self, id: TaskId, line: LogLine) -> None:
        is_piece, output = line.ending is LineEnd.PIECE, (id, line.stream)
        if is_piece and not line.data:
            self.source.mark_live()
            return
        # A long line arrives in pieces. The reader joins them, so it has to apply the text filter itself.
        is_filtered = not (is_piece or output in self._continued or line.gap)
        data = filter_lines(line.data, self.request.options.text) if is_filtered else line.data
        if is_piece:
            self._continued.add(output)
        else:
            self._continued.discard(output)
        if data is not None:
            await self.source.wait_for_turn(line.at)
            await self.sink.send(TaskLogLine(id, self.node_id, line.stream, line.at, data, line.ending, line.gap))
            self.source.mark_sent()
