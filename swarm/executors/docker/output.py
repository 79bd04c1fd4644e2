"""Reads a container's output from the engine, using threads only while there is something to read.

A consumer may be slow, or may stop at any time without notice. A thread reads ahead until the buffer is full and then
exits; when there is space again, another thread resumes the same response. A slow consumer therefore holds a connection
but no thread, and dropping the last reference to the iterator releases both.
"""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, suppress
from typing import Any, TypeAlias

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.executors.base import ExecutorError, LineEnd, LogLine, LogOptions, Stream
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.connection.streams import InterruptibleStream
from swarm.executors.docker.demux import Demultiplexer, format_time
from swarm.executors.lines import count_line_ends, join_log_lines, take_last_lines
from swarm.model.ids import Instant
from swarm.ports import threads

READER_THREADS_MAX = 16
"""The maximum number of threads that read a container's existing log output. These threads never block on a slow
consumer or wait for new output.
"""
FOLLOWER_THREADS_MAX = 512
"""The maximum number of threads that wait for new output from running containers. Additional followers wait for a free
thread.
"""
READ_AHEAD_LINES_MAX = 4096
"""The number of buffered lines at which reading pauses, which applies backpressure to the engine."""
RESUME_TAIL_LINES = 4096
"""The number of trailing lines to request again when reading resumes. If the last line already returned is not among
them, the engine has to search the log by time, which takes seconds in a large log.
"""
RESUME_OVERLAP_S = 1e-6
"""Seconds subtracted from `since` when reading resumes. The margin is larger than the rounding error from converting
the engine's nanosecond timestamps.
"""
EXACT_TAIL_LINES_MAX = 10_000
"""The largest `tail` value for which the exact number of lines is returned. The engine splits long lines into 16 KiB
pieces and counts each piece as a line, so an exact tail must read extra pieces and buffer them until the line
boundaries are known. Larger values use the engine's count.
"""
_LogLineBatches: TypeAlias = Generator[Iterable[LogLine], None, None]


class LogBuffer:
    """The buffer of log lines between the reading threads and the iterator.

    The engine sends each line separately. To avoid a thread switch per line, a thread appends lines and wakes the
    iterator once, and the iterator then takes everything that has accumulated.
    """

    def __init__(self) -> None:
        self.error: ExecutorError | None = None
        self.ended = trio.Event()
        """The event that is set when reading has finished. The buffer may still hold lines for the iterator."""
        self.answer = InterruptibleStream()
        """The engine's response stream, which is interrupted when the consumer goes away."""
        self._lock = threading.Lock()
        """The lock that protects the three fields below. It is held only briefly."""
        self._lines: deque[LogLine] = deque()
        self._is_abandoned = False
        self._is_waking = False
        self._changed = trio.Event()
        self._token = trio.lowlevel.current_trio_token()

    def abandon(self) -> None:
        """Stop reading because the iterator is gone. May be called from any thread."""
        with self._lock:
            self._is_abandoned = True
        self.answer.interrupt()
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._wake_consumer)

    def fill(self, batches: _LogLineBatches) -> bool:
        """Read until the buffer is full. Return False if the output has ended or the consumer is gone. Runs in a worker
        thread.
        """
        for lines in batches:
            batch = list(lines)
            with self._lock:
                if self._is_abandoned:
                    return False
                self._lines.extend(batch)
                is_full = len(self._lines) >= READ_AHEAD_LINES_MAX
                if batch and not self._is_waking:
                    self._is_waking = True
                    self._token.run_sync_soon(self._wake_consumer)
            if is_full:
                return True
        return False

    async def wait_for_space(self) -> None:
        """Wait until the buffer has space or the consumer is gone."""
        while True:
            changed = self._changed
            with self._lock:
                if len(self._lines) < READ_AHEAD_LINES_MAX or self._is_abandoned:
                    return
            await changed.wait()

    def finish(self) -> None:
        """Signal that no more lines will arrive. Must be called from the trio thread."""
        self.ended.set()
        self._wake_consumer()

    async def get(self) -> deque[LogLine] | None:
        """Wait for and return the lines that have arrived since the last call, or None at the end. Raises the error
        that stopped the reading, if any.
        """
        while True:
            changed = self._changed
            with self._lock:
                lines, self._lines = self._lines, deque()
            if lines:
                self._wake_consumer()
                return lines
            if self.error is not None:
                raise self.error
            if self.ended.is_set():
                return None
            await changed.wait()

    def _wake_consumer(self) -> None:
        with self._lock:
            self._is_waking = False
        self._changed.set()
        self._changed = trio.Event()


