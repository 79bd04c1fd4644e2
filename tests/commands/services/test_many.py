"""Whoever types a zero too many is asked; scripts are not."""

from __future__ import annotations

import sys
from typing import Any, cast

import pytest
import typer

from swarm.commands.services.services import PER_NODE, confirm_many
from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus
from swarm.model.specs import Replicated, ReplicatedJob
from swarm.model.states import NodeState
from swarm.wire.messages.control import NodeView
from tests.plan.world import spec


class Nodes:
    """A daemon that lists two nodes, of which one is down."""

    def ask(self, request: object) -> list[NodeView]:
        return [
            NodeView(Node(NodeId(state.name), status=NodeStatus(state))) for state in (NodeState.READY, NodeState.DOWN)
        ]


@pytest.fixture
def questions(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """What a person at a terminal is asked, who always says no."""
    asked: list[str] = []
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    monkeypatch.setattr(typer, "confirm", lambda text, **options: asked.append(text))
    return asked


CONTEXT = cast("Any", Nodes())


def test_so_many_tasks_are_asked_about(questions: list[str]) -> None:
    with pytest.raises(SystemExit):
        confirm_many(CONTEXT, spec(), spec(replicas=1_000_000))
    assert questions == ["This starts 999,999 tasks on 1 node. Is that meant?"]
    with pytest.raises(SystemExit):
        confirm_many(CONTEXT, None, spec(mode=ReplicatedJob(PER_NODE + 1, 10**6)))


def test_usual_numbers_and_small_steps_are_not(questions: list[str]) -> None:
    confirm_many(CONTEXT, None, spec(replicas=PER_NODE))
    confirm_many(CONTEXT, spec(replicas=10**5), spec(mode=Replicated(10**5 + 1)))
    confirm_many(CONTEXT, None, spec(mode=ReplicatedJob(2, 10**6)))
    assert not questions


def test_a_script_is_not_asked(questions: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: False)
    confirm_many(CONTEXT, None, spec(replicas=1_000_000))
    assert not questions
