"""Loads the host's trusted CAs, with which servers outside the cluster are verified.

The OpenSSL library of the Python that is packaged with swarm looks for CAs in /usr/lib/ssl, which exists only on Debian
and its derivatives. If OpenSSL finds no CA file, this module therefore tries the paths that common distributions use.
"""

from __future__ import annotations

import os
import ssl
from contextlib import suppress

BUNDLE_PATHS = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch Linux
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, Red Hat Enterprise Linux
    "/etc/pki/tls/certs/ca-bundle.crt",  # other distributions that derive from Red Hat's
    "/etc/ssl/ca-bundle.pem",  # SUSE
)


def create_verifying_context() -> ssl.SSLContext:
    """Return a client context that trusts the host's CAs, or those in `SSL_CERT_FILE` or `SSL_CERT_DIR`. It blocks."""
    context, paths = ssl.create_default_context(), ssl.get_default_verify_paths()
    if paths.cafile or paths.openssl_cafile_env in os.environ or paths.openssl_capath_env in os.environ:
        return context
    for path in BUNDLE_PATHS:
        with suppress(OSError):
            context.load_verify_locations(path)
            break
    return context
