"""Tracks when each login and access token was last used, without a Raft write per request. Pure.

Each manager remembers the last request of each credential in memory, and `user ls` merges what the managers remember
into the stored records. A use is written to the store only if the stored time is `STORED_USE_RESOLUTION_S` older, so
losing a manager makes a displayed time too old by little more than that.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import define, evolve, field

from swarm.ca.identity import LOGIN_CREDENTIAL_PREFIX, TOKEN_CREDENTIAL_PREFIX
from swarm.model.ids import Instant
from swarm.model.users import CredentialUse, LoginRecord, User
from swarm.plan.access.tokens import TOKENS_PER_USER_MAX
from swarm.plan.user_logins import is_login_revoked

STORED_USE_RESOLUTION_S = 3600.0
LOGIN_RECORDS_MAX = 10
"""The number of logins that are listed for each user. The least recently used ones are not listed, but stay valid."""
TRACKED_CREDENTIALS_PER_USER_MAX = TOKENS_PER_USER_MAX + LOGIN_RECORDS_MAX


@define(eq=False)
class CredentialUsage:
    """The last use of each credential that one manager has seen."""

    _uses: dict[str, dict[str, CredentialUse]] = field(factory=dict)
    """The uses by user name and then by credential, least recent first."""

    def add(self, use: CredentialUse) -> None:
        """Remember a use in place of the credential's previous one."""
        uses = self._uses.setdefault(use.user, {})
        if (previous := uses.pop(use.credential, None)) is not None and previous.expires_at > use.expires_at:
            # Requests that arrive through the Docker API do not carry the dates of their certificate.
            use = evolve(use, valid_from=previous.valid_from, expires_at=previous.expires_at)
        uses[use.credential] = use
        if len(uses) > TRACKED_CREDENTIALS_PER_USER_MAX:
            del uses[next(iter(uses))]

    def retain_users(self, users: Sequence[User]) -> None:
        """Forget the uses of everybody but these users."""
        self._uses = {user.name: self._uses[user.name] for user in users if user.name in self._uses}

    def list_uses(self) -> tuple[CredentialUse, ...]:
        """Return the last use of each credential."""
        return tuple([use for uses in self._uses.values() for use in uses.values()])


def needs_storing(user: User, use: CredentialUse) -> bool:
    """Return whether the user's stored record of the credential is missing, or too far behind this use."""
    for token in user.access_tokens:
        if use.credential == TOKEN_CREDENTIAL_PREFIX + token.id:
            return use.at - token.last_used_at >= STORED_USE_RESOLUTION_S
    if not _is_current_login(user, use):
        return False
    for login in user.logins:
        if use.credential == LOGIN_CREDENTIAL_PREFIX + login.id:
            return use.at - login.last_used_at >= STORED_USE_RESOLUTION_S or use.expires_at > login.expires_at
    return len(user.logins) < LOGIN_RECORDS_MAX or use.at > min(login.last_used_at for login in user.logins)


def select_uses_to_store(users: Sequence[User], uses: Iterable[CredentialUse]) -> tuple[CredentialUse, ...]:
    """Return the uses for which `needs_storing` is true."""
    by_name = {user.name: user for user in users}
    return tuple([use for use in uses if use.user in by_name and needs_storing(by_name[use.user], use)])


def apply_uses(users: Sequence[User], uses: Iterable[CredentialUse]) -> tuple[User, ...]:
    """Return the users, in the same order, with these uses merged into their tokens and login records."""
    by_name = {user.name: user for user in users}
    for use in uses:
        if use.user in by_name:
            by_name[use.user] = apply_use(by_name[use.user], use)
    return tuple(by_name.values())


def apply_use(user: User, use: CredentialUse) -> User:
    """Return the user with one use merged in. Times only move forward, and a revoked credential is not brought back."""
    if not _is_current_login(user, use):
        tokens = [
            evolve(token, last_used_at=max(token.last_used_at, use.at))
            if use.credential == TOKEN_CREDENTIAL_PREFIX + token.id
            else token
            for token in user.access_tokens
        ]
        return evolve(user, access_tokens=tuple(tokens))
    id = use.credential.removeprefix(LOGIN_CREDENTIAL_PREFIX)
    logins = {login.id: login for login in user.logins}
    known = logins.get(id, LoginRecord(id, use.expires_at, use.at))
    logins[id] = LoginRecord(id, max(known.expires_at, use.expires_at), max(known.last_used_at, use.at))
    newest = sorted(logins.values(), key=lambda login: (-login.last_used_at, login.id))
    return evolve(user, logins=tuple(newest[:LOGIN_RECORDS_MAX]))


def strip_usage(user: User) -> User:
    """Return the user without the informational fields that change when a credential is used."""
    tokens = [evolve(token, last_used_at=Instant(0.0)) for token in user.access_tokens]
    return evolve(user, access_tokens=tuple(tokens), logins=())


def _is_current_login(user: User, use: CredentialUse) -> bool:
    is_login = use.credential.startswith(LOGIN_CREDENTIAL_PREFIX) and use.expires_at > 0
    return is_login and not is_login_revoked(user, use.credential, use.valid_from)
