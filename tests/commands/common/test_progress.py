"""What a command says while it waits, where no terminal is: changes, reminders, and how it ends."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest
from attrs import evolve

from swarm.commands.common import progress
from swarm.commands.common.context import Context, ExitCode
from swarm.commands.common.progress import (
    PATIENCE_S,
    REMIND_S,
    Display,
    Wait,
    wait_for_drain,
    wait_for_service,
    wait_for_services,
)
from swarm.executors.base import Stream
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service
from swarm.model.specs import NodeSpec, ProcessSpec, ServiceSpec, TaskSpec, UpdateConfig
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.wire.messages.control import DrainProgress, ExplainService, LogItem, ServiceProgress, WatchService
from swarm.wire.messages.node import TaskLogLine


class Clock:
    """Seconds that the test moves on."""

    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


class Daemon:
    """Answers each subscription with the next of `streams`: items, then an error if it ends with one."""

    def __init__(self, *streams: list[Any]) -> None:
        self._streams = iter(streams)
        self.asked: list[Any] = []

    def stream(self, request: Any, timeout_s: float | None, idle: Callable[[], None] | None = None) -> Iterator[Any]:
        self.asked.append(request)
        for item in next(self._streams):
            if isinstance(item, BaseException):
                raise item
            yield item


SERVICE = Service(ServiceId("s"), ServiceSpec("web", TaskSpec(ProcessSpec(("sleep", "600")))))
NODE = Node(NodeId("n1"), NodeSpec())
DONE = ServiceProgress(SERVICE.id, "replicated", 2, 2, converged=True, text="2 of 2 running")


def waits(*blocked: str, running: int = 1) -> ServiceProgress:
    return ServiceProgress(SERVICE.id, "replicated", 2, running, False, text=f"{running} of 2 running", blocked=blocked)


HOPELESS = evolve(waits(), hopeless="web.1 failed, again and again", failed_task=TaskId("t"))


def service_exit(*streams: list[Any], wait: Wait | None = None, removal: bool = False) -> int:
    """The exit code of a command that waits for the service."""
    try:
        wait_for_service(cast("Context", Daemon(*streams)), SERVICE, wait or Wait(), removal)
    except SystemExit as end:
        return int(cast("int", end.code))
    return ExitCode.DONE


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "pause", lambda seconds: None)


# --- lines -----------------------------------------------------------------------------------------------------------
def test_a_countdown_alone_is_no_news(capsys: pytest.CaptureFixture[str]) -> None:
    counted = [waits(f"abc starts in {seconds} s, after its restart delay") for seconds in range(9, 0, -1)]
    assert service_exit([*counted, DONE]) == ExitCode.DONE
    assert capsys.readouterr().err.splitlines() == [
        "web: 1 of 2 running, abc starts in 9 s, after its restart delay",
        "web: 2 of 2 running and stable",
    ]


def test_the_last_failure_is_not_said_of_what_starts_now(capsys: pytest.CaptureFixture[str]) -> None:
    failing = evolve(waits("web.1 starts in 5 s, after its restart delay"), last_error="failed (exited with code 3)")
    assert service_exit([failing, DONE]) == ExitCode.DONE
    assert capsys.readouterr().err.splitlines()[0] == (
        "web: 1 of 2 running, web.1 starts in 5 s, after its restart delay, the last one failed (exited with code 3)"
    )


def test_a_terminal_shows_one_text_however_many_rows_it_takes(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "10")
    monkeypatch.setenv("TERM", "xterm")
    display = Display(quiet=False)
    for text in ("x" * 10, "y" * 11, "z" * 31, "done"):
        display.show(text)
    display.end()
    begin = "\r\x1b[J"
    shown = [f"{begin}{'x' * 10}", f"{begin}{'y' * 11}", f"\x1b[1A{begin}{'z' * 31}", f"\x1b[3A{begin}done\n"]
    assert capsys.readouterr().err == "".join(shown)


@pytest.mark.parametrize("gone", [False, True])
def test_a_verdict_comes_with_the_last_lines_of_the_task_that_failed(
    gone: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    failed = ServiceProgress(
        SERVICE.id,
        "replicated",
        2,
        1,
        False,
        failed=True,
        text="update paused",
        last_error="failed (exited with code 3)",
        failed_task=TaskId("t"),
    )
    line = TaskLogLine(TaskId("t"), NodeId("b"), Stream.STDERR, Instant(1.0), b"no disk")
    lines = SwarmError(ErrorCode.UNAVAILABLE, "its node is lost") if gone else LogItem(line, "web.1", "b")
    assert service_exit([failed], [lines]) == ExitCode.FAILED
    told = ["error: web failed: update paused; the last task failed (exited with code 3)"]
    assert capsys.readouterr().err.splitlines()[1:] == (told if gone else ["web.1@b | no disk", *told])


def test_a_paused_update_comes_with_the_way_back(capsys: pytest.CaptureFixture[str]) -> None:
    end = evolve(
        DONE, converged=False, failed=True, text="update paused: task abc rejected (no)", last_error="rejected (no)"
    )
    assert service_exit([end]) == ExitCode.FAILED
    assert capsys.readouterr().err.splitlines() == [
        "web: 2/2, update paused: task abc rejected (no)",
        "error: web failed: update paused: task abc rejected (no)",
    ]
    assert service_exit([evolve(end, can_return=True)]) == ExitCode.FAILED
    assert capsys.readouterr().err.splitlines()[-1] == "hint: swarm svc rollback web undoes the update"


def test_what_is_waited_for_is_said_again_after_a_while(capsys: pytest.CaptureFixture[str]) -> None:
    clock = Clock()
    display = Display(quiet=False, clock=clock)
    display.remind()
    display.show("b: 2 tasks still here")
    for _ in range(int(3 * REMIND_S)):
        clock.now_s += 1
        display.remind()
    display.show("b: drained")
    assert capsys.readouterr().err.splitlines() == [
        "b: 2 tasks still here",
        "b: 2 tasks still here (after 10 s)",
        "b: 2 tasks still here (after 20 s)",
        "b: 2 tasks still here (after 30 s)",
        "b: drained",
    ]


def test_a_countdown_that_moves_is_a_reminder_at_most(capsys: pytest.CaptureFixture[str]) -> None:
    clock = Clock()
    display = Display(quiet=False, clock=clock)
    for left in range(15, 0, -1):
        display.show(f"web: starts in {left} s")
        clock.now_s += 1
    assert capsys.readouterr().err.splitlines() == ["web: starts in 15 s", "web: starts in 5 s (after 10 s)"]


def test_the_same_error_of_the_next_container_is_no_other_line(capsys: pytest.CaptureFixture[str]) -> None:
    """A port that another program holds was told in 20 lines."""
    display = Display(quiet=False, clock=Clock())
    for id in ("4f1d" * 16, "8a07" * 16, "e9iw6g7j4y5b"):
        display.show(f"web: endpoint {id}: port 8088 is taken")
    display.show("web: endpoint: port 8089 is taken")
    assert capsys.readouterr().err.count("\n") == 2


def test_a_service_that_fails_over_and_over_is_no_line_a_restart(capsys: pytest.CaptureFixture[str]) -> None:
    clock = Clock()
    display = Display(quiet=False, clock=clock)
    for _ in range(20):
        for text in (
            "0 of 1 running",
            "all run",
            "0 of 1 running, the last one failed",
            "starts in 5 s",
            "starts in 1 s",
        ):
            display.show(f"web: {text}")
            clock.now_s += 1
    told = capsys.readouterr().err.splitlines()
    assert told[:4] == [
        "web: 0 of 1 running",
        "web: all run",
        "web: 0 of 1 running, the last one failed",
        "web: starts in 5 s",
    ]
    assert len(told) == 4 + 9
    assert all("(after " in line for line in told[4:])


def test_a_log_gets_few_lines_and_the_last_one_however_often_the_state_changes(
    capsys: pytest.CaptureFixture[str],
) -> None:
    clock = Clock()
    display = Display(quiet=False, clock=clock)
    for running in range(100):
        display.show(f"web: {running} of 100 running")
        clock.now_s += 1
    display.show("web: 100/100 converged")
    display.end()
    told = capsys.readouterr().err.splitlines()
    assert told[:5] == [f"web: {running} of 100 running" for running in range(5)]
    assert len(told) == 5 + 9 + 1
    assert told[-1] == "web: 100/100 converged"


def test_a_service_that_is_scaled_to_nothing_ends_with_what_is_true(capsys: pytest.CaptureFixture[str]) -> None:
    stopping = ServiceProgress(SERVICE.id, "replicated", 0, 0, False, text="2 stopping", stopping=2)
    stopped = ServiceProgress(SERVICE.id, "replicated", 0, 0, True, text="stopped, none running")
    assert service_exit([stopping, stopped]) == ExitCode.DONE
    assert capsys.readouterr().err.splitlines() == ["web: 2 stopping", "web: stopped, none running"]


def test_a_quiet_wait_says_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    assert service_exit([waits(), DONE], wait=Wait(quiet=True)) == ExitCode.DONE
    assert capsys.readouterr().err == ""


# --- how it ends -------------------------------------------------------------------------------------------------------
def test_ctrl_c_is_no_error_and_says_how_to_go_on_watching(capsys: pytest.CaptureFixture[str]) -> None:
    assert service_exit([waits(), KeyboardInterrupt()]) == ExitCode.NOT_CONVERGED
    assert capsys.readouterr().err.splitlines()[1:] == [
        "no longer waiting: the change of web continues; swarm svc ps web shows its progress"
    ]
    assert service_exit([waits(), KeyboardInterrupt()], removal=True) == ExitCode.NOT_CONVERGED
    assert "the removal of web continues" in capsys.readouterr().err
    with pytest.raises(SystemExit) as end:
        wait_for_drain(cast("Context", Daemon([DrainProgress(NODE.id, 2, False), KeyboardInterrupt()])), NODE, Wait())
    assert end.value.code == ExitCode.NOT_CONVERGED
    assert capsys.readouterr().err.splitlines() == [
        "n1: 2 tasks still here",
        "no longer waiting: the drain of n1 continues; swarm node inspect n1 shows what still runs there",
    ]


def test_drain_waits_for_volumes_and_warns_of_data_that_stays(capsys: pytest.CaptureFixture[str]) -> None:
    moving = DrainProgress(NODE.id, 0, False, ("volume a is moving to n2",), migrating=1)
    done = DrainProgress(NODE.id, 0, True, left_behind=("volume b stays on n1: no service uses it",))
    wait_for_drain(cast("Context", Daemon([moving, done])), NODE, Wait())
    assert capsys.readouterr().err.splitlines() == [
        "n1: 1 volume still here, volume a is moving to n2",
        "n1: drained",
        "warning: volume b stays on n1: no service uses it",
    ]


def test_who_waits_for_a_hopeless_service_gets_a_verdict(capsys: pytest.CaptureFixture[str]) -> None:
    line = TaskLogLine(TaskId("t"), NodeId("b"), Stream.STDERR, Instant(1.0), b"no disk")
    assert service_exit([waits(), HOPELESS], [LogItem(line, "web.1", "b")]) == ExitCode.FAILED
    assert capsys.readouterr().err.splitlines()[1:] == [
        "web.1@b | no disk",
        "error: web has not converged: web.1 failed, again and again",
        "hint: the cluster keeps trying; see swarm svc why web, or wait longer with --timeout 10m",
    ]


def test_what_no_node_takes_comes_with_the_change_that_would_place_it(capsys: pytest.CaptureFixture[str]) -> None:
    """`svc why` knew it, and the error of the command that waited did not say it."""
    refused = evolve(HOPELESS, hopeless="web.2 cannot be placed: no suitable node", failed_task=TaskId(""))

    class Advised(Daemon):
        def ask_quietly(self, request: ExplainService, timeout_s: float) -> Any:
            assert request.who == SERVICE.id
            return SimpleNamespace(
                slots=[SimpleNamespace(advice=""), SimpleNamespace(advice="run `swarm node activate a`")]
            )

    with pytest.raises(SystemExit):
        wait_for_service(cast("Context", Advised([refused])), SERVICE, Wait())
    assert "hint: to place it: run `swarm node activate a`" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("wait", "removal", "patience_s"), [(Wait(), False, PATIENCE_S), (Wait(), True, 0), (Wait(timeout_s=600), False, 0)]
)
def test_a_time_out_says_how_long_and_a_removal_is_never_hopeless(wait: Wait, removal: bool, patience_s: float) -> None:
    daemon = Daemon([evolve(DONE, removed=removal)])
    wait_for_service(cast("Context", daemon), SERVICE, wait, removal)
    assert [request.patience_s for request in daemon.asked] == [patience_s]


@pytest.mark.parametrize(
    ("monitor_s", "timeout_s", "hold_s"), [(None, None, 5), (10, None, 10), (0, None, 1), (60, 60, 30)]
)
def test_a_service_is_watched_for_as_long_as_an_update_of_it(
    monitor_s: float | None, timeout_s: float | None, hold_s: float
) -> None:
    """One whose program missed its database ended two seconds after `create` had called it converged."""
    update = None if monitor_s is None else UpdateConfig(monitor_s=monitor_s)
    daemon = Daemon([DONE])
    wait_for_service(
        cast("Context", daemon), evolve(SERVICE, spec=evolve(SERVICE.spec, update=update)), Wait(timeout_s=timeout_s)
    )
    assert [request.hold_s for request in daemon.asked] == [hold_s]


@pytest.mark.parametrize(("comes_up", "code"), [(True, None), (False, ExitCode.FAILED)])
def test_a_hopeless_service_gets_another_look_after_those_that_it_may_need(
    comes_up: bool, code: int | None, capsys: pytest.CaptureFixture[str]
) -> None:
    """An application that fails until its database, of the same stack, is up."""
    daemon = (
        Daemon([HOPELESS], [waits(), DONE], [DONE], [DONE])
        if comes_up
        else Daemon([HOPELESS], [DONE], [HOPELESS], [], [DONE])
    )
    end = None
    try:
        wait_for_services(cast("Context", daemon), [SERVICE, evolve(SERVICE, id=ServiceId("db"))], Wait())
    except SystemExit as failure:
        end = failure.code
    assert end == code
    asked = [request for request in daemon.asked if isinstance(request, WatchService)]
    assert [request.id for request in asked] == ["s", "db", "s", "db"]
    assert asked[0].patience_s < 5 < asked[2].patience_s
    assert capsys.readouterr().err.count("error: ") == (0 if comes_up else 1)


def test_a_service_that_ended_while_others_were_waited_for_has_not_converged(
    capsys: pytest.CaptureFixture[str],
) -> None:
    given_up = evolve(waits(running=0), failed=True, text="1 of 2 tasks ended and are not restarted")
    daemon = Daemon([DONE], [waits(), DONE], [given_up], [given_up])
    with pytest.raises(SystemExit) as end:
        wait_for_services(cast("Context", daemon), [SERVICE, evolve(SERVICE, id=ServiceId("db"))], Wait())
    assert end.value.code == ExitCode.FAILED
    assert "error: web failed: 1 of 2 tasks ended and are not restarted" in capsys.readouterr().err


def test_services_that_converged_just_in_time_have_converged(monkeypatch: pytest.MonkeyPatch) -> None:
    """There is no time left to look whether the first one still does."""
    clock = Clock()

    class Late(Daemon):
        """Has the last one converge when the time-out is over."""

        def stream(self, request: Any, timeout_s: float | None, idle: Any = None) -> Iterator[Any]:
            if timeout_s == 0:
                raise AskTimeout("late")
            clock.now_s += 5
            yield DONE

    monkeypatch.setattr(progress, "monotonic_seconds", clock)
    wait_for_services(cast("Context", Late()), [SERVICE] * 2, Wait(timeout_s=10))


def test_a_daemon_that_answers_late_is_asked_again_and_is_not_the_end_of_the_wait() -> None:
    late = AskTimeout("the store did not answer within 20 s")
    assert service_exit([late], [waits(), late], [DONE]) == ExitCode.DONE
    assert service_exit([waits(), late], wait=Wait(timeout_s=0.0)) == ExitCode.NOT_CONVERGED


def test_a_stream_that_always_breaks_is_given_up() -> None:
    gone = SwarmError(ErrorCode.UNAVAILABLE, "the leader changed")
    assert service_exit(*[[waits(), gone]] * progress.RESUBSCRIBE_MAX) == ExitCode.UNREACHABLE


def test_services_that_are_waited_for_in_turn_share_the_time_out(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    clock, left = Clock(), []

    class Slow(Daemon):
        """Each of its streams takes seven seconds, if it may."""

        def stream(self, request: Any, timeout_s: float | None, idle: Any = None) -> Iterator[Any]:
            left.append(timeout_s)
            assert timeout_s is not None
            clock.now_s += min(timeout_s, 7)
            if timeout_s < 7:
                raise AskTimeout("late")
            yield DONE

    monkeypatch.setattr(progress, "monotonic_seconds", clock)
    with pytest.raises(SystemExit) as end:
        wait_for_services(cast("Context", Slow()), [SERVICE] * 3, Wait(timeout_s=10))
    assert (end.value.code, left) == (ExitCode.NOT_CONVERGED, [10, 3])
    assert "not converged after 10 s" in capsys.readouterr().err


def test_nodes_that_do_not_answer_at_a_port_are_named_in_the_end(capsys: pytest.CaptureFixture[str]) -> None:
    note = "w2 does not answer at port 80/tcp: Address already in use"
    assert service_exit([evolve(DONE, notes=(note,))]) == 0
    assert f"warning: {note}" in capsys.readouterr().err
