"""Tests that tables are fitted to the terminal width as long as little information is lost."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.common.context import Context
from swarm.commands.common.output import fit_table, note, print_fields, print_table, to_json
from swarm.commands.services.tasks import format_state, print_tasks
from swarm.model.ids import Instant, NodeId, RaftId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import ManagerStatus, Task, TaskStatus
from swarm.model.states import TaskState
from swarm.wire.messages.control import TaskView
from swarm.wire.messages.node import MemberView

TABLE = [
    ("ID", "NAME", "RUNS", "ERROR", "PORTS"),
    ("abcdefghijkl", "web.1", "python3 -m http.server 8080", "", ""),
    ("mnopqrstuvwx", "web.2", "nginx", "", ""),
]


def width(table: list[tuple[str, ...]]) -> int:
    return max(len("  ".join(row)) for row in table)


def test_table_that_fits_is_unchanged() -> None:
    assert fit_table(TABLE, 80) == TABLE


def test_empty_columns_are_dropped_first() -> None:
    assert fit_table(TABLE, 50) == [row[:3] for row in TABLE]


def test_runs_column_is_truncated_after_empty_columns_are_dropped() -> None:
    shown = fit_table(TABLE, 40)
    assert shown[1] == ("abcdefghijkl", "web.1", "python3 -m http....")
    assert shown[2] == ("mnopqrstuvwx", "web.2", "nginx")
    assert fit_table(TABLE, 10)[1][2] == "python3 -..."


def test_truncated_error_keeps_its_cause() -> None:
    """An engine error can describe the operation for 300 characters before it ends with the cause."""
    error = f"the container cannot be started: {'endpoint abc ' * 20}port is already allocated"
    failed = [*TABLE, ("yz", "web.3", "nginx", error, "")]
    shown = fit_table(failed, 100)
    assert width(shown) <= 100
    assert shown[3][3].startswith("the container") and shown[3][3].endswith("port is already allocated")
    assert fit_table(failed, 400)[3][3] == error


def test_columns_stay_aligned_after_wide_characters(capsys: pytest.CaptureFixture[str]) -> None:
    print_table(("NAME", "STATE"), [("数据库", "Ready"), ("e\u0301te\u0301", "Down"), ("web", "Ready")])
    lines = capsys.readouterr().out.splitlines()
    assert lines == ["NAME    STATE", "数据库  Ready", "e\u0301te\u0301     Down", "web     Ready"]


def test_names_and_errors_cannot_move_the_cursor_or_inject_lines(capsys: pytest.CaptureFixture[str]) -> None:
    """Hostnames and task errors are reported by the node itself, so they are untrusted."""
    print_table(("NAME", "STATE"), [("a\x1b[2Jb", "Ready\nm1  Leader"), ("büro", "\x9b\u202e")])
    print_fields([("Hostname", "w1\r\nRole:  manager")])
    note("one\ntwo\x07")
    shown = capsys.readouterr()
    assert shown.out.splitlines() == [
        "NAME       STATE",
        "a\\x1b[2Jb  Ready m1 Leader",
        "büro       \\x9b\\u202e",
        "Hostname: w1 Role: manager",
    ]
    assert shown.err == "one\n  two\\x07\n"


def test_status_update_of_running_task_does_not_reset_its_age() -> None:
    status = TaskStatus(TaskState.RUNNING, Instant(990.0), applied_at=Instant(991.0))
    task = Task(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), NodeId("n"), TaskState.RUNNING, status)
    view = TaskView(task, "web.1", "web", "n", "sleep")
    assert format_state(view, 1000.0) == "Running 9 seconds ago"
    told = evolve(status, error="the engine does not answer", running_at=Instant(400.0))
    assert format_state(evolve(view, task=evolve(task, status=told)), 1000.0) == "Running 10 minutes ago"


def test_removed_node_is_shown_by_its_id_prefix(capsys: pytest.CaptureFixture[str]) -> None:
    """Regression test: the full ID made the table wider than the terminal."""
    gone = NodeId("5g7q057d6bhlbxl9vmf2exi0j")
    task = Task(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), gone, TaskState.SHUTDOWN)
    view = TaskView(task, "web.1", gone, "sleep")
    print_tasks(Context(""), [view], 1000.0)
    assert " 5g7q057d6bhl " in capsys.readouterr().out
    print_tasks(Context("", whole=True), [view], 1000.0)
    assert f" {gone} " in capsys.readouterr().out


def test_running_task_on_a_down_node_is_marked(capsys: pytest.CaptureFixture[str]) -> None:
    task = Task(TaskId("t"), ServiceId("s"), RevisionNumber(1), Slot(1), status=TaskStatus(TaskState.RUNNING))
    print_tasks(Context(""), [TaskView(task, "web.1", "w1", "sleep", is_node_down=True)], 1000.0)
    assert "its node is down" in capsys.readouterr().out


def test_a_table_without_rows_keeps_its_header() -> None:
    assert fit_table(TABLE[:1], 10) == TABLE[:1]


def test_raft_id_is_a_json_string_to_survive_53_bit_parsers() -> None:
    number = RaftId((1 << 62) + 1)
    assert to_json(ManagerStatus(number, "m:4242")) == {"raft_id": "4000000000000001", "address": "m:4242"}
    assert to_json(MemberView(number, NodeId("m"), "m:4242", True, True))["raft_id"] == "4000000000000001"
