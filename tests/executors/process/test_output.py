"""A task's output on the disk: what is read, when it was written, how it is bounded."""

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
from swarm.executors.lines import separate
from swarm.executors.process import output
from swarm.executors.process.layout import Layout
from swarm.executors.process.log_rotation import (
    DROPPED,
    HOLE_BYTES,
    OUTPUT_BYTES_KEPT,
    OUTPUT_BYTES_MAX,
    tend,
)
from swarm.executors.process.output import LOST_LINE_BYTES_MAX, PIECE_BYTES, Output
from swarm.executors.process.time_marks import (
    MARK_BYTES,
    MARKS_MAX,
    Mark,
    Timeline,
    decode_marks,
    encode_marks,
    thin,
)
from swarm.executors.process.write_order import Witness
from swarm.model.ids import Instant, TaskId
from swarm.ports.storage import disk
from swarm.ports.system.file_watch import FileWatch

LAST = 1_000_000.0


@pytest.fixture
def layout(tmp_path: Path) -> Layout:
    (tmp_path / "task").mkdir()
    return Layout(str(tmp_path), TaskId("task"))


def write(layout: Layout, data: bytes, at: float = LAST, stream: Stream = Stream.STDOUT) -> None:
    disk.append_bytes(layout.output(stream), data)
    os.utime(layout.output(stream), (at, at))


ALL = LogOptions()


async def read(layout: Layout, options: LogOptions = ALL) -> list[bytes]:
    return [line.data async for line in Output(layout, options, lambda: True)]


# --- reading ------------------------------------------------------------------------------------------------------------
async def test_nothing_was_written(layout: Layout) -> None:
    assert await read(layout) == []


async def test_lines(layout: Layout) -> None:
    write(layout, b"one\n\ntwo\r\n\xff\0bytes\nlast without newline")
    assert await read(layout) == [b"one", b"", b"two\r", b"\xff\0bytes", b"last without newline"]


async def test_logs_are_not_throttled(layout: Layout) -> None:
    """There, after 10 MiB one byte a second came through."""
    lines = 12 * 1024
    write(layout, (b"x" * 1023 + b"\n") * lines)
    for _ in range(2):
        assert len(await read(layout)) == lines, "nor does a second reader pay for the first"


async def test_long_line_comes_in_pieces(layout: Layout) -> None:
    line = os.urandom(PIECE_BYTES * 3 + 5).replace(b"\n", b"x")
    write(layout, b"before\n" + line + b"\nafter\n")
    pieces = await read(layout)
    assert pieces[0] == b"before"
    assert pieces[-1] == b"after"
    assert b"".join(pieces[1:-1]) == line
    assert max(map(len, pieces)) <= PIECE_BYTES


@given(st.lists(st.binary(max_size=50).filter(lambda line: b"\n" not in line), max_size=30), st.integers(1, 64))
async def test_chunks_do_not_show(lines: list[bytes], chunk: int) -> None:
    import tempfile

    with tempfile.TemporaryDirectory() as root, pytest.MonkeyPatch.context() as patch:
        patch.setattr(output, "CHUNK_BYTES", chunk)
        layout = Layout(root, TaskId("task"))
        disk.make_directory(layout.directory)
        write(layout, b"".join(line + b"\n" for line in lines))
        assert await read(layout) == lines


async def test_streams_are_merged_by_time(layout: Layout) -> None:
    sizes = {Stream.STDOUT: 0, Stream.STDERR: 0}
    for number in range(6):
        stream = Stream.STDERR if number % 2 else Stream.STDOUT
        write(layout, f"{number}\n".encode(), LAST + number, stream)
        sizes[stream] = tend(layout, stream, sizes[stream])
    assert await read(layout) == [b"0", b"1", b"2", b"3", b"4", b"5"]
    assert await read(layout, LogOptions(tail=3)) == [b"3", b"4", b"5"]
    assert await read(layout, LogOptions(since=Instant(LAST + 2))) == [b"2", b"3", b"4", b"5"]
    assert await read(layout, LogOptions(since=Instant(LAST + 2), tail=1)) == [b"5"]
    assert await read(layout, LogOptions(streams=(Stream.STDERR,))) == [b"1", b"3", b"5"]


