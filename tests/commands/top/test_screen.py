"""`swarm top` in any size of a terminal, with any texts, and what its keys do."""

from __future__ import annotations

import re

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.common.output import columns
from swarm.commands.top.columns import List
from swarm.commands.top.screen import Screen, Wish
from swarm.commands.top.terminal import keys_of
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Node, NodeStatus, Service, Task, TaskStatus, UpdateStatus
from swarm.model.specs import NodeDescription, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.plan.cluster_events import Action, ClusterEvent, Subject
from swarm.wire.messages.control import NodeView, ServiceView, TaskView
from swarm.wire.messages.overview import ClusterChanges


def service(name: str, running: int = 2) -> ServiceView:
    spec = ServiceSpec(name, TaskSpec(ProcessSpec(("sleep", "9"))))
    return ServiceView(Service(ServiceId(f"s-{name}"), spec), running=running, desired=2)


def task(name: str, state: TaskState = TaskState.RUNNING, error: str = "") -> TaskView:
    found = Task(TaskId(f"t-{name}"), ServiceId("s-web"), RevisionNumber(1), Slot(1), NodeId("n"))
    return TaskView(evolve(found, status=TaskStatus(state, error=error)), "web", "", name=name)


NODE = NodeView(Node(NodeId("n"), description=NodeDescription("anna"), status=NodeStatus(NodeState.READY)))


def event(name: str, at: float) -> ClusterEvent:
    return ClusterEvent(Subject.TASK, Action.FAIL, f"t-{name}", name, Instant(at), text="exited with code 3")


def screen(*items: ClusterChanges) -> Screen:
    found = Screen(status="live")
    for item in items:
        found.picture.take(item)
    return found


def bare(line: str) -> str:
    """What a person sees of a line."""
    return re.sub("\x1b\\[[0-9;]*m", "", line)


def shown(top: Screen, width: int = 80, height: int = 24) -> list[str]:
    return [bare(line).rstrip() for line in top.draw(width, height)]


def names(top: Screen) -> list[str]:
    """The names in the list."""
    return [line.split()[0] for line in shown(top)[3:-1] if line]


SOME = ClusterChanges(
    (NODE,),
    (service("web"), service("api", running=0)),
    tuple(task(f"web.{slot}") for slot in range(1, 41)),
    begins=True,
    events=(event("web.1", 1.0), event("web.2", 2.0)),
)


@given(
    st.text(max_size=40),
    st.integers(10, 200),
    st.integers(1, 60),
    st.lists(
        st.sampled_from(["1", "2", "3", "4", "s", "r", "up", "down", "end", "home", "enter", "escape", "/", "x"]),
        max_size=8,
    ),
)
def test_no_line_is_wider_than_the_terminal_or_controls_it(text: str, width: int, height: int, keys: list[str]) -> None:
    hostile = ClusterChanges(
        services=(service(text),), tasks=(task(text, TaskState.FAILED, text),), events=(event(text, 3.0),)
    )
    top = screen(SOME, hostile)
    top.draw(width, height)
    for key in keys:
        top.press(key)
        if top.details is not None:
            top.details = (text, f"  {text}")
    lines = top.draw(width, height)
    assert len(lines) == height
    for line in map(bare, lines):
        assert line.isprintable()
        assert columns(line) <= width


def test_lists_sort_by_number_and_filter() -> None:
    top = screen(SOME)
    assert names(top) == ["api", "web"]
    top.press("2")
    assert names(top)[:3] == ["web.1", "web.2", "web.3"]
    top.press("r")
    assert names(top)[:2] == ["web.40", "web.39"]
    for key in ("/", *"web.33", "enter"):
        top.press(key)
    assert names(top) == ["web.33"]
    top.press("escape")
    assert len(names(top)) == 20


def test_the_active_row_stays_active_when_others_come() -> None:
    top = screen(SOME)
    top.press("4")
    top.press("down")
    assert top.row.name == "web.1"
    top.picture.take(ClusterChanges(events=(event("web.3", 3.0),)))
    shown(top)
    assert top.row.name == "web.1"
    assert names(top)[1:] != []


def test_enter_asks_for_details_and_escape_returns() -> None:
    top = screen(SOME)
    shown(top)
    assert top.press("enter") is Wish.DETAILS
    assert top.press("escape") is Wish.NOTHING
    assert names(top) == ["api", "web"]
    assert top.press("q") is Wish.QUIT


def test_what_needs_attention_stands_on_top() -> None:
    updating = evolve(
        service("web"),
        service=evolve(service("web").service, update_status=UpdateStatus(UpdateState.UPDATING, total=5)),
    )
    top = screen(SOME, ClusterChanges(services=(updating,)))
    assert shown(top)[1] == " api: 2 missing  web: updating 40 of 5"


def test_a_new_start_replaces_rows_and_repeats_no_event() -> None:
    top = screen(SOME, evolve(SOME, tasks=(), more=True, events=()), ClusterChanges(events=SOME.events))
    assert (len(top.picture.tasks), len(top.picture.events)) == (0, 2)
    assert top.listed is List.SERVICES


@pytest.mark.parametrize(
    ("data", "keys"),
    [
        (b"a\r", ["a", "enter"]),
        (b"\x1b", ["escape"]),
        (b"\x1b[A\x1b[6~\x1bOB", ["up", "pagedown", "down"]),
        (b"\x1b[1;5Cq", ["q"]),
        ("ü\x7f".encode(), ["ü", "backspace"]),
    ],
)
def test_keys(data: bytes, keys: list[str]) -> None:
    assert list(keys_of(data)) == keys
