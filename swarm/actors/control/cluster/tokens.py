"""The actor `tokens`: answers operators' requests about limited join tokens, with functions that decide."""

from __future__ import annotations

from attrs import evolve

from swarm.actors.control.requests import OperatorsActor, Read
from swarm.ca.tokens import SECRET_RANDOM_BYTES, new_token, parse_token, secret_digest
from swarm.model.changes import Group, Update
from swarm.model.ids import Instant
from swarm.model.limited_tokens import LimitedToken, valid_tokens
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.plan.requests.lookup import the_cluster
from swarm.ports.entropy import Entropy
from swarm.runtime.actor import on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.tokens import CreatedToken, CreateToken, LimitedTokenView, ListTokens, RemoveTokens

TOKENS_MAX = 200
"""All of them are in the cluster object, which every use replaces."""
USES_MAX = 10_000
EXPIRES_S_MIN = 10.0
EXPIRES_S_MAX = 365 * 86400.0


def create_token(
    view: StoreView, request: CreateToken, now: Instant, entropy: Entropy
) -> tuple[Group, LimitedTokenView, str]:
    """The group that adds a token, then its limits and its text."""
    cluster = the_cluster(view)
    if not EXPIRES_S_MIN <= request.expires_s <= EXPIRES_S_MAX:
        raise SwarmError(ErrorCode.INVALID, "--expires is between 10 seconds and 365 days")
    if request.uses is not None and not 1 <= request.uses <= USES_MAX:
        raise SwarmError(ErrorCode.INVALID, f"--uses is between 1 and {USES_MAX}")
    present = valid_tokens(cluster.limited_tokens, now)
    if len(present) >= TOKENS_MAX:
        text = f"the cluster already has {len(present)} limited join tokens, the most that it can have"
        raise SwarmError(
            ErrorCode.PRECONDITION, text, {"hint": "swarm token ls shows them, swarm token rm removes them"}
        )
    text = new_token(cluster.root_certificate, entropy.bytes(SECRET_RANDOM_BYTES))
    expires_at = Instant(now + request.expires_s)
    token = LimitedToken(
        entropy.new(), request.role, secret_digest(parse_token(text)), expires_at, request.uses, created_at=now
    )
    return (Update(evolve(cluster, limited_tokens=(*present, token))),), _shown(token), text


def remove_tokens(view: StoreView, ids: tuple[str, ...], now: Instant) -> tuple[Group, tuple[LimitedTokenView, ...]]:
    """The group that removes the tokens, and what they were."""
    cluster = the_cluster(view)
    present = valid_tokens(cluster.limited_tokens, now)
    gone = {_find(present, id).id for id in dict.fromkeys(ids)}
    left = tuple([token for token in present if token.id not in gone])
    removed = tuple([_shown(token) for token in present if token.id in gone])
    return (Update(evolve(cluster, limited_tokens=left)),), removed


def token_views(view: StoreView, now: Instant) -> tuple[LimitedTokenView, ...]:
    """The tokens that still let a machine in, oldest first."""
    return tuple([_shown(token) for token in valid_tokens(the_cluster(view).limited_tokens, now)])


def _find(tokens: tuple[LimitedToken, ...], id: str) -> LimitedToken:
    found = [token for token in tokens if id and token.id.startswith(id)]
    if len(found) == 1:
        return found[0]
    if found:
        raise SwarmError(
            ErrorCode.INVALID, f"{quoted(id)} is the beginning of {len(found)} tokens' ids: type more of it"
        )
    text = f"there is no join token {quoted(id)}; it may have expired"
    raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "swarm token ls lists those that are left"})


def _shown(token: LimitedToken) -> LimitedTokenView:
    return LimitedTokenView(token.id, token.role, token.uses_left, token.created_at, token.expires_at)


class TokensApi(OperatorsActor):
    """Serves `swarm/wire/messages/tokens.py`."""

    @on(CreateToken)
    def create(self, request: CreateToken, turn: Turn[CreatedToken]) -> None:

        def decide(view: StoreView) -> tuple[Group, Read[CreatedToken]]:
            group, limits, text = create_token(view, request, self._clock.now(), self._manager.entropy)
            return group, lambda after: CreatedToken(text, self._manager.advertised(), limits)

        self._write(turn, decide)

    @on(ListTokens)
    def list(self, request: ListTokens, turn: Turn[tuple[LimitedTokenView, ...]]) -> None:
        """List the tokens that have not ended."""
        self._read(turn, False, lambda view: token_views(view, self._clock.now()))

    @on(RemoveTokens)
    def remove(self, request: RemoveTokens, turn: Turn[tuple[LimitedTokenView, ...]]) -> None:

        def decide(view: StoreView) -> tuple[Group, Read[tuple[LimitedTokenView, ...]]]:
            group, removed = remove_tokens(view, request.ids, self._clock.now())
            return group, lambda after: removed

        self._write(turn, decide)
