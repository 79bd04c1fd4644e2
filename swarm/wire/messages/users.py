"""Messages for managing users, who access the cluster from their own machines, and for issuing their certificates."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since
from swarm.model.ids import Instant
from swarm.model.users import CredentialUse, Quota, QuotaUsage, UserRole
from swarm.runtime.message import Request
from swarm.wire.registry import ANYONE, MANAGERS, OPERATORS, USERS, At, wire_message


@frozen
class CredentialView:
    """An access token or a login of a user, without its secret."""

    kind: str
    """The kind of credential: `token` or `login`."""
    id: str
    expires_at: Instant
    last_used_at: Instant = Instant(0.0)
    """The time of the last request, or 0 if the credential has never been used."""
    description: str = ""
    created_at: Instant = Instant(0.0)
    created_by: str = ""


@frozen
class UserView:
    """A user, without any secrets."""

    name: str
    access: UserRole
    stacks: tuple[str, ...] = ()
    has_power: bool = False
    is_invited: bool = False
    """Whether the user has an invitation that is unused and still valid."""
    created_at: Instant = Instant(0.0)
    created_by: str = ""
    quota: Quota | None = None
    usage: QuotaUsage | None = None
    """The resources that the user's stacks use. None if the user has no quota."""
    needs_invitation: bool = False
    """Whether the user needs a new invitation because a restore or a root rotation invalidated the user's logins."""
    credentials: tuple[CredentialView, ...] = ()


@frozen
class Invitation:
    """A user, with the token and address needed to log in. The token is shown only once."""

    person: UserView
    token: str = field(default="", repr=False)
    address: str = ""
    warnings: tuple[str, ...] = ()


@frozen
class CreatedAccessToken:
    """A new access token. Its text is shown only once."""

    token: str = field(repr=False)
    credential: CredentialView
    managers: tuple[str, ...] = ()
    """Addresses (host:port) of the managers."""


@frozen
class UserCertificate:
    """A user certificate for the caller's key, with its chain."""

    name: str
    pem: bytes
    root_pem: bytes
    cluster_id: str
    managers: tuple[str, ...] = ()
    """Addresses (host:port) of the managers."""


@wire_message("people.write", to="people", at=At.LEADER, roles=OPERATORS)
@frozen
class WriteUser(Request[Invitation]):
    """Create a user if `is_new` is set, or else change a user's permissions.

    Fails with EXISTS if the user to create already exists, and with NOT_FOUND if the user to change does not exist.
    """

    name: str
    access: UserRole | None = None
    """The user's role. If None, an existing user keeps the current role and a new user becomes a viewer. The other
    optional fields also keep their current values when they are None.
    """
    stacks: tuple[str, ...] | None = None
    has_power: bool | None = None
    is_new: bool = True
    invites: bool = True
    """Whether to create a login token, with which the user can log in from one more machine."""
    expires_s: float = 86400.0
    revokes: bool = False
    """Whether to revoke the user's existing logins and access tokens."""
    quota: Quota | None = field(default=None, metadata=since(Feature.ACCESS_CONTROL))
    """The user's new quota, which replaces the current quota entirely. To remove the quota, pass one without any limits."""


@wire_message("people.list", to="people", at=At.LEADER, roles=OPERATORS)
@frozen
class ListUsers(Request[tuple[UserView, ...]]):
    """List all users, sorted by name."""


@wire_message("people.remove", to="people", at=At.LEADER, roles=OPERATORS)
@frozen
class RemoveUsers(Request[tuple[UserView, ...]]):
    """Remove the named users, all or nothing. Their certificates are rejected from then on."""

    names: tuple[str, ...]


@wire_message("people.login", to="people", at=At.LEADER, roles=ANYONE)
@frozen
class LogIn(Request[UserCertificate]):
    """Get the first certificate for a user's machine. Fails with DENIED unless the token is a valid login token of this
    cluster.
    """

    token: str = field(repr=False)
    csr_pem: bytes


@wire_message("people.renew", to="people", at=At.LEADER, roles=USERS)
@frozen
class RenewLogin(Request[UserCertificate]):
    """Get a new certificate for the caller."""

    csr_pem: bytes


@wire_message("people.whoami", to="people", at=At.LEADER, roles=USERS)
@frozen
class WhoAmI(Request[UserView]):
    """Get the calling user's record and permissions."""


@wire_message("people.token.create", to="people", at=At.LEADER, roles=OPERATORS)
@frozen
class CreateAccessToken(Request[CreatedAccessToken]):
    """Create an access token for a user. Users other than admins may name only themselves."""

    name: str
    expires_s: float
    description: str = ""


@wire_message("people.token.revoke", to="people", at=At.LEADER, roles=OPERATORS)
@frozen
class RevokeAccessTokens(Request[tuple[str, ...]]):
    """Revoke access tokens of a user, all or nothing, and return their IDs."""

    name: str
    ids: tuple[str, ...]


@wire_message("people.token.exchange", to="people", at=At.MANAGER, roles=ANYONE)
@frozen
class ExchangeAccessToken(Request[UserCertificate]):
    """Get a certificate that is accepted for as long as the access token is valid. Any manager answers, without a write."""

    token: str = field(repr=False)
    csr_pem: bytes


@wire_message("people.usage.get", to="people", at=At.MANAGER, roles=MANAGERS)
@frozen
class GetCredentialUses(Request[tuple[CredentialUse, ...]]):
    """Get the last use of each credential that the receiving manager has seen."""


@wire_message("people.usage.record", to="people", at=At.LEADER, roles=MANAGERS)
@frozen
class RecordCredentialUses(Request[None]):
    """Write the last uses of credentials to the store."""

    uses: tuple[CredentialUse, ...]
