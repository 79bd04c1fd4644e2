"""Tests the decision to restart a task in place, with the leader's replacement of tasks as its twin."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import NEVER, Instant, NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.one_off import OneOff
from swarm.model.specs import ContainerSpec, GlobalJob, Mount, ReplicatedJob, RestartPolicy, ServiceSpec, TaskSpec
from swarm.model.states import MountType, RestartCondition, TaskOrigin, TaskState
from swarm.model.volumes.markers import DirectoryRole, VolumeDirectory, VolumeMarker
from swarm.plan.services.in_place_restart import find_volume_obstacle, plan_in_place_restart
from swarm.plan.services.restart import compute_restart_count, compute_restart_delay_s, evaluate_restart

REVISION = RevisionNumber(1)
TASK = Task(TaskId("a"), ServiceId("web"), REVISION, status=TaskStatus(TaskState.FAILED, Instant(100)))
SPEC = ServiceSpec("web", TaskSpec(ContainerSpec("busybox")))
POLICIES = st.builds(
    RestartPolicy,
    st.sampled_from(RestartCondition),
    st.sampled_from([0.0, 5.0, 5.0, 7.0]),
    st.sampled_from([0, 0, 1, 3]),
    st.sampled_from([0.0, 20.0, 100.0]),
)
Run = tuple[int, TaskState]
"""The seconds for which a task runs, and the state in which it ends."""
RUNS = st.lists(
    st.tuples(st.sampled_from([1, 2, 29, 31, 90]), st.sampled_from([*[TaskState.FAILED] * 4, TaskState.COMPLETE])),
    max_size=14,
)


def list_delays(policy: RestartPolicy, runs: list[Run], in_place: list[bool]) -> list[float]:
    """Return the delay after each run until the policy gives up. `in_place` says which restarts the node performs."""
    spec, now = evolve(SPEC, task=evolve(SPEC.task, restart=policy)), 1000.0
    task, earlier, delays = evolve(TASK, created_at=Instant(now)), list[Task](), list[float]()
    for (seconds, state), is_in_place in zip(runs, in_place, strict=False):
        status = evolve(
            task.status, state=state, at=Instant(now + seconds), running_at=task.status.running_at or Instant(now)
        )
        task, now = evolve(task, status=status), now + seconds
        if is_in_place:
            if (restarts := plan_in_place_restart(task, spec, earlier)) is None:
                break
            delay_s = restarts.delay_s
            task = evolve(
                task, status=evolve(status, in_place_restarts=evolve(restarts, running_at=Instant(now + delay_s)))
            )
        else:
            if not evaluate_restart(task, policy, [*earlier, task], REVISION).restart:
                break
            delay_s, count = compute_restart_delay_s(task, policy), compute_restart_count(task, REVISION, policy)
            earlier.append(task)
            task = evolve(TASK, origin=TaskOrigin.RESTART, restarts=count, created_at=Instant(now))
            task = evolve(task, start_after=Instant(now + delay_s) if delay_s else NEVER)
        delays.append(delay_s)
        now += delay_s
    return delays


@given(POLICIES, RUNS, st.lists(st.booleans(), min_size=14, max_size=14))
def test_policy_has_the_same_effect_whoever_restarts(
    policy: RestartPolicy, runs: list[Run], in_place: list[bool]
) -> None:
    assert list_delays(policy, runs, in_place) == list_delays(policy, runs, [False] * len(runs))


def test_delay_grows_and_attempts_run_out() -> None:
    crashes, in_place = [(1, TaskState.FAILED)] * 7, [True] * 7
    assert list_delays(RestartPolicy(), crashes, in_place) == [5, 5, 5, 5, 10, 20, 40]
    assert list_delays(RestartPolicy(max_attempts=2), crashes, in_place) == [5, 5]


@given(POLICIES, st.sampled_from([TaskState.FAILED, TaskState.COMPLETE, TaskState.SHUTDOWN]))
def test_some_tasks_are_left_to_the_leader_under_any_policy(policy: RestartPolicy, state: TaskState) -> None:
    task, spec = evolve(TASK, status=TaskStatus(state)), evolve(SPEC, task=evolve(SPEC.task, restart=policy))
    csi = ContainerSpec("busybox", mounts=(Mount("/data", "data", MountType.CLUSTER),))
    cases = [
        *((evolve(task, desired=desired), spec) for desired in TaskState if desired is not TaskState.RUNNING),
        (evolve(task, one_off=OneOff(NodeId("m1"))), spec),
        (task, evolve(spec, mode=ReplicatedJob())),
        (task, evolve(spec, mode=GlobalJob())),
        (task, evolve(spec, at_most_one=True)),
        (task, evolve(spec, task=evolve(spec.task, runtime=csi))),
    ]
    assert [plan_in_place_restart(*case, ()) for case in cases] == [None] * len(cases)


@given(POLICIES)
def test_stop_from_outside_uses_no_attempt(policy: RestartPolicy) -> None:
    task = evolve(TASK, restarts=3, status=TaskStatus(TaskState.SHUTDOWN))
    restarts = plan_in_place_restart(task, evolve(SPEC, task=evolve(SPEC.task, restart=policy)), ())
    expected = None if policy.condition is RestartCondition.NONE else (3, 0.0, ())
    assert (restarts and (restarts.attempts, restarts.delay_s, restarts.failed_at)) == expected


@pytest.mark.parametrize("role", DirectoryRole)
def test_task_restarts_only_on_current_data_that_nothing_is_changing(role: DirectoryRole) -> None:
    directory = VolumeDirectory("data", VolumeMarker(role))
    is_current = role in (DirectoryRole.PRIMARY, DirectoryRole.UNMARKED, DirectoryRole.OPAQUE)
    assert (not find_volume_obstacle(["data"], [directory], ["other"])) is is_current
    assert find_volume_obstacle(["data"], [directory], ["data"])
    assert find_volume_obstacle(["data"], [evolve(directory, set_aside_as="data.lost-2026-12-24")], [])
    assert find_volume_obstacle(["data", "missing"], [directory], [])
