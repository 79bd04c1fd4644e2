"""Messages for managing users, who access the cluster from their own machines, and for issuing their certificates."""

from __future__ import annotations

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.audit import LOGIN_ACTION, Retention
from swarm.model.features import Feature, since, ungated
from swarm.model.ids import Instant
from swarm.model.users import CredentialUse, Quota, QuotaUsage, SshAccountProblem, UserRole
from swarm.model.visibility import Shown
from swarm.runtime.message import Request
from swarm.wire.audit_rules import (
    COMMAND_ARGS_MAX,
    AuditOperation,
    AuditScope,
    audited,
    describe_access,
    describe_change,
)
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import ANYONE, MANAGERS, OPERATORS, USERS, At, wire_message

SSH_ACCOUNT_ACTOR_NAME = "ssh_account"


@frozen
class CredentialView:
    """An access token or a login of a user, without its secret."""

    kind: Shown[str]
    """The kind of credential: `token` or `login`."""
    id: Shown[str]
    expires_at: Shown[Instant]
    last_used_at: Shown[Instant] = Instant(0.0)
    """The time of the last request, or 0 if the credential has never been used."""
    description: Shown[str] = ""
    created_at: Shown[Instant] = Instant(0.0)
    created_by: Shown[str] = ""


@frozen
class SshKeyView:
    """An SSH key of a user."""

    fingerprint: Shown[str]
    comment: Shown[str] = ""


@frozen
class SshAccountView:
    """The state of one manager's SSH account without a shell."""

    node: str
    """The manager's name."""
    problem: SshAccountProblem | None = None
    has_answered: bool = True


@frozen
class UserView:
    """A user, without any secrets."""

    name: Shown[str]
    access: Shown[UserRole]
    stacks: Shown[tuple[str, ...]] = ()
    has_power: Shown[bool] = False
    is_invited: Shown[bool] = False
    """Whether the user has an invitation that is unused and still valid."""
    created_at: Shown[Instant] = Instant(0.0)
    created_by: Shown[str] = ""
    quota: Shown[Quota | None] = None
    usage: Shown[QuotaUsage | None] = None
    """The resources that the user's stacks use. None if the user has no quota."""
    needs_invitation: Shown[bool] = False
    """Whether the user needs a new invitation because a restore or a root rotation invalidated the user's logins."""
    credentials: Shown[tuple[CredentialView, ...]] = ()
    ssh_keys: Shown[tuple[SshKeyView, ...]] = field(default=(), metadata=ungated("they are only displayed"))


@frozen
class Invitation:
    """A user, with the token and address needed to log in. The token is shown only once."""

    person: UserView
    token: str = field(default="", repr=False)
    address: str = ""
    warnings: tuple[str, ...] = ()
    has_changed_ssh_keys: bool = field(default=False, metadata=ungated("it only makes the command check the managers"))


@frozen
class CreatedAccessToken:
    """A new access token. Its text is shown only once."""

    token: Shown[str] = field(repr=False)
    credential: Shown[CredentialView]
    managers: Shown[tuple[str, ...]] = ()
    """Addresses (host:port) of the managers."""
    has_ssh_keys: Shown[bool] = field(default=False, metadata=ungated("it only selects the advice that is printed"))


@frozen
class UserCertificate:
    """A user certificate for the caller's key, with its chain."""

    name: Shown[str]
    pem: Shown[bytes]
    root_pem: Shown[bytes]
    cluster_id: Shown[str]
    managers: Shown[tuple[str, ...]] = ()
    """Addresses (host:port) of the managers."""


def _describe_user_change(request: WriteUser) -> AuditOperation:
    parts = [
        request.access is not None and f"role {request.access.name.lower()}",
        request.stacks and f"stacks {','.join(request.stacks[:COMMAND_ARGS_MAX])}",
        request.stacks == () and not request.is_new and "no stacks",
        request.has_power and "host privileges granted",
        request.has_power is False and not request.is_new and "host privileges withdrawn",
        request.quota is not None and "quota changed",
        request.removes_ssh_keys and "SSH keys removed",
        request.ssh_keys and "SSH keys added",
        request.revokes and "logins revoked",
        request.invites and "invited",
    ]
    action = "user.create" if request.is_new else "user.update"
    return describe_change(action, request.name, detail="; ".join(part for part in parts if isinstance(part, str)))


