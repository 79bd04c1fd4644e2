"""Tests for choosing the task in which an exec process runs."""

from __future__ import annotations

import shlex

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.states import TaskState
from swarm.plan.exec import COMMAND_CHARS_MAX, find_local_tasks, format_command, select_exec_task

HERE = NodeId("here")


def make_task(number: int, state: TaskState, desired: TaskState, slot: int, node: str) -> Task:
    return Task(
        TaskId(f"t{number}"),
        ServiceId("s"),
        RevisionNumber(1),
        Slot(slot),
        NodeId(node),
        desired,
        TaskStatus(state),
        Instant(float(number)),
    )


TASKS = st.lists(
    st.tuples(
        st.sampled_from((TaskState.STARTING, TaskState.RUNNING, TaskState.FAILED)),
        st.sampled_from((TaskState.RUNNING, TaskState.SHUTDOWN)),
        st.integers(1, 3),
        st.sampled_from(("here", "there")),
    ),
    max_size=6,
).map(lambda found: [make_task(number, *one) for number, one in enumerate(found)])


@given(TASKS, st.randoms())
def test_chosen_task_is_running_and_independent_of_input_order(tasks: list[Task], random: object) -> None:
    chosen = select_exec_task(tasks, HERE)
    running = [one for one in tasks if one.status.state is TaskState.RUNNING]
    assert (chosen in running) if running else chosen is None
    shuffled = list(tasks)
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    assert select_exec_task(shuffled, HERE) == chosen


@given(TASKS)
def test_live_tasks_are_preferred_first_and_local_tasks_second(tasks: list[Task]) -> None:
    chosen = select_exec_task(tasks, HERE)
    running = [one for one in tasks if one.status.state is TaskState.RUNNING]
    if chosen is not None:
        assert chosen.is_live or not any(one.is_live for one in running)
        alike = [one for one in running if one.is_live is chosen.is_live]
        assert chosen.node_id == HERE or all(one.node_id != HERE for one in alike)


@pytest.mark.parametrize(
    ("who", "found"),
    [
        ("web", ["1aweb", "2bweb"]),
        ("WEB", ["1aweb", "2bweb"]),
        ("web.1", ["1aweb"]),  # Must not match every task whose ID starts with 1.
        ("web.2", ["2bweb"]),
        ("web.2.2bweb", ["2bweb"]),
        ("web.1.2bweb", []),
        ("web.3", []),
        ("db", ["1cdb"]),
        ("db.1", []),
        ("db.here", ["1cdb"]),
        ("db.NODE1", ["1cdb"]),
        ("db.there", []),
        ("other.", []),
        ("other.1", []),
        ("1c", ["1cdb"]),
        ("1", []),
        ("", []),
        (".", []),
    ],
)
def test_worker_resolves_a_name_to_its_local_tasks(who: str, found: list[str]) -> None:
    def one(id: str, slot: int) -> Task:
        return evolve(make_task(1, TaskState.RUNNING, TaskState.RUNNING, slot, "here"), id=TaskId(id))

    known = [("web", one("1aweb", 1)), ("web", one("2bweb", 2)), ("db", one("1cdb", 0))]
    assert [each.id for each in find_local_tasks(known, who, ("here", "node1"))] == found


@given(st.lists(st.text(max_size=20), min_size=1, max_size=5))
def test_command_text_is_shell_quoted_and_bounded(command: list[str]) -> None:
    text = format_command(command)
    assert len(text) <= COMMAND_CHARS_MAX
    assert text.endswith("...") or shlex.split(text) == command
