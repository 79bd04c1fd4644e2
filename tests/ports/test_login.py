"""Tests identifying the user behind a process, for the service history."""

from __future__ import annotations

import os

import pytest

from swarm.model.changes import Create
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.specs import NodeDescription
from swarm.model.store.node_names import format_author_name
from swarm.ports.system.login_user import get_login_name
from tests.plan.requests.world import World

GONE = 2**22 + 1
"""No process has this ID, so only the user ID is known."""


@pytest.mark.parametrize(("user", "name"), [(0, ""), (65534, "nobody"), (4_000_000, "4000000")])
def test_process_without_login_falls_back_to_its_user_id(user: int, name: str) -> None:
    assert get_login_name(GONE, user) == ("" if user == os.geteuid() else name)


def test_user_that_runs_daemon_gets_empty_name() -> None:
    assert get_login_name(GONE, os.geteuid()) == ""


@pytest.mark.parametrize(
    ("author", "name"),
    [("n" * 25, "w1"), (f"anna@{'n' * 25}", "anna@w1"), ("@anna", "@anna"), ("anna@gone", "anna@gone")],
)
def test_author_node_id_is_shown_as_host_name(author: str, name: str) -> None:
    world = World()
    world.apply((Create(Node(NodeId("n" * 25), description=NodeDescription(hostname="w1"))),))
    assert format_author_name(world.store, author) == name
