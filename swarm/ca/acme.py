"""Builds the signed messages and identifiers of ACME (RFC 8555, RFC 9773). Pure: signatures are deterministic."""

from __future__ import annotations

import hashlib
import json
from base64 import urlsafe_b64encode
from collections.abc import Mapping

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from swarm.ca.certificates import load_key

_COORDINATE_BYTES = 32


def encode_base64url(data: bytes) -> str:
    """Encode bytes in the URL-safe alphabet without padding (RFC 7515, section 2)."""
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def _encode_json(value: Mapping[str, object]) -> bytes:
    return json.dumps(value, separators=(",", ":"), sort_keys=True).encode()


def _build_jwk(key: ec.EllipticCurvePrivateKey) -> dict[str, str]:
    point = key.public_key().public_numbers()
    x, y = (encode_base64url(number.to_bytes(_COORDINATE_BYTES)) for number in (point.x, point.y))
    return {"crv": "P-256", "kty": "EC", "x": x, "y": y}


def compute_thumbprint(key_pem: str) -> str:
    """Return the thumbprint of an account key (RFC 7638)."""
    return encode_base64url(hashlib.sha256(_encode_json(_build_jwk(load_key(key_pem.encode())))).digest())


def sign_request(key_pem: str, account_url: str, url: str, nonce: str, payload: Mapping[str, object] | None) -> bytes:
    """Return the body of an ACME request, which is a JSON Web Signature (RFC 8555, section 6.2).

    If `account_url` is empty, the request identifies its signer by the public key instead. If `payload` is None, the
    request is a POST-as-GET, which only reads the resource.
    """
    key = load_key(key_pem.encode())
    signer = {"kid": account_url} if account_url else {"jwk": _build_jwk(key)}
    header = encode_base64url(_encode_json({"alg": "ES256", "nonce": nonce, "url": url, **signer}))
    body = "" if payload is None else encode_base64url(_encode_json(payload))
    der = key.sign(f"{header}.{body}".encode(), ec.ECDSA(hashes.SHA256(), deterministic_signing=True))
    signature = b"".join(number.to_bytes(_COORDINATE_BYTES) for number in decode_dss_signature(der))
    return _encode_json({"protected": header, "payload": body, "signature": encode_base64url(signature)})


def create_host_csr(key_pem: str, host: str) -> str:
    """Return a certificate signing request for one host, as DER in base64url.

    The subject is empty, because a common name is limited to 64 characters and a host name is not.
    """
    names = x509.SubjectAlternativeName([x509.DNSName(host)])
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).add_extension(names, critical=True)
    request = builder.sign(load_key(key_pem.encode()), hashes.SHA256(), ecdsa_deterministic=True)
    return encode_base64url(request.public_bytes(serialization.Encoding.DER))


def compute_certificate_id(chain: str) -> str:
    """Return the ID under which the CA provides renewal information for the first certificate of a PEM chain (RFC 9773,
    section 4.1). Return an empty string if that certificate has no authority key identifier.
    """
    leaf = x509.load_pem_x509_certificate(chain.encode())
    try:
        key_id = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return ""
    # The serial number is encoded as in DER, which adds a zero byte if the top bit is set.
    serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)
    return f"{encode_base64url(key_id)}.{encode_base64url(serial)}" if key_id else ""
