"""A clone of a node's state on a second host is refused, so no task runs twice. A restarted daemon is admitted."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.model.states import NodeState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import CLONE_DETAIL_KEY, Assignments, SessionChanged
from tests.actors.dispatcher.world import Agent, World, world


async def expect_refusal(here: World, life: str) -> SwarmError:
    with pytest.raises(SwarmError) as caught:
        await here.open(life=life)
    return caught.value


async def send_heartbeats(agent: Agent, count: int) -> None:
    for _ in range(count):
        await trio.sleep(5)
        await agent.beat()


async def test_clone_is_denied_once_the_original_has_proved_to_be_alive(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        original = await here.open(life="first")
        assert (await expect_refusal(here, "copy")).code is ErrorCode.UNAVAILABLE
        await send_heartbeats(original, 1)
        assert (await expect_refusal(here, "copy")).code is ErrorCode.UNAVAILABLE, "that one may have been on its way"
        await send_heartbeats(original, 1)
        error = await expect_refusal(here, "copy")
        assert error.code is ErrorCode.DENIED
        assert CLONE_DETAIL_KEY in error.details
        assert "swarm leave" in error.text
        await original.beat()
        assert here.state() is NodeState.READY


async def test_clone_is_denied_while_the_original_restarts(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        original = await here.open(life="first")
        await expect_refusal(here, "copy")
        await send_heartbeats(original, 2)
        await here.stack.aclose()  # its daemon stops
        await trio.sleep(1)
        assert (await expect_refusal(here, "copy")).code is ErrorCode.DENIED
        await here.open(life="second")
        assert here.state() is NodeState.READY


async def test_restarted_daemon_is_admitted_once_its_old_connection_is_closed(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        await here.open(life="first")
        await here.stack.aclose()
        await here.open(life="second")
        assert here.state() is NodeState.READY


async def test_node_that_lost_power_is_admitted_when_its_old_session_expires(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        await here.open(life="first")
        with trio.fail_after(25):
            while True:
                try:
                    await here.open(life="second")
                    break
                except SwarmError as error:
                    assert error.code is ErrorCode.UNAVAILABLE
                    await trio.sleep(1)
        assert here.state() is NodeState.READY


async def test_older_daemon_without_an_incarnation_id_takes_over_its_session(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        await here.open(life="first")
        await here.open()
        await here.open(life="second")
        assert here.state() is NodeState.READY


async def test_same_incarnation_takes_over_its_session(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        first = await here.open(life="one")
        await here.open(life="one")
        assert (await first.ended()).code is ErrorCode.UNAVAILABLE


async def test_daemon_that_reconnects_before_its_old_connection_closes_is_not_a_clone(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Regression test: the daemon was permanently refused when its connection broke after it had sent two heartbeats."""
    async with world() as here:
        await here.open(life="first")
        assert (await expect_refusal(here, "second")).code is ErrorCode.UNAVAILABLE
        await here.stack.aclose()  # the dead daemon's connection is only now detected as closed
        await send_heartbeats(await here.open(life="second"), 3)
        await here.stack.aclose()
        await here.open(life="second")
        assert here.state() is NodeState.READY


async def test_new_incarnation_triggers_a_probe_of_the_open_session(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: a node that came back 4 s after a power failure waited for its old connection to time out and
    was declared DOWN.
    """
    async with world() as here:
        original = await here.open(life="first")
        assert isinstance(await original.next(), SessionChanged)
        assert isinstance(await original.next(), Assignments)
        await expect_refusal(here, "second")
        assert isinstance(await original.next(), SessionChanged)
