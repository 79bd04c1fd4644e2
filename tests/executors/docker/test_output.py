"""Tests reading container output from the engine's responses, with different readers and reading speeds."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any, cast

import pytest
import trio
from attrs import define, field

from swarm.executors.base import ExecutorError, LineEnd, LogLine, LogOptions, Stream
from swarm.executors.docker import output
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.output import READ_AHEAD_LINES_MAX, ContainerLogReader, LogBuffer
from swarm.model.ids import Instant

LINE = LogLine(Stream.STDOUT, b"x", Instant(0.0))
START = 1_795_233_741


async def test_single_lines_are_delivered_in_batches() -> None:
    """Regression test: waking the reader for each line made 200,000 lines take minutes."""
    pump = LogBuffer()
    batches = ([LINE] for _ in range(READ_AHEAD_LINES_MAX + 5))
    assert await trio.to_thread.run_sync(pump.fill, batches), "there is more, and no thread waits with it"
    taken = await pump.get()
    assert taken is not None and len(taken) == READ_AHEAD_LINES_MAX
    assert not await trio.to_thread.run_sync(pump.fill, batches)
    assert len(await pump.get() or ()) == 5
    pump.finish()
    assert await pump.get() is None


async def test_pump_applies_backpressure_until_abandoned() -> None:
    pump = LogBuffer()
    assert pump.fill([LINE] * READ_AHEAD_LINES_MAX for _ in range(2))
    with trio.fail_after(60):
        with trio.move_on_after(0.05) as waited:
            await pump.wait_for_space()
        assert waited.cancelled_caught
        pump.abandon()
        await pump.wait_for_space()
    assert not pump.fill([LINE] for _ in range(2))


@define
class StoredOutput:
    """Fake log responses for one container: its existing messages, and the ones written after a reader starts following."""

    present: list[bytes]
    later: list[bytes] = field(factory=list)
    is_hasty: bool = False
    """Whether a followed response ends before its last message, as it does about half the time with a real engine."""
    is_removed: bool = False
    """Whether the container is removed when it exits."""
    asked: list[Mapping[str, Any]] = field(factory=list)

    @contextmanager
    def open_response(self, api: object, path: str, parameters: Mapping[str, Any]) -> Iterator[StoredOutput]:
        if self.is_removed and len(self.asked) > 1:
            raise ExecutorError("no such container")
        self.asked.append(parameters)
        yield self

    def iter_content(self, chunk_size: None) -> Iterator[bytes]:
        asked = self.asked[-1]
        messages = [(START + number / 4, text) for number, text in enumerate(self.present)]
        if asked["tail"] != "all":
            messages = messages[max(0, len(messages) - asked["tail"]) :]
        if asked["follow"]:
            first = len(self.present)
            messages += [(START + number / 4, text) for number, text in enumerate(self.later, first)]
            self.present, self.later = self.present + self.later, []
            messages = messages[: -1 if self.is_hasty else None]
        for at, text in messages:
            if at >= float(asked.get("since", 0)):
                stamped = datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f000Z ").encode() + text
                yield struct.pack(">BxxxL", 1, len(stamped)) + stamped

    def interrupt(self) -> None:
        """Do nothing, because no reader is ever blocked."""


class NoEngine(Engine):
    """A stub engine. No real one is needed, because `StoredOutput` provides the responses."""

    api = cast("Any", None)


async def read_log_lines(engine: StoredOutput, options: LogOptions) -> list[LogLine]:
    pump = LogBuffer()
    pump.answer = cast("Any", engine)
    found: list[LogLine] = []
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: ContainerLogReader(NoEngine({})).read(pump, "c", options, tty=False))
            while (lines := await pump.get()) is not None:
                found += lines
    return found


async def read_log_data(engine: StoredOutput, options: LogOptions) -> list[bytes]:
    return [line.data for line in await read_log_lines(engine, options)]


@pytest.mark.parametrize("is_hasty", [False, True])
@pytest.mark.parametrize("again", [1, 4096])
@pytest.mark.parametrize(
    ("tail", "expected"),
    [
        (None, [b"one", b"two", b"three", b"no newline"]),
        (1, [b"two", b"three", b"no newline"]),
        (0, [b"three", b"no newline"]),
    ],
)
async def test_follower_receives_each_line_once(
    monkeypatch: pytest.MonkeyPatch, is_hasty: bool, again: int, tail: int | None, expected: list[bytes]
) -> None:
    monkeypatch.setattr(output, "RESUME_TAIL_LINES", again)
    engine = StoredOutput([b"one\n", b"two\n"], [b"three\n", b"no newline"], is_hasty)
    assert await read_log_data(engine, LogOptions(follow=True, tail=tail)) == expected


async def test_a_follower_of_many_lines_misses_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "RESUME_TAIL_LINES", 2)
    engine = StoredOutput(
        [b"%d\n" % number for number in range(3000)], [b"%d\n" % number for number in range(3000, 6000)]
    )
    assert await read_log_data(engine, LogOptions(follow=True)) == [b"%d" % number for number in range(6000)]


async def test_following_ends_cleanly_if_container_is_removed_on_exit() -> None:
    assert await read_log_data(StoredOutput([b"one\n"], is_removed=True), LogOptions(follow=True)) == [b"one"]


async def test_logs_without_follow_use_one_request() -> None:
    engine = StoredOutput([b"one\n"])
    assert await read_log_data(engine, LogOptions()) == [b"one"]
    assert len(engine.asked) == 1


@pytest.mark.parametrize("count", [1, 2, 3, 9])
async def test_tail_counts_whole_lines_not_engine_chunks(count: int) -> None:
    """Regression test: `--tail 1` returned only the end of a long line."""
    engine = StoredOutput([b"first\n", *[b"x" * 16384] * 20, b"x\n", b"last\n"])
    found = await read_log_lines(engine, LogOptions(tail=count))
    text = b"".join(line.data + (b"" if line.ending is LineEnd.PIECE else b"\n") for line in found)
    expected = [b"first", b"x" * (20 * 16384 + 1), b"last"]
    assert text.splitlines() == expected[-count:]


async def test_joined_output_marks_end_of_existing_lines() -> None:
    engine = StoredOutput([b"one\n", b"two\n"], [b"three\n"])
    found = await read_log_lines(engine, LogOptions(follow=True, joined=True))
    assert [line.data for line in found] == [b"one", b"two", b"", b"three"]
    assert found[2].ending is LineEnd.PIECE
