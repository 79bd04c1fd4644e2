"""The list of a service's revisions."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.commands.common.context import Context
from swarm.commands.services.services import history
from swarm.model.ids import NodeId, RevisionNumber, ServiceId
from swarm.model.objects import Node, Revision
from swarm.model.specs import NodeDescription, ProcessSpec, ServiceSpec, TaskSpec
from swarm.wire.messages.control import ListNodes, NodeView

HERE, GONE = NodeId("a" * 25), "b" * 25
CREATED = Revision(
    ServiceId("s"), RevisionNumber(1), ServiceSpec("web", TaskSpec(ProcessSpec(("sleep",)))), author=HERE
)


class Daemon(Context):
    """Knows one node, and a service that three have changed."""

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        if isinstance(request, ListNodes):
            return (NodeView(Node(HERE, description=NodeDescription(hostname="m1"))),)
        return CREATED, evolve(CREATED, author=GONE), evolve(CREATED, author="replicated")


def test_a_revision_is_by_a_node_or_by_the_managers_themselves(capsys: pytest.CaptureFixture[str]) -> None:
    """The name of a planner says nothing to a user."""
    history(Daemon("unused"), "web")
    assert [line.split()[1] for line in capsys.readouterr().out.splitlines()[1:]] == ["m1", GONE, "managers"]
