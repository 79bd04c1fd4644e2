"""Whether a manager may force a new cluster, based on the logs of the other managers that still respond."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from attrs import define, evolve

from swarm.actors.raft.survivors import LEADER_STEP_DOWN_TIMEOUT_S, check_other_managers
from swarm.ca.identity import Peer, PeerRole
from swarm.model.ids import Instant, NodeId
from swarm.ports.network.net import DialError
from swarm.raft.messages import Member
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.node import GetNodeStatus, MemberView, NodeStatusView

OTHERS = (Member(2, "n2", "b:1"), Member(3, "n3", "c:1"))
VIEW = NodeStatusView(
    version="1", node_id=NodeId("n2"), cluster_id="c", hostname="m2", role="manager", state="waiting", pid=1, state_dir="",
    listen_address="", advertise_address="b:1", managers=(), executors=(), certificate_expires_at=Instant(0),
    tasks_running=0, members=(MemberView(2, NodeId("n2"), "b:1", leader=False, reachable=True),), last_index=9, last_term=2,
)  # fmt: skip
LEADING = evolve(VIEW, members=(MemberView(2, NodeId("n2"), "b:1", leader=True, reachable=True),))


@define
class Survivor:
    """A fake manager that responds at b:1. All other addresses refuse connections."""

    view: Callable[[], NodeStatusView]
    peer: Peer = Peer(PeerRole.MANAGER, "n2", "c")

    async def get_or_dial(self, address: str, *, timeout_s: float) -> Any:
        if address != "b:1":
            raise DialError("refused")
        return self

    def ref(self, name: str) -> Any:
        assert name == "node"
        return self

    async def ask(self, request: GetNodeStatus, *, timeout_s: float) -> NodeStatusView:
        return self.view()


@pytest.mark.parametrize("last", [(2, 9), (2, 10), (3, 1)])
async def test_survivor_without_a_newer_log_does_not_block_recovery(last: tuple[int, int]) -> None:
    assert await check_other_managers(OTHERS, Survivor(lambda: VIEW), *last) == (OTHERS[1],)


@pytest.mark.parametrize("last", [(2, 8), (1, 100)])
async def test_survivor_with_a_newer_log_must_be_used_instead(last: tuple[int, int]) -> None:
    with pytest.raises(SwarmError, match="m2 at b:1 holds a newer log") as caught:
        await check_other_managers(OTHERS, Survivor(lambda: VIEW), *last)
    assert caught.value.code is ErrorCode.PRECONDITION
    assert "on m2" in caught.value.details["hint"]


async def test_force_new_cluster_is_refused_while_the_managers_have_a_leader(
    autojump_clock: trio.testing.MockClock,
) -> None:
    with pytest.raises(SwarmError, match="the cluster is still working") as caught:
        await check_other_managers(OTHERS, Survivor(lambda: LEADING), 9, 9)
    assert "without --force-new-cluster" in caught.value.details["hint"]


async def test_leader_that_just_lost_quorum_is_given_time_to_step_down(
    autojump_clock: trio.testing.MockClock,
) -> None:
    began = trio.current_time()
    survivor = Survivor(lambda: LEADING if trio.current_time() < began + LEADER_STEP_DOWN_TIMEOUT_S else VIEW)
    assert await check_other_managers(OTHERS, survivor, 9, 9) == (OTHERS[1],)


async def test_wrong_node_or_manager_without_a_log_counts_as_unseen() -> None:
    stranger = Survivor(lambda: VIEW, Peer(PeerRole.MANAGER, "n7", "c"))
    assert await check_other_managers(OTHERS, stranger, 1, 1) == OTHERS
    assert await check_other_managers(OTHERS, Survivor(lambda: evolve(VIEW, last_index=0)), 1, 1) == OTHERS
