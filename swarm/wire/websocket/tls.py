"""Builds TLS contexts and verifies servers. Connections use mutual TLS 1.3 with a private root per cluster.

A peer is identified by its certificate's subject: CN is the node ID, OU the role, and O the cluster ID. Host names are
not checked. A server requests a client certificate and treats a client without one as anonymous. A client accepts only
a manager's certificate from its own cluster, unless it connects anonymously and has no root yet. OpenSSL checks expiry
against the system clock; a link also checks it against the clock port (`Peer.expires_at`).
"""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import Any

from swarm.ca.credentials import Credentials
from swarm.ca.identity import ORG_UNITS_BY_ROLE, PeerRole
from swarm.ports.network.net import TransportClosed
from swarm.ports.system.secret_paths import open_secret_path

KEY_EXCHANGE_CURVE = "prime256v1"
"""The curve for the client's key exchange. The certificates use it too, and every TLS 1.3 server must support it
(RFC 8446, section 9.1). Some OpenSSL configurations prefer P-384, which has no optimized implementation and triples
the cost of a handshake."""


def make_server_context(credentials: Credentials) -> ssl.SSLContext:
    """Return a server context that presents this node's certificate and verifies the client's, if it sends one."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_OPTIONAL
    context.num_tickets = 0
    context.load_verify_locations(cadata=credentials.root_pem.decode("ascii"))
    load_identity(context, credentials)
    return context


def make_client_context(credentials: Credentials | None, *, anonymous: bool) -> ssl.SSLContext:
    """Return a client context that verifies the server and, unless `anonymous`, presents this node's certificate.

    Without a root (a joining machine's first call), the server is not verified. The caller must then compare the root
    certificate it receives with the digest in its join token before trusting anything.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_ecdh_curve(KEY_EXCHANGE_CURVE)
    context.check_hostname = False
    if credentials is not None and credentials.root_pem:
        context.load_verify_locations(cadata=credentials.root_pem.decode("ascii"))
    elif anonymous:
        context.verify_mode = ssl.CERT_NONE
    if not anonymous:
        if credentials is None or not credentials.certificate_pem:
            raise ValueError("this node has no certificate to authenticate with")
        load_identity(context, credentials)
    return context


def load_identity(context: ssl.SSLContext, credentials: Credentials) -> None:
    """Load the certificate and private key that the context's future sessions present."""
    with open_secret_path(credentials.key_pem + b"\n" + credentials.certificate_pem) as path:
        context.load_cert_chain(path)


def check_server_is_manager(session: ssl.SSLObject | ssl.SSLSocket, cluster_id: str = "") -> None:
    """Raise `TransportClosed` unless the verified server of a completed handshake is a manager.

    The root CA normally identifies the cluster. `cluster_id` also tells apart clusters that share a root.
    """
    if _list_subject_values(session, "organizationalUnitName") != [ORG_UNITS_BY_ROLE[PeerRole.MANAGER]]:
        raise TransportClosed("the server's certificate is not a manager certificate; nodes connect only to managers")
    if cluster_id and _list_subject_values(session, "organizationName") != [cluster_id]:
        raise TransportClosed("the server is a manager of another cluster")


def _list_subject_values(session: ssl.SSLObject | ssl.SSLSocket, attribute: str) -> list[str]:
    subject: Any = (session.getpeercert() or {}).get("subject", ())
    return [value for component in subject for name, value in component if name == attribute]


def explain_tls_error(error: BaseException | None, *, is_user: bool = False) -> str:
    """Return a message that explains a TLS failure to the user of the client.

    Return "" for other errors, including a lost connection. `is_user` means that the client has a user's login rather
    than a node's certificate.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        if "expired" in error.verify_message or "not yet valid" in error.verify_message:
            return (
                f"the server's certificate is outside its validity period ({error.verify_message}); "
                "compare the clocks of both machines"
            )
        if is_user:
            return _USER_UNKNOWN_SERVER_MESSAGE
        return (
            "the server's certificate is not from this node's cluster: the server belongs to another "
            "cluster, is not a swarm node, or was restored from a backup taken before the cluster's root CA was replaced"
        )
    if not isinstance(error, ssl.SSLError) or isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError):
        return ""
    reason = (error.reason or "").upper()
    for alert, text in (_USER_TLS_ALERT_MESSAGES if is_user else _TLS_ALERT_MESSAGES).items():
        if alert in reason:
            return text
    return f"TLS failed: {error.reason or error}"


_TLS_ALERT_MESSAGES: Mapping[str, str] = {
    "UNKNOWN_CA": "the server does not trust the root CA of this node's certificate: this node belongs to another cluster, "
    "or was offline while the cluster's root CA was replaced and has to join again",
    "CERTIFICATE_EXPIRED": "the server reports that this node's certificate has expired; compare the clocks of both "
    "machines, or join the cluster again",
    "BAD_CERTIFICATE": "the server rejected this node's certificate; compare the clocks of both machines",
    "CERTIFICATE_UNKNOWN": "the server rejected this node's certificate; compare the clocks of both machines",
    "CERTIFICATE_REVOKED": "the server rejected this node's certificate",
    "WRONG_VERSION_NUMBER": "the server does not speak TLS; check that swarm is listening on this port",
    "HTTP_REQUEST": "the server does not speak TLS; check that swarm is listening on this port",
    "PROTOCOL_VERSION": "the server does not speak TLS 1.3; check that swarm is listening on this port",
}
_NEW_LOGIN_ADVICE = "`swarm user invite NAME` on a manager prints a new login command"
_USER_TLS_ALERT_MESSAGES: Mapping[str, str] = {
    **_TLS_ALERT_MESSAGES,
    "UNKNOWN_CA": "this login is no longer valid because the cluster's root certificate was replaced; "
    + _NEW_LOGIN_ADVICE,
    "CERTIFICATE_EXPIRED": f"this login has expired; {_NEW_LOGIN_ADVICE}",
    "BAD_CERTIFICATE": "the server rejected this login; compare the clocks of both machines",
    "CERTIFICATE_UNKNOWN": "the server rejected this login; compare the clocks of both machines",
    "CERTIFICATE_REVOKED": "the server rejected this login",
}
_USER_UNKNOWN_SERVER_MESSAGE = (
    "this login does not trust the server's certificate: the cluster's root certificate was replaced, which invalidates "
    f"all logins, or the address belongs to another cluster now; {_NEW_LOGIN_ADVICE}"
)
