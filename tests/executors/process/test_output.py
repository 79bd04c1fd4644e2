"""Tests task output on disk: reading, timestamps, and size limits."""

from __future__ import annotations

import errno
import os
import shutil
import tempfile
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import LogLine, LogOptions, Stream
from swarm.executors.lines import split_log_lines
from swarm.executors.process import output
from swarm.executors.process.layout import TaskLayout
from swarm.executors.process.log_rotation import (
    GAP_ROTATED_MESSAGE,
    HOLE_ALIGNMENT_BYTES,
    OUTPUT_BYTES_MAX,
    OUTPUT_RETAINED_BYTES,
    maintain_log,
)
from swarm.executors.process.output import LINE_FRAGMENT_BYTES_MAX, TRUNCATED_LINE_SKIP_BYTES_MAX, ProcessOutput
from swarm.executors.process.time_marks import (
    TIME_MARK_BYTES,
    TIME_MARKS_MAX,
    OutputTimeline,
    TimeMark,
    decode_marks,
    encode_marks,
    thin_marks,
)
from swarm.executors.process.write_order import WriteOrderWatcher
from swarm.model.ids import Instant, TaskId
from swarm.ports.storage import disk
from swarm.ports.system.file_watch import FileWatch

LAST = 1_000_000.0


@pytest.fixture
def layout(tmp_path: Path) -> TaskLayout:
    (tmp_path / "task").mkdir()
    return TaskLayout(str(tmp_path), TaskId("task"))


def write(layout: TaskLayout, data: bytes, at: float = LAST, stream: Stream = Stream.STDOUT) -> None:
    disk.append_bytes(layout.get_output_path(stream), data)
    os.utime(layout.get_output_path(stream), (at, at))


ALL = LogOptions()


async def read(layout: TaskLayout, options: LogOptions = ALL) -> list[bytes]:
    return [line.data async for line in ProcessOutput(layout, options, lambda: True)]


# --- reading ------------------------------------------------------------------------------------------------------------
async def test_missing_output_yields_no_lines(layout: TaskLayout) -> None:
    assert await read(layout) == []


async def test_output_is_split_into_lines(layout: TaskLayout) -> None:
    write(layout, b"one\n\ntwo\r\n\xff\0bytes\nlast without newline")
    assert await read(layout) == [b"one", b"", b"two\r", b"\xff\0bytes", b"last without newline"]


async def test_logs_are_not_throttled(layout: TaskLayout) -> None:
    """Guards against throttling that delivers one byte per second after the first 10 MiB."""
    lines = 12 * 1024
    write(layout, (b"x" * 1023 + b"\n") * lines)
    for _ in range(2):
        assert len(await read(layout)) == lines, "nor does a second reader pay for the first"


async def test_long_line_is_split_into_pieces(layout: TaskLayout) -> None:
    line = os.urandom(LINE_FRAGMENT_BYTES_MAX * 3 + 5).replace(b"\n", b"x")
    write(layout, b"before\n" + line + b"\nafter\n")
    pieces = await read(layout)
    assert pieces[0] == b"before"
    assert pieces[-1] == b"after"
    assert b"".join(pieces[1:-1]) == line
    assert max(map(len, pieces)) <= LINE_FRAGMENT_BYTES_MAX


@given(st.lists(st.binary(max_size=50).filter(lambda line: b"\n" not in line), max_size=30), st.integers(1, 64))
async def test_lines_are_independent_of_read_chunk_size(lines: list[bytes], chunk: int) -> None:
    import tempfile

    with tempfile.TemporaryDirectory() as root, pytest.MonkeyPatch.context() as patch:
        patch.setattr(output, "READ_CHUNK_BYTES", chunk)
        layout = TaskLayout(root, TaskId("task"))
        disk.make_directory(layout.directory)
        write(layout, b"".join(line + b"\n" for line in lines))
        assert await read(layout) == lines


async def test_streams_are_merged_by_time(layout: TaskLayout) -> None:
    sizes = {Stream.STDOUT: 0, Stream.STDERR: 0}
    for number in range(6):
        stream = Stream.STDERR if number % 2 else Stream.STDOUT
        write(layout, f"{number}\n".encode(), LAST + number, stream)
        sizes[stream] = maintain_log(layout, stream, sizes[stream])
    assert await read(layout) == [b"0", b"1", b"2", b"3", b"4", b"5"]
    assert await read(layout, LogOptions(tail=3)) == [b"3", b"4", b"5"]
    assert await read(layout, LogOptions(since=Instant(LAST + 2))) == [b"2", b"3", b"4", b"5"]
    assert await read(layout, LogOptions(since=Instant(LAST + 2), tail=1)) == [b"5"]
    assert await read(layout, LogOptions(streams=(Stream.STDERR,))) == [b"1", b"3", b"5"]


