"""The stored object of the cluster itself: its settings, its roots of trust, and who may join."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import NEVER, ClusterId, Instant, Version
from swarm.model.limited_tokens import LimitedToken
from swarm.model.specs import ClusterSettings
from swarm.model.union_tags import union_tag
from swarm.model.users import Person


@frozen
class JoinTokens:
    """The secrets that let a machine join, one for each role."""

    worker: str = field(repr=False)
    manager: str = field(repr=False)


@frozen
class RootRotation:
    """The replacement of the cluster's root while it is under way."""

    certificate: bytes
    """PEM of the new root."""
    root_key: bytes = field(repr=False)
    """PEM of its key, which signs all certificates from now on."""
    cross_certificate: bytes
    """The new root, signed by the old one. It is sent along with nodes' certificates."""
    tokens: JoinTokens
    """The join tokens after the replacement."""
    started_at: Instant
    grace_s: float
    """Seconds of absence after which a node no longer keeps the old root."""
    signers: tuple[str, ...] = ()
    """URLs of external CAs that have the new root's key; `root_key` is empty then."""


@frozen
class ManagerLock:
    """The key that managers encrypt their disks with. Operators keep a copy elsewhere."""

    generation: int = 0
    """Counts the changes of the key. 0 in a cluster that never was locked."""
    key: bytes = field(default=b"", repr=False)
    """Empty if managers are not locked. It is only sent to operators who ask for it."""


@union_tag(1)
@frozen
class Cluster:
    """The single cluster object: settings, trust roots, join tokens, removed nodes. Its store key is its id."""

    id: ClusterId
    settings: ClusterSettings = ClusterSettings()
    root_certificate: bytes = b""
    """PEM of the root, whose digest is in the join tokens. Nodes trust `trusted_roots`."""
    root_key: bytes = field(default=b"", repr=False)
    """PEM of the signing key. It never leaves the managers."""
    tokens: JoinTokens = JoinTokens("", "")
    removed_nodes: dict[str, float] = field(factory=dict)
    """Node id to the expiry of its last certificate (seconds since 1970).

    The node is refused until some days after that.
    """
    created_at: Instant = NEVER
    version: Version = Version(0)
    rotation: RootRotation | None = None
    lock: ManagerLock = ManagerLock()
    signers: tuple[str, ...] = ()
    """URLs of external CAs that sign certificates; `root_key` is empty then."""
    changed_at: Instant = NEVER
    """When an operator last changed it."""
    changed_by: str = ""
    """The name of the node on which the command was run."""
    limited_tokens: tuple[LimitedToken, ...] = ()
    certificates_since: dict[str, float] = field(factory=dict)
    """Maps a node's ID to the beginning of its oldest certificate that counts (seconds since 1970).

    The keys of earlier ones were on a manager's disk before it was locked, or before its unlock key was replaced.
    """
    people: tuple[Person, ...] = ()
    """Those who may use the cluster from their own machines."""

    @property
    def trusted_roots(self) -> bytes:
        """PEM bundle that every node trusts: the root, and the one that replaces it."""
        return self.root_certificate if self.rotation is None else self.root_certificate + self.rotation.certificate

    @property
    def signers_now(self) -> tuple[str, ...]:
        """The external CAs that sign certificates now. Empty if the managers do."""
        return self.signers if self.rotation is None else self.rotation.signers

    @property
    def signing_root(self) -> bytes:
        """PEM of the root that signs certificates now."""
        return self.root_certificate if self.rotation is None else self.rotation.certificate
