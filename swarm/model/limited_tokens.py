"""Defines join tokens that expire or have a limited number of uses.

The cluster stores only a digest of each secret, so a copy of its state is not enough to join. Expired tokens are
dropped the next time the list changes; until then, they are neither accepted nor shown.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.model.states import Role


@frozen
class LimitedToken:
    """A join token that expires at a given time, or after a given number of uses."""

    id: str
    role: Role
    digest: str
    """The SHA-256 digest of the token's secret."""
    expires_at: Instant
    uses_left: int | None = None
    """The number of nodes that may still join with the token, or None for no limit."""
    created_at: Instant = Instant(0.0)


def list_valid_tokens(tokens: Iterable[LimitedToken], now: Instant) -> tuple[LimitedToken, ...]:
    """Return the tokens that have not expired and have uses left."""
    return tuple([token for token in tokens if now < token.expires_at and token.uses_left != 0])


def find_valid_token(digest: str, tokens: Iterable[LimitedToken], now: Instant) -> LimitedToken | None:
    """Return the valid token whose secret has this digest, or None."""
    return next((token for token in list_valid_tokens(tokens, now) if token.digest == digest), None)


def consume_token(used_token: LimitedToken, tokens: tuple[LimitedToken, ...], now: Instant) -> tuple[LimitedToken, ...]:
    """Return the token list after one use of `used_token`. The list is unchanged if that token has no use limit."""
    if used_token.uses_left is None:
        return tokens
    updated = evolve(used_token, uses_left=used_token.uses_left - 1)
    return list_valid_tokens([updated if token.id == used_token.id else token for token in tokens], now)
