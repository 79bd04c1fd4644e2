"""Revokes user logins when the cluster is restored or its root CA is replaced, and finds users who need a new
invitation. Pure.

A user whose logins were revoked has `User.token_until` set but no `User.token`. The next login clears this marker.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.users import User

CERTIFICATE_RESOLUTION_S = 1.0
"""The resolution in seconds of a certificate's `notBefore` time."""


def revoke_logins(user: User, now: Instant) -> User:
    """Return the user with no pending invitation and no access tokens, and with all certificates issued before `now` revoked."""
    # If this clock is behind, `now` could even be earlier than `since`, which would undo a revocation.
    since = Instant(max(now, user.since + CERTIFICATE_RESOLUTION_S))
    return evolve(drop_credentials(require_invitation(user, now)), since=since)


def drop_credentials(user: User) -> User:
    """Return the user without access tokens, which revokes them, and without the records of their logins."""
    return evolve(user, access_tokens=(), logins=())


def require_invitation(user: User, now: Instant) -> User:
    """Return the user without a pending invitation, marked as needing a new one. Their certificates are not affected."""
    return evolve(user, token="", token_until=now)


def needs_invitation(user: User) -> bool:
    """Return True if the user needs a new invitation, because a restore or root CA replacement revoked their logins and
    they have not been invited since.
    """
    return not user.token and user.token_until > 0