async def test_follower_receives_new_lines_until_task_exits(layout: TaskLayout) -> None:
    ended: list[bool] = []
    lines = ProcessOutput(layout, LogOptions(follow=True), lambda: bool(ended))
    write(layout, b"one\ntw")
    assert (await anext(lines)).data == b"one"
    write(layout, b"o\n")
    assert (await anext(lines)).data == b"two"
    write(layout, b"rest")
    ended.append(True)
    assert [line.data async for line in lines] == [b"rest"]


@pytest.mark.parametrize("looks", range(8))
async def test_reader_ends_cleanly_if_task_is_deleted_concurrently(
    layout: TaskLayout, monkeypatch: pytest.MonkeyPatch, looks: int
) -> None:
    """The task is deleted in another thread. The reader's error used to crash the agent."""
    facts, left = disk.stat_file, looks

    def deleted_then(path: str) -> disk.FileUsage | None:
        nonlocal left
        found, left = facts(path), left - 1
        if left < 0:
            disk.remove_tree(layout.directory)
        return found

    write(layout, b"one\n")
    maintain_log(layout, Stream.STDOUT, 0)
    monkeypatch.setattr(disk, "stat_file", deleted_then)
    assert await read(layout) in ([], [b"one"])


# --- time ---------------------------------------------------------------------------------------------------------------
async def test_line_gets_timestamp_of_first_mark_after_it(layout: TaskLayout) -> None:
    write(layout, b"one\n", LAST)
    size = maintain_log(layout, Stream.STDOUT, 0)
    write(layout, b"two\nthree\n", LAST + 10)
    maintain_log(layout, Stream.STDOUT, size)
    write(layout, b"four\n", LAST + 20)
    times = [line.at - LAST async for line in ProcessOutput(layout, LogOptions(), lambda: True)]
    assert times == [0, 10, 10, 20]


@given(st.lists(st.tuples(st.integers(0, 2**60), st.floats(0, 2**40)), max_size=20))
def test_decoded_marks_are_monotonic(pairs: list[tuple[int, float]]) -> None:
    marks = [TimeMark(offset, Instant(at)) for offset, at in pairs]
    found = decode_marks(encode_marks(marks) + b"torn")
    assert all(a.offset < b.offset and a.at <= b.at for a, b in pairwise(found))
    assert set(found) <= set(marks)


@given(st.sets(st.integers(1, 1000)), st.integers(0, 1000))
def test_thinning_halves_marks_and_keeps_newest(offsets: set[int], first: int) -> None:
    marks = [TimeMark(offset, Instant(offset)) for offset in sorted(offsets)]
    useful = [mark for mark in marks if mark.offset > first]
    found = thin_marks(marks, first)
    assert found == [mark for mark in useful if mark in found]
    assert len(found) == (len(useful) + 1) // 2
    assert found[-1:] == useful[-1:]


def test_thinning_drops_the_marks_of_followers_first() -> None:
    """A followed stream gets ten marks per second, so old output would otherwise lose its timestamps ten times as fast."""
    seconds = [TimeMark(offset, Instant(offset / 10)) for offset in range(10, 401, 10)]
    followed = [TimeMark(offset, Instant(offset / 10)) for offset in range(401, 501)]
    found = thin_marks([*seconds, *followed], 0)
    assert found == [*seconds, *followed[4::5]]


@given(st.sets(st.integers(1, 50)), st.integers(1, 60))
def test_timeline_returns_time_of_first_covering_mark(offsets: set[int], end: int) -> None:
    marks = [TimeMark(offset, Instant(offset * 2)) for offset in sorted(offsets)]
    slow = next((mark.at for mark in marks if mark.offset >= end), Instant(1000))
    assert OutputTimeline(marks, Instant(1000)).find_time(end) == slow


async def test_number_of_marks_is_bounded(layout: TaskLayout) -> None:
    many = [TimeMark(offset, Instant(offset)) for offset in range(1, TIME_MARKS_MAX + 1)]
    disk.append_bytes(layout.get_marks_path(Stream.STDOUT), encode_marks(many))
    write(layout, b"x" * (TIME_MARKS_MAX + 1))
    maintain_log(layout, Stream.STDOUT, 0)
    assert len(decode_marks(disk.read_bytes(layout.get_marks_path(Stream.STDOUT)))) <= TIME_MARKS_MAX * 3 // 4 + 1
    found = disk.stat_file(layout.get_marks_path(Stream.STDOUT))
    assert found is not None
    assert found.size_bytes <= TIME_MARKS_MAX * TIME_MARK_BYTES


