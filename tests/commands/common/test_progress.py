"""Tests for a waiting command's progress output without a terminal: state changes, reminders, and the final result."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest
from attrs import evolve

from swarm.commands.cluster.drain import wait_for_drain
from swarm.commands.common import progress
from swarm.commands.common.context import Context, ExitCode
from swarm.commands.common.progress import (
    REMINDER_INTERVAL_S,
    STALL_GRACE_S,
    ProgressDisplay,
    WaitOptions,
)
from swarm.commands.services.waiting import wait_for_service, wait_for_services
from swarm.executors.base import Stream
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service
from swarm.model.specs import NodeSpec, ProcessSpec, ServiceSpec, TaskSpec, UpdateConfig
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.wire.messages.control import DrainProgress, ExplainService, LogItem, ServiceProgress, WatchService
from swarm.wire.messages.node import TaskLogLine


class Clock:
    """A fake clock that the test advances."""

    now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


class Daemon:
    """A fake daemon that serves each subscription from the next of `streams`: items, optionally followed by an error."""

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


def make_pending_progress(*blocked: str, running: int = 1) -> ServiceProgress:
    return ServiceProgress(SERVICE.id, "replicated", 2, running, False, text=f"{running} of 2 running", blocked=blocked)


HOPELESS = evolve(make_pending_progress(), hopeless="web.1 failed, again and again", failed_task=TaskId("t"))


def wait_and_get_exit_code(*streams: list[Any], wait: WaitOptions | None = None, removal: bool = False) -> int:
    """Wait for the service as a command would, and return the exit code."""
    try:
        wait_for_service(cast("Context", Daemon(*streams)), SERVICE, wait or WaitOptions(), removal)
    except SystemExit as end:
        return int(cast("int", end.code))
    return ExitCode.DONE


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "sleep_blocking", lambda seconds: None)


# --- lines -----------------------------------------------------------------------------------------------------------
def test_countdown_change_alone_prints_no_new_line(capsys: pytest.CaptureFixture[str]) -> None:
    counted = [
        make_pending_progress(f"abc starts in {seconds} s, after its restart delay") for seconds in range(9, 0, -1)
    ]
    assert wait_and_get_exit_code([*counted, DONE]) == ExitCode.DONE
    assert capsys.readouterr().err.splitlines() == [
        "web: 1 of 2 running, abc starts in 9 s, after its restart delay",
        "web: 2 of 2 running and stable",
    ]


def test_last_error_is_attributed_to_the_previous_task(capsys: pytest.CaptureFixture[str]) -> None:
    failing = evolve(
        make_pending_progress("web.1 starts in 5 s, after its restart delay"), last_error="failed (exited with code 3)"
    )
    assert wait_and_get_exit_code([failing, DONE]) == ExitCode.DONE
    assert capsys.readouterr().err.splitlines()[0] == (
        "web: 1 of 2 running, web.1 starts in 5 s, after its restart delay, the last task failed (exited with code 3)"
    )


def test_terminal_redraws_status_in_place_however_many_rows_it_wraps(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "10")
    monkeypatch.setenv("TERM", "xterm")
    display = ProgressDisplay(quiet=False)
    for text in ("x" * 10, "y" * 11, "z" * 31, "done"):
        display.show(text)
    display.end()
    begin = "\r\x1b[J"
    shown = [f"{begin}{'x' * 10}", f"{begin}{'y' * 11}", f"\x1b[1A{begin}{'z' * 31}", f"\x1b[3A{begin}done\n"]
    assert capsys.readouterr().err == "".join(shown)


@pytest.mark.parametrize("gone", [False, True])
def test_failure_is_reported_with_the_failed_tasks_last_output(gone: bool, capsys: pytest.CaptureFixture[str]) -> None:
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
    assert wait_and_get_exit_code([failed], [lines]) == ExitCode.FAILED
    told = ["error: web failed: update paused; the last task failed (exited with code 3)"]
    assert capsys.readouterr().err.splitlines()[1:] == (told if gone else ["web.1@b | no disk", *told])


def test_paused_update_suggests_rollback(capsys: pytest.CaptureFixture[str]) -> None:
    end = evolve(
        DONE, converged=False, failed=True, text="update paused: task abc rejected (no)", last_error="rejected (no)"
    )
    assert wait_and_get_exit_code([end]) == ExitCode.FAILED
    assert capsys.readouterr().err.splitlines() == [
        "web: 2/2, update paused: task abc rejected (no)",
        "error: web failed: update paused: task abc rejected (no)",
    ]
    assert wait_and_get_exit_code([evolve(end, can_return=True)]) == ExitCode.FAILED
    assert capsys.readouterr().err.splitlines()[-1] == "hint: run `swarm svc rollback web` to undo the update"


def test_unchanged_status_is_repeated_as_a_periodic_reminder(capsys: pytest.CaptureFixture[str]) -> None:
    clock = Clock()
    display = ProgressDisplay(quiet=False, clock=clock)
    display.remind()
    display.show("b: 2 tasks still here")
    for _ in range(int(3 * REMINDER_INTERVAL_S)):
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


def test_wait_without_progress_names_its_goal_after_a_moment(capsys: pytest.CaptureFixture[str]) -> None:
    clock = Clock()
    display = ProgressDisplay(quiet=False, clock=clock)
    display.remind("waiting for the drill")
    assert not capsys.readouterr().err
    clock.now_s += progress.SILENCE_S_MAX
    display.remind("waiting for the drill")
    assert capsys.readouterr().err == "waiting for the drill\n"


def test_running_countdown_is_printed_only_as_a_reminder(capsys: pytest.CaptureFixture[str]) -> None:
    clock = Clock()
    display = ProgressDisplay(quiet=False, clock=clock)
    for left in range(15, 0, -1):
        display.show(f"web: starts in {left} s")
        clock.now_s += 1
    assert capsys.readouterr().err.splitlines() == ["web: starts in 15 s", "web: starts in 5 s (after 10 s)"]


def test_same_error_with_a_new_container_id_prints_no_new_line(capsys: pytest.CaptureFixture[str]) -> None:
    """Regression test: a port held by another program used to produce 20 lines."""
    display = ProgressDisplay(quiet=False, clock=Clock())
    for id in ("4f1d" * 16, "8a07" * 16, "e9iw6g7j4y5b"):
        display.show(f"web: endpoint {id}: port 8088 is taken")
    display.show("web: endpoint: port 8089 is taken")
    assert capsys.readouterr().err.count("\n") == 2


def test_crash_loop_does_not_print_a_line_per_restart(capsys: pytest.CaptureFixture[str]) -> None:
    clock = Clock()
    display = ProgressDisplay(quiet=False, clock=clock)
    for _ in range(20):
        for text in (
            "0 of 1 running",
            "all run",
            "0 of 1 running, the last task failed",
            "starts in 5 s",
            "starts in 1 s",
        ):
            display.show(f"web: {text}")
            clock.now_s += 1
    told = capsys.readouterr().err.splitlines()
    assert told[:4] == [
        "web: 0 of 1 running",
        "web: all run",
        "web: 0 of 1 running, the last task failed",
        "web: starts in 5 s",
    ]
    assert len(told) == 4 + 9
    assert all("(after " in line for line in told[4:])


def test_log_output_is_rate_limited_but_ends_with_the_final_state(
    capsys: pytest.CaptureFixture[str],
) -> None:
    clock = Clock()
    display = ProgressDisplay(quiet=False, clock=clock)
    for running in range(100):
        display.show(f"web: {running} of 100 running")
        clock.now_s += 1
    display.show("web: 100/100 converged")
    display.end()
    told = capsys.readouterr().err.splitlines()
    assert told[:5] == [f"web: {running} of 100 running" for running in range(5)]
    assert len(told) == 5 + 9 + 1
    assert told[-1] == "web: 100/100 converged"


def test_service_scaled_to_zero_is_reported_as_stopped(capsys: pytest.CaptureFixture[str]) -> None:
    stopping = ServiceProgress(SERVICE.id, "replicated", 0, 0, False, text="2 stopping", stopping=2)
    stopped = ServiceProgress(SERVICE.id, "replicated", 0, 0, True, text="stopped, none running")
    assert wait_and_get_exit_code([stopping, stopped]) == ExitCode.DONE
    assert capsys.readouterr().err.splitlines() == ["web: 2 stopping", "web: stopped, none running"]


def test_quiet_wait_prints_nothing(capsys: pytest.CaptureFixture[str]) -> None:
    assert wait_and_get_exit_code([make_pending_progress(), DONE], wait=WaitOptions(quiet=True)) == ExitCode.DONE
    assert capsys.readouterr().err == ""


# --- final result ------------------------------------------------------------------------------------------------------
def test_ctrl_c_is_not_an_error_and_says_how_to_keep_watching(capsys: pytest.CaptureFixture[str]) -> None:
    assert wait_and_get_exit_code([make_pending_progress(), KeyboardInterrupt()]) == ExitCode.NOT_CONVERGED
    assert capsys.readouterr().err.splitlines()[1:] == [
        "no longer waiting: the update of web continues; run `swarm svc ps web` to see the progress"
    ]
    assert (
        wait_and_get_exit_code([make_pending_progress(), KeyboardInterrupt()], removal=True) == ExitCode.NOT_CONVERGED
    )
    assert "the removal of web continues" in capsys.readouterr().err
    with pytest.raises(SystemExit) as end:
        wait_for_drain(
            cast("Context", Daemon([DrainProgress(NODE.id, 2, False), KeyboardInterrupt()])), NODE, WaitOptions()
        )
    assert end.value.code == ExitCode.NOT_CONVERGED
    assert capsys.readouterr().err.splitlines() == [
        "n1: 2 tasks still here",
        "no longer waiting: the drain of n1 continues; run `swarm node inspect n1` to see what still runs on the node",
    ]


def test_drain_waits_for_volumes_and_warns_of_data_that_stays(capsys: pytest.CaptureFixture[str]) -> None:
    moving = DrainProgress(NODE.id, 0, False, ("volume a is moving to n2",), migrating=1)
    done = DrainProgress(NODE.id, 0, True, left_behind=("volume b stays on n1: no service uses it",))
    wait_for_drain(cast("Context", Daemon([moving, done])), NODE, WaitOptions())
    assert capsys.readouterr().err.splitlines() == [
        "n1: 1 volume still here, volume a is moving to n2",
        "n1: drained",
        "warning: volume b stays on n1: no service uses it",
    ]


def test_wait_for_stalled_service_fails_with_the_reason(capsys: pytest.CaptureFixture[str]) -> None:
    line = TaskLogLine(TaskId("t"), NodeId("b"), Stream.STDERR, Instant(1.0), b"no disk")
    assert wait_and_get_exit_code([make_pending_progress(), HOPELESS], [LogItem(line, "web.1", "b")]) == ExitCode.FAILED
    assert capsys.readouterr().err.splitlines()[1:] == [
        "web.1@b | no disk",
        "error: web has not converged: web.1 failed, again and again",
        "hint: the cluster keeps trying; see `swarm svc why web`, or wait longer with --timeout 10m",
    ]


def test_unschedulable_task_error_includes_placement_advice(capsys: pytest.CaptureFixture[str]) -> None:
    """Regression test: `svc why` showed the advice, but the waiting command's error did not."""
    refused = evolve(HOPELESS, hopeless="web.2 cannot be placed: no suitable node", failed_task=TaskId(""))

    class Advised(Daemon):
        def ask_or_raise(self, request: ExplainService, timeout_s: float) -> Any:
            assert request.who == SERVICE.id
            return SimpleNamespace(
                slots=[SimpleNamespace(advice=""), SimpleNamespace(advice="run `swarm node activate a`")]
            )

    with pytest.raises(SystemExit):
        wait_for_service(cast("Context", Advised([refused])), SERVICE, WaitOptions())
    assert "hint: to place it: run `swarm node activate a`" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("wait", "removal", "patience_s"),
    [(WaitOptions(), False, STALL_GRACE_S), (WaitOptions(), True, 0), (WaitOptions(timeout_s=600), False, 0)],
)
def test_stall_detection_is_disabled_by_timeout_or_removal(wait: WaitOptions, removal: bool, patience_s: float) -> None:
    daemon = Daemon([evolve(DONE, removed=removal)])
    wait_for_service(cast("Context", daemon), SERVICE, wait, removal)
    assert [request.patience_s for request in daemon.asked] == [patience_s]