class ContainerLogReader:
    """Reads the output of an engine's containers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._readers = trio.CapacityLimiter(READER_THREADS_MAX)
        self._followers = trio.CapacityLimiter(FOLLOWER_THREADS_MAX)

    async def read(self, pump: LogBuffer, container: str, options: LogOptions, *, tty: bool) -> None:
        """Fill `pump` until the output ends or the consumer is gone. Runs in the executor's nursery."""
        reading = _ContainerLogSession(self._engine, pump.answer, container, options, tty, _LogCursor())
        try:
            await _fill_buffer(pump, reading.read_existing(), self._readers)
            if options.follow:
                await _fill_buffer(pump, reading.read_new(), self._followers)
        except ExecutorError as error:
            pump.error = error
        finally:
            pump.abandon()
            pump.finish()


async def _fill_buffer(log_buffer: LogBuffer, batches: _LogLineBatches, limiter: trio.CapacityLimiter) -> None:
    try:
        while await threads.run_sync(log_buffer.fill, batches, limiter=limiter, abandon_on_cancel=True):
            await log_buffer.wait_for_space()
    finally:
        with suppress(ValueError):  # a thread is still reading; it exits when its response is interrupted
            batches.close()


@frozen
class _ContainerLogSession:
    """Reads one container's output for one consumer: first the existing output, then new output."""

    engine: Engine
    answer: InterruptibleStream
    container: str
    options: LogOptions
    tty: bool
    sent: _LogCursor

    def read_existing(self) -> _LogLineBatches:
        """Yield the existing output. When following, an unterminated last line is held back until it is complete."""
        options = evolve(self.options, follow=False)
        if options.tail is not None and options.tail <= EXACT_TAIL_LINES_MAX:
            yield self._read_tail(options, options.tail)
        else:
            for batch in self._request_lines(options, include_partial_line=not self.options.follow):
                yield self.sent.track(batch)
        if self.options.joined and self.options.follow:
            # An empty piece marks the end of the existing output.
            yield (LogLine(Stream.STDOUT, b"", Instant(0.0), LineEnd.PIECE),)

    def read_new(self) -> _LogLineBatches:
        """Yield new output as it is written. The engine may close a followed stream without sending an unterminated
        last line, so one more request is made at the end.
        """
        for batch in self._read_unreturned_lines(follow=True):
            yield self.sent.track(batch)
        with suppress(ExecutorError):  # the container was removed when it exited, so there is no more output
            yield from self._read_unreturned_lines(follow=False)

    def _read_tail(self, options: LogOptions, count: int) -> list[LogLine]:
        """Return the last `count` complete lines. The engine counts each 16 KiB piece of a long line separately, so
        more than `count` entries may be requested.
        """
        pieces = count + 1
        while True:
            demultiplexer = Demultiplexer(tty=self.tty)
            batches = self._request_lines(
                evolve(options, tail=pieces), demultiplexer, include_partial_line=not self.options.follow
            )
            lines = [line for batch in batches for line in batch]
            tail = take_last_lines(lines, count)
            if demultiplexer.pieces < pieces or sum(map(count_line_ends, lines)) > count:
                deque(self.sent.track(lines), maxlen=0)  # lines before the tail also count as returned
                return tail
            pieces *= 8

    def _read_unreturned_lines(self, *, follow: bool) -> Iterator[Iterable[LogLine]]:
        """Yield the output that has not been returned yet."""
        options, sent_at = evolve(self.options, follow=follow), self.sent.last_at
        if not sent_at:  # there was no output, so everything is new
            yield from self._request_lines(evolve(options, tail=None))
            return
        drop_seen = self.sent.make_resume_filter()
        is_first = True
        with closing(self._request_lines(evolve(options, since=None, tail=RESUME_TAIL_LINES))) as batches:
            for batch in batches:
                lines = list(batch)
                if lines and is_first and lines[0].at > sent_at:
                    # The tail starts after the last returned line, so lines may be missing. Search by time instead.
                    break
                is_first = is_first and not lines
                yield drop_seen(lines)
            else:
                return
        for batch in self._request_lines(evolve(options, since=Instant(sent_at - RESUME_OVERLAP_S), tail=None)):
            yield drop_seen(batch)

    def _request_lines(
        self, options: LogOptions, demultiplexer: Demultiplexer | None = None, *, include_partial_line: bool = True
    ) -> _LogLineBatches:
        """Make one log request to the engine and yield its lines. An unterminated last line is omitted unless
        `include_partial_line` is set.

        This reads the raw stream because the SDK's own call mixes stdout with stderr and rounds `since` to seconds.
        """
        demultiplexer = demultiplexer or Demultiplexer(tty=self.tty)
        parameters: dict[str, Any] = {
            "stdout": Stream.STDOUT in options.streams,
            "stderr": Stream.STDERR in options.streams,
            "timestamps": True,
            "follow": options.follow,
            "tail": "all" if options.tail is None else max(0, options.tail),
        }
        if options.since is not None:
            parameters["since"] = format_time(options.since)
        with self.engine.translate_errors():
            with self.answer.open_response(
                self.engine.api, f"/containers/{self.container}/logs", parameters
            ) as response:
                for chunk in response.iter_content(chunk_size=None):
                    yield demultiplexer.feed(chunk)
            if include_partial_line:
                yield demultiplexer.flush()


