"""Defines the identity of a peer: its role and IDs, as stated in its certificate."""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen

TOKEN_CREDENTIAL_PREFIX = "token/"
LOGIN_CREDENTIAL_PREFIX = "login/"
CREDENTIAL_ID_LENGTH = 12
"""The number of hex digits in the ID of an access token or a login."""


class PeerRole(StrEnum):
    """The role of a caller.

    `PERSON` is a user on a machine outside the cluster. `LOCAL` is a client of this host's Unix socket; anyone who can
    open that socket is an operator.
    """

    ANONYMOUS = "anonymous"
    WORKER = "worker"
    MANAGER = "manager"
    PERSON = "person"
    LOCAL = "local"


ORG_UNITS_BY_ROLE = {
    PeerRole.WORKER: "swarm-worker",
    PeerRole.MANAGER: "swarm-manager",
    PeerRole.PERSON: "swarm-person",
}


@frozen
class Peer:
    """A caller's identity, taken from the subject (CN, OU, O) of its verified certificate.

    The IDs are empty for anonymous and local callers.
    """

    role: PeerRole
    node_id: str = ""
    """The caller's node ID or, if the caller is a user rather than a node, the username."""
    cluster_id: str = ""
    expires_at: float = 0.0
    """The expiry of the caller's certificate as a Unix timestamp, or 0 if it has none."""
    valid_from: float = 0.0
    """The time at which the certificate becomes valid. If a node has two certificates, the certificate with the later
    start time was issued more recently.
    """
    credential: str = ""
    """The credential of a user, as `token/ID` or `login/ID`. Empty for other callers, and for a login whose request an
    older manager has forwarded.
    """
    login_name: str = field(default="", eq=False)
    """The Unix account of a local caller other than root. It is recorded, but grants nothing."""

    @property
    def token_id(self) -> str:
        """The ID of the access token that the certificate was issued for, or an empty string."""
        is_token = self.credential.startswith(TOKEN_CREDENTIAL_PREFIX)
        return self.credential.removeprefix(TOKEN_CREDENTIAL_PREFIX) if is_token else ""


ANONYMOUS = Peer(PeerRole.ANONYMOUS)
LOCAL = Peer(PeerRole.LOCAL)
