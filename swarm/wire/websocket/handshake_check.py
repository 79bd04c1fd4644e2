"""Tries in memory whether two nodes would accept each other.

OpenSSL judges more than `swarm/ca` does: what a root may be used for, which names it may certify, how strong its key is.
A cluster that moved to a root which OpenSSL refuses could not connect any more.
"""

from __future__ import annotations

import ssl
from contextlib import suppress

from swarm.ca.credentials import Credentials
from swarm.wire.websocket.tls import client_context, server_context

NO_CHECK_TIME = ssl.VerifyFlags(0x200000)
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which Python has no name for. Dates are judged by the clock port."""
ROUNDS = 3
"""A handshake of TLS 1.3 takes two."""


def refusal(one: Credentials, other: Credentials) -> str:
    """Why nodes with these credentials cannot connect, whichever dials. Empty if they can."""
    return _handshake(one, other) or _handshake(other, one)


def _handshake(dialling: Credentials, listening: Credentials) -> str:
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    contexts = client_context(dialling, anonymous=False), server_context(listening)
    for context in contexts:
        context.verify_flags |= NO_CHECK_TIME
    client = contexts[0].wrap_bio(to_client, to_server)
    server = contexts[1].wrap_bio(to_server, to_client, server_side=True)
    try:
        for _ in range(ROUNDS):
            for side in (client, server):
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message
    except ssl.SSLError as error:
        return error.reason or str(error)
    return ""
