"""Tests that simulated byte streams behave like sockets: data arrives complete, in order and in fragments, and ends
with EOF or a reset.
"""

from __future__ import annotations

import pytest
import trio

from swarm.ports.entropy import SeededEntropy
from swarm.testing.sim.deterministic import run_seeded
from swarm.testing.sim.net import DaemonIncarnation, SimNetwork
from swarm.testing.sim.streams import SimStream, SimStreams


async def connect_pair(network: SimNetwork) -> tuple[SimStream, SimStream, DaemonIncarnation, DaemonIncarnation]:
    near, far = DaemonIncarnation("a"), DaemonIncarnation("b")
    (listener,) = await SimStreams(network, far).listen("b", 1)
    stream = await SimStreams(network, near).connect("b", 1)
    accepted = await listener.accept()
    assert isinstance(stream, SimStream) and isinstance(accepted, SimStream)
    return stream, accepted, near, far


def make_network(seed: str = "x") -> SimNetwork:
    return SimNetwork(SeededEntropy(seed))


def test_all_bytes_arrive_in_order_and_some_chunks_are_fragmented() -> None:
    async def story() -> None:
        near, far, _, _ = await connect_pair(make_network())
        sent = [bytes([number]) * 100 for number in range(200)]

        async def send() -> None:
            for chunk in sent:
                await near.send_all(chunk)
            await near.send_eof()

        got: list[bytes] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            while data := await far.receive_some(80):
                got.append(data)
        assert b"".join(got) == b"".join(sent)
        assert max(map(len, got)) == 80
        assert len({len(data) for data in got}) > 3, "no chunk was torn anywhere but at 80"

    run_seeded("x", story)


def test_cut_resets_both_ends() -> None:
    async def story() -> None:
        network = make_network()
        near, far, _, _ = await connect_pair(network)
        network.cut("a", "b")
        for stream in (near, far):
            with pytest.raises(trio.BrokenResourceError):
                await stream.receive_some()
            with pytest.raises(trio.BrokenResourceError):
                await stream.send_all(b"x")

    run_seeded("x", story)


def test_data_sent_before_close_is_read_before_eof() -> None:
    async def story() -> None:
        near, far, _, _ = await connect_pair(make_network())
        await near.send_all(b"last words")
        await near.aclose()
        got = b""
        while data := await far.receive_some():
            got += data
        assert got == b"last words"
        with pytest.raises(trio.ClosedResourceError):
            await near.receive_some()

    run_seeded("x", story)


def test_connect_is_refused_without_listener_and_killed_daemon_sends_nothing() -> None:
    async def story() -> None:
        network = make_network()
        near, far, life, _ = await connect_pair(network)
        with pytest.raises(ConnectionRefusedError):
            await SimStreams(network, life).connect("b", 2)
        network.refusing.add("b")
        with pytest.raises(ConnectionRefusedError):
            await SimStreams(network, life).connect("b", 1)
        life.revoked = True
        with trio.move_on_after(10):
            await near.send_all(b"from beyond")
        with trio.move_on_after(10):
            await far.receive_some()
            pytest.fail("a killed process sent something")

    run_seeded("x", story)


def test_blocked_direction_delays_data_and_handshakes() -> None:
    async def story() -> None:
        network = make_network()
        near, far, life, _ = await connect_pair(network)
        network.block("a", "b")
        await near.send_all(b"late")
        with trio.move_on_after(5) as scope:
            await far.receive_some()
        assert scope.cancelled_caught
        with trio.move_on_after(5) as scope:
            await SimStreams(network, life).connect("b", 1)
        assert scope.cancelled_caught
        network.heal()
        assert (await far.receive_some())[:1] == b"l"

    run_seeded("x", story)


def test_power_loss_discards_a_message_that_is_being_read() -> None:
    """The reader has seen the message, and only yields to other tasks before it takes it."""

    async def story() -> None:
        network = make_network()
        pipe, _ = network.connect(DaemonIncarnation("a"), DaemonIncarnation("b"))
        assert pipe.offer(b"lost")
        await trio.sleep(60)
        got: list[bytes] = []

        async def read() -> None:
            got.append(await pipe.get())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            await trio.lowlevel.checkpoint()  # the reader has started
            network.power_off_host("b")
            await trio.sleep(60)
            assert got == []
            nursery.cancel_scope.cancel()

    for seed in "abcdefgh":  # the seed determines the order in which tasks run
        run_seeded(seed, story)
