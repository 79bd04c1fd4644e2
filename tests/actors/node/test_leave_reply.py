"""Tests a leave whose reply is lost, because the manager closes the connection of the node that it has just removed."""

from types import SimpleNamespace

import pytest
import trio

from swarm.actors.node.leaving import LeaveOperation
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.authorize import NODE_REMOVED_MESSAGE

REMOVED = f"cannot notify a manager that this node is leaving: {NODE_REMOVED_MESSAGE}"


async def request_removal(*errors):
    """Request the removal from an agent that fails with these errors in turn, and then repeats the last one."""
    remaining = list(errors)

    async def ask(request, timeout_s):
        raise SwarmError(ErrorCode.UNAVAILABLE, remaining.pop(0) if len(remaining) > 1 else remaining[0])

    await LeaveOperation._request_node_removal(SimpleNamespace(agent=SimpleNamespace(ask=ask), news=trio.Event), 15.0)


async def test_leave_succeeds_if_the_retry_finds_the_node_removed(autojump_clock):
    await request_removal("the connection was closed", REMOVED)
    assert trio.current_time() < 15.0


async def test_node_that_was_removed_before_the_leave_still_needs_force(autojump_clock):
    with pytest.raises(SwarmError, match="swarm leave --force"):
        await request_removal(REMOVED)
