"""Whoever follows an output keeps it when the leader changes."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm.commands.common.context import Context
from swarm.commands.common.progress import STEADY_S
from swarm.commands.services import logs
from swarm.commands.services.logs import ATTEMPTS_MAX, followed
from swarm.executors.base import LineEnd, Stream
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.log_lines import OVERLAP_S
from swarm.wire.messages.control import FollowLogs, LogItem
from swarm.wire.messages.node import TaskLogLine

GONE = SwarmError(ErrorCode.ACTOR_DIED, "the leader has stopped")
FOLLOW = FollowLogs("web", follow=True, tail=5)


class Daemon:
    """Answers each subscription with the next of `streams`: lines, then an error if it ends with one."""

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
    monkeypatch.setattr(logs, "pause", lambda seconds: None)


def lines(daemon: Daemon, request: FollowLogs = FOLLOW) -> Iterator[bytes]:
    for item in followed(cast("Context", daemon), request):
        assert item.line is not None
        yield item.line.data


def test_what_was_told_is_not_told_again_and_equal_lines_count() -> None:
    recent = [(101.0, b"x"), (101.0, b"x")]
    daemon = Daemon([(80.0, b"x"), *recent, GONE], [GONE], [*recent, (102.0, b"x"), (103.0, b"b")])
    assert list(lines(daemon)) == [b"x", b"x", b"x", b"x", b"b"]
    assert daemon.asked == [FOLLOW, *[FollowLogs("web", follow=True, since=Instant(101.0 - OVERLAP_S))] * 2]


def test_nothing_from_before_the_first_line_is_told() -> None:
    daemon = Daemon([(100.0, b"a"), GONE], [(100.0, b"a")])
    assert list(lines(daemon)) == [b"a"]
    assert daemon.asked[1].since == 100.0


def test_a_node_whose_clock_is_ahead_hides_nothing_of_the_others() -> None:
    daemon = Daemon([(105.0, b"ahead"), (100.0, b"a"), GONE], [(100.0, b"a"), (101.0, b"b"), (105.0, b"ahead")])
    assert list(lines(daemon, FollowLogs("web", follow=True))) == [b"ahead", b"a", b"b"]
    assert daemon.asked[1].since == 100.0


def test_what_a_tail_left_out_is_not_told_later() -> None:
    """A process's lines of one moment have one time: the older of them came after a change of the leader."""
    moment = [(100.0, b"a"), (100.0, b"b"), (100.0, b"b")]
    daemon = Daemon([*moment[2:], GONE], [*moment, (101.0, b"b")])
    assert list(lines(daemon)) == [b"b", b"b"]
    everything = FollowLogs("web", follow=True)
    daemon = Daemon([*moment[:2], GONE], [*moment, (101.0, b"c")])
    assert list(lines(daemon, everything)) == [b"a", b"b", b"b", b"c"]


def test_long_lines_are_remembered_briefly() -> None:
    """Whoever followed a talkative service for a day held up to 3 GB."""

    class Talkative(Daemon):
        def stream(self, request: FollowLogs, idle: object = None) -> Iterator[LogItem]:
            for number in range(500):
                text = number.to_bytes(2, "big") * 5_000
                yield LogItem(TaskLogLine(TaskId("t"), NodeId("n"), Stream.STDOUT, Instant(number), text), "web.1", "n")

    tracemalloc.start()
    try:
        assert sum(1 for _ in lines(Talkative())) == 500
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()


def test_a_service_that_says_nothing_is_followed_on(monkeypatch: pytest.MonkeyPatch) -> None:
    """A change of the leader ended it with an error, as if nothing had been there to follow."""
    now = [0.0]
    monkeypatch.setattr(logs, "monotonic_seconds", lambda: now[0])

    class Silent(Daemon):
        def stream(self, request: FollowLogs, idle: object = None) -> Iterator[LogItem]:
            now[0] += STEADY_S if len(self.streams) > 1 else 1.0
            yield from super().stream(request, idle)

    daemon = Silent([GONE], [GONE], [(5.0, b"at last")])
    assert list(lines(daemon)) == [b"at last"]
    assert daemon.asked == [FOLLOW] * 3


def test_who_does_not_follow_or_heard_nothing_is_told_at_once() -> None:
    for request, first in ((FollowLogs("web"), [(1.0, b"a"), GONE]), (FOLLOW, [GONE])):
        daemon = Daemon(first)
        with pytest.raises(SwarmError, match="has stopped"):
            list(lines(daemon, request))
        assert len(daemon.asked) == 1


def test_a_daemon_that_stays_away_is_given_up() -> None:
    daemon = Daemon([(1.0, b"a"), GONE])
    with pytest.raises(SwarmError, match="has stopped"):
        list(lines(daemon))
    assert len(daemon.asked) == 1 + ATTEMPTS_MAX


def piece(data: bytes, ending: LineEnd, task: str = "t", gap: str = "") -> LogItem:
    return LogItem(TaskLogLine(TaskId(task), NodeId("n"), Stream.STDOUT, Instant(1.0), data, ending, gap), task, "n")


def test_long_lines_are_told_whole_though_others_talk_meanwhile() -> None:
    """Their pieces came as lines."""
    items = [
        piece(b"lo", LineEnd.PIECE),
        piece(b"other", LineEnd.NEWLINE, "u"),
        piece(b"ng\nnext", LineEnd.NEWLINE),
        piece(b"half", LineEnd.PIECE),
        piece(b"after", LineEnd.NEWLINE, gap="dropped"),
        piece(b"no end", LineEnd.PIECE),
    ]
    context = cast("Context", SimpleNamespace(stream=lambda request, idle: items))
    for follow in (False, True):
        found = [item.line for item in followed(context, FollowLogs("web", follow=follow))]
        assert [line.data for line in found if line] == [b"other", b"long\nnext", b"half", b"after", b"no end"]
