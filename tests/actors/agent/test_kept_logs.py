"""Tests how one node writes, reads and deletes the output of removed tasks."""

from __future__ import annotations

import gzip
import random
import stat
import threading
import tracemalloc
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import define, evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.actors.agent.kept_logs import blocks, keeper
from swarm.actors.agent.kept_logs.keeper import LogKeeper
from swarm.actors.agent.kept_logs.reader import KeptOutputReader
from swarm.actors.agent.tasks.logs import LogReaders, send_logs
from swarm.executors.base import ExecutorError, LineEnd, LogLine, LogOptions, Stream
from swarm.executors.lines import split_log_lines
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.logs import KeptLogFilter, TaskLogLine
from swarm.plan.kept_logs import RETENTION_S, KeptFile, LogOwner, describe_file
from swarm.ports.log_files import DiskLogFiles, LogFiles
from swarm.testing.doubles.log_files import MemoryLogFiles
from swarm.wire.messages.node import ReadLogs

NOW = 1_800_000_000.0
TASK = TaskId("t")


def make_owner(id: str) -> LogOwner:
    return LogOwner(TaskId(id), ServiceId("s"), "web", "1")


def make_lines(number: int, start: float = NOW - 1000) -> list[LogLine]:
    return [LogLine(Stream.STDOUT, b"line %d" % index, Instant(start + index / 100)) for index in range(number)]


def store_file(files: LogFiles, id: str, lines: list[LogLine], block_lines: int) -> KeptFile:
    data = b"".join(blocks.encode_block(lines[at : at + block_lines]) for at in range(0, len(lines), block_lines))
    file = describe_file(make_owner(id), lines[0].at, lines[-1].at, len(data))
    files.append(file.name, data)
    return file


def iter_lines(reader: KeptOutputReader) -> Iterator[LogLine]:
    while (batch := reader.read_batch()) is not None:
        yield from split_log_lines(line for _, line in batch)


@define
class Output:
    """A fake executor and controller with fixed output. A full read stalls or fails after `breaks_at` lines."""

    lines: list[LogLine]
    breaks_at: int | None = None
    error: Exception | None = None
    kind: str = "fake"
    position: int = 0

    def controller(self, workload: object) -> Output:
        return self

    def logs(self, options: LogOptions) -> Output:
        lines = [line for line in self.lines if line.at >= (options.since or 0)]
        return evolve(self, lines=lines[-(options.tail or 0) :])

    def __aiter__(self) -> Output:
        return self

    async def __anext__(self) -> LogLine:
        if self.position == self.breaks_at:
            if self.error is not None:
                raise self.error
            await trio.sleep_forever()
        if self.position == len(self.lines):
            raise StopAsyncIteration
        self.position += 1
        return self.lines[self.position - 1]


@asynccontextmanager
async def open_keeper(files: LogFiles) -> AsyncIterator[Any]:
    started_at = trio.current_time()
    clock: Any = SimpleNamespace(now=lambda: NOW + trio.current_time() - started_at)
    logs = LogKeeper(files, clock, make_owner)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(logs.run)
        yield logs
        nursery.cancel_scope.cancel()


async def read(logs: LogKeeper | None, present: Output | None = None, until: Any = None, **options: Any) -> list[Any]:
    """Return the task's lines, followed by the error if there is one."""
    found: list[Any] = []

    async def send(line: TaskLogLine) -> None:
        found.append(LogLine(line.stream, line.data, line.at, line.ending, line.gap))

    sink: Any = SimpleNamespace(send=send, close=lambda: None, fail=lambda error: found.append(error.text))
    tasks: Any = {} if present is None else {TASK: (present, SimpleNamespace(task_id=TASK))}
    await send_logs(sink, tasks, ReadLogs((TASK,), LogOptions(**options), until), NodeId("n"), LogReaders(), logs)
    return found


# --- the format and the reader -------------------------------------------------------------------------------------------
ITEMS = st.builds(
    LogLine,
    st.sampled_from(Stream),
    st.binary().map(lambda data: data.replace(b"\n", b"\r")),
    st.floats(NOW, NOW + 5) | st.just(NOW),
    st.sampled_from(LineEnd),
    st.sampled_from(["", "rotated"]),
)


