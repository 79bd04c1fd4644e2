"""Tests that an unusually large replica count prompts for confirmation, except in scripts."""

from __future__ import annotations

import sys
from typing import Any, cast

import pytest
import typer

from swarm.commands.common import output
from swarm.commands.services.changes import UNCONFIRMED_TASKS_PER_NODE_MAX, confirm_large_scale_up
from swarm.model.ids import NodeId
from swarm.model.objects import Node, NodeStatus
from swarm.model.specs import Replicated, ReplicatedJob
from swarm.model.states import NodeState
from swarm.wire.messages.control import NodeView
from tests.plan.world import spec


class Nodes:
    """A fake daemon that lists two nodes, one of which is down."""

    def ask(self, request: object) -> list[NodeView]:
        return [
            NodeView(Node(NodeId(state.name), status=NodeStatus(state))) for state in (NodeState.READY, NodeState.DOWN)
        ]


@pytest.fixture
def questions(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Simulate a user at a terminal who always declines. Return the list that collects the prompts."""
    asked: list[str] = []
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)
    monkeypatch.setattr(typer, "confirm", lambda text, **options: asked.append(text))
    return asked


CONTEXT = cast("Any", Nodes())


def test_very_large_task_count_prompts_for_confirmation(questions: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "note", questions.append)
    with pytest.raises(SystemExit):
        confirm_large_scale_up(CONTEXT, spec(), spec(replicas=1_000_000))
    assert questions[:2] == ["warning: this starts 999,999 tasks on 1 node", "Continue?"]
    with pytest.raises(SystemExit):
        confirm_large_scale_up(CONTEXT, None, spec(mode=ReplicatedJob(UNCONFIRMED_TASKS_PER_NODE_MAX + 1, 10**6)))


def test_ordinary_counts_and_small_increases_do_not_prompt(questions: list[str]) -> None:
    confirm_large_scale_up(CONTEXT, None, spec(replicas=UNCONFIRMED_TASKS_PER_NODE_MAX))
    confirm_large_scale_up(CONTEXT, spec(replicas=10**5), spec(mode=Replicated(10**5 + 1)))
    confirm_large_scale_up(CONTEXT, None, spec(mode=ReplicatedJob(2, 10**6)))
    assert not questions


def test_script_is_not_prompted(questions: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: False)
    confirm_large_scale_up(CONTEXT, None, spec(replicas=1_000_000))
    assert not questions
