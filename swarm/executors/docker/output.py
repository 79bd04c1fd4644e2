"""Reads a container's output from the Engine, in threads that run only while there is something to read.

A reader may stop at any time without notice, or be slow. A thread reads ahead until there is enough, and then ends;
when there is room again, another thread continues with the same answer. So a slow reader holds a connection but no
thread, and dropping the last reference to the iterator ends both.
"""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, suppress
from typing import Any, TypeAlias

import trio
from attrs import evolve, frozen

from swarm.executors.base import ExecutorError, LineEnd, LogLine, LogOptions, Stream
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.connection.streams import LongAnswer
from swarm.executors.docker.demux import Demultiplexer, format_time
from swarm.executors.lines import ends, joined, last_lines
from swarm.model.ids import Instant
from swarm.ports import threads

READERS_MAX = 16
"""Threads that read existing output at once. None of them waits for a reader or a container."""
FOLLOWERS_MAX = 512
"""Threads that wait for output of running containers. More followers wait for a free thread."""
LINES_MAX = 4096
"""Lines read ahead of the reader. Then the Engine has to wait."""
AGAIN_MAX = 4096
"""Lines requested again in order to continue after the last one that was returned. If that is too few, the engine has
to search by time, which takes it seconds in a large output."""
OVERLAP_S = 1e-6
"""More than a time loses when the engine's nanoseconds are converted."""
TAIL_EXACT_MAX = 10_000
"""The engine counts pieces of 16 KiB as lines. So more is read than was asked for, and held until it is clear where
lines begin. A longer tail is returned as the engine counts it."""
_Batches: TypeAlias = Generator[Iterable[LogLine], None, None]


class Pump:
    """What the reading threads and the iterator share.

    The engine sends each line separately. To save a round trip per line, a thread adds lines and wakes the iterator
    once, which then takes everything that has gathered.
    """

    def __init__(self) -> None:
        self.error: ExecutorError | None = None
        self.ended = trio.Event()
        """Set when reading is over. Lines that were read may still wait for the iterator."""
        self.answer = LongAnswer()
        """The engine's answer, which is ended when there is no reader any longer."""
        self._guard = threading.Lock()
        """Protects the three fields below. Held only for moments."""
        self._lines: deque[LogLine] = deque()
        self._is_abandoned = False
        self._is_waking = False
        self._changed = trio.Event()
        self._token = trio.lowlevel.current_trio_token()

    def abandon(self) -> None:
        """Stop reading, because the iterator is gone. Called in any thread."""
        with self._guard:
            self._is_abandoned = True
        self.answer.end()
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._wake)

    def fill(self, batches: _Batches) -> bool:
        """Read until there is enough; runs in a thread. False when there is no more output, or no reader."""
        for lines in batches:
            found = list(lines)
            with self._guard:
                if self._is_abandoned:
                    return False
                self._lines.extend(found)
                is_full = len(self._lines) >= LINES_MAX
                if found and not self._is_waking:
                    self._is_waking = True
                    self._token.run_sync_soon(self._wake)
            if is_full:
                return True
        return False

    async def room(self) -> None:
        """Wait until the reader has taken something, or is gone."""
        while True:
            changed = self._changed
            with self._guard:
                if len(self._lines) < LINES_MAX or self._is_abandoned:
                    return
            await changed.wait()

    def end(self) -> None:
        """Note that no more lines will come. Called in trio's thread."""
        self.ended.set()
        self._wake()

    async def get(self) -> deque[LogLine] | None:
        """The lines that have arrived since the last call; None at the end. Raises the error that ended the reading."""
        while True:
            changed = self._changed
            with self._guard:
                lines, self._lines = self._lines, deque()
            if lines:
                self._wake()
                return lines
            if self.error is not None:
                raise self.error
            if self.ended.is_set():
                return None
            await changed.wait()

    def _wake(self) -> None:
        with self._guard:
            self._is_waking = False
        self._changed.set()
        self._changed = trio.Event()


class ContainerLogs:
    """Reads the output of an engine's containers."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._readers = trio.CapacityLimiter(READERS_MAX)
        self._followers = trio.CapacityLimiter(FOLLOWERS_MAX)

    async def read(self, pump: Pump, container: str, options: LogOptions, *, tty: bool) -> None:
        """Fill the pump until the output ends or there is no reader. Runs in the executor's nursery."""
        reading = _Reading(self._engine, pump.answer, container, options, tty, _LastLine())
        try:
            await _fill(pump, reading.present(), self._readers)
            if options.follow:
                await _fill(pump, reading.later(), self._followers)
        except ExecutorError as error:
            pump.error = error
        finally:
            pump.abandon()
            pump.end()


async def _fill(pump: Pump, batches: _Batches, limiter: trio.CapacityLimiter) -> None:
    try:
        while await threads.run_sync(pump.fill, batches, limiter=limiter, abandon_on_cancel=True):
            await pump.room()
    finally:
        with suppress(ValueError):  # a thread is still reading; it ends with its answer
            batches.close()


