"""A node confirms each network change in the session that delivered it, and retries until the leader has received the
confirmation.
"""

from __future__ import annotations

from typing import Any

import trio

from swarm.actors.agent.session import SessionUp
from swarm.actors.agent.tasks.network_keepers import NetworkKeeper
from swarm.actors.tunnel.messages import Underlay
from swarm.model.ids import NodeId
from swarm.plan.networks.names import NetworkChange
from swarm.runtime import Actor, ErrorCode, Ref, SwarmError, Turn, handles, open_scope
from swarm.wire.messages.dispatcher import Assignments, ConfirmNetworks
from tests.actors.agent.tasks.test_departure import resolve_nothing
from tests.actors.agent.world import ME, Highest

WORK_S = 1.0


class Leader(Actor):
    """A fake leader that takes one second per confirmation and rejects the first `refusals` of them."""

    def __init__(self, refusals: int = 0) -> None:
        self.refusals = refusals
        self.heard: list[tuple[str, int]] = []

    @handles(ConfirmNetworks)
    def confirm(self, request: ConfirmNetworks, turn: Turn[None]) -> None:
        if self.refusals:
            self.refusals -= 1
            raise SwarmError(ErrorCode.UNAVAILABLE, "too busy")
        self.heard.append((request.session_id, request.sequence))
        self.answer_in_job(turn, trio.sleep, WORK_S)


def make_assignments(sequence: int) -> Assignments:
    return Assignments(sequence, full=False, networks=(NetworkChange("backend"),))


def session(name: str, dispatcher: Ref) -> SessionUp:
    return SessionUp(1, name, dispatcher, NodeId("m1"), awaits_networks=True)


async def test_message_from_earlier_session_is_not_confirmed_in_the_next(autojump_clock: Any) -> None:
    keeper, leader = NetworkKeeper(ME, None, None, resolve_nothing, Highest(), Underlay()), Leader()
    async with open_scope("managers") as scope, trio.open_nursery() as nursery:
        dispatcher = await scope.start("dispatcher", lambda: leader)
        first = keeper.session = session("first", dispatcher)
        nursery.start_soon(keeper.confirm, first, make_assignments(500))
        await trio.sleep(WORK_S / 2)
        await keeper.confirm(first, make_assignments(501))
        second = keeper.session = session("second", dispatcher)
        await trio.sleep(WORK_S)
        assert leader.heard == [("first", 500)]
        await keeper.confirm(second, make_assignments(1))
        assert leader.heard == [("first", 500), ("second", 1)]


async def test_rejected_confirmation_is_retried_with_the_latest_sequence(autojump_clock: Any) -> None:
    keeper, leader = NetworkKeeper(ME, None, None, resolve_nothing, Highest(), Underlay()), Leader(refusals=2)
    async with open_scope("managers") as scope, trio.open_nursery() as nursery:
        now = keeper.session = session("now", await scope.start("dispatcher", lambda: leader))
        nursery.start_soon(keeper.confirm, now, make_assignments(1))
        await trio.sleep(0.01)
        await keeper.confirm(now, make_assignments(2))
        await trio.sleep(WORK_S * 3)
        assert leader.heard == [("now", 2)]
