"""Tests splitting the byte stream of the engine's log endpoint into lines."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import (
    LineEnd,
    LogLine,
    Stream,
)
from swarm.executors.docker import demux
from swarm.executors.docker.demux import Demultiplexer, format_time, parse_time
from swarm.model.ids import Instant

TIME = "2026-11-21T04:02:21.708285879Z"
SECONDS = 1795233741.708285879


def frame(stream: Stream, data: bytes) -> bytes:
    return struct.pack(">BxxxL", 1 if stream is Stream.STDOUT else 2, len(data)) + data


def test_timestamps_are_parsed_and_formatted() -> None:
    assert parse_time(TIME) == pytest.approx(SECONDS, abs=1e-6)
    assert parse_time("2026-11-21T04:02:21Z") == int(SECONDS)
    assert parse_time("2026-11-21T06:02:21.5+02:00") == int(SECONDS) + 0.5
    assert format_time(Instant(1.25)) == "1.250000000"
    assert format_time(Instant(-1)) == "0.000000000"


@given(st.lists(st.tuples(st.sampled_from(Stream), st.binary(max_size=30)), max_size=12), st.integers(1, 40))
def test_frames_are_decoded_for_any_chunk_size(writes: list[tuple[Stream, bytes]], size: int) -> None:
    stamped = [(stream, data.replace(b"\n", b"x")) for stream, data in writes]
    raw = b"".join(frame(stream, TIME.encode() + b" " + data + b"\n") for stream, data in stamped)
    demultiplexer = Demultiplexer(tty=False)
    found: list[LogLine] = []
    for start in range(0, len(raw), size):
        found += demultiplexer.feed(raw[start : start + size])
    found += demultiplexer.flush()
    assert [(line.stream, line.data) for line in found] == stamped


def test_lines_span_frames_and_unterminated_last_line_is_flushed() -> None:
    demultiplexer = Demultiplexer(tty=False)
    chunk = frame(Stream.STDOUT, f"{TIME} on".encode()) + frame(Stream.STDERR, f"{TIME} e\n".encode())
    assert [line.data for line in demultiplexer.feed(chunk)] == [b"e"]
    assert [line.data for line in demultiplexer.feed(frame(Stream.STDOUT, f"e\n{TIME} two".encode()))] == [b"one"]
    assert [line.data for line in demultiplexer.flush()] == [b"two"]
    assert list(demultiplexer.flush()) == []


def test_tty_output_is_stdout_with_carriage_returns_stripped() -> None:
    found = list(Demultiplexer(tty=True).feed(f"{TIME} one\r\n{TIME} two\r\n".encode()))
    assert [(line.stream, line.data) for line in found] == [(Stream.STDOUT, b"one"), (Stream.STDOUT, b"two")]


def encode_log_response(data: bytes, tty: bool) -> bytes:
    """Encode `data` as the engine does: each line is split into pieces, with a timestamp before each piece."""
    answer = b""
    for line in data.split(b"\n"):
        rest = line + b"\n"
        while rest:
            piece, rest = rest[:16], rest[16:]
            text = TIME.encode() + b" " + piece
            answer += text if tty else frame(Stream.STDOUT, text)
    return answer


@pytest.mark.parametrize("tty", [False, True])
@given(
    sizes=st.lists(st.integers(0, 200) | st.sampled_from([15, 16, 17, 32, 64]), max_size=4), chunk=st.integers(1, 70)
)
def test_long_lines_are_reassembled_without_embedded_timestamps(tty: bool, sizes: list[int], chunk: int) -> None:
    """Regression test: a timestamp every 16 KiB made long JSON lines unparsable. Sizes here are scaled down a thousandfold."""
    lines = [(b"0123456789" * 20)[:size] for size in sizes]
    answer = encode_log_response(b"\n".join(lines), tty)
    found: list[LogLine] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(demux, "ENGINE_LINE_FRAGMENT_BYTES", 16)
        patch.setattr(demux, "LINE_FRAGMENT_BYTES_MAX", 64)
        demultiplexer = Demultiplexer(tty=tty)
        for start in range(0, len(answer), chunk):
            found += demultiplexer.feed(answer[start : start + chunk])
        found += demultiplexer.flush()
    text = b"".join(line.data + (b"" if line.ending is LineEnd.PIECE else b"\n") for line in found)
    assert text == b"\n".join(lines) + b"\n"
    assert max(len(line.data) for line in found) <= 64
    assert all(line.at == pytest.approx(SECONDS) for line in found)
