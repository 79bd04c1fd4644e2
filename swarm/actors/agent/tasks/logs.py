"""Merges the output of several local tasks into one stream, and counts each task's log readers.

Existing lines are sent in timestamp order, and new lines as they arrive. A task is removed only after its readers have
received its last lines.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

import trio

from swarm.classes import frozen
from swarm.executors.base import Executor, ExecutorError, LineEnd, LogOptions, Stream, Workload
from swarm.executors.guarded import make_bug_error
from swarm.executors.log_merge import LogMerger, LogMergeSource
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.runtime import ErrorCode, Sink, SwarmError
from swarm.wire.log_lines import filter_lines
from swarm.wire.messages.node import TaskLogLine

log = logging.getLogger("swarm.logs")

DRAIN_TIMEOUT_S = 2.0
"""Seconds that log readers have to receive a task's last output before the task is removed. A reader that takes longer
misses the last lines.
"""


class LogReaders:
    """The number of active log readers for each of this node's tasks."""

    def __init__(self) -> None:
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
                self._reader_left.set()
                self._reader_left = trio.Event()

    async def wait_for_readers(self, id: TaskId) -> None:
        """Wait until the task has no more log readers, for at most `DRAIN_TIMEOUT_S`."""
        with trio.move_on_after(DRAIN_TIMEOUT_S):
            while id in self._reading:
                await self._reader_left.wait()


async def send_logs(
    sink: Sink[TaskLogLine],
    tasks: Mapping[TaskId, tuple[Executor, Workload]],
    options: LogOptions,
    node_id: NodeId,
    readers: LogReaders,
) -> None:
    """Send the tasks' output to `sink` until all of it has ended, then close the stream.

    Run this as a job, and cancel the job when the reader disconnects. If some output cannot be read, everything
    readable is sent first, and then the stream fails with the reasons.
    """
    reasons: set[str] = set()
    order = LogMerger(len(tasks))
    async with trio.open_nursery() as nursery:
        if options.follow:
            nursery.start_soon(order.expire_idle_sources)
        if options.follow and options.joined and tasks:
            nursery.start_soon(_send_caught_up_marker, sink, order, next(iter(tasks)), node_id)
        for source, (id, (executor, workload)) in zip(order.sources, tasks.items(), strict=True):
            nursery.start_soon(
                _TaskLogForwarder(sink, source, id, node_id, readers).send, executor, workload, options, reasons
            )
    if reasons:
        sink.fail(SwarmError(ErrorCode.PRECONDITION, "; ".join(sorted(reasons))))
    else:
        sink.close()


async def _send_caught_up_marker(sink: Sink[TaskLogLine], merger: LogMerger, id: TaskId, node_id: NodeId) -> None:
    await merger.settled.wait()
    with suppress(trio.BrokenResourceError):  # The reader has disconnected, and this job is being canceled.
        await sink.send(TaskLogLine(id, node_id, Stream.STDOUT, Instant(0.0), b"", LineEnd.PIECE))


@frozen
class _TaskLogForwarder:
    """The forwarder that copies one task's output into the merged stream."""

    sink: Sink[TaskLogLine]
    source: LogMergeSource
    id: TaskId
    node_id: NodeId
    readers: LogReaders

    async def send(self, executor: Executor, workload: Workload, options: LogOptions, errors: set[str]) -> None:
        """Send all of the task's output. If the output cannot be read, add the error message to `errors`."""
        try:
            with self.readers.track_reader(self.id):
                await self._send(executor, workload, options)
        except trio.BrokenResourceError:
            return  # The reader has disconnected.
        except ExecutorError as error:
            log.info("cannot read the output of task %s: %s", self.id, error)
            errors.add(str(error))
        except Exception as bug:  # Contain executor bugs here, as `executors/guarded.py` does.
            log.error("cannot read the output of task %s", self.id, exc_info=bug)
            errors.add(str(make_bug_error(executor.kind, bug)))
        finally:
            self.source.mark_live()

    async def _send(self, executor: Executor, workload: Workload, options: LogOptions) -> None:
        is_continuation = False
        async for line in executor.controller(workload).logs(options):
            is_piece = line.ending is LineEnd.PIECE
            if is_piece and not line.data:
                self.source.mark_live()
                continue
            # A long line arrives in pieces. The reader joins them, so it has to apply the text filter itself.
            data = line.data if is_piece or is_continuation or line.gap else filter_lines(line.data, options.text)
            is_continuation = is_piece
            if data is None:
                continue
            await self.source.wait_for_turn(line.at)
            await self.sink.send(TaskLogLine(self.id, self.node_id, line.stream, line.at, data, line.ending, line.gap))
            self.source.mark_sent()
