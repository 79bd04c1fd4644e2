"""Tests the selection and the merging of access log lines."""

from __future__ import annotations

from swarm.plan.ingress.access_log import LINE_LENGTH_MAX, AccessLogLine, merge_lines, select_lines

START = "2026-01-02T03:04:05Z 192.0.2.1"


def test_only_the_requests_for_exactly_the_host_are_selected() -> None:
    lines = [f"{START} a.com GET /", f"{START} www.a.com GET a.com", "[WARNING] (1) a.com stopped"]
    data = "\n".join(lines).encode() + f"\n{START} a.com GET /".encode() + b"\xff\n"
    assert select_lines(data, "a.com") == [lines[0], f"{lines[0]}\ufffd"]
    assert select_lines(data, "*.a.com") == [lines[1]]
    assert len(select_lines(data, "")) == 3


def test_long_line_is_truncated() -> None:
    line = f"{START} a.com GET /{'x' * 9999}"
    assert select_lines(line.encode(), "") == [line[:LINE_LENGTH_MAX]]


def test_newest_lines_are_kept_and_equal_times_keep_their_order() -> None:
    lines = [AccessLogLine("a", "3 z"), AccessLogLine("a", "3 y"), AccessLogLine("b", "1 x"), AccessLogLine("b", "2 x")]
    assert [line.text for line in merge_lines(lines, 3)] == ["2 x", "3 z", "3 y"]
    assert merge_lines(lines, 0) == ()
