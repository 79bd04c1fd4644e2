"""Tests for `swarm events` without a cluster: its output, and how it runs a handler program."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.commands.common.context import Context
from swarm.commands.diagnostics.events import (
    EventsQuery,
    build_event_document,
    format_event,
    format_task_output,
    show_events,
)
from swarm.model.ids import Instant, Version
from swarm.plan.cluster_events import ClusterEvent
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.events import EventBatch, FollowEvents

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


def stub_event_stream(monkeypatch: pytest.MonkeyPatch, *answers: EventBatch | SwarmError) -> list[FollowEvents]:
    """Make the daemon stream `answers` in order, raising those that are errors. Return the list that records its requests."""
    asked: list[FollowEvents] = []
    left = list(answers)

    def stream(self: Context, request: FollowEvents, **options: object) -> Iterator[EventBatch]:
        asked.append(request)
        while left:
            answer = left.pop(0)
            if isinstance(answer, SwarmError):
                raise answer
            yield answer

    monkeypatch.setattr(Context, "stream", stream)
    monkeypatch.setattr("swarm.commands.diagnostics.events.sleep_blocking", lambda seconds: None)
    return asked


def test_events_are_formatted_as_readable_lines() -> None:
    assert format_event(SCALED) == "2001-09-09 01:46:40 UTC  service web update: replicas 1 to 3; by m1"
    assert format_event(DRAINED).endswith("node m1 update: availability active to drain")
    assert format_event(FAILED).endswith("task web.2 fail on m1: it's $(reboot)\\x1b[2J"), "a task's text stays text"


def test_follow_resumes_at_the_last_position_after_leader_change(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lost = SwarmError(ErrorCode.UNAVAILABLE, "the leader changed")
    asked = stub_event_stream(monkeypatch, EventBatch((SCALED,)), lost, EventBatch((DRAINED,)))
    show_events(Context("", format="json"), EventsQuery(since="10m"), 1e9)
    assert [json.loads(text)["position"] for text in capsys.readouterr().out.splitlines()] == ["7.1", "9.2"]
    assert asked == [FollowEvents(since=Instant(1e9 - 600)), FollowEvents(after_index=7, after_number=1)]


def test_follow_keeps_its_position_even_without_events(monkeypatch: pytest.MonkeyPatch) -> None:
    lost = SwarmError(ErrorCode.UNAVAILABLE, "the leader changed")
    asked = stub_event_stream(monkeypatch, EventBatch((), index=5, number=2), lost, EventBatch((DRAINED,)))
    show_events(Context(""), EventsQuery(), 1e9)
    assert asked == [FollowEvents(), FollowEvents(after_index=5, after_number=2)]


def test_program_receives_each_matching_event_without_a_shell(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    stub_event_stream(monkeypatch, EventBatch((SCALED, FAILED, DRAINED)))
    program = tmp_path / "with space.py"
    program.write_text(
        "import os, sys\n"
        f"with open({str(tmp_path / 'got')!r}, 'a') as got:\n"
        "    print(os.environ['SWARM_EVENT_TEXT'], sys.argv[1], sys.stdin.read(), sep='|', end='', file=got)\n"
    )
    command = f"{sys.executable} '{program}' 'a b'"
    show_events(Context("", filters=("type=task", "service=web")), EventsQuery(program=command), 1e9)
    text, argument, data = (tmp_path / "got").read_text().split("|")
    assert (text, argument) == (FAILED.text, "a b")
    assert json.loads(data) == build_event_document(FAILED)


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
def test_invalid_query_or_filter_is_rejected(wrong: EventsQuery, filters: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    stub_event_stream(monkeypatch)
    with pytest.raises(SystemExit) as end:
        show_events(Context("", filters=filters), wrong, 1e9)
    assert end.value.code == 2


def test_task_output_is_indented_and_cannot_control_the_terminal() -> None:
    lines = ("\x1b[31m\tat main\x1b[0m", "\x1b]0;title\x07\r2026 task forged\u202e")
    event = ClusterEvent("task", "fail", "t", "web.1", Instant(1.0), output=lines, output_note="cut\x1b[2J")
    assert format_task_output(event).splitlines() == [
        "    |         at main",
        "    | \\x1b]0;title\\x07 2026 task forged\\u202e",
        "    (cut\\x1b[2J)",
    ]
    assert build_event_document(event)["output"] == lines
