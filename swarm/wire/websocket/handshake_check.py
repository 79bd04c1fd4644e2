"""Runs a TLS handshake in memory to check whether two nodes would accept each other's certificates.

OpenSSL checks more than `swarm/ca` does: a root's key usage, name constraints and key strength. If a cluster switched
to a root that OpenSSL rejects, its nodes could no longer connect.
"""

from __future__ import annotations

import ssl
from contextlib import suppress

from swarm.ca.credentials import Credentials
from swarm.wire.websocket.tls import make_client_context, make_server_context

NO_CHECK_TIME = ssl.VerifyFlags(0x200000)
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which Python does not export. Validity dates are checked elsewhere, against
the clock port."""
HANDSHAKE_ROUND_TRIPS = 3
"""The number of round trips that the in-memory handshake runs. A TLS 1.3 handshake needs two."""


def find_handshake_error(credentials: Credentials, peer_credentials: Credentials) -> str:
    """Return the reason why two nodes with these credentials could not connect, or "" if they can. The handshake is
    tried in both directions.
    """
    return _try_handshake(credentials, peer_credentials) or _try_handshake(peer_credentials, credentials)


def _try_handshake(client_credentials: Credentials, server_credentials: Credentials) -> str:
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    contexts = make_client_context(client_credentials, anonymous=False), make_server_context(server_credentials)
    for context in contexts:
        context.verify_flags |= NO_CHECK_TIME
    client = contexts[0].wrap_bio(to_client, to_server)
    server = contexts[1].wrap_bio(to_server, to_client, server_side=True)
    try:
        for _ in range(HANDSHAKE_ROUND_TRIPS):
            for side in (client, server):
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message
    except ssl.SSLError as error:
        return error.reason or str(error)
    return ""
