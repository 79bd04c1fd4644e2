"""Tests that a container's exit code counts as its program's result only if nothing stopped it from outside."""

import json

from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import OUT_OF_MEMORY, Exit
from swarm.executors.docker.exit_causes import (
    ContainerEvent,
    explain_exit,
    explain_removal,
    parse_events,
    select_last_run,
)

FOUND = {"Config": {"StopSignal": "SIGQUIT"}, "State": {"StartedAt": "1970-01-01T00:01:40.123456789Z"}}


def kill(number, at_s=200.0):
    return ContainerEvent("kill", at_s, number)


def die(code):
    return ContainerEvent("die", 300.0, code)


def explain(code, *events, has_lease=False):
    return explain_exit(Exit(code), FOUND, select_last_run(events, FOUND), has_lease=has_lease)


@given(st.integers(0, 255), st.sampled_from([2, 3, 15, None]), st.booleans())
def test_any_exit_after_a_stop_signal_is_an_interruption(code, number, was_seen):
    assert explain(code, kill(number), *[die(code)] * was_seen).is_interrupted


@given(st.integers(0, 255), st.lists(st.sampled_from([kill(1), kill(10), kill(15, at_s=99.0)])))
def test_reloads_and_stops_of_earlier_runs_leave_the_result_alone(code, events):
    exit = explain(code, *events, die(code))
    assert exit.code == code and not exit.is_interrupted


def test_only_255_is_doubted_without_events():
    assert [code for code in range(256) if explain(code).is_interrupted] == [255]
    assert explain(255).code is None


def test_docker_kill_is_a_crash_unless_it_ends_a_grace_period():
    exit = explain(137, kill(9), die(137))
    assert not exit.is_interrupted and "docker kill" in exit.detail
    assert explain(137, kill(3), kill(9), die(137)).is_interrupted


def test_a_kill_that_bypassed_the_engine_is_a_failure_with_its_cause():
    exit = explain(137, die(137), has_lease=True)
    assert not exit.is_interrupted and "lease" in exit.detail and "lease" not in explain(137, die(137)).detail
    starved = Exit(137, OUT_OF_MEMORY, is_out_of_memory=True)
    assert explain_exit(starved, FOUND, [kill(15)], has_lease=False) is starved


def test_a_removed_container_counts_as_finished_only_if_it_is_known_to_have():
    assert explain_removal([die(0)]).code == 0
    assert explain_removal([kill(15), die(0)]).is_interrupted
    assert explain_removal([]).code is explain_removal([die(1)]).code is None


def test_torn_lines_are_skipped():
    line = json.dumps({"Action": "kill", "timeNano": 2 * 10**11, "Actor": {"Attributes": {"signal": "15"}}}).encode()
    assert parse_events(b"\n".join([line[:30], b"\0\0", b"[]", b"3", line])) == [kill(15)]
