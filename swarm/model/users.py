"""Defines the users who access the cluster from their own machines, with their roles, stacks and quotas.

Each user has a certificate from the cluster's CA that contains only their name. The managers store everything else, so
removing a user or changing their role takes effect immediately.
"""

from __future__ import annotations

import re
from enum import IntEnum

from attrs import field

from swarm.classes import frozen
from swarm.model import features
from swarm.model.features import Feature
from swarm.model.ids import Instant, is_id
from swarm.model.text.quote import quote_input
from swarm.model.visibility import Shown

USER_NAME_PATTERN = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
"""The pattern of a valid user name. The name becomes part of a certificate's subject and host names."""

USER_PREFIX = "@"
"""The prefix that distinguishes users from nodes and planners in the author of a change, as in `@anna`."""


class UserRole(IntEnum):
    """A user's role. Each role includes the permissions of the previous one."""

    VIEWER = 0
    """Permission to view workloads and read their logs."""
    DEPLOYER = 1
    """Permission to change the services, secrets, configs and networks of the user's own stacks."""
    ADMIN = 2
    """Permission to do everything."""


CPU, MEMORY = "cpu", "memory"


@frozen
class Quota:
    """The limits on the total resources of the services in a deployer's stacks. None means no limit."""

    nano_cpus: Shown[int | None] = None
    memory_bytes: Shown[int | None] = None
    tasks: Shown[int | None] = None


@frozen
class QuotaUsage:
    """The resources that count against a quota."""

    nano_cpus: Shown[int] = 0
    memory_bytes: Shown[int] = 0
    tasks: Shown[int] = 0


@frozen
class AccessToken:
    """A reusable credential of a user, meant for CI. The managers store only the digest of its secret."""

    id: str
    digest: str = field(repr=False)
    expires_at: Instant
    description: str = ""
    created_at: Instant = Instant(0.0)
    created_by: str = ""
    last_used_at: Instant = Instant(0.0)
    """The time of the last use that was written to the store, or 0. See `plan/access/credential_usage.py`."""


@frozen
class LoginRecord:
    """A machine on which a user is logged in. The record is informational: the certificate alone grants access."""

    id: str
    """A prefix of the digest of the machine's public key, which stays the same when the certificate is renewed."""
    expires_at: Instant
    last_used_at: Instant


@frozen
class SshKey:
    """A public key with which a user reaches the managers' port through SSH."""

    text: str
    """The type and the key in Base64, separated by a space."""
    comment: str = ""


@frozen
class SshAccountProblem:
    """The reason why a manager does not accept exactly the users' SSH keys."""

    text: str
    remedy: str = ""
    """A shell command to run on that manager, if one helps."""


@frozen
class CredentialUse:
    """The last request that a manager has seen from one login or access token."""

    user: str
    credential: str
    """The credential, as `token/ID` or `login/ID`."""
    at: Instant
    valid_from: Instant = Instant(0.0)
    """The start of the validity of the certificate, or 0 if it is not known."""
    expires_at: Instant = Instant(0.0)


@frozen
class User:
    """A user who may access the cluster. The name never changes."""

    name: str
    access: UserRole = UserRole.VIEWER
    stacks: tuple[str, ...] = ()
    """The stacks that a deployer may change. `shop` covers the name `shop` and the names that begin with `shop_`, unless
    another user's stack claims them. See `plan/ownership.py`.
    """
    has_power: bool = False
    """Whether a deployer has host privileges, and so may use plain processes, bind mounts, privileged containers and
    the like.
    """
    since: Instant = Instant(0.0)
    """The cutoff time for this user's certificates. Certificates that were issued earlier are no longer accepted."""
    token: str = field(default="", repr=False)
    """The SHA-256 digest of the one-time login token. Empty once the token has been used."""
    token_until: Instant = Instant(0.0)
    created_at: Instant = Instant(0.0)
    created_by: str = ""
    quota: Quota | None = field(default=None, metadata=features.since(Feature.ACCESS_CONTROL))
    access_tokens: tuple[AccessToken, ...] = field(default=(), metadata=features.since(Feature.ACCESS_TOKENS))
    logins: tuple[LoginRecord, ...] = ()
    backdated_logins: tuple[str, ...] = field(default=(), metadata=features.since(Feature.ACCESS_TOKENS))
    """The logins, as `login/ID`, that were made after `since` although their certificates are dated earlier."""
    ssh_keys: tuple[SshKey, ...] = field(default=(), metadata=features.since(Feature.SSH_KEYS))

    @property
    def capped_resources(self) -> tuple[str, ...]:
        """The task resources that the quota covers: `CPU`, `MEMORY`, both or neither."""
        quota = self.quota or Quota()
        return tuple(
            [name for name, most in ((CPU, quota.nano_cpus), (MEMORY, quota.memory_bytes)) if most is not None]
        )

    def find_foreign_claimant(self, name: str, *, is_stack: bool = False) -> str:
        """Return the stack of another user that claims a name, or an empty string if there is none.

        The stored record knows no stacks. Permission checks use the result of `resolve_user`, which overrides this method.
        """
        return ""


def find_user_name_problem(name: str) -> str:
    """Return the reason why `name` is not a valid user name, or an empty string if it is valid."""
    if not USER_NAME_PATTERN.fullmatch(name):
        return (
            f"invalid name {quote_input(name)}: use up to 63 lower-case letters, digits, dots, dashes and underscores"
        )
    return f"{name} cannot be a user name because it looks like a node ID" if is_id(name) else ""


def owns_name(user: User, name: str) -> bool:
    """Return True if a service, secret, config or network with this name is in one of the user's stacks. Admins own all
    names.
    """
    return user.access is UserRole.ADMIN or (is_granted(user, name) and not user.find_foreign_claimant(name))


def owns_stack(user: User, stack: str) -> bool:
    """Return True if the user may create, deploy or remove this stack."""
    return user.access is UserRole.ADMIN or (
        is_granted(user, stack) and not user.find_foreign_claimant(stack, is_stack=True)
    )


def is_granted(user: User, name: str) -> bool:
    """Return True if one of the user's grants covers the name, regardless of which stack claims it."""
    return any(is_in_stack(name, stack) for stack in user.stacks)


def is_in_stack(name: str, stack: str) -> bool:
    """Return whether a name equals the stack's name or begins with it followed by an underscore, ignoring case."""
    name, stack = name.casefold(), stack.casefold()
    return name == stack or name.startswith(f"{stack}_")


def find_owning_stack(user: User, name: str) -> str:
    """Return the lowercase name of the user's stack that an object with this name belongs to, or an empty string if
    there is none. If several stacks match, the longest name wins.
    """
    return max((stack.casefold() for stack in user.stacks if is_in_stack(name, stack)), key=len, default="")
