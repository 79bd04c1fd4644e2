"""The CLI's requests about limited join tokens."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.model.states import Role
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_change
from swarm.wire.permissions import allow
from swarm.wire.registry import OPERATORS, At, wire_message


@frozen
class LimitedTokenView:
    """A limited join token as shown to operators. The token's secret is not included, because the managers do not store it."""

    id: str
    role: Role
    uses_left: int | None
    """The number of nodes that may still join with the token, or None for unlimited."""
    created_at: Instant
    expires_at: Instant


@frozen
class CreatedToken:
    """A new join token, and the address to use it with. Its secret is shown only once."""

    token: str = field(repr=False)
    address: str
    limits: LimitedTokenView


@wire_message("token.create", to="tokens", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.ADMIN, gives_credential=True)
@audited(lambda m: describe_change("token.create", detail=f"for a {m.role.name.lower()}"))
@frozen
class CreateToken(Request[CreatedToken]):
    """Create a join token that expires after `expires_s` seconds or after `uses` joins, whichever comes first. If
    `uses` is None, the number of joins is unlimited.
    """

    role: Role
    expires_s: float
    uses: int | None = None


@wire_message("token.list", to="tokens", at=At.LEADER, roles=OPERATORS)
@audited(AuditScope.DENIALS)
@frozen
class ListTokens(Request[tuple[LimitedTokenView, ...]]):
    """List the limited join tokens that are still valid."""


@wire_message("token.remove", to="tokens", at=At.LEADER, roles=OPERATORS)
@audited(lambda m: describe_change("token.remove", *m.ids))
@frozen
class RemoveTokens(Request[tuple[LimitedTokenView, ...]]):
    """Remove join tokens by ID or ID prefix, all or nothing, and return them."""

    ids: tuple[str, ...]
