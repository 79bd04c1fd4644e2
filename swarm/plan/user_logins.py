"""Revokes user logins, decides whether a login is revoked, and finds users who need a new invitation. Pure.

A login is revoked if its certificate starts before `User.since`. A new certificate can start earlier too, because an
external CA backdates it or the leader's clock is behind. Such a login is exempted by its key. Moving `since` back instead
would revive the revoked logins that start at the same time.

A user whose logins were revoked has `User.token_until` set but no `User.token`. The next login clears this marker.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.users import User

CERTIFICATE_RESOLUTION_S = 1.0
"""The resolution in seconds of a certificate's `notBefore` time."""
BACKDATED_LOGINS_MAX = 100
"""The maximum number of exempted logins per user. Beyond it, the oldest must log in again unless it has been renewed."""


def is_login_revoked(user: User, credential: str, valid_from: float) -> bool:
    """Return whether the login with this credential, whose certificate starts at `valid_from`, has been revoked."""
    return valid_from < user.since and credential not in user.backdated_logins


def accept_login(user: User, credential: str, valid_from: Instant, *, can_exempt: bool) -> User:
    """Return the user with the invitation consumed, and with the new login's certificate accepted.

    `can_exempt` is false while a manager is too old to know exemptions. The cutoff must then move back.
    """
    user = evolve(user, token="", token_until=Instant(0.0))
    if not is_login_revoked(user, credential, valid_from):
        return user
    # The cutoff may be rounded down as the certificate's start was: revoked certificates start in an earlier second.
    if user.since - valid_from < CERTIFICATE_RESOLUTION_S or not can_exempt:
        return evolve(user, since=valid_from)
    return evolve(user, backdated_logins=(*user.backdated_logins, credential)[-BACKDATED_LOGINS_MAX:])


def revoke_credentials(user: User, now: Instant) -> User:
    """Return the user with all access tokens, and all certificates that have been issued so far, revoked."""
    # If this clock is behind, `now` could even be earlier than `since`, which would undo a revocation.
    since = Instant(max(now, user.since + CERTIFICATE_RESOLUTION_S))
    return evolve(drop_credentials(user), since=since, backdated_logins=())


def revoke_logins(user: User, now: Instant) -> User:
    """Return the user with all credentials and SSH keys revoked, and marked as needing a new invitation."""
    return require_invitation(revoke_credentials(evolve(user, ssh_keys=()), now), now)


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
