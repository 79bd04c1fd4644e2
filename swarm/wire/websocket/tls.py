"""TLS contexts, and the peer that a certificate describes. TLS 1.3 only, mutual, one private root per cluster.

A peer is identified by its certificate's subject: CN is the node id, OU the role, O the cluster id. Host names play no
part. A server asks for a certificate, and treats a peer without one as anonymous. A client accepts only a server with a
manager's certificate of its own cluster, unless it dials anonymously and knows no root yet. OpenSSL checks expiry by
the machine's clock; a link also checks it by the clock port (`Peer.expires_at`).
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping

from swarm.ca.certificates import load_certificates, peer_of
from swarm.ca.credentials import Credentials
from swarm.ca.identity import ANONYMOUS, Peer
from swarm.ports.system.newer_calls import memory_file

KEY_EXCHANGE = "prime256v1"
"""The curve of the dialler's key exchange: that of the certificates' keys, which every TLS 1.3 server has to support (RFC 8446,
section 9.1). Some machines' OpenSSL prefers P-384, for which it has no fast code: that triples the cost of a handshake."""


def server_context(credentials: Credentials) -> ssl.SSLContext:
    """The context of the listening port. Proves this node, and checks a client's certificate if it has one."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_OPTIONAL
    context.num_tickets = 0
    context.load_verify_locations(cadata=credentials.root_pem.decode("ascii"))
    load_identity(context, credentials)
    return context


def client_context(credentials: Credentials | None, *, anonymous: bool) -> ssl.SSLContext:
    """The context for dialling. Checks the server against the roots and, unless `anonymous`, proves this node.

    Without any root (the first call of a joining machine) nothing is checked: the caller must compare the root
    certificate that it receives with the digest in its token before it trusts anything.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_ecdh_curve(KEY_EXCHANGE)
    context.check_hostname = False
    if credentials is not None and credentials.root_pem:
        context.load_verify_locations(cadata=credentials.root_pem.decode("ascii"))
    elif anonymous:
        context.verify_mode = ssl.CERT_NONE
    if not anonymous:
        if credentials is None or not credentials.certificate_pem:
            raise ValueError("this node has no certificate to prove itself with")
        load_identity(context, credentials)
    return context


def load_identity(context: ssl.SSLContext, credentials: Credentials) -> None:
    """Have the context's later sessions prove this node."""
    # OpenSSL's loader takes only paths; an anonymous memory file keeps the key off every disk.
    descriptor = memory_file("identity")
    try:
        with os.fdopen(os.dup(descriptor), "wb") as file:
            file.write(credentials.key_pem + b"\n" + credentials.certificate_pem)
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)


def peer_of_stream(stream: ssl.SSLObject) -> Peer:
    """The peer at the other end after a handshake. Anonymous if it has no certificate, or if none was checked.

    Raises `CertificateError` for a certificate of our root that names no node, role or cluster.
    """
    if not stream.getpeercert():
        return ANONYMOUS
    certificate = stream.getpeercert(binary_form=True)
    assert certificate is not None
    return peer_of(certificate)


def drops_root(before_pem: bytes, after_pem: bytes) -> bool:
    """Return whether the second bundle of trusted roots lacks a root of the first."""
    if not before_pem or before_pem == after_pem:
        return False
    return not {*load_certificates(before_pem)} <= {*load_certificates(after_pem)}


def explain(error: BaseException | None, *, is_user: bool = False) -> str:
    """A TLS failure in words for the dialling user.

    Empty for other errors, and when the connection merely broke off. With `is_user`, the certificate on this side is a
    user's login and not a node's.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        if "expired" in error.verify_message or "not yet valid" in error.verify_message:
            return f"its certificate is not valid now ({error.verify_message}); compare the clocks of both machines"
        if is_user:
            return _USER_UNKNOWN_SERVER
        return (
            "its certificate is not of this node's cluster: the address belongs to another cluster, is not swarm's, or "
            "runs a backup from before the cluster's root was replaced"
        )
    if not isinstance(error, ssl.SSLError) or isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError):
        return ""
    reason = (error.reason or "").upper()
    for mark, text in (_USER_ALERTS if is_user else _ALERTS).items():
        if mark in reason:
            return text
    return f"TLS failed: {error.reason or error}"


_ALERTS: Mapping[str, str] = {
    "UNKNOWN_CA": "it does not know the root of this node's certificate: this node belongs to another cluster, or was "
    "away while the cluster's root was replaced and has to join again",
    "CERTIFICATE_EXPIRED": "it says that this node's certificate has expired; compare the clocks, or join again",
    "BAD_CERTIFICATE": "it refuses this node's certificate; compare the clocks of both machines",
    "CERTIFICATE_UNKNOWN": "it refuses this node's certificate; compare the clocks of both machines",
    "CERTIFICATE_REVOKED": "it refuses this node's certificate",
    "WRONG_VERSION_NUMBER": "something that does not speak TLS answers there; is this swarm's port?",
    "HTTP_REQUEST": "something that does not speak TLS answers there; is this swarm's port?",
    "PROTOCOL_VERSION": "it does not speak TLS 1.3; is this swarm's port?",
}
_USER_ALERTS: Mapping[str, str] = {
    **_ALERTS,
    "UNKNOWN_CA": "this login has ended because the cluster's root certificate was replaced; ask an admin for a new "
    "invitation",
    "CERTIFICATE_EXPIRED": "this login has expired; ask an admin for a new invitation",
    "BAD_CERTIFICATE": "it refuses this login; compare the clocks of both machines",
    "CERTIFICATE_UNKNOWN": "it refuses this login; compare the clocks of both machines",
    "CERTIFICATE_REVOKED": "it refuses this login",
}
_USER_UNKNOWN_SERVER = (
    "this login does not know its certificate: the cluster's root certificate was replaced, which ends all logins, or the "
    "address belongs to another cluster now; ask an admin for a new invitation"
)
