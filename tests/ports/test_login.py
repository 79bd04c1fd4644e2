"""Who is behind a process, for the history of services."""

from __future__ import annotations

import os

import pytest

from swarm.model.changes import Create
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.specs import NodeDescription
from swarm.model.store.node_names import author_name
from swarm.ports.system.login_user import login_of
from tests.plan.requests.world import World

GONE = 2**22 + 1
"""No process has this ID, so only the user ID is known."""


@pytest.mark.parametrize(("user", "name"), [(0, ""), (65534, "nobody"), (4_000_000, "4000000")])
def test_a_user_without_a_login_is_the_one_that_runs_the_process(user: int, name: str) -> None:
    assert login_of(GONE, user) == ("" if user == os.geteuid() else name)


def test_ones_own_daemon_needs_no_name() -> None:
    assert login_of(GONE, os.geteuid()) == ""


@pytest.mark.parametrize(
    ("author", "name"),
    [("n" * 25, "w1"), (f"anna@{'n' * 25}", "anna@w1"), ("@anna", "@anna"), ("anna@gone", "anna@gone")],
)
def test_how_authors_are_shown(author: str, name: str) -> None:
    world = World()
    world.apply((Create(Node(NodeId("n" * 25), description=NodeDescription(hostname="w1"))),))
    assert author_name(world.store, author) == name
