"""Tests `swarm route logs --follow` against scripted replies."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.commands.common.context import Context, ExitCode
from swarm.commands.ingress import access_log
from swarm.model.ids import NodeId
from swarm.plan.ingress.access_log import LINES_MAX, AccessLogLine
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.traffic import AccessLogPage, GetAccessLog

HOST, NODE = "shop.example.com", NodeId("n1")
NO_LEADER = SwarmError(ErrorCode.UNAVAILABLE, "there is no leader")


def make_page(text: str, offset: int, **fields: Any) -> AccessLogPage:
    return AccessLogPage((AccessLogLine("w1", text),), {NODE: offset}, has_all_requests=True, **fields)


def follow_log(patch: pytest.MonkeyPatch, *replies: AccessLogPage | BaseException) -> tuple[list[GetAccessLog], object]:
    """Follow the log until the command exits. Return its requests and its exit code."""
    requests: list[GetAccessLog] = []

    def reply(_context: Context, request: GetAccessLog, _timeout_s: float) -> AccessLogPage:
        result = replies[len(requests)]
        requests.append(request)
        if isinstance(result, BaseException):
            raise result
        return result

    patch.setattr(Context, "ask_or_raise", reply)
    patch.setattr(access_log, "POLL_INTERVAL_S", 0)
    with pytest.raises(SystemExit) as ended:
        access_log.show_access_log(Context("unused.sock"), HOST, 5, follow=True)
    return requests, ended.value.code


def test_follow_continues_at_its_offsets_after_an_election(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    second = make_page("second", 20, silent_nodes=("w2",), is_incomplete=True)
    third = make_page("third", 30, silent_nodes=("w2",))
    requests, code = follow_log(monkeypatch, make_page("first", 10), NO_LEADER, second, third, KeyboardInterrupt())
    polls = [GetAccessLog(LINES_MAX, HOST, {NODE: offset}) for offset in (10, 10, 20, 30)]
    assert (requests, code) == ([GetAccessLog(5, HOST), *polls], ExitCode.INTERRUPTED)
    printed = capfd.readouterr()
    assert printed.out == "w1 | first\nw1 | second\nw1 | third\n"
    assert printed.err.count("node w2 does not respond") == printed.err.count(access_log.SKIPPED_NOTE) == 1
    assert printed.err.count(access_log.HEADING) == 1


def test_follow_gives_up_without_a_leader(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    _, code = follow_log(monkeypatch, make_page("first", 10), *[NO_LEADER] * (access_log.FAILED_POLLS_MAX + 1))
    assert code != 0 and NO_LEADER.text in capfd.readouterr().err


def test_follow_ends_at_once_when_it_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    requests, code = follow_log(monkeypatch, make_page("first", 10), SwarmError(ErrorCode.INVALID, "refused"))
    assert code != 0 and len(requests) == 2


def test_clients_cannot_send_control_characters_to_the_terminal(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    follow_log(monkeypatch, make_page("GET /\x1b[2J\r\x9b1m\nw2 | forged", 10), KeyboardInterrupt())
    printed = capfd.readouterr().out
    assert printed.startswith("w1 | GET /") and printed.removesuffix("\n").isprintable()