async def test_line_keeps_timestamp_it_was_first_delivered_with(layout: TaskLayout) -> None:
    """Regression test: a reader that resumed after a line received up to a second's worth of lines twice."""
    lines = ProcessOutput(layout, LogOptions(follow=True), lambda: False)
    write(layout, b"one\ntwo\n", LAST)
    told = [await anext(lines) for _ in range(2)]
    write(layout, b"three\n", LAST + 0.3)
    told.append(await anext(lines))
    write(layout, b"four\n", LAST + 0.6)
    maintain_log(layout, Stream.STDOUT, 0)
    again = [line async for line in ProcessOutput(layout, LogOptions(), lambda: True)]
    assert again[:3] == told
    assert [line.data async for line in ProcessOutput(layout, LogOptions(since=told[-1].at), lambda: True)] == [
        b"three",
        b"four",
    ]


async def test_full_disk_skips_marks_without_raising(layout: TaskLayout, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: the agent crashed along with its executor, so a task's exit could not be reported."""

    def full(path: str, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", path)

    write(layout, b"one\n", LAST)
    with monkeypatch.context() as patch:
        patch.setattr(disk, "append_bytes", full)
        size = maintain_log(layout, Stream.STDOUT, 0)
    write(layout, b"two\n", LAST + 10)
    maintain_log(layout, Stream.STDOUT, size)
    write(layout, b"three\n", LAST + 20)
    assert [line.at - LAST async for line in ProcessOutput(layout, ALL, lambda: True)] == [10, 10, 20]


# --- bounds -------------------------------------------------------------------------------------------------------------
LINE_BYTES = 256


def fill(layout: TaskLayout) -> int:
    """Write more numbered lines than the output limit allows, and return their count."""
    count = OUTPUT_BYTES_MAX // LINE_BYTES + 100
    write(layout, b"".join(b"%0255d\n" % number for number in range(count)))
    return count


async def test_task_that_truncates_its_log_causes_no_sync(layout: TaskLayout, monkeypatch: pytest.MonkeyPatch) -> None:
    """`echo >/dev/stdout` truncates the log with each line, and the event loop must not wait for the disk each time."""
    monkeypatch.setattr(os, "fsync", lambda _descriptor: pytest.fail("a file was synced"))
    write(layout, b"a long line\n")
    size = maintain_log(layout, Stream.STDOUT, 0)
    disk.truncate(layout.get_output_path(Stream.STDOUT), 0)
    write(layout, b"short\n")
    maintain_log(layout, Stream.STDOUT, size)
    assert (await read(layout))[-1] == b"short"


def probe_holes() -> str:
    with tempfile.NamedTemporaryFile() as file:
        disk.append_bytes(file.name, bytes(2 * HOLE_ALIGNMENT_BYTES))
        has_holes = (
            disk.punch_hole(file.name, 0, HOLE_ALIGNMENT_BYTES)
            and disk.find_data_start(file.name) == HOLE_ALIGNMENT_BYTES
        )
    return "" if has_holes else "the file system of the temporary directory has no holes"


@pytest.mark.needs(probe=probe_holes)
async def test_oldest_output_is_deallocated_when_limit_is_exceeded(layout: TaskLayout) -> None:
    writer = disk.open_append(layout.get_output_path(Stream.STDOUT))
    count = fill(layout)
    size = maintain_log(layout, Stream.STDOUT, 0)
    found = disk.stat_file(layout.get_output_path(Stream.STDOUT))
    assert found is not None
    assert found.disk_bytes <= OUTPUT_RETAINED_BYTES + 2 * HOLE_ALIGNMENT_BYTES
    os.write(writer, b"after\n")
    os.close(writer)
    assert maintain_log(layout, Stream.STDOUT, size) == size + 6
    lines = await read(layout)
    assert lines[-1] == b"after"
    numbers = [int(line) for line in lines[:-1]]
    assert numbers == list(range(count - len(numbers), count))
    assert len(numbers) >= OUTPUT_RETAINED_BYTES // LINE_BYTES - 1
    assert await read(layout, LogOptions(tail=1)) == [b"after"]


async def read_until(lines: ProcessOutput, last: bytes) -> list[LogLine]:
    """Return the lines up to and including the line `last`."""
    found: list[LogLine] = []
    async for line in lines:
        found.append(line)
        if line.data == last:
            break
    return found


@pytest.mark.parametrize("joined", [False, True])
@pytest.mark.needs(probe=probe_holes)
async def test_slow_reader_is_notified_of_dropped_output(layout: TaskLayout, joined: bool) -> None:
    """Regression test: the reader received the dropped output as NUL bytes."""
    lines = ProcessOutput(layout, LogOptions(follow=True, streams=(Stream.STDOUT,), joined=joined), lambda: False)
    count = fill(layout)
    before = [await anext(lines)]
    maintain_log(layout, Stream.STDOUT, 0)
    write(layout, b"after\n")
    found = [*before, *split_log_lines(await read_until(lines, b"after"))]
    assert [line.gap for line in found if line.gap] == [GAP_ROTATED_MESSAGE]
    gap = next(number for number, line in enumerate(found) if line.gap)
    numbers = [int(line.data) for item in found for line in split_log_lines([item]) if line.data.isdigit()]
    first = int(found[gap].data)
    assert numbers == [*range(numbers.index(first)), *range(first, count)], "whole lines on both sides of one gap"


async def test_truncated_output_reports_gap_on_first_line(layout: TaskLayout) -> None:
    fill(layout)
    maintain_log(layout, Stream.STDOUT, 0)
    write(layout, b"after\n")
    assert [line.gap async for line in ProcessOutput(layout, ALL, lambda: True)][:2] == [GAP_ROTATED_MESSAGE, ""]
    for options in (LogOptions(tail=3), LogOptions(since=Instant(LAST + 0.5))):
        assert not any([line.gap async for line in ProcessOutput(layout, options, lambda: True)]), (
            "nothing of it is missing"
        )


async def test_full_output_is_reset_with_gap_if_holes_are_unsupported(
    layout: TaskLayout, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    lines = ProcessOutput(layout, LogOptions(follow=True), lambda: False)
    fill(layout)
    assert (await anext(lines)).data == b"%0255d" % 0
    maintain_log(layout, Stream.STDOUT, 0)
    write(layout, b"after\n")
    found = [line async for line in ProcessOutput(layout, ALL, lambda: True)]
    assert [(line.data, line.gap) for line in found] == [(b"after", GAP_ROTATED_MESSAGE)]
    assert (await read_until(lines, b"after"))[-1].gap == GAP_ROTATED_MESSAGE


async def test_output_truncated_by_program_reports_gap_with_hint(layout: TaskLayout) -> None:
    """`echo error >/dev/stderr` reopens the file and discards its contents."""
    lines = ProcessOutput(layout, LogOptions(follow=True), lambda: False)
    write(layout, b"one\ntwo\n", stream=Stream.STDERR)
    assert (await read_until(lines, b"two"))[0].data == b"one"
    disk.truncate(layout.get_output_path(Stream.STDERR), 0)
    write(layout, b"three\n", stream=Stream.STDERR)
    assert (await anext(lines)).gap == "", "a follower has heard all"
    (line,) = [line async for line in ProcessOutput(layout, ALL, lambda: True)]
    assert line.data == b"three"
    assert ">>/dev/stderr" in line.gap


@pytest.mark.parametrize(
    ("rest", "first"), [(TRUNCATED_LINE_SKIP_BYTES_MAX // 2, b"whole"), (OUTPUT_RETAINED_BYTES, b"x")]
)
async def test_remainder_of_partially_dropped_line_is_skipped(layout: TaskLayout, rest: int, first: bytes) -> None:
    """A remainder longer than 1 MiB is kept, because it is not text."""
    write(layout, b"x" * (OUTPUT_BYTES_MAX + rest) + b"\n" + b"whole\n" * ((OUTPUT_RETAINED_BYTES - rest) // 6))
    maintain_log(layout, Stream.STDOUT, 0)
    assert (await read(layout))[0].startswith(first)


async def test_write_order_of_stdout_and_stderr_is_preserved(layout: TaskLayout) -> None:
    """Regression test: all of stdout was returned before all of stderr."""
    witness = WriteOrderWatcher()
    for stream in Stream:
        write(layout, b"", stream=stream)
    witness.start_watching(layout)
    expected: list[bytes] = []
    for number in range(20):
        for stream in (Stream.STDERR, Stream.STDOUT) if number < 8 else (Stream.STDOUT, Stream.STDERR):
            expected.append(f"{stream} {number}".encode())
            write(layout, expected[-1] + b"\n", stream=stream)
        if number % 7 == 0:
            witness.record()
    found = [
        line.data
        async for line in ProcessOutput(layout, ALL, lambda: True, lambda: witness.flush_and_check_pending(layout))
    ]
    assert found == expected
    write(layout, b"more\n", stream=Stream.STDERR)
    witness.stop_watching(layout)
    witness.stop_watching(layout)
    assert (await read(layout))[-1] == b"more"


async def test_deleting_output_of_running_task_is_tolerated(layout: TaskLayout) -> None:
    witness = WriteOrderWatcher()
    for stream in Stream:
        write(layout, b"", stream=stream)
    witness.start_watching(layout)
    write(layout, b"more\n")
    shutil.rmtree(layout.directory)
    witness.record()
    assert not witness.flush_and_check_pending(layout)


async def test_output_is_readable_when_file_watches_are_unavailable(
    layout: TaskLayout, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none_left(self: FileWatch) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(FileWatch, "__init__", none_left)
    witness = WriteOrderWatcher()
    write(layout, b"one\n")
    witness.start_watching(layout)
    witness.record()
    await witness.run()
    witness.stop_watching(layout)
    assert await read(layout) == [b"one"]