@pytest.mark.parametrize(
    ("monitor_s", "timeout_s", "hold_s"), [(None, None, 5), (10, None, 10), (0, None, 1), (60, 60, 30)]
)
def test_stability_hold_time_follows_the_update_monitor_period(
    monitor_s: float | None, timeout_s: float | None, hold_s: float
) -> None:
    """Regression test: a service that could not reach its database exited two seconds after `create` reported it converged."""
    update = None if monitor_s is None else UpdateConfig(monitor_s=monitor_s)
    daemon = Daemon([DONE])
    wait_for_service(
        cast("Context", daemon),
        evolve(SERVICE, spec=evolve(SERVICE.spec, update=update)),
        WaitOptions(timeout_s=timeout_s),
    )
    assert [request.hold_s for request in daemon.asked] == [hold_s]


@pytest.mark.parametrize(("comes_up", "code"), [(True, None), (False, ExitCode.FAILED)])
def test_stalled_service_is_rechecked_after_the_others_converge(
    comes_up: bool, code: int | None, capsys: pytest.CaptureFixture[str]
) -> None:
    """An application may keep failing until its database, which is in the same stack, is up."""
    daemon = (
        Daemon([HOPELESS], [make_pending_progress(), DONE], [DONE], [DONE])
        if comes_up
        else Daemon([HOPELESS], [DONE], [HOPELESS], [], [DONE])
    )
    end = None
    try:
        wait_for_services(cast("Context", daemon), [SERVICE, evolve(SERVICE, id=ServiceId("db"))], WaitOptions())
    except SystemExit as failure:
        end = failure.code
    assert end == code
    asked = [request for request in daemon.asked if isinstance(request, WatchService)]
    assert [request.id for request in asked] == ["s", "db", "s", "db"]
    assert asked[0].patience_s < 5 < asked[2].patience_s
    assert capsys.readouterr().err.count("error: ") == (0 if comes_up else 1)


