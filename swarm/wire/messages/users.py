"""People who use the cluster from their own machines: who they are, and how they get certificates."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import Instant
from swarm.model.users import Access, Quota, QuotaUsage
from swarm.runtime.message import Request
from swarm.wire.registry import ANYONE, OPERATORS, PEOPLE, At, wire_message


@frozen
class PersonView:
    """Somebody, without secrets."""

    name: str
    access: Access
    stacks: tuple[str, ...] = ()
    has_power: bool = False
    is_invited: bool = False
    """Their login line was not used yet, and still works."""
    created_at: Instant = Instant(0.0)
    created_by: str = ""
    quota: Quota | None = None
    usage: QuotaUsage | None = None
    """How much the user's stacks use. None without a quota."""
    needs_invitation: bool = False
    """A restore or a new root has ended the user's logins, and nobody has invited them since."""


@frozen
class Invitation:
    """A person, and what they need to log in. The token is shown this once."""

    person: PersonView
    token: str = field(default="", repr=False)
    address: str = ""
    warnings: tuple[str, ...] = ()


@frozen
class PersonCertificate:
    """A certificate for the caller's key, with its chain."""

    name: str
    pem: bytes
    root_pem: bytes
    cluster_id: str
    managers: tuple[str, ...] = ()
    """Addresses (host:port) of the managers."""


@wire_message("people.write", to="people", at=At.LEADER, roles=OPERATORS)
@frozen
class WritePerson(Request[Invitation]):
    """Add somebody, or change what they may. EXISTS or NOT_FOUND, unless that is what was asked for."""

    name: str
    access: Access | None = None
    """None: as before; a viewer if new. The same holds for the others."""
    stacks: tuple[str, ...] | None = None
    has_power: bool | None = None
    is_new: bool = True
    invites: bool = True
    """Make a token for the next machine."""
    expires_s: float = 86400.0
    revokes: bool = False
    """Refuse the certificates that their machines have."""
    quota: Quota | None = None
    """Replaces the whole quota. One without limits removes it."""


@wire_message("people.list", to="people", at=At.LEADER, roles=OPERATORS)
@frozen
class ListPeople(Request[tuple[PersonView, ...]]):
    """Everybody, by name."""


@wire_message("people.remove", to="people", at=At.LEADER, roles=OPERATORS)
@frozen
class RemovePeople(Request[tuple[PersonView, ...]]):
    """Remove people: all that are named, or none. Their certificates are refused from then on."""

    names: tuple[str, ...]


@wire_message("people.login", to="people", at=At.LEADER, roles=ANYONE)
@frozen
class LogIn(Request[PersonCertificate]):
    """Get the first certificate of a machine. DENIED: not a valid login token of this cluster."""

    token: str = field(repr=False)
    csr_pem: bytes


@wire_message("people.renew", to="people", at=At.LEADER, roles=PEOPLE)
@frozen
class RenewLogin(Request[PersonCertificate]):
    """Get a new certificate for the caller."""

    csr_pem: bytes


@wire_message("people.whoami", to="people", at=At.LEADER, roles=PEOPLE)
@frozen
class WhoAmI(Request[PersonView]):
    """What the caller may do."""
