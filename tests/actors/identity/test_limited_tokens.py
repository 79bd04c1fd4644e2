"""Joining with limited tokens: how many nodes they admit, including concurrent joins and lost replies."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.ca.tokens import SECRET_RANDOM_BYTES, generate_token, hash_token_secret, parse_token
from swarm.model.ids import Instant
from swarm.model.limited_tokens import LimitedToken
from swarm.model.states import Role
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.local_store import HoldProposals
from tests.actors.identity.test_authority import CLUSTER, NOW, ROOT, AuthorityHarness, make_join_request, open_authority

ONCE = generate_token(ROOT, b"1" * SECRET_RANDOM_BYTES)


def make_limited_token(uses: int | None = 1, role: Role = Role.WORKER) -> LimitedToken:
    return LimitedToken("t", role, hash_token_secret(parse_token(ONCE)), Instant(NOW + 60), uses)


def uses_left(here: AuthorityHarness) -> list[int | None]:
    assert here.store.cluster is not None
    return [token.uses_left for token in here.store.cluster.limited_tokens]


async def test_each_join_consumes_a_use_and_the_last_removes_the_token(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_authority(evolve(CLUSTER, limited_tokens=(make_limited_token(2, Role.MANAGER),))) as here:
        issued = await here.ca.ask(make_join_request(ONCE, number=5), timeout_s=5)
        node = here.store.node(issued.node_id)
        assert node is not None and node.role is Role.MANAGER
        assert uses_left(here) == [1]
        await here.ca.ask(make_join_request(ONCE, number=6), timeout_s=5)
        assert uses_left(here) == []
        with pytest.raises(SwarmError, match=r"used up.*swarm token worker") as caught:
            await here.ca.ask(make_join_request(ONCE, number=7), timeout_s=5)
        assert caught.value.code is ErrorCode.DENIED and ONCE[-25:] not in caught.value.text
        assert len(here.store.nodes()) == 2


async def test_join_retried_after_a_lost_reply_needs_no_second_use(autojump_clock: trio.testing.MockClock) -> None:
    async with open_authority(evolve(CLUSTER, limited_tokens=(make_limited_token(),))) as here:
        first = await here.ca.ask(make_join_request(ONCE), timeout_s=5)
        again = await here.ca.ask(make_join_request(ONCE), timeout_s=5)
        assert first.node_id == again.node_id and len(here.store.nodes()) == 1


async def test_only_one_of_two_concurrent_joins_gets_the_last_use(autojump_clock: trio.testing.MockClock) -> None:
    async with open_authority(evolve(CLUSTER, limited_tokens=(make_limited_token(),))) as here:
        ends: list[str] = []

        async def join(number: int) -> None:
            try:
                await here.ca.ask(make_join_request(ONCE, number=number), timeout_s=5)
                ends.append("in")
            except SwarmError as error:
                ends.append(error.code)

        await here.store_ref.ask(HoldProposals(True), timeout_s=1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(join, 5)
            nursery.start_soon(join, 6)
            await trio.sleep(1)
            await here.store_ref.ask(HoldProposals(False), timeout_s=1)
        assert sorted(ends) == sorted(["in", ErrorCode.DENIED])
        assert len(here.store.nodes()) == 1


async def test_expired_token_is_rejected(autojump_clock: trio.testing.MockClock) -> None:
    async with open_authority(evolve(CLUSTER, limited_tokens=(make_limited_token(None),))) as here:
        await here.ca.ask(make_join_request(ONCE, number=5), timeout_s=5)
        here.clock.at = NOW + 60
        with pytest.raises(SwarmError, match="expired"):
            await here.ca.ask(make_join_request(ONCE, number=6), timeout_s=5)