async def test_follower_sees_what_comes_and_ends_with_the_task(layout: Layout) -> None:
    ended: list[bool] = []
    lines = Output(layout, LogOptions(follow=True), lambda: bool(ended))
    write(layout, b"one\ntw")
    assert (await anext(lines)).data == b"one"
    write(layout, b"o\n")
    assert (await anext(lines)).data == b"two"
    write(layout, b"rest")
    ended.append(True)
    assert [line.data async for line in lines] == [b"rest"]


@pytest.mark.parametrize("looks", range(8))
async def test_a_task_that_is_deleted_under_its_reader_has_no_more_output(
    layout: Layout, monkeypatch: pytest.MonkeyPatch, looks: int
) -> None:
    """It is deleted in a thread. The reader's error ended the agent."""
    facts, left = disk.facts, looks

    def deleted_then(path: str) -> disk.FileFacts | None:
        nonlocal left
        found, left = facts(path), left - 1
        if left < 0:
            disk.remove_tree(layout.directory)
        return found

    write(layout, b"one\n")
    tend(layout, Stream.STDOUT, 0)
    monkeypatch.setattr(disk, "facts", deleted_then)
    assert await read(layout) in ([], [b"one"])


# --- time ---------------------------------------------------------------------------------------------------------------
async def test_a_line_has_the_time_of_the_first_look_after_it(layout: Layout) -> None:
    write(layout, b"one\n", LAST)
    size = tend(layout, Stream.STDOUT, 0)
    write(layout, b"two\nthree\n", LAST + 10)
    tend(layout, Stream.STDOUT, size)
    write(layout, b"four\n", LAST + 20)
    times = [line.at - LAST async for line in Output(layout, LogOptions(), lambda: True)]
    assert times == [0, 10, 10, 20]


@given(st.lists(st.tuples(st.integers(0, 2**60), st.floats(0, 2**40)), max_size=20))
def test_marks_read_back_only_forward(pairs: list[tuple[int, float]]) -> None:
    marks = [Mark(offset, Instant(at)) for offset, at in pairs]
    found = decode_marks(encode_marks(marks) + b"torn")
    assert all(a.offset < b.offset and a.at <= b.at for a, b in pairwise(found))
    assert set(found) <= set(marks)


@given(st.sets(st.integers(1, 1000)), st.integers(0, 1000))
def test_thinning_keeps_the_newest_and_halves(offsets: set[int], first: int) -> None:
    marks = [Mark(offset, Instant(offset)) for offset in sorted(offsets)]
    useful = [mark for mark in marks if mark.offset > first]
    found = thin(marks, first)
    assert found == [mark for mark in useful if mark in found]
    assert len(found) == (len(useful) + 1) // 2
    assert found[-1:] == useful[-1:]


def test_thinning_drops_the_marks_of_followers_first() -> None:
    """A stream that is followed has ten marks a second: old output would lose its times ten times as fast."""
    seconds = [Mark(offset, Instant(offset / 10)) for offset in range(10, 401, 10)]
    followed = [Mark(offset, Instant(offset / 10)) for offset in range(401, 501)]
    found = thin([*seconds, *followed], 0)
    assert found == [*seconds, *followed[4::5]]


@given(st.sets(st.integers(1, 50)), st.integers(1, 60))
def test_timeline_is_the_first_mark_that_covers(offsets: set[int], end: int) -> None:
    marks = [Mark(offset, Instant(offset * 2)) for offset in sorted(offsets)]
    slow = next((mark.at for mark in marks if mark.offset >= end), Instant(1000))
    assert Timeline(marks, Instant(1000)).at(end) == slow


async def test_number_of_marks_is_bounded(layout: Layout) -> None:
    many = [Mark(offset, Instant(offset)) for offset in range(1, MARKS_MAX + 1)]
    disk.append_bytes(layout.marks(Stream.STDOUT), encode_marks(many))
    write(layout, b"x" * (MARKS_MAX + 1))
    tend(layout, Stream.STDOUT, 0)
    assert len(decode_marks(disk.read_bytes(layout.marks(Stream.STDOUT)))) <= MARKS_MAX * 3 // 4 + 1
    found = disk.facts(layout.marks(Stream.STDOUT))
    assert found is not None
    assert found.size_bytes <= MARKS_MAX * MARK_BYTES


