"""In which task a user's program runs."""

from __future__ import annotations

import shlex

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Task, TaskStatus
from swarm.model.states import TaskState
from swarm.plan.exec import TEXT_MAX, command_text, named_here, task_to_enter

HERE = NodeId("here")


def task(number: int, state: TaskState, desired: TaskState, slot: int, node: str) -> Task:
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
).map(lambda found: [task(number, *one) for number, one in enumerate(found)])


@given(TASKS, st.randoms())
def test_the_choice_runs_and_is_the_same_in_every_order(tasks: list[Task], random: object) -> None:
    chosen = task_to_enter(tasks, HERE)
    running = [one for one in tasks if one.status.state is TaskState.RUNNING]
    assert (chosen in running) if running else chosen is None
    shuffled = list(tasks)
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    assert task_to_enter(shuffled, HERE) == chosen


@given(TASKS)
def test_a_task_that_stops_is_the_last_choice_and_one_of_another_node_the_next(tasks: list[Task]) -> None:
    chosen = task_to_enter(tasks, HERE)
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
        ("web.1", ["1aweb"]),  # and not each task whose id begins with 1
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
def test_the_tasks_that_a_name_means_on_a_worker(who: str, found: list[str]) -> None:
    def one(id: str, slot: int) -> Task:
        return evolve(task(1, TaskState.RUNNING, TaskState.RUNNING, slot, "here"), id=TaskId(id))

    known = [("web", one("1aweb", 1)), ("web", one("2bweb", 2)), ("db", one("1cdb", 0))]
    assert [each.id for each in named_here(known, who, ("here", "node1"))] == found


@given(st.lists(st.text(max_size=20), min_size=1, max_size=5))
def test_a_command_is_told_as_a_shell_takes_it(command: list[str]) -> None:
    text = command_text(command)
    assert len(text) <= TEXT_MAX
    assert text.endswith("...") or shlex.split(text) == command
