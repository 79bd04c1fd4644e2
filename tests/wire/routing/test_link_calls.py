"""Tests `ask`, `tell`, and `offer` over a link: replies, timeouts, cancellation, and rejection."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from swarm.ca.identity import PeerRole
from swarm.model.ids import RaftId
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ActorDied, AskTimeout, ErrorCode, SwarmError
from swarm.runtime.message import Message
from swarm.runtime.turn import Turn
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire.messages.ca import GetRootCertificate
from swarm.wire.messages.dispatcher import NodeHeartbeat, NodeHeartbeatReply
from swarm.wire.messages.raft import RaftMessages
from swarm.wire.mux import frames as f
from swarm.wire.routing import link as link_module
from swarm.wire.routing.link import Link
from tests.wire.linked import Clock, count_open_calls, get_heartbeat_error, no_leader, pair, settle
from tests.wire.nodes import CLUSTER, open_node


# --- asks ------------------------------------------------------------------------------------------------------------
async def test_ask_is_answered_and_caller_is_the_links_peer(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        reply = await link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)
        assert reply.period_s == pytest.approx(5)
        [caller] = manager.actors["dispatcher"].seen
        assert (caller.node_id, caller.role, caller.cluster_id) == ("w1", "worker", CLUSTER)
        assert caller.address.startswith("w1:")
        assert count_open_calls(link) == 0


async def test_remote_error_keeps_its_code_text_and_details(autojump_clock: Clock) -> None:
    async with pair() as (_, _, link):
        error = await get_heartbeat_error(link, "refuse")
        assert (error.code, error.text) == (ErrorCode.NOT_FOUND, "no such session")
        assert error.details == {"session": "refuse"}


async def test_handler_crash_fails_call_without_closing_link_or_leaking_text(autojump_clock: Clock) -> None:
    async with pair() as (_, _, link):
        error = await get_heartbeat_error(link, "crash")
        assert isinstance(error, ActorDied)
        assert "secret" not in error.text
        await link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)


async def test_reply_of_wrong_type_is_logged_as_incident(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async with pair() as (_, _, link):
        error = await get_heartbeat_error(link, "wrong")
        assert error.code is ErrorCode.INTERNAL
        assert error.details["incident"] in caplog.text
        await link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)


async def test_a_thousand_asks_in_flight_are_all_answered(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        async with trio.open_nursery() as nursery:
            for number in range(1000):
                nursery.start_soon(ask_one, link, str(number))
        assert len(manager.actors["dispatcher"].seen) == 1000


async def ask_one(link: Link, session: str) -> None:
    await link.ref("dispatcher").ask(NodeHeartbeat(session), timeout_s=60)


async def test_ask_timeout_cancels_remote_job(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        before = trio.current_time()
        with pytest.raises(AskTimeout, match=r"manager m1 .* did not answer in time"):
            await link.ref("dispatcher").ask(NodeHeartbeat("keep"), timeout_s=3)
        assert trio.current_time() - before == pytest.approx(3)
        await settle()
        assert manager.actors["dispatcher"].gave_up == 1
        assert count_open_calls(link) == 0


async def test_cancelling_caller_cancels_remote_job(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask_one, link, "keep")
            await settle()
            assert len(manager.actors["dispatcher"].kept) == 1
            nursery.cancel_scope.cancel()
        await settle()
        assert manager.actors["dispatcher"].gave_up == 1
        manager.actors["dispatcher"].kept[0].answer(NodeHeartbeatReply(1.0))
        await settle()
        assert count_open_calls(link) == 0


async def test_ask_cycle_across_nodes_is_rejected_as_deadlock(autojump_clock: Clock) -> None:
    class Asker(Actor):
        """An actor that forwards the request to the other node, which sends it back."""

        link: Link

        @handles(NodeHeartbeat)
        async def forth(self, request: NodeHeartbeat, turn: Turn[NodeHeartbeatReply]) -> NodeHeartbeatReply:
            return await self.link.ref("dispatcher").ask(request, timeout_s=5)

    network = MemoryNetwork()
    async with (
        open_node(network, "m1", PeerRole.MANAGER) as one,
        open_node(network, "m2", PeerRole.MANAGER) as two,
    ):
        for node, other in ((one, two), (two, one)):
            node.router.enter_manager_role(lambda: True, no_leader)
            actor = Asker()
            actor.link = await node.link_to(other)
            ref = await node.start("dispatcher", actor)
        with pytest.raises(SwarmError) as caught:
            await ref.ask(NodeHeartbeat("s"), timeout_s=5)
        assert caught.value.code is ErrorCode.WOULD_DEADLOCK


# --- tells and offers ------------------------------------------------------------------------------------------------
async def test_tells_wait_for_remote_mailbox_and_preserve_order(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, _), open_node(manager.net.network, "m2", PeerRole.MANAGER) as other:
        link = await other.link_to(manager)
        raft = manager.actors["raft"]
        raft.delay_s = 1.0
        before = trio.current_time()
        for number in range(8):
            await link.ref("raft").tell(RaftMessages(RaftId(number), (b"x",)))
        assert trio.current_time() - before >= 4
        await trio.sleep(20)
        assert raft.seen == list(range(8))


async def test_concurrent_tells_are_all_delivered_in_order(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, _), open_node(manager.net.network, "m2", PeerRole.MANAGER) as other:
        link = await other.link_to(manager)
        raft = manager.actors["raft"]
        raft.delay_s = 0.1
        connection = link.connection(link_module.Lane.CONTROL)
        for number in range(50):  # the mailbox must get them in the order in which the link did
            body = encode_message_body(RaftMessages(RaftId(number), ()))
            connection.call(None if number % 2 else Ignored(), f.TELL, "raft.messages", body)
        await trio.sleep(20)
        assert raft.seen == list(range(50))


async def test_cancelled_queued_tell_is_dropped_and_others_are_delivered(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, _), open_node(manager.net.network, "m2", PeerRole.MANAGER) as other:
        link = await other.link_to(manager)
        raft = manager.actors["raft"]
        raft.delay_s = 1.0
        async with trio.open_nursery() as nursery:
            for number in range(4):  # one is being handled, two are in the mailbox
                nursery.start_soon(link.ref("raft").tell, RaftMessages(RaftId(number), ()))
                await settle()
            with trio.move_on_after(0.1) as patience:
                await link.ref("raft").tell(RaftMessages(RaftId(99), ()))
            assert patience.cancelled_caught
            nursery.start_soon(link.ref("raft").tell, RaftMessages(RaftId(4), ()))
        await trio.sleep(10)
        assert raft.seen == list(range(5))


async def test_queued_tells_fail_when_target_actor_stops(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, _), open_node(manager.net.network, "m2", PeerRole.MANAGER) as other:
        link = await other.link_to(manager)
        manager.actors["raft"].delay_s = 1.0
        told: list[ErrorCode] = []

        async def tell() -> None:
            try:
                await link.ref("raft").tell(RaftMessages(RaftId(1), ()))
            except SwarmError as refused:
                told.append(refused.code)

        async with trio.open_nursery() as nursery:
            for _ in range(6):
                nursery.start_soon(tell)
                await settle()
            await manager.scope.stop_actor(manager.actors["raft"].ref, "over")
        assert told == [ErrorCode.UNAVAILABLE] * 3


class Ignored:
    """A pending call whose result is ignored."""

    def on_reply(self, body: bytes) -> None: ...
    def on_error(self, error: SwarmError) -> None: ...
    def on_item(self, body: bytes) -> None: ...
    def on_end(self) -> None: ...


def encode_message_body(message: Message) -> bytes:
    from swarm.wire.codec import encode_message, get_declaration

    return encode_message(get_declaration(message), message)


async def test_offers_are_delivered_or_dropped_without_blocking(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, _), open_node(manager.net.network, "m2", PeerRole.MANAGER) as other:
        link = await other.link_to(manager)
        assert link.ref("raft").offer(RaftMessages(RaftId(1), (b"x",)))
        await settle()
        assert manager.actors["raft"].seen == [1]
        big = RaftMessages(RaftId(2), (bytes(300_000),))
        assert [link.ref("raft").offer(big) for _ in range(4)] == [True, True, False, False]
        link.close("enough")
        assert not link.ref("raft").offer(RaftMessages(RaftId(3), ()))


# --- rejections ------------------------------------------------------------------------------------------------------
async def test_wrong_role_is_rejected_before_reaching_mailbox(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        with pytest.raises(SwarmError) as caught:
            await link.ref("raft").tell(RaftMessages(RaftId(1), ()))
        assert caught.value.code is ErrorCode.DENIED
        assert manager.actors["raft"].seen == []


async def test_a_removed_node_is_refused(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        manager.router.removed = frozenset({"w1"})
        assert (await get_heartbeat_error(link, "s")).code is ErrorCode.DENIED


async def raw_call(link: Link, tag: str, body: bytes = b"\x90", kind: int = f.ASK, **options: Any) -> SwarmError:
    with pytest.raises(SwarmError) as caught:
        await link.connection(link_module.Lane.CONTROL).call_and_wait(kind, tag, body, **options)
    return caught.value


async def test_invalid_calls_are_rejected_with_specific_errors(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, link):
        unknown = await raw_call(link, "no.such")
        assert "unknown message 'no.such'" in unknown.text
        assert "restart the daemon on that node" in unknown.details["hint"]
        assert (
            "cannot be sent as a call of kind tell" in (await raw_call(link, "dispatcher.heartbeat", kind=f.TELL)).text
        )
        assert "cannot be read" in (await raw_call(link, "dispatcher.heartbeat", b"\x91\x07")).text
        assert "cannot be read" in (await raw_call(link, "dispatcher.heartbeat", b"\x91")).text
        forged = ("manager", "m1", CLUSTER, "m1:1")
        error = await raw_call(link, "dispatcher.heartbeat", b"\x91\xa1s", caller=forged)
        assert error.code is ErrorCode.DENIED
        for nobody, about in (
            (("king", "m1", CLUSTER, "m1:1"), "unknown role 'king'"),
            (("manager",), "must be a (role, node"),
        ):
            error = await raw_call(link, "dispatcher.heartbeat", b"\x91\xa1s", caller=nobody)
            assert (error.code, about in error.text) == (ErrorCode.INVALID, True)
        manager.router.unregister("dispatcher")
        assert "is starting" in (await get_heartbeat_error(link, "s")).text


async def test_worker_rejects_manager_request_with_hint(autojump_clock: Clock) -> None:
    async with pair() as (manager, _, _):
        [accepted] = manager.links.all
        with pytest.raises(SwarmError, match=r"is a worker; .* run the command on a manager") as caught:
            await accepted.ref("ca").ask(GetRootCertificate(), timeout_s=5)
        assert caught.value.code is ErrorCode.UNAVAILABLE


async def test_router_bug_is_logged_as_incident_and_link_stays_open(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async with pair() as (manager, _, link):

        def buggy() -> bool:
            raise ZeroDivisionError("the secret of the house")

        manager.router.enter_manager_role(buggy, no_leader)
        error = await get_heartbeat_error(link, "s")
        assert (error.code, "secret" in error.text) == (ErrorCode.INTERNAL, False)
        assert error.details["incident"] in caplog.text and "the secret of the house" in caplog.text
        manager.router.enter_manager_role(lambda: True, no_leader)
        await link.ref("dispatcher").ask(NodeHeartbeat("s"), timeout_s=5)


async def test_undeclared_or_misaddressed_message_is_never_sent(autojump_clock: Clock) -> None:
    from swarm.actors.raft.messages import GetRaftStatus

    async with pair() as (_, _, link):
        with pytest.raises(TypeError, match="cannot be sent to another node"):
            await link.ref("raft").ask(GetRaftStatus(), timeout_s=1)
        with pytest.raises(TypeError, match="must be sent to the actor 'dispatcher'"):
            await link.ref("raft").ask(NodeHeartbeat("s"), timeout_s=1)
