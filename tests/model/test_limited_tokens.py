"""Tests that a limited join token never exceeds its use count or outlives its expiry, in any order of events."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant
from swarm.model.limited_tokens import LimitedToken, consume_token, find_valid_token, list_valid_tokens
from swarm.model.states import Role

_TOKENS = st.lists(
    st.tuples(st.none() | st.integers(1, 3), st.integers(1, 20)), min_size=1, max_size=4
).map(
    lambda limits: tuple(
        [
            LimitedToken(str(number), Role.WORKER, f"digest {number}", Instant(end), uses)
            for number, (uses, end) in enumerate(limits)
        ]
    )
)  # fmt: skip


@given(_TOKENS, st.lists(st.tuples(st.integers(0, 3), st.integers(0, 3)), max_size=20))
def test_token_never_exceeds_its_use_count_or_expiry(
    given_out: tuple[LimitedToken, ...], uses: list[tuple[int, int]]
) -> None:
    now, tokens, used = Instant(0.0), given_out, dict.fromkeys([token.id for token in given_out], 0)
    for number, pause in uses:
        now = Instant(now + pause)
        found = find_valid_token(f"digest {number}", tokens, now)
        first = next((token for token in given_out if token.id == str(number)), None)
        may = first is not None and now < first.expires_at and first.uses_left != used[first.id]
        assert (found is not None) is may
        if found is not None:
            tokens = consume_token(found, tokens, now)
            used[found.id] += 1
    assert {token.id for token in list_valid_tokens(tokens, now)} <= set(used)


def test_last_use_removes_the_token_and_all_expired_tokens() -> None:
    once = LimitedToken("a", Role.WORKER, "a", Instant(10.0), 1)
    expired, other = (
        LimitedToken("b", Role.WORKER, "b", Instant(1.0)),
        LimitedToken("c", Role.MANAGER, "c", Instant(10.0)),
    )
    assert consume_token(once, (once, expired, other), Instant(5.0)) == (other,)
