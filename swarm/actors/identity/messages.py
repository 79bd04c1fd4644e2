"""Defines the messages between a node's certificate renewer and other actors."""

from __future__ import annotations

from swarm.ca.credentials import Credentials
from swarm.ca.identity import Peer, PeerRole
from swarm.classes import frozen
from swarm.runtime.message import Message


@frozen
class RenewCertificateNow(Message):
    """An instruction to renew the certificate immediately, because the node's role has changed or the cluster's root is
    being rotated.

    Renewal is retried until the certificate has the requested role and issuer.
    """

    role: PeerRole
    issuer: str = ""
    """The key hash (see `hash_issuer_key`) of the root that must issue the certificate. Empty if any root will do."""


@frozen
class DiskLocked(Message):
    """A notification that the manager's disk is now encrypted with a new unlock key. The certificate's private key was
    stored on the disk before that change, so the key must be replaced and older certificates revoked.
    """


@frozen
class TrustRoots(Message):
    """A message with the root certificates received from a manager. The roots are accepted only if one of them signed
    this node's own certificate.
    """

    root_pem: bytes


@frozen
class CredentialsChanged(Message):
    """A notification to the `node` actor that new credentials have been persisted and must be used for new connections."""

    credentials: Credentials
    peer: Peer
