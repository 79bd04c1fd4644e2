"""Tests the worker's task state machine and how operation outcomes update a task's status."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant
from swarm.model.objects import PortStatus, TaskStatus
from swarm.model.states import TaskState
from swarm.plan.nodes.task_step import (
    NO_STEP,
    TaskOperation,
    TaskStep,
    advance_status,
    choose_next_step,
    mark_exited,
    mark_failed,
    mark_retrying,
    mark_started,
    mark_stopped,
)

S = TaskState
OBSERVED = [state for state in TaskState if state is not S.REMOVE]
DESIRED = [S.READY, S.RUNNING, S.COMPLETE, S.SHUTDOWN, S.REMOVE]
NOW = Instant(100.0)
STOP = TaskStep(TaskOperation.SHUTDOWN, S.SHUTDOWN)
ACCEPT = TaskStep(TaskOperation.MOVE, S.ACCEPTED)
TO_PREPARING = TaskStep(TaskOperation.MOVE, S.PREPARING)
PREPARE = TaskStep(TaskOperation.PREPARE, S.READY)
TO_STARTING = TaskStep(TaskOperation.MOVE, S.STARTING)
START = TaskStep(TaskOperation.START, S.RUNNING)
WAIT = TaskStep(TaskOperation.WAIT, S.COMPLETE)

TABLE = {
    #             READY         RUNNING       COMPLETE      SHUTDOWN REMOVE
    S.NEW: (ACCEPT, ACCEPT, ACCEPT, STOP, STOP),
    S.PENDING: (ACCEPT, ACCEPT, ACCEPT, STOP, STOP),
    S.ASSIGNED: (ACCEPT, ACCEPT, ACCEPT, STOP, STOP),
    S.ACCEPTED: (TO_PREPARING, TO_PREPARING, TO_PREPARING, STOP, STOP),
    S.PREPARING: (PREPARE, PREPARE, PREPARE, STOP, STOP),
    S.READY: (NO_STEP, TO_STARTING, TO_STARTING, STOP, STOP),
    S.STARTING: (NO_STEP, START, START, STOP, STOP),
    S.RUNNING: (NO_STEP, WAIT, WAIT, STOP, STOP),
    S.COMPLETE: (NO_STEP,) * 5,
    S.SHUTDOWN: (NO_STEP,) * 5,
    S.FAILED: (NO_STEP,) * 5,
    S.REJECTED: (NO_STEP,) * 5,
    S.ORPHANED: (NO_STEP,) * 5,
}


@pytest.mark.parametrize("state", OBSERVED, ids=lambda state: state.name)
def test_next_step_matches_the_transition_table(state: TaskState) -> None:
    assert tuple(choose_next_step(state, desired) for desired in DESIRED) == TABLE[state]


@given(st.sampled_from(OBSERVED), st.sampled_from(DESIRED))
def test_steps_advance_the_state_and_terminate(state: TaskState, desired: TaskState) -> None:
    for _ in range(10):
        step = choose_next_step(state, desired)
        if step.to is None:
            break
        assert step.to > state
        state = step.to
    else:
        pytest.fail("it never ends")
    if desired is S.READY:
        assert state >= S.READY


@given(st.sampled_from(OBSERVED))
def test_a_failure_before_starting_is_a_rejection(state: TaskState) -> None:
    status = TaskStatus(state, message="m")
    after = mark_failed(status, "no such image", NOW)
    if state.is_terminal:
        assert after is status
    else:
        assert after.state is (S.REJECTED if state < S.STARTING else S.FAILED)
        assert after.error == "no such image" and after.at == NOW


def test_status_never_moves_backward() -> None:
    with pytest.raises(AssertionError, match="must not go back"):
        advance_status(TaskStatus(S.RUNNING), S.READY, NOW)


def test_success_clears_the_error_and_an_unchanged_status_keeps_its_time() -> None:
    status = mark_retrying(TaskStatus(S.PREPARING), "engine does not answer", NOW)
    assert (status.state, status.error, status.at) == (S.PREPARING, "engine does not answer", NOW)
    assert mark_retrying(status, "engine does not answer", Instant(200.0)) is status
    ready = advance_status(status, S.READY, Instant(300.0))
    assert (ready.error, ready.at) == ("", 300.0)


def test_status_records_the_running_workload_and_how_it_exited() -> None:
    ports = (PortStatus(80, 8080),)
    running = mark_started(TaskStatus(S.STARTING), NOW, pid=7, handle="h", ports=ports, note="no memory limit here")
    assert running == TaskStatus(S.RUNNING, NOW, "started: no memory limit here", pid=7, handle="h", ports=ports)
    done = mark_exited(running, 0, "", Instant(200.0))
    assert (done.state, done.exit_code, done.handle, done.pid) == (S.COMPLETE, 0, "h", 0)
    bad = mark_exited(running, 137, "killed by the kernel", Instant(200.0))
    assert (bad.state, bad.exit_code, bad.error) == (S.FAILED, 137, "exited with code 137: killed by the kernel")
    lost = mark_exited(running, None, "", Instant(200.0))
    assert (lost.state, lost.exit_code) == (S.FAILED, None) and "unknown exit code" in lost.error
    judged = mark_failed(running, "its health check failed", Instant(200.0), 143)
    assert (judged.state, judged.exit_code, judged.pid) == (S.FAILED, 143, 0)
    stop = mark_stopped(running, 143, Instant(200.0))
    assert (stop.state, stop.exit_code, stop.error) == (S.SHUTDOWN, 143, "")
    assert evolve(stop, at=NOW).handle == "h"
