"""Stopping a task on a network waits, with a timeout, until the leader confirms that no node routes to it anymore."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.actors.agent.session import SessionUp
from swarm.actors.agent.tasks.network_keepers import (
    CONCURRENT_DEREGISTRATIONS_MAX,
    DEREGISTRATION_RETRY_DELAY_S,
    DEREGISTRATION_TIMEOUT_S,
    NetworkKeeper,
)
from swarm.actors.tunnel.messages import Underlay
from swarm.model.ids import NodeId, TaskId
from swarm.runtime import Actor, ErrorCode, SwarmError, Turn, handles, open_scope
from swarm.wire.messages.dispatcher import AwaitTaskDeregistration
from tests.actors.agent.world import ME, Highest


class Leader(Actor):
    """A fake leader that rejects the first `refusals` requests and replies to the others after `work_s` seconds."""

    def __init__(self, work_s: float, refusals: int) -> None:
        self.work_s = work_s
        self.refusals = refusals
        self.open = self.open_max = 0

    @handles(AwaitTaskDeregistration)
    def depart(self, request: AwaitTaskDeregistration, turn: Turn[None]) -> None:
        if self.refusals:
            self.refusals -= 1
            raise SwarmError(ErrorCode.NOT_FOUND, "there is no such session")
        self.open += 1
        self.open_max = max(self.open, self.open_max)
        self.answer_in_job(turn, self.work)

    async def work(self) -> None:
        await trio.sleep(self.work_s)
        self.open -= 1


async def resolve_nothing(host: str) -> str:
    await trio.lowlevel.checkpoint()
    return ""


@pytest.mark.parametrize(
    ("work_s", "refusals", "awaits", "waits_s"),
    [
        (3.0, 0, True, 3.0),
        (1.0, 2, True, 1.0 + 2 * DEREGISTRATION_RETRY_DELAY_S),
        (99.0, 0, True, DEREGISTRATION_TIMEOUT_S),
        (99.0, 0, False, 0.0),
    ],
)
async def test_stop_waits_for_the_leader_up_to_the_timeout(
    work_s: float, refusals: int, awaits: bool, waits_s: float, autojump_clock: Any
) -> None:
    keeper = NetworkKeeper(ME, None, None, resolve_nothing, Highest(), Underlay())
    async with open_scope("managers") as scope:
        dispatcher = await scope.start("dispatcher", lambda: Leader(work_s, refusals))
        keeper.session = SessionUp(1, "session", dispatcher, NodeId("m1"), awaits)
        began = trio.current_time()
        await keeper.wait_for_deregistration(TaskId("t1"))
        assert trio.current_time() - began == pytest.approx(waits_s, abs=0.1)


async def test_stop_without_a_manager_waits_for_the_next_session(autojump_clock: Any) -> None:
    keeper = NetworkKeeper(ME, None, None, resolve_nothing, Highest(), Underlay())
    began = trio.current_time()
    await keeper.wait_for_deregistration(TaskId("t1"))
    assert trio.current_time() - began == pytest.approx(DEREGISTRATION_TIMEOUT_S, abs=0.1)


async def test_concurrent_departure_requests_are_limited(autojump_clock: Any) -> None:
    keeper, leader = NetworkKeeper(ME, None, None, resolve_nothing, Highest(), Underlay()), Leader(0.01, 0)
    async with open_scope("managers") as scope:
        dispatcher = await scope.start("dispatcher", lambda: leader)
        keeper.session = SessionUp(1, "session", dispatcher, NodeId("m1"), awaits_networks=True)
        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(keeper.wait_for_deregistration, TaskId(f"t{number}"))
        assert leader.open_max == CONCURRENT_DEREGISTRATIONS_MAX
