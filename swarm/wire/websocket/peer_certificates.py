"""Reads the certificates of a node's connections. Unlike `tls.py`, this needs cryptography, which is slow to import."""

from __future__ import annotations

import ssl

from swarm.ca.certificates import load_certificates, parse_peer
from swarm.ca.identity import ANONYMOUS, Peer


def identify_peer(session: ssl.SSLObject) -> Peer:
    """Return the peer of a completed handshake, or `ANONYMOUS` if it sent no certificate or was not verified.

    Raise `CertificateError` if a certificate signed by our root lacks the node ID, role or cluster ID.
    """
    if not session.getpeercert():
        return ANONYMOUS
    certificate = session.getpeercert(binary_form=True)
    assert certificate is not None
    return parse_peer(certificate)


def has_dropped_root_ca(before_pem: bytes, after_pem: bytes) -> bool:
    """Return whether any trusted root certificate in `before_pem` is missing from `after_pem`."""
    if not before_pem or before_pem == after_pem:
        return False
    return not {*load_certificates(before_pem)} <= {*load_certificates(after_pem)}
