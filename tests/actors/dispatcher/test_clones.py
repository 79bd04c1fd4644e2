"""A second machine with a copy of a node's state runs none of its tasks again; a daemon that was started again is let in."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.model.states import NodeState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.dispatcher import COPY_DETAIL, Assignments, SessionChanged
from tests.actors.dispatcher.world import Agent, World, world


async def refused(here: World, life: str) -> SwarmError:
    with pytest.raises(SwarmError) as caught:
        await here.open(life=life)
    return caught.value


async def beats(agent: Agent, count: int) -> None:
    for _ in range(count):
        await trio.sleep(5)
        await agent.beat()


async def test_a_copy_is_refused_once_the_original_has_shown_that_it_lives(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        original = await here.open(life="first")
        assert (await refused(here, "copy")).code is ErrorCode.UNAVAILABLE
        await beats(original, 1)
        assert (await refused(here, "copy")).code is ErrorCode.UNAVAILABLE, "that one may have been on its way"
        await beats(original, 1)
        error = await refused(here, "copy")
        assert error.code is ErrorCode.DENIED
        assert COPY_DETAIL in error.details
        assert "swarm leave" in error.text
        await original.beat()
        assert here.state() is NodeState.READY


async def test_a_copy_does_not_slip_in_while_the_original_starts_again(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        original = await here.open(life="first")
        await refused(here, "copy")
        await beats(original, 2)
        await here.stack.aclose()  # its daemon stops
        await trio.sleep(1)
        assert (await refused(here, "copy")).code is ErrorCode.DENIED
        await here.open(life="second")
        assert here.state() is NodeState.READY


async def test_a_daemon_is_let_in_at_once_when_its_former_life_has_hung_up(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        await here.open(life="first")
        await here.stack.aclose()
        await here.open(life="second")
        assert here.state() is NodeState.READY


async def test_a_machine_that_lost_its_power_is_let_in_when_its_old_session_has_run_out(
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


async def test_an_older_daemon_which_says_nothing_of_its_life_takes_its_session_over(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with world() as here:
        await here.open(life="first")
        await here.open()
        await here.open(life="second")
        assert here.state() is NodeState.READY


async def test_the_same_daemon_takes_its_session_over(autojump_clock: trio.testing.MockClock) -> None:
    async with world() as here:
        first = await here.open(life="one")
        await here.open(life="one")
        assert (await first.ended()).code is ErrorCode.UNAVAILABLE


async def test_a_daemon_that_came_before_its_former_life_had_hung_up_is_no_copy_of_itself(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """It was refused for good when its connection broke after two heartbeats of its own."""
    async with world() as here:
        await here.open(life="first")
        assert (await refused(here, "second")).code is ErrorCode.UNAVAILABLE
        await here.stack.aclose()  # the connection of the dead daemon is noticed only now
        await beats(await here.open(life="second"), 3)
        await here.stack.aclose()
        await here.open(life="second")
        assert here.state() is NodeState.READY


async def test_a_newcomer_has_the_open_session_probed(autojump_clock: trio.testing.MockClock) -> None:
    """A machine that was back 4 s after a power cut waited for its old connection to time out, and was declared DOWN."""
    async with world() as here:
        original = await here.open(life="first")
        assert isinstance(await original.next(), SessionChanged)
        assert isinstance(await original.next(), Assignments)
        await refused(here, "second")
        assert isinstance(await original.next(), SessionChanged)
