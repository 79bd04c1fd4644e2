"""Tests for listing a service's revisions."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.commands.common.context import Context
from swarm.commands.services.details import show_history
from swarm.model.ids import NodeId, RevisionNumber, ServiceId
from swarm.model.objects import Node, Revision
from swarm.model.specs import NodeDescription, ProcessSpec, ServiceSpec, TaskSpec
from swarm.wire.messages.control import ListNodes, NodeView

HERE, GONE = NodeId("a" * 25), "b" * 25
CREATED = Revision(
    ServiceId("s"), RevisionNumber(1), ServiceSpec("web", TaskSpec(ProcessSpec(("sleep",)))), author=HERE
)


class Daemon(Context):
    """A fake daemon with one node and a service whose revisions have three different authors."""

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, ListNodes):
            return (NodeView(Node(HERE, description=NodeDescription(hostname="m1"))),)
        return CREATED, evolve(CREATED, author=GONE), evolve(CREATED, author="replicated")


def test_revision_author_is_a_node_or_the_managers(capsys: pytest.CaptureFixture[str]) -> None:
    """A planner's name means nothing to a user."""
    show_history(Daemon("unused"), "web")
    assert [line.split()[1] for line in capsys.readouterr().out.splitlines()[1:]] == ["m1", GONE, "managers"]
