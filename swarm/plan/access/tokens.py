"""Creates, verifies and revokes the access tokens of users. Pure.

A client exchanges its token for a certificate that names the token. Managers look the token up again for every request,
so the certificate is worthless once the token has been revoked or has expired, whatever its own dates say.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence

from attrs import evolve

from swarm.ca.identity import CREDENTIAL_ID_LENGTH, LOGIN_CREDENTIAL_PREFIX, TOKEN_CREDENTIAL_PREFIX
from swarm.ca.tokens import (
    TokenError,
    format_access_token,
    generate_token,
    hash_token_secret,
    parse_access_token,
    parse_token,
)
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant
from swarm.model.objects import Cluster
from swarm.model.text.quote import quote_input
from swarm.model.users import AccessToken, User

LIFETIME_MIN_S = 60.0
LIFETIME_MAX_S = 730 * 86400.0
TOKENS_PER_USER_MAX = 20
TOKENS_MAX = 2_000
"""The maximum number of access tokens in a cluster. All of them are stored in the cluster object."""
DESCRIPTION_LENGTH_MAX = 100
TOKEN_INVALID_MESSAGE = (
    "this access token is not valid: it was revoked, its user was removed, or the cluster was restored from a backup"
)
TOKEN_EXPIRED_MESSAGE = "this access token has expired"
NEW_TOKEN_HINT = "create a new token with `swarm user token NAME`"


def create_access_token(
    cluster: Cluster, user: User, lifetime_s: float, description: str, author: str, now: Instant, random_bytes: bytes
) -> tuple[User, str]:
    """Return the user with a new token appended and the expired ones dropped, and the text of the new token.

    Raises INVALID for a bad argument, and PRECONDITION at a limit or during a root rotation.
    """
    if not LIFETIME_MIN_S <= lifetime_s <= LIFETIME_MAX_S:
        raise SwarmError(ErrorCode.INVALID, "--expires must be between one minute and 730 days")
    if len(description) > DESCRIPTION_LENGTH_MAX or not description.isprintable():
        text = f"--description must be one line of at most {DESCRIPTION_LENGTH_MAX} characters"
        raise SwarmError(ErrorCode.INVALID, text)
    if cluster.rotation is not None:
        text = "the root CA is being replaced, and a token that is created now would stop working when that is complete"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "try again when `swarm ca` shows no rotation"})
    kept = [token for token in user.access_tokens if now < token.expires_at]
    hint = {"hint": "list the tokens with `swarm user ls`, and remove one with `swarm user revoke NAME ID`"}
    if len(kept) >= TOKENS_PER_USER_MAX:
        text = f"{user.name} already has {TOKENS_PER_USER_MAX} access tokens, which is the maximum"
        raise SwarmError(ErrorCode.PRECONDITION, text, hint)
    if len(kept) + sum(len(other.access_tokens) for other in cluster.people if other.name != user.name) >= TOKENS_MAX:
        text = f"the cluster already has {TOKENS_MAX} access tokens, which is the maximum"
        raise SwarmError(ErrorCode.PRECONDITION, text, hint)
    secret = parse_token(generate_token(cluster.root_certificate, random_bytes))
    digest = hash_token_secret(secret)
    token = AccessToken(digest[:CREDENTIAL_ID_LENGTH], digest, Instant(now + lifetime_s), description, now, author)
    return evolve(user, access_tokens=(*kept, token)), format_access_token(secret)


def revoke_access_tokens(user: User, ids: Sequence[str]) -> tuple[User, tuple[str, ...]]:
    """Return the user without the named tokens, and their IDs. An ID may be written as `token/ID`.

    Raises NOT_FOUND unless the user has all of them.
    """
    revoked = tuple(dict.fromkeys(id.removeprefix(TOKEN_CREDENTIAL_PREFIX) for id in ids))
    for id in revoked:
        if any(token.id == id for token in user.access_tokens):
            continue
        if any(login.id == id.removeprefix(LOGIN_CREDENTIAL_PREFIX) for login in user.logins):
            hint = f"an admin can revoke all logins and tokens with `swarm user invite {user.name} --revoke`"
            raise SwarmError(ErrorCode.NOT_FOUND, f"{id} is a login, not an access token", {"hint": hint})
        # Somebody may have passed the token itself, which must not be echoed.
        shown = quote_input(id) if len(id) <= 2 * CREDENTIAL_ID_LENGTH else "with this ID"
        hint = "the IDs are listed by `swarm user ls`, and your own by `swarm context show`"
        raise SwarmError(ErrorCode.NOT_FOUND, f"{user.name} has no access token {shown}", {"hint": hint})
    remaining = tuple([token for token in user.access_tokens if token.id not in revoked])
    return evolve(user, access_tokens=remaining), revoked


def authenticate_access_token(users: Sequence[User], text: str, now: Instant) -> tuple[User, AccessToken]:
    """Return the token with this text, and its user. Raises INVALID if it is malformed, and DENIED if it is not valid."""
    try:
        digest = hash_token_secret(parse_access_token(text))
    except TokenError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None
    for user in users:
        for token in user.access_tokens:
            if hmac.compare_digest(token.digest, digest):
                return user, require_valid_token(user, token.id, now)
    raise SwarmError(ErrorCode.DENIED, TOKEN_INVALID_MESSAGE, {"hint": NEW_TOKEN_HINT})


def require_valid_token(user: User | None, token_id: str, now: float) -> AccessToken:
    """Return the user's token with this ID. Raises DENIED if the user or the token is gone, or the token has expired."""
    token = next((token for token in (user.access_tokens if user else ()) if token.id == token_id), None)
    if token is None or now >= token.expires_at:
        text = TOKEN_INVALID_MESSAGE if token is None else TOKEN_EXPIRED_MESSAGE
        raise SwarmError(ErrorCode.DENIED, text, {"hint": NEW_TOKEN_HINT})
    return token
