"""Tests that following a service's logs continues across a leader change."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm.commands.common.context import Context
from swarm.commands.common.progress import STREAM_HEALTHY_AFTER_S
from swarm.commands.services import logs
from swarm.commands.services.logs import RESUME_ATTEMPTS_MAX, follow_logs
from swarm.executors.base import LineEnd, Stream
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.log_lines import RESUME_OVERLAP_S
from swarm.wire.messages.control import FollowLogs, LogItem
from swarm.wire.messages.node import TaskLogLine

GONE = SwarmError(ErrorCode.ACTOR_DIED, "the leader has stopped")
FOLLOW = FollowLogs("web", follow=True, tail=5)


class Daemon:
    """A fake daemon that serves each subscription from the next of `streams`: log lines, optionally followed by an error."""

    def __init__(self, *streams: list[Any]) -> None:
        self.streams = list(streams)
        self.asked: list[FollowLogs] = []

    def stream(self, request: FollowLogs, idle: object = None) -> Iterator[LogItem]:
        self.asked.append(request)
        for item in self.streams.pop(0) if self.streams else [GONE]:
            if isinstance(item, SwarmError):
                raise item
            at, text = item
            yield LogItem(TaskLogLine(TaskId("t"), NodeId("n"), Stream.STDOUT, Instant(at), text), "web.1", "n")


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "sleep_blocking", lambda seconds: None)


def iter_followed_lines(daemon: Daemon, request: FollowLogs = FOLLOW) -> Iterator[bytes]:
    for item in follow_logs(cast("Context", daemon), request):
        assert item.line is not None
        yield item.line.data


def test_reconnect_skips_printed_lines_but_keeps_repeated_ones() -> None:
    recent = [(101.0, b"x"), (101.0, b"x")]
    daemon = Daemon([(80.0, b"x"), *recent, GONE], [GONE], [*recent, (102.0, b"x"), (103.0, b"b")])
    assert list(iter_followed_lines(daemon)) == [b"x", b"x", b"x", b"x", b"b"]
    assert daemon.asked == [FOLLOW, *[FollowLogs("web", follow=True, since=Instant(101.0 - RESUME_OVERLAP_S))] * 2]


def test_reconnect_requests_nothing_before_the_first_line() -> None:
    daemon = Daemon([(100.0, b"a"), GONE], [(100.0, b"a")])
    assert list(iter_followed_lines(daemon)) == [b"a"]
    assert daemon.asked[1].since == 100.0


def test_node_with_fast_clock_does_not_hide_lines_of_other_nodes() -> None:
    daemon = Daemon([(105.0, b"ahead"), (100.0, b"a"), GONE], [(100.0, b"a"), (101.0, b"b"), (105.0, b"ahead")])
    assert list(iter_followed_lines(daemon, FollowLogs("web", follow=True))) == [b"ahead", b"a", b"b"]
    assert daemon.asked[1].since == 100.0


def test_lines_skipped_by_tail_are_not_printed_after_reconnect() -> None:
    """Lines that a process writes together share a timestamp. The older ones used to appear after a leader change."""
    moment = [(100.0, b"a"), (100.0, b"b"), (100.0, b"b")]
    daemon = Daemon([*moment[2:], GONE], [*moment, (101.0, b"b")])
    assert list(iter_followed_lines(daemon)) == [b"b", b"b"]
    everything = FollowLogs("web", follow=True)
    daemon = Daemon([*moment[:2], GONE], [*moment, (101.0, b"c")])
    assert list(iter_followed_lines(daemon, everything)) == [b"a", b"b", b"b", b"c"]


def test_deduplication_of_long_lines_uses_little_memory() -> None:
    """Regression test: following a verbose service for a day used up to 3 GB of memory."""

    class Talkative(Daemon):
        def stream(self, request: FollowLogs, idle: object = None) -> Iterator[LogItem]:
            for number in range(500):
                text = number.to_bytes(2, "big") * 5_000
                yield LogItem(TaskLogLine(TaskId("t"), NodeId("n"), Stream.STDOUT, Instant(number), text), "web.1", "n")

    tracemalloc.start()
    try:
        assert sum(1 for _ in iter_followed_lines(Talkative())) == 500
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()


def test_following_a_silent_service_survives_leader_change(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: a leader change used to end the command with an error, as if there had been nothing to follow."""
    now = [0.0]
    monkeypatch.setattr(logs, "monotonic_seconds", lambda: now[0])

    class Silent(Daemon):
        def stream(self, request: FollowLogs, idle: object = None) -> Iterator[LogItem]:
            now[0] += STREAM_HEALTHY_AFTER_S if len(self.streams) > 1 else 1.0
            yield from super().stream(request, idle)

    daemon = Silent([GONE], [GONE], [(5.0, b"at last")])
    assert list(iter_followed_lines(daemon)) == [b"at last"]
    assert daemon.asked == [FOLLOW] * 3


def test_error_is_raised_at_once_without_follow_or_before_any_output() -> None:
    for request, first in ((FollowLogs("web"), [(1.0, b"a"), GONE]), (FOLLOW, [GONE])):
        daemon = Daemon(first)
        with pytest.raises(SwarmError, match="has stopped"):
            list(iter_followed_lines(daemon, request))
        assert len(daemon.asked) == 1


def test_follow_gives_up_when_daemon_stays_unreachable() -> None:
    daemon = Daemon([(1.0, b"a"), GONE])
    with pytest.raises(SwarmError, match="has stopped"):
        list(iter_followed_lines(daemon))
    assert len(daemon.asked) == 1 + RESUME_ATTEMPTS_MAX


def make_log_fragment(data: bytes, ending: LineEnd, task: str = "t", gap: str = "") -> LogItem:
    return LogItem(TaskLogLine(TaskId(task), NodeId("n"), Stream.STDOUT, Instant(1.0), data, ending, gap), task, "n")


def test_long_lines_are_reassembled_despite_interleaved_output() -> None:
    """Regression test: each fragment used to be printed as a separate line."""
    items = [
        make_log_fragment(b"lo", LineEnd.PIECE),
        make_log_fragment(b"other", LineEnd.NEWLINE, "u"),
        make_log_fragment(b"ng\nnext", LineEnd.NEWLINE),
        make_log_fragment(b"half", LineEnd.PIECE),
        make_log_fragment(b"after", LineEnd.NEWLINE, gap="dropped"),
        make_log_fragment(b"no end", LineEnd.PIECE),
    ]
    context = cast("Context", SimpleNamespace(stream=lambda request, idle: items))
    for follow in (False, True):
        found = [item.line for item in follow_logs(context, FollowLogs("web", follow=follow))]
        assert [line.data for line in found if line] == [b"other", b"long\nnext", b"half", b"after", b"no end"]
