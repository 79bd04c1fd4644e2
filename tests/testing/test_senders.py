"""Tests that the checkers detect a message that its sender was not allowed to send, however it reached an actor."""

from __future__ import annotations

import pytest

from swarm.actors.raft.messages import ApplyEntries
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.specs import NodeDescription, NodeSpec
from swarm.model.states import Role
from swarm.runtime.ref import LOCAL_CALLER, Caller
from swarm.testing.checks.senders import SenderRules
from swarm.wire.messages.ca import GetRootCertificate
from swarm.wire.messages.control import GetToken

TOKEN = GetToken(Role.WORKER)
MANAGER = Caller("m", "manager", "c", "m1:40001")


def make_senders() -> SenderRules:
    known = SenderRules()
    for id, role, host in (("m", Role.MANAGER, "m1"), ("w", Role.WORKER, "w1"), ("new", Role.WORKER, "")):
        node = Node(NodeId(id), NodeSpec(desired_role=role), role=role, description=NodeDescription(hostname=host))
        known.record_event(Event(Kind.NODE, None, node))
    return known


@pytest.mark.parametrize(
    "caller", [LOCAL_CALLER, MANAGER, Caller("m", "manager", "c"), Caller("", "local", "", "the local socket")]
)
def test_permitted_message_is_not_reported(caller: Caller) -> None:
    assert make_senders().find_violation(TOKEN, caller, "c") == ""


def test_node_without_a_reported_hostname_may_call_from_any_host() -> None:
    assert make_senders().find_violation(GetRootCertificate(), Caller("new", "worker", "c", "w7:40001"), "c") == ""


@pytest.mark.parametrize(
    ("caller", "words"),
    [
        (Caller("w", "worker", "c", "w1:40001"), "is not allowed for the caller's role"),
        (Caller("", "anonymous", "", "w1:40001"), "is not allowed for the caller's role"),
        (Caller("w", "manager", "c", "w1:40001"), "that node was never a manager"),
        (Caller("m", "manager", "other", "m1:40001"), "from another cluster"),
        (Caller("x", "manager", "c", "m1:40001"), "never joined"),
        (Caller("m", "manager", "c", "w1:40001"), "came from host w1, but the caller's node runs on host m1"),
    ],
)
def test_forbidden_message_is_reported(caller: Caller, words: str) -> None:
    assert words in make_senders().find_violation(TOKEN, caller, "c")


def test_node_local_message_over_a_link_is_reported() -> None:
    assert "is not declared" in make_senders().find_violation(ApplyEntries(()), MANAGER, "c")


def test_demoted_manager_may_still_use_its_manager_certificate() -> None:
    known = make_senders()
    node = Node(NodeId("m"), NodeSpec(), role=Role.WORKER, description=NodeDescription(hostname="m1"))
    known.record_event(Event(Kind.NODE, None, node))
    assert known.find_violation(TOKEN, MANAGER, "c") == ""
