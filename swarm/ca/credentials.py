"""Defines a node's TLS credentials: its certificate, its private key, and the roots that it trusts."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen


@frozen
class Credentials:
    """A consistent set of TLS credentials in PEM format, from which both client and server contexts are built.

    `key_pem` never appears in a repr, so that a log line cannot leak it.
    """

    certificate_pem: bytes
    """The leaf certificate, followed by any intermediates to send with it."""
    key_pem: bytes = field(repr=False)
    """The private key, as unencrypted PKCS#8."""
    root_pem: bytes
    """The roots that peers' certificates may chain to. There is more than one during a root rotation."""
