"""Defines the stored cluster object, which holds the cluster's settings, root certificates and join tokens."""

from __future__ import annotations

from typing import Annotated

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since
from swarm.model.ids import NEVER, ClusterId, Instant, Version
from swarm.model.ingress.maintenance import Maintenance
from swarm.model.limited_tokens import LimitedToken
from swarm.model.specs import ClusterSettings
from swarm.model.union_tags import union_tag
from swarm.model.users import User
from swarm.model.visibility import Shown, Visibility, Withheld


@frozen
class JoinTokens:
    """The secret tokens with which a node joins the cluster, one for each role."""

    worker: Withheld[str] = field(repr=False)
    manager: Withheld[str] = field(repr=False)


@frozen
class BackupWriter:
    """The identity under which a cluster writes its backups. It is the cluster's ID until the first recovery."""

    id: Withheld[str]
    since: Withheld[Instant] = NEVER


@frozen
class RootRotation:
    """The state of a root CA rotation in progress."""

    certificate: Shown[bytes]
    """The new root certificate, in PEM format."""
    root_key: Withheld[bytes] = field(repr=False)
    """The new root's private key, in PEM format. Once the rotation has started, this key signs all new certificates."""
    cross_certificate: Shown[bytes]
    """The new root certificate, cross-signed by the old root. It is sent along with the nodes' certificates."""
    tokens: Shown[JoinTokens]
    """The join tokens that apply after the rotation."""
    started_at: Shown[Instant]
    grace_s: Shown[float]
    """Seconds that a node may be absent before the rotation stops waiting for it."""
    signers: Annotated[tuple[str, ...], Visibility.URL] = ()
    """The URLs of the external CAs that hold the new root's key. If set, `root_key` is empty."""


@frozen
class ManagerLock:
    """The unlock key with which managers encrypt their data on disk. Operators keep a copy elsewhere."""

    generation: Shown[int] = field(default=0, metadata=since(Feature.LOCKED_MANAGERS))
    """The number of times that the unlock key has changed, or 0 if the cluster has never been locked."""
    key: Withheld[bytes] = field(default=b"", repr=False)
    """The unlock key, or empty if the managers are not locked. It is sent only to operators who request it."""


@union_tag(1)
@frozen
class Cluster:
    """The singleton cluster object, with settings, root certificates, join tokens and removed nodes. Its store key is
    its ID.
    """

    id: Shown[ClusterId]
    settings: Shown[ClusterSettings] = ClusterSettings()
    root_certificate: Shown[bytes] = b""
    """The root certificate in PEM format. The join tokens contain its digest. Nodes trust `trusted_roots`."""
    root_key: Withheld[bytes] = field(default=b"", repr=False)
    """The root's private key, in PEM format. It never leaves the managers."""
    tokens: Shown[JoinTokens] = JoinTokens("", "")
    removed_nodes: Shown[dict[str, float]] = field(factory=dict)
    """A map from the ID of each removed node to the expiry of its last certificate, as a Unix timestamp.

    The node is rejected until a few days after that time.
    """
    created_at: Shown[Instant] = NEVER
    version: Shown[Version] = Version(0)
    rotation: Shown[RootRotation | None] = field(default=None, metadata=since(Feature.ROOT_ROTATION))
    lock: Shown[ManagerLock] = ManagerLock()
    signers: Annotated[tuple[str, ...], Visibility.URL] = field(default=(), metadata=since(Feature.ROOT_ROTATION))
    """The URLs of the external CAs that sign certificates. If set, `root_key` is empty."""
    changed_at: Shown[Instant] = NEVER
    """The time at which an operator last changed the cluster."""
    changed_by: Shown[str] = ""
    """The name of the node on which the last change was requested."""
    limited_tokens: Withheld[tuple[LimitedToken, ...]] = field(default=(), metadata=since(Feature.LIMITED_TOKENS))
    certificates_since: Shown[dict[str, float]] = field(factory=dict, metadata=since(Feature.RETIRED_CERTIFICATES))
    """A map from a node's ID to the start time of its oldest certificate that is still accepted, as a Unix timestamp.

    Earlier certificates are rejected because their private keys were on a manager's disk before the manager was locked
    or before its unlock key was rotated.
    """
    people: Withheld[tuple[User, ...]] = field(default=(), metadata=since(Feature.USER_ACCOUNTS))
    """The users who may access the cluster from their own machines."""
    maintenance: Withheld[dict[str, Maintenance]] = field(factory=dict, metadata=since(Feature.ROUTE_OPTIONS))
    """The maintenance records, keyed by host. `plan/ingress/maintenance.py` decides which of them apply."""
    backup_writers: Withheld[tuple[BackupWriter, ...]] = field(default=(), metadata=since(Feature.BACKUP_ORIGINS))
    """The writer IDs that restores and recoveries have given the cluster, newest first."""
    is_rehearsal: Shown[bool] = field(default=False, metadata=since(Feature.REHEARSALS))
    """Whether `swarm recover --rehearse` created this copy of the cluster. It is never cleared."""

    @property
    def trusted_roots(self) -> bytes:
        """The PEM bundle that every node trusts: the current root and, during a rotation, the new root."""
        return self.root_certificate if self.rotation is None else self.root_certificate + self.rotation.certificate

    @property
    def active_signers(self) -> tuple[str, ...]:
        """The URLs of the external CAs that currently sign certificates. Empty if the managers sign them."""
        return self.signers if self.rotation is None else self.rotation.signers

    @property
    def signing_root(self) -> bytes:
        """The root certificate that currently signs certificates, in PEM format."""
        return self.root_certificate if self.rotation is None else self.rotation.certificate
