"""Tests for the output of `svc logs`: a pipe gets every byte, and a terminal gets control sequences escaped."""

from __future__ import annotations

import base64
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.services.logs import (
    LogsQuery,
    TimestampFormatter,
    escape_for_terminal,
    format_json_lines,
    format_log_item,
)
from swarm.executors.base import LineEnd, Stream
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.wire.codec import get_declaration
from swarm.wire.messages.control import FollowLogs, LogItem
from swarm.wire.messages.node import TaskLogLine
from swarm.wire.registry import get_wire_tag


def item(data: bytes, ending: LineEnd = LineEnd.NEWLINE) -> LogItem:
    line = TaskLogLine(TaskId("t"), NodeId("n"), Stream.STDOUT, Instant(1.25), data, ending)
    return LogItem(line, "web.1.t", "m")


def test_each_line_is_prefixed_with_task_and_timestamp() -> None:
    assert format_log_item(item(b"a\nb"), LogsQuery("web"), TimestampFormatter()) == b"web.1.t@m | a\nweb.1.t@m | b\n"
    stamped = format_log_item(item(b"a"), LogsQuery("web", timestamps=True), TimestampFormatter())
    assert stamped == b"1970-01-01 00:00:01.250000 UTC web.1.t@m | a\n", "with a fraction, so that `sort` orders lines"


@given(st.lists(st.binary(max_size=20), min_size=1), st.sampled_from(LineEnd))
def test_raw_output_is_byte_identical(writes: list[bytes], ending: LineEnd) -> None:
    data = b"\n".join(writes)
    newline = b"\n" if ending is LineEnd.NEWLINE else b""
    assert format_log_item(item(data, ending), LogsQuery("web", raw=True), TimestampFormatter()) == data + newline


@pytest.mark.parametrize(
    ("data", "shown"),
    [
        (b"a\tb \xc3\xbc\r\n", "a\tb ü\n"),
        (b"\x1b[31mred\x1b[0m\nplain", "\x1b[31mred\x1b[0m\x1b[0m\nplain"),
        (b"\x1b[2J\x1b]0;title\x07\x00", "\\x1b[2J\\x1b]0;title\\x07\\x00"),
        (b"\xff\xfe", "\\xff\\xfe"),
        ("\u202egpj.exe \x9b2J".encode(), "\\u202egpj.exe \\x9b2J"),
        (b"10%\r20%", "10%\\r20%"),
    ],
)
def test_control_sequences_are_escaped_for_terminals(data: bytes, shown: str) -> None:
    """A task's output could otherwise clear the screen, set the window title, or color the next prompt."""
    assert escape_for_terminal(data).decode() == shown


@given(st.binary(max_size=40))
def test_json_output_distinguishes_text_from_base64(data: bytes) -> None:
    """Regression test: base64-encoded data was indistinguishable from a line that the program itself wrote in base64."""
    found = [json.loads(text)["line"] for text in format_json_lines(item(data))]
    decoded = [
        base64.b64decode(line["data"]) if line["encoding"] == "base64" else line["data"].encode() for line in found
    ]
    assert b"\n".join(decoded) == data


def test_sorting_by_time_keeps_the_lines_of_a_task_in_order() -> None:
    """Lines that a process writes together share a timestamp, so `sort` used to order them alphabetically."""
    stamps, wanted = TimestampFormatter(), LogsQuery("web", timestamps=True)
    text = b"".join(format_log_item(item(data), wanted, stamps) for data in (b"c\nb", b"a"))
    lines = text.splitlines()
    assert [line[-1:] for line in sorted(lines)] == [b"c", b"b", b"a"]


def test_until_has_a_tag_that_an_older_leader_rejects() -> None:
    plain, until = FollowLogs("web", since=Instant(1.0)), FollowLogs("web", until=Instant(1.0))
    assert [get_wire_tag(get_declaration(it), it) == "control.logs" for it in (plain, until)] == [True, False]