async def test_a_line_keeps_the_time_that_it_was_told_with(layout: Layout) -> None:
    """Who came back for what followed on a line was told up to a second of lines twice."""
    lines = Output(layout, LogOptions(follow=True), lambda: False)
    write(layout, b"one\ntwo\n", LAST)
    told = [await anext(lines) for _ in range(2)]
    write(layout, b"three\n", LAST + 0.3)
    told.append(await anext(lines))
    write(layout, b"four\n", LAST + 0.6)
    tend(layout, Stream.STDOUT, 0)
    again = [line async for line in Output(layout, LogOptions(), lambda: True)]
    assert again[:3] == told
    assert [line.data async for line in Output(layout, LogOptions(since=told[-1].at), lambda: True)] == [
        b"three",
        b"four",
    ]


async def test_a_full_disk_takes_no_marks_and_nobody_fails(layout: Layout, monkeypatch: pytest.MonkeyPatch) -> None:
    """The agent ended with its executor, and a task's end could not be told."""

    def full(path: str, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device", path)

    write(layout, b"one\n", LAST)
    with monkeypatch.context() as patch:
        patch.setattr(disk, "append_bytes", full)
        size = tend(layout, Stream.STDOUT, 0)
    write(layout, b"two\n", LAST + 10)
    tend(layout, Stream.STDOUT, size)
    write(layout, b"three\n", LAST + 20)
    assert [line.at - LAST async for line in Output(layout, ALL, lambda: True)] == [10, 10, 20]


# --- bounds -------------------------------------------------------------------------------------------------------------
LINE_BYTES = 256


def fill(layout: Layout) -> int:
    """Writes more than fits, as numbered lines; their number."""
    count = OUTPUT_BYTES_MAX // LINE_BYTES + 100
    write(layout, b"".join(b"%0255d\n" % number for number in range(count)))
    return count


def probe_holes() -> str:
    with tempfile.NamedTemporaryFile() as file:
        disk.append_bytes(file.name, bytes(2 * HOLE_BYTES))
        has_holes = disk.punch_hole(file.name, 0, HOLE_BYTES) and disk.first_data(file.name) == HOLE_BYTES
    return "" if has_holes else "the file system of the temporary directory has no holes"


@pytest.mark.needs(probe=probe_holes)
async def test_head_of_a_full_output_is_given_back_to_the_disk(layout: Layout) -> None:
    writer = disk.open_append(layout.output(Stream.STDOUT))
    count = fill(layout)
    size = tend(layout, Stream.STDOUT, 0)
    found = disk.facts(layout.output(Stream.STDOUT))
    assert found is not None
    assert found.disk_bytes <= OUTPUT_BYTES_KEPT + 2 * HOLE_BYTES
    os.write(writer, b"after\n")
    os.close(writer)
    assert tend(layout, Stream.STDOUT, size) == size + 6
    lines = await read(layout)
    assert lines[-1] == b"after"
    numbers = [int(line) for line in lines[:-1]]
    assert numbers == list(range(count - len(numbers), count))
    assert len(numbers) >= OUTPUT_BYTES_KEPT // LINE_BYTES - 1
    assert await read(layout, LogOptions(tail=1)) == [b"after"]


async def told(lines: Output, last: bytes) -> list[LogLine]:
    """What is told up to the line `last`."""
    found: list[LogLine] = []
    async for line in lines:
        found.append(line)
        if line.data == last:
            break
    return found


@pytest.mark.parametrize("joined", [False, True])
@pytest.mark.needs(probe=probe_holes)
async def test_a_reader_that_is_slower_than_the_writer_is_told_of_the_gap(layout: Layout, joined: bool) -> None:
    """It was given what was no longer there as NUL bytes."""
    lines = Output(layout, LogOptions(follow=True, streams=(Stream.STDOUT,), joined=joined), lambda: False)
    count = fill(layout)
    before = [await anext(lines)]
    tend(layout, Stream.STDOUT, 0)
    write(layout, b"after\n")
    found = [*before, *separate(await told(lines, b"after"))]
    assert [line.gap for line in found if line.gap] == [DROPPED]
    gap = next(number for number, line in enumerate(found) if line.gap)
    numbers = [int(line.data) for item in found for line in separate([item]) if line.data.isdigit()]
    first = int(found[gap].data)
    assert numbers == [*range(numbers.index(first)), *range(first, count)], "whole lines on both sides of one gap"


async def test_an_output_that_begins_in_the_middle_says_so(layout: Layout) -> None:
    fill(layout)
    tend(layout, Stream.STDOUT, 0)
    write(layout, b"after\n")
    assert [line.gap async for line in Output(layout, ALL, lambda: True)][:2] == [DROPPED, ""]
    for options in (LogOptions(tail=3), LogOptions(since=Instant(LAST + 0.5))):
        assert not any([line.gap async for line in Output(layout, options, lambda: True)]), "nothing of it is missing"


async def test_without_holes_a_full_output_starts_anew_and_says_so(
    layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    lines = Output(layout, LogOptions(follow=True), lambda: False)
    fill(layout)
    assert (await anext(lines)).data == b"%0255d" % 0
    tend(layout, Stream.STDOUT, 0)
    write(layout, b"after\n")
    found = [line async for line in Output(layout, ALL, lambda: True)]
    assert [(line.data, line.gap) for line in found] == [(b"after", DROPPED)]
    assert (await told(lines, b"after"))[-1].gap == DROPPED


async def test_a_program_that_empties_its_own_output_is_named(layout: Layout) -> None:
    """`echo error >/dev/stderr` opens the file anew, and what was there is gone."""
    lines = Output(layout, LogOptions(follow=True), lambda: False)
    write(layout, b"one\ntwo\n", stream=Stream.STDERR)
    assert (await told(lines, b"two"))[0].data == b"one"
    disk.truncate(layout.output(Stream.STDERR), 0)
    write(layout, b"three\n", stream=Stream.STDERR)
    assert (await anext(lines)).gap == "", "a follower has heard all"
    (line,) = [line async for line in Output(layout, ALL, lambda: True)]
    assert line.data == b"three"
    assert ">>/dev/stderr" in line.gap


@pytest.mark.parametrize(("rest", "first"), [(LOST_LINE_BYTES_MAX // 2, b"whole"), (OUTPUT_BYTES_KEPT, b"x")])
async def test_the_rest_of_a_line_without_its_beginning_is_left_out(layout: Layout, rest: int, first: bytes) -> None:
    """Unless it goes on for more than a mebibyte: then it is no text."""
    write(layout, b"x" * (OUTPUT_BYTES_MAX + rest) + b"\n" + b"whole\n" * ((OUTPUT_BYTES_KEPT - rest) // 6))
    tend(layout, Stream.STDOUT, 0)
    assert (await read(layout))[0].startswith(first)


async def test_the_order_of_the_two_outputs_is_noted(layout: Layout) -> None:
    """All of stdout came, then all of stderr."""
    witness = Witness()
    for stream in Stream:
        write(layout, b"", stream=stream)
    witness.begin(layout)
    expected: list[bytes] = []
    for number in range(20):
        for stream in (Stream.STDERR, Stream.STDOUT) if number < 8 else (Stream.STDOUT, Stream.STDERR):
            expected.append(f"{stream} {number}".encode())
            write(layout, expected[-1] + b"\n", stream=stream)
        if number % 7 == 0:
            witness.record()
    found = [line.data async for line in Output(layout, ALL, lambda: True, lambda: witness.sees_more(layout))]
    assert found == expected
    write(layout, b"more\n", stream=Stream.STDERR)
    witness.end(layout)
    witness.end(layout)
    assert (await read(layout))[-1] == b"more"


async def test_somebody_may_delete_the_outputs_of_a_task_that_runs(layout: Layout) -> None:
    witness = Witness()
    for stream in Stream:
        write(layout, b"", stream=stream)
    witness.begin(layout)
    write(layout, b"more\n")
    shutil.rmtree(layout.directory)
    witness.record()
    assert not witness.sees_more(layout)


async def test_a_machine_without_watches_has_the_times_of_its_looks(
    layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none_left(self: FileWatch) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(FileWatch, "__init__", none_left)
    witness = Witness()
    write(layout, b"one\n")
    witness.begin(layout)
    witness.record()
    await witness.run()
    witness.end(layout)
    assert await read(layout) == [b"one"]