@given(st.lists(ITEMS, min_size=1), st.booleans())
def test_block_returns_exactly_what_was_written(items: list[LogLine], is_joined: bool) -> None:
    text = blocks.decompress_block(blocks.encode_block(items))
    assert list(split_log_lines(blocks.parse_items(text, is_joined=is_joined))) == items


@given(
    st.lists(st.lists(st.integers(0, 30), min_size=1), max_size=5),
    st.integers(1, 6),
    st.builds(
        LogOptions,
        tail=st.none() | st.integers(0, 40),
        since=st.none() | st.integers(0, 30).map(NOW.__add__),
        streams=st.sampled_from([tuple(Stream), (Stream.STDERR,)]),
        joined=st.booleans(),
    ),
    st.none() | st.integers(0, 30).map(NOW.__add__),
)
def test_reader_equals_sorting_everything(
    times: list[list[int]], block_lines: int, options: LogOptions, until: Instant | None
) -> None:
    files, numbers = MemoryLogFiles(), count()
    outputs = [
        [LogLine(list(Stream)[at % 2], b"%d" % next(numbers), Instant(NOW + at)) for at in sorted(own)] for own in times
    ]
    kept = [store_file(files, f"t{index}", lines, block_lines) for index, lines in enumerate(outputs)]
    expected = sorted((line for lines in outputs for line in lines), key=lambda line: line.at)
    expected = [it for it in expected if (options.since or 0) <= it.at <= (until or 2 * NOW)]
    expected = [it for it in expected if it.stream in options.streams]
    if options.tail is not None:
        expected = expected[max(0, len(expected) - options.tail) :]
    assert list(iter_lines(KeptOutputReader(files, kept, options, until))) == expected


class CountingFiles(MemoryLogFiles):
    read_bytes = 0

    def read(self, name: str, offset: int, size: int) -> bytes:
        self.read_bytes += size
        return super().read(name, offset, size)