@frozen
class _Reading:
    """Reads one container's output for one reader: first what exists, then what follows."""

    engine: Engine
    answer: LongAnswer
    container: str
    options: LogOptions
    tty: bool
    sent: _LastLine

    def present(self) -> _Batches:
        """The output that exists. When following, a last line without a newline is left until it is complete."""
        options = evolve(self.options, follow=False)
        if options.tail is not None and options.tail <= TAIL_EXACT_MAX:
            yield self._tail(options, options.tail)
        else:
            for batch in self._answer(options, has_end=not self.options.follow):
                yield self.sent.noted(batch)
        if self.options.joined and self.options.follow:
            yield (LogLine(Stream.STDOUT, b"", Instant(0.0), LineEnd.PIECE),)

    def later(self) -> _Batches:
        """The output that follows. An engine may end a followed output before a last line without a newline, so it is
        asked again."""
        for batch in self._go_on(follow=True):
            yield self.sent.noted(batch)
        with suppress(ExecutorError):  # the container was removed at its end, so there is no more
            yield from self._go_on(follow=False)

    def _tail(self, options: LogOptions, count: int) -> list[LogLine]:
        """The last `count` complete lines, read from as many pieces as necessary."""
        pieces = count + 1
        while True:
            demultiplexer = Demultiplexer(tty=self.tty)
            batches = self._answer(evolve(options, tail=pieces), demultiplexer, has_end=not self.options.follow)
            lines = [line for batch in batches for line in batch]
            found = last_lines(lines, count)
            if demultiplexer.pieces < pieces or sum(map(ends, lines)) > count:
                deque(self.sent.noted(lines), maxlen=0)  # lines that the tail leaves out count as returned too
                return found
            pieces *= 8

    def _go_on(self, *, follow: bool) -> Iterator[Iterable[LogLine]]:
        """The output that was not returned yet."""
        options, sent_at = evolve(self.options, follow=follow), self.sent.last_at
        if not sent_at:  # there was no output, so a tail leaves nothing out
            yield from self._answer(evolve(options, tail=None))
            return
        new = self.sent.others()
        is_first = True
        with closing(self._answer(evolve(options, since=None, tail=AGAIN_MAX))) as batches:
            for batch in batches:
                lines = list(batch)
                if lines and is_first and lines[0].at > sent_at:
                    break
                is_first = is_first and not lines
                yield new(lines)
            else:
                return
        for batch in self._answer(evolve(options, since=Instant(sent_at - OVERLAP_S), tail=None)):
            yield new(batch)

    def _answer(
        self, options: LogOptions, demultiplexer: Demultiplexer | None = None, *, has_end: bool = True
    ) -> _Batches:
        """The lines of one answer of the engine. Without `has_end`, a last line without a newline is left out.

        Reads the raw stream: the SDK's own call mixes the two outputs and rounds `since` to seconds.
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
        with self.engine.translated():
            with self.answer.reading(self.engine.api, f"/containers/{self.container}/logs", parameters) as response:
                for chunk in response.iter_content(chunk_size=None):
                    yield demultiplexer.feed(chunk)
            if has_end:
                yield demultiplexer.end()


class _LastLine:
    """The last line that was returned, so that a repeated request adds only what is missing."""

    def __init__(self) -> None:
        self.last_at = Instant(0.0)
        self._last = 0
        """A hash, which is as short for 64 KiB as for a word."""

    def noted(self, lines: Iterable[LogLine]) -> Iterator[LogLine]:
        """Pass on all lines, and note the last one."""
        for line in lines:
            self.last_at, self._last = line.at, hash(line)
            yield line

    def others(self) -> Callable[[Iterable[LogLine]], Iterator[LogLine]]:
        """A filter that drops everything up to the last line returned so far, for answers that begin earlier."""
        last_at, last = self.last_at, self._last
        is_behind = False

        def behind(lines: Iterable[LogLine]) -> Iterator[LogLine]:
            nonlocal is_behind
            for line in lines:
                if is_behind or line.at > last_at:
                    is_behind = True
                    yield line
                is_behind = is_behind or hash(line) == last

        return behind


class ContainerOutput:
    """The lines of one container, for one reader."""

    def __init__(self, start: Any, *, is_joined: bool = False) -> None:
        self._start = start
        """`async (Pump) -> bool`: starts reading. False when there is nothing to read."""
        self._is_joined = is_joined
        """Whether to join all lines that have gathered, since the engine sends each line separately."""
        self.pump: Pump | None = None
        self._batch: deque[LogLine] = deque()

    def __aiter__(self) -> ContainerOutput:
        return self

    async def __anext__(self) -> LogLine:
        if self.pump is None:
            pump = Pump()
            weakref.finalize(self, pump.abandon)
            if not await self._start(pump):
                pump.end()
            self.pump = pump
        while not self._batch:
            batch = await self.pump.get()
            if batch is None:
                raise StopAsyncIteration
            self._batch = deque(joined(batch)) if self._is_joined else batch
        return self._batch.popleft()
