"""Tests routing to the leader: forwarding with the caller's identity, the one-hop limit, and refs for callers on the
same node.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, TypeAlias

import pytest
import trio
import trio.testing
from attrs import define, field

from swarm.ca.identity import LOCAL, Peer, PeerRole
from swarm.model.ids import RaftId
from swarm.model.specs import NodeDescription
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.net import DialError
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.runtime.turn import StreamTurn, Turn
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire.messages.ca import GetRootCertificate, IssuedCertificate, JoinWithToken, RootCertificate
from swarm.wire.messages.control import ListServices, ServiceView
from swarm.wire.messages.dispatcher import NodeHeartbeat, NodeHeartbeatReply, OpenSession, SessionItem, SessionOpened
from swarm.wire.messages.raft import RaftMessages
from swarm.wire.routing.forwarding import NoLeader
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import open_links
from tests.wire.linked import count_open_calls
from tests.wire.nodes import CLUSTER, Node, open_node

Clock: TypeAlias = trio.testing.MockClock


class Leader(Actor):
    """A fake actor that handles the leader's requests and records each caller."""

    def __init__(self) -> None:
        self.seen: list[Any] = []
        self.gone = 0

    @handles(NodeHeartbeat)
    def heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> NodeHeartbeatReply:
        self.seen.append(turn.caller)
        if request.session_id == "keep":
            turn.defer().on_cancel(self._gone)
        if request.session_id == "refuse":
            raise SwarmError(ErrorCode.NOT_FOUND, "no session", {"a": "b"})
        return NodeHeartbeatReply(turn.deadline - trio.current_time())

    @handles(JoinWithToken)
    def join(self, request: JoinWithToken, turn: Turn[IssuedCertificate]) -> IssuedCertificate:
        self.seen.append(turn.caller)
        return IssuedCertificate("new", b"", b"")  # type: ignore[arg-type]

    @handles(ListServices)
    def services(self, request: ListServices, turn: Turn[tuple[ServiceView, ...]]) -> tuple[ServiceView, ...]:
        self.seen.append(turn.caller)
        return ()

    @handles(GetRootCertificate)
    def root(self, request: GetRootCertificate, turn: Turn[RootCertificate]) -> RootCertificate:
        self.seen.append(turn.caller)
        return RootCertificate(b"", CLUSTER)

    @handles(OpenSession)
    def session(self, request: OpenSession, turn: StreamTurn[SessionItem]) -> None:
        self.seen.append(turn.caller)
        turn.sink.on_close(self._gone)
        self.job(self._feed, turn.sink, int(request.description.hostname))

    async def _feed(self, sink: Any, count: int) -> None:
        for number in range(count):
            await sink.send(SessionOpened(str(number), 1.0))
        if count:
            sink.close()

    def _gone(self) -> None:
        self.gone += 1


@define
class ThreeNodes:
    """A leader, a follower that knows the leader, and a worker linked to the follower."""

    leader: Node
    follower: Node
    worker: Node
    link: Link
    actor: Leader = field(factory=Leader)
    leads: dict[str, bool] = field(factory=dict)


async def raise_not_leader() -> Link:
    raise SwarmError(ErrorCode.NOT_LEADER, "there is no leader")


@asynccontextmanager
async def open_three_nodes() -> AsyncIterator[ThreeNodes]:
    network = MemoryNetwork()
    async with (
        open_node(network, "m1", PeerRole.MANAGER) as leader,
        open_node(network, "m2", PeerRole.MANAGER) as follower,
        open_node(network, "w1", PeerRole.WORKER) as worker,
    ):
        nodes = ThreeNodes(leader, follower, worker, await worker.link_to(follower), leads={"m1": True, "m2": False})
        for node, other in ((leader, follower), (follower, leader)):
            node_id = node.peer.node_id

            async def link(node: Node = node, other: Node = other) -> Link:
                return await node.links.get_or_dial(other.address, timeout_s=5)

            node.router.enter_manager_role(lambda node_id=node_id: nodes.leads[node_id], link)
        ref = await leader.start("dispatcher", nodes.actor)
        for name in ("ca", "control"):
            leader.router.register(name, ref)
        await follower.start("ca", Leader())
        yield nodes


