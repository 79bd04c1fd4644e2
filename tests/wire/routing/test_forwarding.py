"""Tests what a worker learns about removals from the manager that forwards its calls."""

import pytest
import trio

from swarm.ca.identity import PeerRole
from swarm.model.error_causes import ErrorCause, find_cause
from swarm.model.errors import ErrorCode
from swarm.testing.doubles.net import MemoryNetwork
from swarm.wire.authorize import NODE_REMOVED_MESSAGE
from tests.wire.linked import Dispatcher, get_heartbeat_error, no_leader, settle
from tests.wire.nodes import open_node


@pytest.mark.parametrize("event", ["leader refuses", "leader closes", "older leader closes", "follower closes"])
async def test_worker_does_not_mistake_a_managers_removal_for_its_own(autojump_clock, event):
    network = MemoryNetwork()
    async with (
        open_node(network, "m1", PeerRole.MANAGER) as leader,
        open_node(network, "m2", PeerRole.MANAGER) as follower,
        open_node(network, "w1", PeerRole.WORKER) as worker,
        trio.open_nursery() as nursery,
    ):
        leader.router.enter_manager_role(lambda: True, no_leader)
        follower.router.enter_manager_role(lambda: False, lambda: follower.link_to(leader))
        await leader.start("dispatcher", Dispatcher())
        link = await worker.link_to(follower)

        async def close_manager_link():
            await settle()
            closer = follower if event == "follower closes" else leader
            cause = "" if event == "older leader closes" else ErrorCause.NODE_REMOVED.value
            closer.links.close_where(lambda link: link.peer.role is PeerRole.MANAGER, NODE_REMOVED_MESSAGE, cause)

        if event == "leader refuses":
            leader.router.removed = frozenset({"m2"})
        else:
            nursery.start_soon(close_manager_link)
        error = await get_heartbeat_error(link, "keep")
        assert NODE_REMOVED_MESSAGE not in error.text  # An older worker searches the text.
        assert (error.code, find_cause(error)) == (ErrorCode.UNAVAILABLE, None)

        follower.router.removed = frozenset({"w1"})
        assert find_cause(await get_heartbeat_error(link, "s")) is ErrorCause.NODE_REMOVED