def test_service_that_exits_while_waiting_for_others_fails_the_wait(
    capsys: pytest.CaptureFixture[str],
) -> None:
    given_up = evolve(
        make_pending_progress(running=0), failed=True, text="1 of 2 tasks ended and will not be restarted"
    )
    daemon = Daemon([DONE], [make_pending_progress(), DONE], [given_up], [given_up])
    with pytest.raises(SystemExit) as end:
        wait_for_services(cast("Context", daemon), [SERVICE, evolve(SERVICE, id=ServiceId("db"))], WaitOptions())
    assert end.value.code == ExitCode.FAILED
    assert "error: web failed: 1 of 2 tasks ended and will not be restarted" in capsys.readouterr().err


def test_services_that_converge_at_the_deadline_succeed(monkeypatch: pytest.MonkeyPatch) -> None:
    """No time is left to check whether the first service is still converged."""
    clock = Clock()

    class Late(Daemon):
        """A fake daemon whose last service converges just as the timeout expires."""

        def stream(self, request: Any, timeout_s: float | None, idle: Any = None) -> Iterator[Any]:
            if timeout_s == 0:
                raise AskTimeout("late")
            clock.now_s += 5
            yield DONE

    monkeypatch.setattr(progress, "monotonic_seconds", clock)
    wait_for_services(cast("Context", Late()), [SERVICE] * 2, WaitOptions(timeout_s=10))


