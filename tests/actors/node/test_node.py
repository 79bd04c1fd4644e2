"""What a node says of itself while its role changes, and how it leaves."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.messages import AgentStatus, GetAgentStatus, SessionNews
from swarm.actors.context import NodeContext
from swarm.actors.identity.messages import RenewNow, TrustRoots
from swarm.actors.manager.handle import ManagerLife
from swarm.actors.node.leaving import Leaving
from swarm.actors.node.lifecycle_state import Facts
from swarm.actors.node.node import NodeActor
from swarm.actors.raft.messages import RaftStatusView
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.ids import ClusterId, NodeId, RaftId
from swarm.model.objects import Node as Record
from swarm.model.specs import NodeSpec
from swarm.model.states import Role
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.node_file import NodeFile
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.probe import ProbeRef
from swarm.wire.messages.dispatcher import ManagerAddress
from swarm.wire.messages.node import MemberView


def front(role: PeerRole) -> NodeActor:
    """The front of a node that is no more than its facts."""
    return NodeActor(cast("Any", None), Facts(role=role), lambda text: None)


def test_a_demoted_node_is_no_ready_worker_before_its_manager_scope_has_ended() -> None:
    node, agent = front(PeerRole.WORKER), AgentStatus(registered=True)
    node.manager = ManagerLife()  # its certificate says worker already, its log is not erased yet
    assert node._state(agent) == "leaving the managers"
    node.manager = None
    assert node._state(agent) == "ready"


def test_a_former_manager_without_a_workers_certificate_is_not_ready() -> None:
    assert front(PeerRole.MANAGER)._state(AgentStatus(registered=True)) == "leaving the managers"


def test_a_node_that_managers_refuse_says_so_whatever_else_it_waits_for() -> None:
    node, text = front(PeerRole.MANAGER), "this node was removed from the cluster"
    node.manager = ManagerLife(context=cast("Any", object()))
    agent = AgentStatus(registered=False, waiting="no leader is known here", refused=text)
    assert node._state(agent) == f"refused by the managers: {text}"


def test_a_manager_without_a_leader_says_why_it_reaches_nobody() -> None:
    node = front(PeerRole.MANAGER)
    node.manager = ManagerLife(context=cast("Any", object()))
    problem = "its certificate is not valid now; compare the clocks of both machines"
    members = (
        MemberView(1, NodeId("a"), "a:1", False, True),
        MemberView(2, NodeId("b"), "b:1", False, False, problem=problem),
    )
    raft = RaftStatusView(RaftId(1), "follower", 1, None, 5, 5, members=members)
    assert node._state(AgentStatus(registered=False), raft).endswith(f"an election is under way; b:1: {problem}")
    full = evolve(raft, members=(), problem="the disk is full")
    assert node._state(AgentStatus(registered=False), full).endswith("an election is under way; the disk is full")


def test_news_of_the_managers_counts_although_the_disk_takes_no_addresses() -> None:
    """A former member that they want back would have waited until they had other news."""

    def save(file: NodeFile) -> None:
        raise StateDirError(ErrorCode.UNAVAILABLE, "node.json cannot be written: the disk is full")

    file, credentials = NodeFile(NodeId("n"), ClusterId("c"), "n", Role.MANAGER), SimpleNamespace(root_pem=b"")
    context: Any = SimpleNamespace(file=file, credentials=credentials, save=save)
    context.learn = partial(NodeContext.learn, context)
    node = NodeActor(context, Facts(role=PeerRole.MANAGER, removed=True), lambda text: None)
    record = Record(NodeId("n"), NodeSpec(desired_role=Role.MANAGER), role=Role.MANAGER)
    node.session_news(SessionNews(record, (ManagerAddress(NodeId("m"), "m:1"),), b""), cast("Any", None))
    assert not node._facts.removed
    assert context.file.managers == ("m:1",)
    node.session_news(SessionNews(record, (ManagerAddress(NodeId("o"), "o:1"),), b""), cast("Any", None))
    assert (context.file.managers, context.file.former_managers) == (("o:1",), ("m:1",))


def test_the_renewer_hears_only_what_the_credentials_do_not_say() -> None:
    told: list[Any] = []
    credentials = Credentials(b"leaf", b"key", b"roots")
    context: Any = SimpleNamespace(credentials=credentials)
    node = NodeActor(context, Facts(role=PeerRole.WORKER), lambda text: None)
    node.actors["renewer"] = cast("Any", SimpleNamespace(offer=told.append))

    def hear(role: Role, roots: bytes = b"roots") -> list[Any]:
        told.clear()
        node.session_news(SessionNews(Record(NodeId("n"), role=role), (), roots), cast("Any", None))
        return list(told)

    assert hear(Role.WORKER) == [RenewNow(PeerRole.WORKER)]
    assert hear(Role.WORKER) == []
    assert hear(Role.MANAGER) == hear(Role.MANAGER) == [RenewNow(PeerRole.MANAGER)], "until the certificate says so"
    assert hear(Role.WORKER, b"new roots") == [TrustRoots(b"new roots"), RenewNow(PeerRole.WORKER)], "it is taken back"
    assert hear(Role.WORKER, b"new roots") == [TrustRoots(b"new roots")]


async def test_a_busy_agent_does_not_end_a_node_that_was_expelled(autojump_clock: Any) -> None:
    node, agent = front(PeerRole.MANAGER), ProbeRef("agent")
    node.actors["agent"], node._is_manager_by_record = agent, True
    assert not await node.is_wanted_as_manager()
    agent.answers[GetAgentStatus] = lambda request: AgentStatus(registered=True)
    assert await node.is_wanted_as_manager()


async def test_a_node_that_leaves_tells_the_next_manager_when_the_last_one_leads_no_more(autojump_clock: Any) -> None:
    """On a busy machine its session was still with its own manager side, which had ended: it could not leave."""
    refusals = [ErrorCode.NOT_LEADER, ErrorCode.UNAVAILABLE, ErrorCode.NOT_FOUND]

    async def ask(request: Any, *, timeout_s: float) -> None:
        if refusals:
            raise SwarmError(refusals.pop(), "another one")

    actors, none = {"agent": cast("Any", SimpleNamespace(ask=ask))}, cast("Any", None)
    leaving = Leaving(none, Facts(role=PeerRole.WORKER), actors, None, trio.Event, none, force=False)
    await leaving._leave_session(patience_s=5)
    refusals += [ErrorCode.PRECONDITION]
    with pytest.raises(SwarmError):
        await leaving._leave_session(patience_s=5)
