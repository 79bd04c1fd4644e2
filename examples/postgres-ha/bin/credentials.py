"""Derives the members' credentials from the secret `db-admin-password`, so that all have the same without an exchange."""

import hmac
import ssl
import subprocess
from pathlib import Path

KEY, CERTIFICATE = Path("/run/member/tls.key"), Path("/run/member/tls.crt")
"""The certificate is self-signed. The members present it to each other, and trust no other."""
_ED25519_KEY_HEADER = bytes.fromhex("302e020100300506032b657004220420")  # PKCS #8, as in RFC 8410


def read_secret(name):
    return Path("/run/secrets", name).read_text().rstrip("\n")


def derive_key(purpose):
    return hmac.digest(read_secret("db-admin-password").encode(), purpose.encode(), "sha256")


def write_certificate(hosts):
    """Write the key and the certificate. Ed25519 signs without randomness, so every member gets the same bytes."""
    KEY.touch(0o600)
    key = subprocess.check_output(["openssl", "pkey", "-inform", "DER"], input=_ED25519_KEY_HEADER + derive_key("tls"))
    KEY.write_bytes(key)
    names = ",".join(f"DNS:{host}" for host in ("localhost", *hosts))
    command = f"openssl req -x509 -key {KEY} -subj /CN=member -set_serial 1 -addext subjectAltName={names}"
    validity = "-not_before 20000101000000Z -not_after 99991231235959Z"
    CERTIFICATE.write_bytes(subprocess.check_output(f"{command} {validity}".split()))


def create_tls_context(protocol):
    context = ssl.SSLContext(protocol)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(CERTIFICATE, KEY)
    context.load_verify_locations(CERTIFICATE)
    return context