class _LogCursor:
    """Remembers the last line that was returned, so that a repeated request yields only new lines."""

    def __init__(self) -> None:
        self.last_at = Instant(0.0)
        self._last_hash = 0
        """The hash of the last line. It is stored instead of the line itself, which may be up to 64 KiB long."""

    def track(self, lines: Iterable[LogLine]) -> Iterator[LogLine]:
        """Yield all lines, remembering the last one."""
        for line in lines:
            self.last_at, self._last_hash = line.at, hash(line)
            yield line

    def make_resume_filter(self) -> Callable[[Iterable[LogLine]], Iterator[LogLine]]:
        """Return a filter that drops the lines that were already returned. It is needed because a repeated log request
        may overlap the previous one.
        """
        last_at, last = self.last_at, self._last_hash
        is_past_cursor = False

        def drop_seen(lines: Iterable[LogLine]) -> Iterator[LogLine]:
            nonlocal is_past_cursor
            for line in lines:
                if is_past_cursor or line.at > last_at:
                    is_past_cursor = True
                    yield line
                is_past_cursor = is_past_cursor or hash(line) == last

        return drop_seen


class ContainerOutput:
    """An async iterator over one container's log lines, for a single consumer."""

    def __init__(self, start: Any, *, is_joined: bool = False) -> None:
        self._start = start
        """An `async (LogBuffer) -> bool` function that starts reading. It returns False if there is nothing to read."""
        self._is_joined = is_joined
        """Whether to combine buffered lines into fewer, multi-line `LogLine` objects. The engine sends each line
        separately.
        """
        self.pump: LogBuffer | None = None
        self._batch: deque[LogLine] = deque()

    def __aiter__(self) -> ContainerOutput:
        return self

    async def __anext__(self) -> LogLine:
        if self.pump is None:
            pump = LogBuffer()
            weakref.finalize(self, pump.abandon)
            if not await self._start(pump):
                pump.finish()
            self.pump = pump
        while not self._batch:
            batch = await self.pump.get()
            if batch is None:
                raise StopAsyncIteration
            self._batch = deque(join_log_lines(batch)) if self._is_joined else batch
        return self._batch.popleft()
