"""The `tokens` actor: handles operator requests about limited join tokens, and computes the changes they make."""

from __future__ import annotations

from attrs import evolve

from swarm.actors.control.requests import OperatorApiActor, ReplyBuilder
from swarm.ca.tokens import SECRET_RANDOM_BYTES, generate_token, hash_token_secret, parse_token
from swarm.model.changes import Transaction, Update
from swarm.model.ids import Instant
from swarm.model.limited_tokens import LimitedToken, list_valid_tokens
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.plan.requests.lookup import require_cluster
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.tokens import CreatedToken, CreateToken, LimitedTokenView, ListTokens, RemoveTokens

TOKENS_MAX = 200
"""The maximum number of limited join tokens. All such tokens are stored in the cluster object, which is rewritten
whenever a token is used.
"""
TOKEN_USES_MAX = 10_000
TOKEN_LIFETIME_MIN_S = 10.0
TOKEN_LIFETIME_MAX_S = 365 * 86400.0


def create_token(
    view: StoreView, request: CreateToken, now: Instant, entropy: Entropy
) -> tuple[Transaction, LimitedTokenView, str]:
    """Create a limited join token. Return a tuple of the transaction that stores the token, the token's limits, and the
    token string.
    """
    cluster = require_cluster(view)
    if not TOKEN_LIFETIME_MIN_S <= request.expires_s <= TOKEN_LIFETIME_MAX_S:
        raise SwarmError(ErrorCode.INVALID, "--expires must be between 10 seconds and 365 days")
    if request.uses is not None and not 1 <= request.uses <= TOKEN_USES_MAX:
        raise SwarmError(ErrorCode.INVALID, f"--uses must be between 1 and {TOKEN_USES_MAX}")
    valid_tokens = list_valid_tokens(cluster.limited_tokens, now)
    if len(valid_tokens) >= TOKENS_MAX:
        text = (
            f"the cluster already has {len(valid_tokens)} limited join tokens (created with --expires or --uses), which is "
            "the maximum"
        )
        raise SwarmError(
            ErrorCode.PRECONDITION,
            text,
            {"hint": "run `swarm token ls` to list the tokens and `swarm token rm` to remove some"},
        )
    text = generate_token(cluster.root_certificate, entropy.bytes(SECRET_RANDOM_BYTES))
    expires_at = Instant(now + request.expires_s)
    token = LimitedToken(
        entropy.new(), request.role, hash_token_secret(parse_token(text)), expires_at, request.uses, created_at=now
    )
    return (Update(evolve(cluster, limited_tokens=(*valid_tokens, token))),), _build_token_view(token), text


def remove_tokens(
    view: StoreView, ids: tuple[str, ...], now: Instant
) -> tuple[Transaction, tuple[LimitedTokenView, ...]]:
    """Build the transaction that removes limited join tokens. Return it together with a view of each removed token."""
    cluster = require_cluster(view)
    tokens = list_valid_tokens(cluster.limited_tokens, now)
    removed_ids = {_find_token(tokens, id).id for id in dict.fromkeys(ids)}
    remaining = tuple([token for token in tokens if token.id not in removed_ids])
    removed = tuple([_build_token_view(token) for token in tokens if token.id in removed_ids])
    return (Update(evolve(cluster, limited_tokens=remaining)),), removed


def list_token_views(view: StoreView, now: Instant) -> tuple[LimitedTokenView, ...]:
    """Return the tokens that are still valid, oldest first."""
    return tuple([_build_token_view(token) for token in list_valid_tokens(require_cluster(view).limited_tokens, now)])


def _find_token(tokens: tuple[LimitedToken, ...], id: str) -> LimitedToken:
    matches = [token for token in tokens if id and token.id.startswith(id)]
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise SwarmError(
            ErrorCode.INVALID, f"ID prefix {quote_input(id)} matches {len(matches)} tokens: use a longer prefix"
        )
    text = f"there is no join token {quote_input(id)}; it may have expired"
    raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "run `swarm token ls` to list the remaining tokens"})


def _build_token_view(token: LimitedToken) -> LimitedTokenView:
    return LimitedTokenView(token.id, token.role, token.uses_left, token.created_at, token.expires_at)


class TokensApi(OperatorApiActor):
    """The limited join token API actor. Handles the messages in `swarm/wire/messages/tokens.py`."""

    @handles(CreateToken)
    def create(self, request: CreateToken, turn: Turn[CreatedToken]) -> None:

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[CreatedToken]]:
            group, limits, text = create_token(view, request, self._clock.now(), self._manager.entropy)
            return group, lambda after: CreatedToken(text, self._manager.get_advertise_address(), limits)

        self._serve_write(turn, decide)

    @handles(ListTokens)
    def list(self, request: ListTokens, turn: Turn[tuple[LimitedTokenView, ...]]) -> None:
        """List the tokens that are neither expired nor used up."""
        self._serve_read(turn, False, lambda view: list_token_views(view, self._clock.now()))

    @handles(RemoveTokens)
    def remove(self, request: RemoveTokens, turn: Turn[tuple[LimitedTokenView, ...]]) -> None:

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[tuple[LimitedTokenView, ...]]]:
            group, removed = remove_tokens(view, request.ids, self._clock.now())
            return group, lambda after: removed

        self._serve_write(turn, decide)