async def get_ask_error(link: Link, message: Any, to: str = "dispatcher") -> SwarmError:
    with pytest.raises(SwarmError) as caught:
        await link.ref(to).ask(message, timeout_s=5)
    return caught.value


async def test_a_follower_forwards_with_the_callers_identity(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        reply = await nodes.link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)
        assert 4.9 < reply.period_s <= 5
        [caller] = nodes.actor.seen
        assert (caller.node_id, caller.role, caller.cluster_id) == ("w1", "worker", CLUSTER)
        assert caller.address.startswith("w1:")


async def test_errors_and_anonymous_calls_are_forwarded(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        error = await get_ask_error(nodes.link, NodeHeartbeat("refuse"))
        assert (error.code, error.text, error.details) == (ErrorCode.NOT_FOUND, "no session", {"a": "b"})
        link = await nodes.worker.link_to(nodes.follower, anonymous=True)
        await link.ref("ca").ask(JoinWithToken("t", b"", "n", {}), timeout_s=5)
        assert (nodes.actor.seen[-1].role, nodes.actor.seen[-1].node_id) == ("anonymous", "")


async def test_authorization_comes_before_forwarding(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        assert (await get_ask_error(nodes.link, ListServices(), "control")).code is ErrorCode.DENIED
        assert nodes.actor.seen == []
        assert nodes.follower.links.all == nodes.follower.links.all[:1]  # the follower did not dial the leader


async def test_request_that_any_manager_can_handle_is_not_forwarded(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        await nodes.link.ref("ca").ask(GetRootCertificate(), timeout_s=5)
        assert nodes.actor.seen == []


async def test_streams_are_forwarded_with_their_window_and_end(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        request = OpenSession(NodeDescription(hostname="200"))
        async with nodes.link.ref("dispatcher").stream(request, window=5) as inlet:
            assert [item.session_id async for item in inlet] == [str(number) for number in range(200)]


async def test_cancellation_reaches_the_leader(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        with pytest.raises(AskTimeout):
            await nodes.link.ref("dispatcher").ask(NodeHeartbeat("keep"), timeout_s=1)
        async with nodes.link.ref("dispatcher").stream(OpenSession(NodeDescription(hostname="0"))):
            await trio.sleep(1)
        await trio.sleep(1)
        assert nodes.actor.gone == 2
        for node in (nodes.leader, nodes.follower):
            for link in node.links.all:
                assert count_open_calls(link) == 0


async def test_request_is_forwarded_at_most_once(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        nodes.leads["m1"] = False  # each manager believes that the other is the leader
        error = await get_ask_error(nodes.link, NodeHeartbeat("s"))
        assert error.code is ErrorCode.NOT_LEADER
        assert "is no longer the leader" in error.text


async def test_caller_gets_specific_error_when_leader_is_unavailable(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:

        async def unknown() -> Link:
            raise SwarmError(ErrorCode.NOT_LEADER, "no leader is known; is there a quorum?")

        async def unreachable() -> Link:
            raise DialError("cannot connect to m1:1: connection refused")

        async def slow() -> Link:
            await trio.sleep_forever()
            raise AssertionError

        nodes.follower.router.enter_manager_role(lambda: False, unknown)
        assert "quorum" in (await get_ask_error(nodes.link, NodeHeartbeat("s"))).text
        nodes.follower.router.enter_manager_role(lambda: False, unreachable)
        error = await get_ask_error(nodes.link, NodeHeartbeat("s"))
        assert (error.code, "m1:1" in error.text) == (ErrorCode.UNAVAILABLE, True)
        nodes.follower.router.enter_manager_role(lambda: False, slow)
        assert (await get_ask_error(nodes.link, NodeHeartbeat("s"))).code is ErrorCode.TIMEOUT
        nodes.follower.router.exit_manager_role()
        assert "no leader has been elected" in (await get_ask_error(nodes.link, NodeHeartbeat("s"))).text


async def test_pending_call_fails_when_leader_stops(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        errors: list[SwarmError] = []

        async def ask() -> None:
            errors.append(await get_ask_error(nodes.link, NodeHeartbeat("keep")))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await trio.sleep(0.5)
            nodes.leader.links.close_where(lambda link: True, "m1 stops")
        assert (errors[0].code, "m1 stops" in errors[0].text) == (ErrorCode.UNAVAILABLE, True)


async def test_stale_read_is_served_by_the_receiving_manager(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        here = Leader()
        await nodes.follower.start("control", here)
        link = await nodes.leader.link_to(nodes.follower)
        await link.ref("control").ask(ListServices(stale=True), timeout_s=5)
        assert (len(here.seen), len(nodes.actor.seen)) == (1, 0)
        await link.ref("control").ask(ListServices(), timeout_s=5)
        assert (len(here.seen), len(nodes.actor.seen)) == (1, 1)


async def test_call_rejected_by_former_leader_is_retried_on_next_leader(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        nodes.leads["m1"] = False  # there is no leader until the manager that got the request is elected

        async def elect() -> None:
            await trio.sleep(1)
            nodes.follower.router.register("dispatcher", await nodes.follower.start("leads now", Leader()))
            nodes.leads["m2"] = True

        async with trio.open_nursery() as nursery:
            nursery.start_soon(elect)
            assert (await nodes.link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)).period_s < 4.1
        assert nodes.actor.seen == []


@pytest.mark.parametrize(
    ("error", "most"), [(SwarmError(ErrorCode.NOT_LEADER, "it was just elected"), 24), (NoLeader("nobody leads"), 1)]
)
async def test_waiting_call_polls_rarely_and_wakes_on_leader_change(
    autojump_clock: Clock, error: SwarmError, most: int
) -> None:
    async with open_three_nodes() as nodes:
        looks: list[float] = []

        async def unknown() -> Link:
            looks.append(trio.current_time())
            raise error

        async def elect() -> None:
            await trio.sleep(2.0)
            assert len(looks) <= most, "a look every 10 ms costs the managers what they need to elect one"
            await nodes.follower.start("dispatcher", Leader())
            nodes.leads["m2"] = True
            nodes.follower.router.notify_leader_changed("m2:1")

        nodes.follower.router.enter_manager_role(lambda: nodes.leads.get("m2", False), unknown)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(elect)
            began = trio.current_time()
            await nodes.link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)
            assert trio.current_time() - began == pytest.approx(2.0, abs=0.005)


async def test_newly_elected_leader_is_retried_without_accumulated_backoff(autojump_clock: Clock) -> None:
    """A new leader serves requests only once its first entry is committed. A caller that had been waiting for long used
    to sleep another 160 ms at that point.
    """
    async with open_three_nodes() as nodes:
        to_leader = nodes.follower.router._leader_link
        assert to_leader is not None

        async def elect() -> None:
            await trio.sleep(1)
            nodes.follower.router.enter_manager_role(lambda: False, to_leader)
            await trio.sleep(0.02)
            nodes.leads["m1"] = True

        nodes.leads["m1"] = False
        nodes.follower.router.enter_manager_role(lambda: False, raise_not_leader)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(elect)
            began = trio.current_time()
            await nodes.link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)
            assert trio.current_time() - began < 1.05


async def test_deposed_leader_forwards_the_call(autojump_clock: Clock) -> None:
    class Was(Actor):
        @handles(NodeHeartbeat)
        def heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> NodeHeartbeatReply:
            nodes.leads["m2"] = False
            raise SwarmError(ErrorCode.NOT_LEADER, "this manager does not lead")

    async with open_three_nodes() as nodes:
        nodes.leads["m2"] = True
        await nodes.follower.start("dispatcher", Was())
        await nodes.link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)
        assert [caller.node_id for caller in nodes.actor.seen] == ["w1"]


async def test_leader_change_fails_writes_and_retries_reads_pending_on_frozen_leader(autojump_clock: Clock) -> None:
    class Frozen(Actor):
        @handles(NodeHeartbeat)
        def heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> None:
            turn.defer()

        @handles(ListServices)
        def services(self, request: ListServices, turn: Turn[tuple[ServiceView, ...]]) -> None:
            turn.defer()

    async with open_three_nodes() as nodes:
        frozen = Frozen()
        for name in ("dispatcher", "control"):
            await nodes.leader.start(f"frozen {name}", frozen if name == "control" else Frozen())
            nodes.leader.router.register(name, nodes.leader.actors[f"frozen {name}"].ref)
        manager = await nodes.leader.link_to(nodes.follower)
        answers: list[object] = []

        async def read() -> None:
            answers.append(await manager.ref("control").ask(ListServices(), timeout_s=5))

        async def write() -> None:
            answers.append(await get_ask_error(nodes.link, NodeHeartbeat("s")))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            nursery.start_soon(write)
            await trio.sleep(1)
            await nodes.follower.start("control", Leader())
            nodes.leads["m2"] = True
            nodes.follower.router.notify_leader_changed("m2:1")
        error = next(answer for answer in answers if isinstance(answer, SwarmError))
        assert (error.code, "may have taken effect" in error.text) == (ErrorCode.UNAVAILABLE, True)
        assert () in answers, "a read is repeated, it changes nothing"


async def test_stopping_node_distinguishes_unstarted_from_possibly_applied_calls(
    autojump_clock: Clock,
) -> None:
    """Regression: both failed with ACTOR_DIED, like a crash, so a client could not tell whether a retry was safe."""

    class Slow(Actor):
        shutdown_s = 1.0

        @handles(NodeHeartbeat)
        async def heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> None:
            if request.session_id == "deferred":
                turn.defer()
            else:
                await trio.sleep_forever()

    async with open_three_nodes() as nodes:
        actor = await nodes.leader.start("slow", Slow())
        nodes.leader.router.register("dispatcher", actor)
        told: dict[str, SwarmError] = {}

        async def ask(name: str) -> None:
            told[name] = await get_ask_error(nodes.link, NodeHeartbeat(name))

        async with trio.open_nursery() as nursery:
            for name in ("deferred", "in hand", "queued"):
                nursery.start_soon(ask, name)
                await trio.sleep(0.1)
            nursery.start_soon(nodes.leader.scope.stop_actor, actor, "its machine restarts")
            await trio.sleep(0.1)
            nursery.start_soon(ask, "late")
        assert {error.code for error in told.values()} == {ErrorCode.UNAVAILABLE}
        assert {name for name, error in told.items() if "check before repeating" in error.text} == {
            "deferred",
            "in hand",
        }
        assert {name for name, error in told.items() if error.details.get("hint") == "try again"} == {"queued", "late"}
        assert not any("actor" in error.text for error in told.values())


async def test_actor_crash_is_not_reported_as_shutdown(autojump_clock: Clock) -> None:
    class Faulty(Actor):
        @handles(NodeHeartbeat)
        def heartbeat(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> None:
            raise ValueError

    async with open_three_nodes() as nodes:
        nodes.leader.router.register("dispatcher", await nodes.leader.start("faulty", Faulty()))
        error = await get_ask_error(nodes.link, NodeHeartbeat("s"))
        assert (error.code, "crashed (see the node's log)" in error.text) == (ErrorCode.ACTOR_DIED, True)
        assert error.details["reason"] == "actor m1/faulty crashed", "the hop over the follower keeps the first reason"


async def test_bug_while_forwarding_is_logged_as_incident(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async with open_three_nodes() as nodes:

        async def buggy() -> Link:
            raise ZeroDivisionError("the secret of the house")

        nodes.follower.router.enter_manager_role(lambda: False, buggy)
        error = await get_ask_error(nodes.link, NodeHeartbeat("s"))
        assert (error.code, "secret" in error.text) == (ErrorCode.INTERNAL, False)
        assert error.details["incident"] in caplog.text


async def test_forwarded_local_command_identifies_originating_node(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        socket = nodes.follower.net.network.net(LOCAL, "here")
        nodes.follower.net.network.listeners["m2:1"].peer = Peer(PeerRole.MANAGER, "m2", "")
        async with open_links(socket, nodes.worker.router, clock=nodes.worker.clock, entropy=SystemEntropy()) as links:
            command = await links.dial("m2:1", anonymous=True, timeout_s=5)
            nodes.follower.links.all[-1].peer = LOCAL  # the real socket has no certificates to check
            await command.ref("control").ask(ListServices(), timeout_s=5)
        assert (nodes.actor.seen[-1].role, nodes.actor.seen[-1].node_id) == ("local", "m2")


# --- refs for callers on the same node -------------------------------------------------------------------------------
async def test_a_local_caller_reaches_the_leader_wherever_it_is(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        for node in (nodes.leader, nodes.follower):
            await node.router.local("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)
            caller = nodes.actor.seen[-1]
            assert (caller.node_id, caller.role, caller.cluster_id) == (node.peer.node_id, "manager", CLUSTER)
            request = OpenSession(NodeDescription(hostname="3"))
            async with node.router.local("dispatcher").stream(request) as inlet:
                assert len([item async for item in inlet]) == 3
        with pytest.raises(SwarmError, match="is a worker"):
            await nodes.worker.router.local("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)


async def test_a_local_caller_is_authorized_too(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:
        ref = await nodes.worker.start("dispatcher", Leader())
        nodes.worker.router.enter_manager_role(lambda: True, raise_not_leader)
        nodes.worker.router.register("control", ref)
        with pytest.raises(SwarmError) as caught:
            await nodes.worker.router.local("control").ask(ListServices(), timeout_s=5)
        assert caught.value.code is ErrorCode.DENIED


async def test_local_caller_times_out_while_waiting_for_leader(autojump_clock: Clock) -> None:
    async with open_three_nodes() as nodes:

        async def slow() -> Link:
            await trio.sleep_forever()
            raise AssertionError

        nodes.follower.router.enter_manager_role(lambda: False, slow)
        with trio.fail_after(3), pytest.raises(AskTimeout):
            await nodes.follower.router.local("dispatcher").ask(NodeHeartbeat("s"), timeout_s=2)


async def test_local_caller_can_tell_and_offer_to_local_actors(autojump_clock: Clock) -> None:
    class Raft(Actor):
        seen: tuple[Any, ...] = ()

        @handles(RaftMessages)
        def messages(self, message: RaftMessages, turn: Turn[None]) -> None:
            self.seen += ((message.to_member, turn.caller.node_id),)

    async with open_three_nodes() as nodes:
        raft = Raft()
        ref = nodes.follower.router.local("raft")
        assert not ref.offer(RaftMessages(RaftId(0), ()))
        with pytest.raises(SwarmError, match="is starting"):
            await ref.tell(RaftMessages(RaftId(0), ()))
        await nodes.follower.start("raft", raft)
        await ref.tell(RaftMessages(RaftId(1), ()))
        assert ref.offer(RaftMessages(RaftId(2), ()))
        await trio.sleep(1)
        assert raft.seen == ((1, "m2"), (2, "m2"))
        with pytest.raises(TypeError, match="must be sent to the actor 'raft'"):
            ref = nodes.follower.router.local("dispatcher")
            ref.offer(RaftMessages(RaftId(1), ()))


def test_router_loads_all_message_declarations_on_demand() -> None:
    """This includes workers: they run none of the manager's actors, but must report which nodes handle a message."""
    code = (
        "from swarm.wire.registry import find_declaration_by_tag\nfrom swarm.wire.routing import router\n"
        "print(find_declaration_by_tag('control.names'), router._import_messages_and_find_declaration('control.names').tag, "
        "router._import_messages_and_find_declaration('nothing'))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "None control.names None\n", "it is loaded when somebody asks"
