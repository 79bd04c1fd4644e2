"""Merges the output of several of a node's tasks into one stream, and counts who reads it.

Existing lines are sent in order of time, new ones as they arrive. A task is removed only after its readers have received
its last lines.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

import trio
from attrs import frozen

from swarm.executors.base import Executor, ExecutorError, LineEnd, LogOptions, Stream, Workload
from swarm.executors.guarded import failure_of
from swarm.executors.log_merge import Source, TimeOrder
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.runtime import ErrorCode, Sink, SwarmError
from swarm.wire.log_lines import with_text
from swarm.wire.messages.node import TaskLogLine

log = logging.getLogger("swarm.logs")

LAST_WORDS_S = 2.0
"""Seconds that readers have to receive the last output before the task is removed. A slower reader loses the end."""


class Readers:
    """The readers of this node's tasks."""

    def __init__(self) -> None:
        self._reading: Counter[TaskId] = Counter()
        self._left = trio.Event()

    @contextmanager
    def reading(self, id: TaskId) -> Iterator[None]:
        """Count one reader of the task while the block runs."""
        self._reading[id] += 1
        try:
            yield
        finally:
            self._reading[id] -= 1
            if not self._reading[id]:
                del self._reading[id]
                self._left.set()
                self._left = trio.Event()

    async def heard(self, id: TaskId) -> None:
        """Wait until no one reads the task's output, for `LAST_WORDS_S` at most."""
        with trio.move_on_after(LAST_WORDS_S):
            while id in self._reading:
                await self._left.wait()


async def send_logs(
    sink: Sink[TaskLogLine],
    tasks: Mapping[TaskId, tuple[Executor, Workload]],
    options: LogOptions,
    node_id: NodeId,
    readers: Readers,
) -> None:
    """Send until the output of every task has ended, then close. Run it as a job, and cancel the job when the reader
    leaves.

    If some output cannot be read, the stream fails with the reasons, after everything that can be read was sent.
    """
    reasons: set[str] = set()
    order = TimeOrder(len(tasks))
    async with trio.open_nursery() as nursery:
        if options.follow:
            nursery.start_soon(order.watch)
        if options.follow and options.joined and tasks:
            nursery.start_soon(_tell_when_settled, sink, order, next(iter(tasks)), node_id)
        for source, (id, (executor, workload)) in zip(order.sources, tasks.items(), strict=True):
            nursery.start_soon(_Output(sink, source, id, node_id, readers).send, executor, workload, options, reasons)
    if reasons:
        sink.fail(SwarmError(ErrorCode.PRECONDITION, "; ".join(sorted(reasons))))
    else:
        sink.close()


async def _tell_when_settled(sink: Sink[TaskLogLine], order: TimeOrder, id: TaskId, node_id: NodeId) -> None:
    await order.settled.wait()
    with suppress(trio.BrokenResourceError):  # the reader has left, and this job is being cancelled
        await sink.send(TaskLogLine(id, node_id, Stream.STDOUT, Instant(0.0), b"", LineEnd.PIECE))


@frozen
class _Output:
    """Copies one task's output into the stream."""

    sink: Sink[TaskLogLine]
    source: Source
    id: TaskId
    node_id: NodeId
    readers: Readers

    async def send(self, executor: Executor, workload: Workload, options: LogOptions, reasons: set[str]) -> None:
        """Send all of it. If it cannot be read, add the reason to `reasons`."""
        try:
            with self.readers.reading(self.id):
                await self._send(executor, workload, options)
        except trio.BrokenResourceError:
            return  # the reader has left
        except ExecutorError as error:
            log.info("the output of task %s cannot be read: %s", self.id, error)
            reasons.add(str(error))
        except Exception as bug:  # the border to executors, as in `executors/guarded.py`
            log.error("the output of task %s cannot be read", self.id, exc_info=bug)
            reasons.add(str(failure_of(executor.kind, bug)))
        finally:
            self.source.is_live()

    async def _send(self, executor: Executor, workload: Workload, options: LogOptions) -> None:
        goes_on = False
        async for line in executor.controller(workload).logs(options):
            is_piece = line.ending is LineEnd.PIECE
            if is_piece and not line.data:
                self.source.is_live()
                continue
            # A long line comes in pieces. The reader, who joins them, looks for the text.
            data = line.data if is_piece or goes_on or line.gap else with_text(line.data, options.text)
            goes_on = is_piece
            if data is None:
                continue
            await self.source.turn(line.at)
            await self.sink.send(TaskLogLine(self.id, self.node_id, line.stream, line.at, data, line.ending, line.gap))
            self.source.sent()