@wire_message("people.write", to="people", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.ADMIN, gives_credential=True)
@audited(_describe_user_change)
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
    """Whether to revoke the user's existing logins and access tokens, and to remove the user's SSH keys."""
    quota: Quota | None = field(default=None, metadata=since(Feature.ACCESS_CONTROL))
    """The user's new quota, which replaces the current quota entirely. To remove the quota, pass one without any limits."""
    ssh_keys: tuple[str, ...] = field(default=(), metadata=since(Feature.SSH_KEYS))
    """The public keys to add, each as `TYPE BASE64 [COMMENT]`."""
    removes_ssh_keys: bool = field(default=False, metadata=since(Feature.SSH_KEYS))
    """Whether to remove the user's existing SSH keys first."""


@wire_message("people.ssh_accounts", to="people", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class CheckSshAccounts(Request[tuple[SshAccountView, ...]]):
    """Wait until the managers have installed the users' SSH keys, and get the result of each manager."""


@wire_message("ssh_account.check", to=SSH_ACCOUNT_ACTOR_NAME, at=At.MANAGER, roles=MANAGERS)
@frozen
class CheckSshAccount(Request[SshAccountProblem | None]):
    """Install the users' SSH keys on the receiving manager, and get the reason why they do not work there, if any."""


@wire_message("people.list", to="people", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class ListUsers(Request[tuple[UserView, ...]]):
    """List all users, sorted by name."""


@wire_message("people.remove", to="people", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("user.remove", *m.names))
@frozen
class RemoveUsers(Request[tuple[UserView, ...]]):
    """Remove the named users, all or nothing. Their certificates are rejected from then on."""

    names: tuple[str, ...]


@wire_message("people.login", to="people", at=At.LEADER, roles=ANYONE)
@audited(lambda m: describe_change(LOGIN_ACTION))
@frozen
class LogIn(Request[UserCertificate]):
    """Get the first certificate for a user's machine. Fails with DENIED unless the token is a valid login token of this
    cluster.
    """

    token: str = field(repr=False)
    csr_pem: bytes


@wire_message("people.renew", to="people", at=At.LEADER, roles=USERS)
@allow(UserRole.VIEWER, gives_credential=True)
# Even a viewer can renew at will, so renewals must not use the space reserved for exec and file copy records.
@audited(lambda m: evolve(describe_access("user.renew-login"), retention=Retention.REJECTIONS))
@frozen
class RenewLogin(Request[UserCertificate]):
    """Get a new certificate for the caller."""

    csr_pem: bytes


@wire_message("people.whoami", to="people", at=At.LEADER, roles=USERS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class WhoAmI(Request[UserView]):
    """Get the calling user's record and permissions."""


@wire_message("people.token.create", to="people", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER, Check.OWN_USER, gives_credential=True)
@audited(lambda m: describe_change("user.create-token", m.name, detail=m.description))
@frozen
class CreateAccessToken(Request[CreatedAccessToken]):
    """Create an access token for a user. Users other than admins may name only themselves."""

    name: str
    expires_s: float
    description: str = ""


def _describe_revocation(request: RevokeAccessTokens) -> AuditOperation:
    detail = " ".join(request.ids[:COMMAND_ARGS_MAX]) + "; tasks kept" * request.keeps_tasks
    return describe_change("user.revoke-token", request.name, detail=detail)


@wire_message("people.token.revoke", to="people", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER, Check.OWN_USER)
@audited(_describe_revocation)
@frozen
class RevokeAccessTokens(Request[tuple[str, ...]]):
    """Revoke access tokens of a user, all or nothing, and return their IDs."""

    name: str
    ids: tuple[str, ...]
    keeps_tasks: bool = field(default=False, metadata=ungated("an older leader stops no task"))
    """Whether the detached tasks that the tokens have started keep running, as is wanted for a routine rotation."""


@wire_message("people.token.exchange", to="people", at=At.MANAGER, roles=ANYONE)
@audited(AuditScope.DENIALS)  # it precedes every command that uses an access token, and changes nothing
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
