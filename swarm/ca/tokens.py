"""Creates and validates join tokens of the form `SWARM-1-<digest>-<secret>`. A token is the only credential that a new
node needs to join.

The digest identifies the cluster's root certificate, so a joining node can recognize the right cluster over an
untrusted network. The cluster keeps one secret for each role and checks the token's secret against them. Callers supply
the random bytes for a new secret. A token never appears in an error message.
"""

from __future__ import annotations

import hashlib
import hmac

from attrs import field

from swarm.ca.certificates import normalize_bundle
from swarm.ca.identity import PeerRole
from swarm.classes import frozen

JOIN_TOKEN_PREFIX = "SWARM-1"
ACCESS_TOKEN_PREFIX = f"{JOIN_TOKEN_PREFIX}-ACCESS"
"""The prefix of a user's access token. It extends the join token's prefix, so whatever masks one also masks the other."""
DIGEST_LENGTH = 50
"""The length of a SHA-256 digest in base 36."""
SECRET_LENGTH = 25
"""The length of a 128-bit secret in base 36."""
SECRET_RANDOM_BYTES = 16
_BASE36_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
_TOKEN_HINT = (
    "print the token again with `swarm token worker` or `swarm token manager` on a manager and copy the whole line"
)


class TokenError(Exception):
    """Raised when a string is not a join token, or is a token for another cluster. The message explains how to get the
    correct token.
    """


@frozen
class JoinToken:
    """A parsed join token: the root digest and the secret."""

    digest: str
    """The digest of the root bundle: `DIGEST_LENGTH` base-36 characters."""
    secret: str = field(repr=False)

    def __str__(self) -> str:
        return f"{JOIN_TOKEN_PREFIX}-{self.digest}-{self.secret}"


def generate_token(root_pem: bytes, random_bytes: bytes) -> str:
    """Return a join token whose secret is derived from `SECRET_RANDOM_BYTES` random bytes."""
    if len(random_bytes) != SECRET_RANDOM_BYTES:
        raise ValueError(f"a token's secret requires {SECRET_RANDOM_BYTES} random bytes, got {len(random_bytes)}")
    return str(JoinToken(compute_root_digest(root_pem), _encode_base36(random_bytes, SECRET_LENGTH)))


def compute_root_digest(root_pem: bytes) -> str:
    """Return the digest that identifies the trusted roots in a join token: the SHA-256 of the normalized bundle, in
    base 36.
    """
    return _encode_base36(hashlib.sha256(normalize_bundle(root_pem)).digest(), DIGEST_LENGTH)


def hash_token_secret(token: JoinToken) -> str:
    """Return the SHA-256 digest of the token's secret. The secret has 128 random bits, so no salt is needed to protect it."""
    return hashlib.sha256(token.secret.encode()).hexdigest()


def parse_token(text: str) -> JoinToken:
    """Parse a join token, ignoring surrounding whitespace and quotes. Raises `TokenError` if the token is malformed."""
    token = text.strip().strip("'\"")
    if not token:
        raise TokenError(f"the join token is empty; {_TOKEN_HINT}")
    if token.upper().startswith("SWMTKN-"):
        raise TokenError(f"this join token is for Docker Swarm, not for this cluster; {_TOKEN_HINT}")
    if token.startswith(ACCESS_TOKEN_PREFIX):
        raise TokenError(f"this is a user's access token, not a join token; {_TOKEN_HINT}")
    if not token.startswith(JOIN_TOKEN_PREFIX + "-"):
        raise TokenError(f"a join token must start with {JOIN_TOKEN_PREFIX}-; {_TOKEN_HINT}")
    parts = token[len(JOIN_TOKEN_PREFIX) + 1 :].split("-")
    if len(parts) > 2:
        raise TokenError(f"the join token has too many parts; {_TOKEN_HINT}")
    digest, secret = parts if len(parts) == 2 else (parts[0], "")
    missing = DIGEST_LENGTH + SECRET_LENGTH - len(digest) - len(secret)
    if missing > 0:
        raise TokenError(f"the join token is truncated: {missing} characters are missing; {_TOKEN_HINT}")
    if len(digest) != DIGEST_LENGTH or len(secret) != SECRET_LENGTH:
        raise TokenError(f"the join token is too long: it has extra characters; {_TOKEN_HINT}")
    if not all(character in _BASE36_DIGITS for character in digest + secret):
        raise TokenError(f"the join token contains invalid characters; {_TOKEN_HINT}")
    return JoinToken(digest, secret)


def format_access_token(token: JoinToken) -> str:
    """Return the text of an access token, which has the same two parts as a join token."""
    return f"{ACCESS_TOKEN_PREFIX}-{token.digest}-{token.secret}"


def is_access_token(text: str) -> bool:
    """Return whether the text begins like an access token, ignoring surrounding whitespace and quotes."""
    return text.strip().strip("'\"").startswith(ACCESS_TOKEN_PREFIX)


def parse_access_token(text: str) -> JoinToken:
    """Parse an access token, ignoring surrounding whitespace and quotes. Raises `TokenError` if it is malformed."""
    if not is_access_token(text):
        raise TokenError(f"an access token starts with {ACCESS_TOKEN_PREFIX}-; create one with `swarm user token NAME`")
    try:
        return parse_token(text.replace(ACCESS_TOKEN_PREFIX, JOIN_TOKEN_PREFIX, 1))
    except TokenError:
        raise TokenError(
            "the access token is truncated or has extra characters; copy the whole line that `swarm user token` printed"
        ) from None


def check_token_matches_root(token: JoinToken, root_pem: bytes) -> None:
    """Raise `TokenError` unless the token was created for these roots."""
    if not hmac.compare_digest(token.digest, compute_root_digest(root_pem)):
        raise TokenError(
            "this join token is not for the cluster at this address: its digest does not match the cluster's root "
            f"certificate; check the address, or {_TOKEN_HINT}"
        )


def match_token_role(token: JoinToken, *, worker: str, manager: str) -> PeerRole | None:
    """Return the role whose current join token equals `token`, or None if the token is wrong or has been rotated.

    Both comparisons always run, each in constant time.
    """
    is_manager = hmac.compare_digest(str(token), manager)
    is_worker = hmac.compare_digest(str(token), worker)
    if is_manager:
        return PeerRole.MANAGER
    return PeerRole.WORKER if is_worker else None


def _encode_base36(data: bytes, length: int) -> str:
    number = int.from_bytes(data, "big")
    digits: list[str] = []
    while number:
        number, digit = divmod(number, 36)
        digits.append(_BASE36_DIGITS[digit])
    return "".join(reversed(digits)).rjust(length, "0")
