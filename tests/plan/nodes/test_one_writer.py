"""Tests the decision whether a container may start beside other writers."""

from __future__ import annotations

import shlex
from pathlib import PurePosixPath

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import TaskId
from swarm.model.states import Writers
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.programs import parse_command_line
from swarm.model.volumes.server_directories import find_server_directory
from swarm.plan.nodes.one_writer import StartRequest, Writer, WrittenDirectory, find_start_obstacle, list_paths_to_scan

STARTS, PAUSES, WAITS = None, False, True


def make(service: str, command: str, path: str = "/v", writers: str = "", age_s: float | None = 99.0) -> Writer:
    program = parse_command_line("image", shlex.split(command))
    mount = WrittenDirectory(PurePosixPath(path), "/data", path, Writers(writers))
    directory = find_server_directory(program, {}, "/data")
    return Writer(service, program, (mount,), TaskId("t"), service, server_directory=directory, age_s=age_s)


def decide(own: Writer, *others: Writer, content: str = "postgresql", **flags: bool) -> bool | None:
    request = StartRequest(evolve(own, age_s=None), others, **flags)
    obstacle = find_start_obstacle(request, dict.fromkeys(list_paths_to_scan(request), DirectoryContent(content)))
    return None if obstacle is None else obstacle.is_certain


@pytest.mark.parametrize(
    ("one", "other", "content", "outcome"),
    [
        (make("db", "postgres"), make("new", "sh -c 'exec postgres -N 5'"), "postgresql", WAITS),
        (make("db", "postgres"), make("db", "anything"), "postgresql", WAITS),
        (make("db", "postgres"), make("backup", "restic"), "postgresql", STARTS),
        (make("db", "postgres"), make("", "psql"), "postgresql", STARTS),
        (make("db", "postgres"), make("new", "postgres", "/v/18"), "postgresql", WAITS),
        (make("db", "postgres"), make("new", "postgres", "/v2"), "postgresql", STARTS),
        (make("a", "postgres -D /data/a"), make("b", "postgres -D /data/b"), "postgresql", STARTS),
        (make("a", "postgres -D /data/a"), make("b", "postgres -D /data", "/v/a"), "postgresql", WAITS),
        (make("a", "postgres -D /data/a"), make("b", "postgres -D $DIR"), "postgresql", WAITS),
        (make("a", "postgres -D /data"), make("b", "postgres -D /data/"), "unknown", WAITS),
        (make("kv", "redis-server"), make("kv", "redis-server"), "empty", WAITS),
        (make("kv", "redis-server --save ''"), make("kv", "redis-server --save ''"), "empty", STARTS),
        (make("a", "redis-server a.conf"), make("b", "redis-server b.conf"), "files", STARTS),
        (make("web", "web"), make("web", "web"), "empty", STARTS),
        (make("web", "web"), make("web", "web"), "unknown", STARTS),
        (make("a", "web", writers="one"), make("b", "web"), "files", WAITS),
        (make("a", "web", writers="one"), make("b", "web", writers="many"), "files", WAITS),
        (make("a", "postgres", writers="many"), make("b", "postgres"), "postgresql", STARTS),
    ],
)
def test_pairs_in_either_order(one: Writer, other: Writer, content: str, outcome: bool | None) -> None:
    assert decide(one, other, content=content) is outcome
    assert decide(other, one, content=content) is outcome


def test_changed_setting_applies_to_the_update_that_changes_it() -> None:
    assert decide(make("db", "postgres", writers="many"), make("db", "postgres", writers="one")) is STARTS
    assert decide(make("db", "postgres"), make("db", "postgres", writers="many")) is WAITS


def test_head_start_is_given_once_and_only_on_a_directory_without_files() -> None:
    young, old = make("web", "web", age_s=1), make("web", "web")
    assert decide(young, young, content="empty") is PAUSES
    assert decide(young, young, old, content="empty") is STARTS
    assert decide(young, young, content="files") is STARTS
    assert decide(young, young, content="empty", is_batch=True) is STARTS


def test_backup_tool_beside_its_server_may_run_twice() -> None:
    backup = make("backup", "restic")
    assert decide(backup, backup, make("db", "postgres")) is STARTS
    assert decide(backup, backup, make("db", "postgres", "/other")) is WAITS


def test_two_clients_may_run_but_not_two_servers() -> None:
    assert decide(make("", "psql"), make("", "psql"), has_own_command=True) is STARTS
    assert decide(make("", "postgres"), make("", "postgres"), has_own_command=True) is WAITS


SERVERS = st.builds(
    make,
    st.sampled_from(["db", "renamed", ""]),
    st.sampled_from(["postgres", "postgres -D /data", "sh -c postgres", "pg_ctl start"]),
    writers=st.sampled_from(["", "one"]),
    age_s=st.none() | st.floats(0, 100),
)
BYSTANDERS = st.lists(
    st.builds(make, st.just("tool"), st.sampled_from(["psql", "mysqld"]), writers=st.sampled_from(Writers))
)


@given(SERVERS, SERVERS, BYSTANDERS, st.booleans())
def test_only_a_server_stops_a_server(own: Writer, other: Writer, bystanders: list[Writer], is_batch: bool) -> None:
    assert decide(own, *bystanders, other, is_batch=is_batch) is not STARTS
    assert decide(own, *bystanders, is_batch=is_batch) is STARTS
