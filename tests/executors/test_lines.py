"""Tests that multi-line and partial-line log items represent the same output as one item per line."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import LineEnd, LogLine, Stream
from swarm.executors.lines import join_log_lines, split_log_lines, take_last_lines
from swarm.model.ids import Instant

NOW = Instant(1.0)
ITEMS = st.lists(
    st.builds(
        LogLine,
        st.sampled_from(Stream),
        st.lists(st.sampled_from([b"", b"a", b"bc"]), min_size=1, max_size=4).map(b"\n".join),
        st.just(NOW),
    )
    | st.builds(LogLine, st.sampled_from(Stream), st.sampled_from([b"x", b"yz"]), st.just(NOW), st.just(LineEnd.PIECE)),
    max_size=12,
)


def assemble_lines(items: list[LogLine]) -> list[tuple[Stream, bytes]]:
    """Return the complete lines in the order in which they end. This reference implementation works byte by byte."""
    found: list[tuple[Stream, bytes]] = []
    open_lines = dict.fromkeys(Stream, b"")
    for item in items:
        text = item.data if item.ending is LineEnd.PIECE else item.data + b"\n"
        for byte in text:
            if byte == 10:
                found.append((item.stream, open_lines[item.stream]))
                open_lines[item.stream] = b""
            else:
                open_lines[item.stream] += bytes([byte])
    return found + [(stream, line) for stream, line in open_lines.items() if line]


@given(ITEMS)
def test_separate_preserves_lines(items: list[LogLine]) -> None:
    found = list(split_log_lines(items))
    assert assemble_lines(found) == assemble_lines(items)
    assert not any(b"\n" in item.data for item in found)


@given(ITEMS, st.integers(0, 12))
def test_last_lines_returns_complete_lines(items: list[LogLine], count: int) -> None:
    everything, found = assemble_lines(items), assemble_lines(take_last_lines(items, count))
    assert len(found) == min(count, len(everything))
    for stream in Stream:
        told = [line for line in found if line[0] is stream]
        written = [line for line in everything if line[0] is stream]
        assert told == written[len(written) - len(told) :]


@given(ITEMS)
def test_joining_items_preserves_lines(items: list[LogLine]) -> None:
    apart = [LogLine(item.stream, item.data, Instant(number / 3000), item.ending) for number, item in enumerate(items)]
    found = list(join_log_lines(split_log_lines(apart)))
    assert assemble_lines(found) == assemble_lines(items)
    assert all(0 <= apart[0].at - found[0].at < 0.001 for _ in found[:1])