def test_cost_of_a_read_does_not_grow_with_the_kept_output() -> None:
    """300 tasks, three at a time, have written 30 MB."""
    files, kept, filler = CountingFiles(), [], random.Random(1).randbytes(500).hex().encode()
    for task in range(300):
        lines = [evolve(line, data=filler) for line in make_lines(100, NOW + task // 3)]
        kept.append(store_file(files, f"t{task}", lines, 50))
    total_bytes = sum(file.size_bytes for file in kept)

    def count_lines(options: LogOptions, until: Instant | None = None) -> int:
        files.read_bytes = 0
        return sum(1 for _ in iter_lines(KeptOutputReader(files, kept, options, until)))

    assert count_lines(LogOptions(tail=20)) == 20 and files.read_bytes < total_bytes / 50
    assert count_lines(LogOptions(since=Instant(NOW + 50)), Instant(NOW + 50.995)) == 300
    assert files.read_bytes < total_bytes / 50
    tracemalloc.start()
    try:
        assert (count_lines(LogOptions()), count_lines(LogOptions(tail=29_000))) == (30_000, 29_000)
        assert tracemalloc.get_traced_memory()[1] < 2 << 20
    finally:
        tracemalloc.stop()


async def test_search_finds_a_text_that_spans_blocks_and_ends_its_batches() -> None:
    files, lines = MemoryLogFiles(), make_lines(100)
    lines[50:52] = evolve(lines[50], data=b"an err", ending=LineEnd.PIECE), evolve(lines[51], data=b"or")
    file = store_file(files, TASK, lines, 1)
    assert KeptOutputReader(files, [file], LogOptions(text="error"), None).read_batch() == []
    async with open_keeper(files) as logs:
        assert await read(logs, text="error") == lines[50:52]
        assert await read(logs, text="line 99") == [*lines[50:52], lines[99]]  # the client filters long lines


async def test_damaged_block_is_reported_and_the_rest_is_read() -> None:
    files, lines = MemoryLogFiles(), make_lines(20)
    name = store_file(files, TASK, lines, 10).name
    files.content[name] = files.content[name][:50] + b"xx" + files.content[name][52:]
    async with open_keeper(files) as logs:
        assert await read(logs) == [*lines[10:], "cannot read some of the kept output of web: the file is damaged"]
        files.content.clear()
        assert ["No such file" in text for text in await read(logs)] == [True]
        assert await read(logs) == [], "a file that was deleted by hand is reported once"


def test_every_flipped_bit_in_a_header_is_reported() -> None:
    files = MemoryLogFiles()
    file = store_file(files, TASK, make_lines(100), 10)
    intact = files.content[file.name]
    for bit in range(8 * blocks.HEADER_BYTES):
        damaged = bytearray(intact)
        damaged[bit // 8] ^= 1 << bit % 8
        files.content[file.name] = bytes(damaged)
        reader = KeptOutputReader(files, [file], LogOptions(), None)
        list(iter_lines(reader))
        assert reader.problems, bit


async def test_paused_reader_is_told_when_the_task_is_removed(autojump_clock: Any) -> None:
    readers, lines, errors = LogReaders(), make_lines(10), list[Any]()
    output: Any = SimpleNamespace(logs=lambda options: Output(lines))
    tasks: Any = {TASK: (SimpleNamespace(controller=lambda workload: output), SimpleNamespace(task_id=TASK))}

    async def remove_task(line: TaskLogLine) -> None:
        await readers.wait_for_readers(TASK)
        del lines[1:]

    sink: Any = SimpleNamespace(send=remove_task, close=lambda: None, fail=errors.append)
    await send_logs(sink, tasks, ReadLogs((TASK,), LogOptions()), NodeId("n"), readers)
    assert ["was removed" in error.text for error in errors] == [True]


async def test_until_is_applied_before_the_tail_of_a_present_task() -> None:
    lines = make_lines(1000)
    assert await read(None, Output(lines), lines[700].at) == lines[:701]
    assert await read(None, Output(lines), lines[700].at, tail=3) == lines[698:701]
    assert await read(None, Output(lines), lines[700].at, tail=0) == []


# --- keeping ---------------------------------------------------------------------------------------------------------------
async def test_files_are_private_gzip_and_handled_off_the_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    used_threads, lines = set(), make_lines(5000)
    for name in ("encode_block", "decompress_block"):
        original = getattr(blocks, name)
        monkeypatch.setattr(blocks, name, lambda it, call=original: used_threads.add(threading.get_ident()) or call(it))  # type: ignore[func-returns-value]  # None
    async with open_keeper(DiskLogFiles(tmp_path / "logs")) as logs:
        await logs.keep(TASK, Output(lines))
    async with open_keeper(DiskLogFiles(tmp_path / "logs")) as logs:
        assert await read(logs) == lines
    assert used_threads and threading.get_ident() not in used_threads
    (path,) = (tmp_path / "logs").iterdir()
    assert [stat.S_IMODE(it.stat().st_mode) for it in (path.parent, path)] == [0o700, 0o600]
    text = gzip.decompress(path.read_bytes()).splitlines()
    assert len(text) == 5000 and text[0] == b"2027-01-15T07:43:20.000000Z stdout F line 0"


async def test_each_line_appears_once_when_the_removal_is_interrupted(autojump_clock: Any) -> None:
    files, output = MemoryLogFiles(), Output(make_lines(5000), breaks_at=4000)
    async with open_keeper(files) as logs, trio.open_nursery() as nursery:
        nursery.start_soon(logs.keep, TASK, output)
        await trio.sleep(1)
        crashed = MemoryLogFiles(dict(files.content))
        nursery.cancel_scope.cancel()
    assert [name[-4:] for name in crashed.content] == [".new"]
    output.breaks_at = None
    for _ in range(2):  # the second daemon dies after the copy, but before the removal
        async with open_keeper(crashed) as logs:
            assert await read(logs, output) == output.lines
            await logs.keep(TASK, output)
            assert await read(logs, output) == await read(logs) == output.lines
        assert len(crashed.content) == 1


@pytest.mark.parametrize("error", [None, ExecutorError("the engine has stopped")])
async def test_output_that_cannot_be_read_in_full_keeps_its_start_and_end(autojump_clock: Any, error: Any) -> None:
    lines = make_lines(9000)
    async with open_keeper(MemoryLogFiles()) as logs:
        await logs.keep(TASK, Output(lines, breaks_at=3000, error=error))
        assert await read(logs) == [*lines[:3000], evolve(lines[8000], gap=keeper.GAP_MESSAGE), *lines[8001:]]


@pytest.mark.parametrize(("total", "copied", "resumed"), [(9000, 3000, 8000), (10, 5, 5)])
async def test_last_lines_are_kept_once_if_all_have_one_timestamp(
    autojump_clock: Any, total: int, copied: int, resumed: int
) -> None:
    lines = [evolve(line, at=Instant(NOW - 5)) for line in make_lines(total)]

    def open_logs(options: LogOptions) -> Output:
        return Output(lines, breaks_at=None if options.tail else copied).logs(options)

    async with open_keeper(MemoryLogFiles()) as logs:
        await logs.keep(TASK, SimpleNamespace(logs=open_logs))
        first = evolve(lines[resumed], gap=keeper.GAP_MESSAGE)
        assert await read(logs) == [*lines[:copied], first, *lines[resumed + 1 :]]


async def test_long_last_lines_lose_the_oldest(autojump_clock: Any) -> None:
    lines = [evolve(line, data=random.Random(line.data).randbytes(1500).hex().encode()) for line in make_lines(2100)]
    async with open_keeper(MemoryLogFiles()) as logs:
        await logs.keep(TASK, Output(lines, breaks_at=1001))
        first, *rest = (await read(logs))[1001:]
    assert first.gap and rest == lines[-len(rest) :]
    assert 0.9 < sum(len(line.data) for line in rest) / keeper.LAST_LINES_BYTES_MAX < 1


async def test_one_task_takes_only_part_of_the_budget(autojump_clock: Any) -> None:
    files, lines = MemoryLogFiles(capacity_bytes=4 << 20), make_lines(50_000)
    async with open_keeper(files) as logs:
        await logs.keep(TASK, Output(lines))
        found = await read(logs)
    assert len(found) < 10_000 and (found[0], found[-1]) == (lines[0], lines[-1])


@pytest.mark.parametrize("error", [None, ExecutorError("the driver does not support reading"), KeyError("a bug")])
async def test_unreadable_output_delays_removals_only_briefly(autojump_clock: Any, error: Any) -> None:
    files = MemoryLogFiles()
    async with open_keeper(files) as logs:
        with trio.fail_after(1 if error else keeper.KEEP_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for number in range(50):
                    nursery.start_soon(logs.keep, f"t{number}", Output(make_lines(1), breaks_at=0, error=error))
        await trio.sleep(60)
    assert list_suffixes(files.content) == ([] if error else ["deleted"]), (
        "a timeout is a loss that readers are told of"
    )


async def test_hung_disk_blocks_neither_removal_nor_present_output(autojump_clock: Any) -> None:
    class HungFiles(MemoryLogFiles):
        async def run(self, function: Any) -> Any:
            await trio.sleep_forever()

    output = Output(make_lines(3))
    async with open_keeper(HungFiles()) as logs:
        with trio.fail_after(keeper.KEEP_TIMEOUT_S + keeper.LOAD_TIMEOUT_S + 1):
            assert await read(logs, output) == output.lines
            await logs.keep(TASK, output)


def list_suffixes(names: Iterable[str]) -> list[str]:
    return [name.rpartition(".")[2] for name in names]


async def test_files_give_way_on_a_full_disk_and_expire(autojump_clock: Any) -> None:
    files = MemoryLogFiles()
    async with open_keeper(files) as logs:
        for number in range(8):
            await logs.keep(f"t{number}", Output(make_lines(10)))
        await trio.sleep(60)
        assert list_suffixes(files.content) == ["gz"] * 8
        files.other_bytes = files.capacity_bytes - 1_000_000
        await trio.sleep(60)
        await logs.keep(TASK, Output(make_lines(10)))
        await trio.sleep(1)
        assert list_suffixes(files.content) == ["deleted"]
    files.other_bytes = 0
    async with open_keeper(files) as logs:
        assert (await logs.list_tasks([], KeptLogFilter(name="web"))).deleted_until > NOW
        await logs.keep(TASK, Output(make_lines(10, NOW - RETENTION_S + 100)))
        assert await read(logs)
        await trio.sleep(200)
        assert list_suffixes(files.content) == ["deleted"]


async def test_kept_task_that_vanishes_during_a_read_causes_no_error(autojump_clock: Any) -> None:
    """Regression test: reading right after `svc rm` reported that there was no such container."""
    lines = make_lines(3)
    async with open_keeper(MemoryLogFiles()) as logs:
        await logs.keep(TASK, Output(lines))
        assert await read(logs, Output(lines, breaks_at=0, error=ExecutorError("No such container"))) == lines