def test_slow_daemon_reply_is_retried_without_ending_the_wait() -> None:
    late = AskTimeout("the store did not answer within 20 s")
    assert wait_and_get_exit_code([late], [make_pending_progress(), late], [DONE]) == ExitCode.DONE
    assert (
        wait_and_get_exit_code([make_pending_progress(), late], wait=WaitOptions(timeout_s=0.0))
        == ExitCode.NOT_CONVERGED
    )


def test_wait_gives_up_on_a_stream_that_keeps_breaking() -> None:
    gone = SwarmError(ErrorCode.UNAVAILABLE, "the leader changed")
    assert (
        wait_and_get_exit_code(*[[make_pending_progress(), gone]] * progress.RESUBSCRIBE_ATTEMPTS_MAX)
        == ExitCode.UNREACHABLE
    )


def test_services_awaited_in_sequence_share_one_timeout(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    clock, left = Clock(), []

    class Slow(Daemon):
        """A fake daemon whose streams each take seven seconds, unless the timeout is shorter."""

        def stream(self, request: Any, timeout_s: float | None, idle: Any = None) -> Iterator[Any]:
            left.append(timeout_s)
            assert timeout_s is not None
            clock.now_s += min(timeout_s, 7)
            if timeout_s < 7:
                raise AskTimeout("late")
            yield DONE

    monkeypatch.setattr(progress, "monotonic_seconds", clock)
    with pytest.raises(SystemExit) as end:
        wait_for_services(cast("Context", Slow()), [SERVICE] * 3, WaitOptions(timeout_s=10))
    assert (end.value.code, left) == (ExitCode.NOT_CONVERGED, [10, 3])
    assert "not converged after 10 s" in capsys.readouterr().err


def test_nodes_not_serving_a_published_port_are_reported_at_the_end(capsys: pytest.CaptureFixture[str]) -> None:
    note = "w2 does not answer at port 80/tcp: Address already in use"
    assert wait_and_get_exit_code([evolve(DONE, notes=(note,))]) == 0
    assert f"warning: {note}" in capsys.readouterr().err
