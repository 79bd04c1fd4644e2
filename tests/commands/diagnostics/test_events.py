"""`swarm events` without a cluster: what it prints, and how it runs a program."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.commands.common.context import Context
from swarm.commands.diagnostics.events import EventsQuery, document, events, line
from swarm.model.ids import Instant, Version
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.events import EventsSeen, FollowEvents

SCALED = ClusterEvent(
    "service",
    "update",
    "s1",
    "web",
    Instant(1e9),
    "m1",
    "replicas 1 to 3",
    {"replicas.old": "1", "replicas.new": "3"},
    index=Version(7),
    number=1,
)
FAILED = ClusterEvent(
    "task",
    "fail",
    "t1",
    "web.2",
    Instant(1e9),
    text="it's $(reboot)\x1b[2J",
    attributes={"node": "m1", "service": "web"},
)
DRAINED = ClusterEvent(
    "node",
    "update",
    "n1",
    "m1",
    Instant(1e9),
    attributes={"availability.old": "active", "availability.new": "drain"},
    index=Version(9),
    number=2,
)


def answered(monkeypatch: pytest.MonkeyPatch, *answers: EventsSeen | SwarmError) -> list[FollowEvents]:
    """Have the daemon give these answers, one to each request. Returns the requests."""
    asked: list[FollowEvents] = []
    left = list(answers)

    def stream(self: Context, request: FollowEvents, **options: object) -> Iterator[EventsSeen]:
        asked.append(request)
        while left:
            answer = left.pop(0)
            if isinstance(answer, SwarmError):
                raise answer
            yield answer

    monkeypatch.setattr(Context, "stream", stream)
    monkeypatch.setattr("swarm.commands.diagnostics.events.pause", lambda seconds: None)
    return asked


def test_lines_for_people() -> None:
    assert line(SCALED) == "2001-09-09 01:46:40 UTC  service web update: replicas 1 to 3; by m1"
    assert line(DRAINED).endswith("node m1 update: availability active to drain")
    assert line(FAILED).endswith("task web.2 fail on m1: it's $(reboot)\\x1b[2J"), "a task's text stays text"


def test_a_lost_leader_is_followed_by_the_next_at_the_last_position(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lost = SwarmError(ErrorCode.UNAVAILABLE, "the leader changed")
    asked = answered(monkeypatch, EventsSeen((SCALED,)), lost, EventsSeen((DRAINED,)))
    events(Context("", format="json"), EventsQuery(since="10m"), 1e9)
    assert [json.loads(text)["position"] for text in capsys.readouterr().out.splitlines()] == ["7.1", "9.2"]
    assert asked == [FollowEvents(since=Instant(1e9 - 600)), FollowEvents(after_index=7, after_number=1)]


def test_a_reader_without_events_continues_where_it_was(monkeypatch: pytest.MonkeyPatch) -> None:
    lost = SwarmError(ErrorCode.UNAVAILABLE, "the leader changed")
    asked = answered(monkeypatch, EventsSeen((), index=5, number=2), lost, EventsSeen((DRAINED,)))
    events(Context(""), EventsQuery(), 1e9)
    assert asked == [FollowEvents(), FollowEvents(after_index=5, after_number=2)]


def test_a_program_gets_each_chosen_event_and_no_shell_reads_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    answered(monkeypatch, EventsSeen((SCALED, FAILED, DRAINED)))
    program = tmp_path / "with space.py"
    program.write_text(
        "import os, sys\n"
        f"with open({str(tmp_path / 'got')!r}, 'a') as got:\n"
        "    print(os.environ['SWARM_EVENT_TEXT'], sys.argv[1], sys.stdin.read(), sep='|', end='', file=got)\n"
    )
    command = f"{sys.executable} '{program}' 'a b'"
    events(Context("", filters=("type=task", "service=web")), EventsQuery(program=command), 1e9)
    text, argument, data = (tmp_path / "got").read_text().split("|")
    assert (text, argument) == (FAILED.text, "a b")
    assert json.loads(data) == document(FAILED)


@pytest.mark.parametrize(
    ("wrong", "filters"),
    [
        (EventsQuery(after="x"), ()),
        (EventsQuery(after="1.1", since="1m"), ()),
        (EventsQuery(since="soon"), ()),
        (EventsQuery(program="'"), ()),
        (EventsQuery(program=""), ()),
        (EventsQuery(), ("colour=red",)),
        (EventsQuery(), ("type=tasks",)),
        (EventsQuery(), ("action=failed",)),
    ],
)
def test_what_cannot_be_meant_is_refused(wrong: EventsQuery, filters: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    answered(monkeypatch)
    with pytest.raises(SystemExit) as end:
        events(Context("", filters=filters), wrong, 1e9)
    assert end.value.code == 2
