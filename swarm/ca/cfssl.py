"""Builds requests to an external CA that uses the CFSSL protocol, and validates its responses.

A request specifies everything that the certificate must state about a node. The response is validated like any other
input: a certificate that lacks the role or another requested name could lock nodes out or admit unauthorized peers.
"""

from __future__ import annotations

import json
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from swarm.ca.certificates import (
    ORG_UNITS_BY_ROLE,
    ROOT_COMMON_NAME,
    CertificateError,
    encode_certificate_public_key,
    encode_csr_public_key,
    format_org_unit,
    is_signed_by,
    load_certificates,
    normalize_bundle,
    verify_chain,
)
from swarm.ca.identity import PeerRole
from swarm.ca.roots import load_first_root
from swarm.ca.signing import load_authority_key

CROSS_SIGN_PROFILE = "CA"
"""The external CA's signing profile for CA certificates."""
REASON_LENGTH_MAX = 300


def build_leaf_request(csr_pem: bytes, *, node_id: str, cluster_id: str, role: PeerRole, token_id: str = "") -> bytes:
    """Return the body of a CFSSL request for a node's certificate."""
    unit = ORG_UNITS_BY_ROLE[role]
    return _encode_request(
        hosts=[unit, node_id] + ([ROOT_COMMON_NAME] if role is PeerRole.MANAGER else []),
        certificate_request=csr_pem.decode("ascii"),
        subject={"CN": node_id, "names": [{"OU": format_org_unit(role, token_id), "O": cluster_id}]},
        profile="",
    )


def parse_leaf_response(
    response: bytes,
    csr_pem: bytes,
    root_pem: bytes,
    *,
    node_id: str,
    cluster_id: str,
    role: PeerRole,
    now: float,
    token_id: str = "",
) -> bytes:
    """Return the node's certificate from a CFSSL response, as PEM. Raises `CertificateError` unless it matches the request."""
    pem = _extract_certificate(response)
    peer = verify_chain(pem, root_pem, now)
    if (peer.node_id, peer.cluster_id, peer.role, peer.token_id) != (node_id, cluster_id, role, token_id):
        raise CertificateError("the certificate's node, cluster or role differs from the request")
    if encode_certificate_public_key(pem) != encode_csr_public_key(csr_pem):
        raise CertificateError("the certificate's public key differs from the request")
    return pem


def build_cross_sign_request(new_root_pem: bytes, new_key_pem: bytes) -> bytes:
    """Return the body of a CFSSL request that asks the current root's CA to cross-sign the new root."""
    root, key = load_first_root(new_root_pem), load_authority_key(new_key_pem)
    request = x509.CertificateSigningRequestBuilder().subject_name(root.subject)
    signed = request.sign(key, hashes.SHA256(), ecdsa_deterministic=isinstance(key, ec.EllipticCurvePrivateKey) or None)
    limits = x509.BasicConstraints(ca=True, path_length=0)
    names = root.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return _encode_request(
        hosts=[],
        certificate_request=signed.public_bytes(serialization.Encoding.PEM).decode("ascii"),
        subject={"CN": str(names[0].value) if names else "", "names": []},
        profile=CROSS_SIGN_PROFILE,
        extensions=[{"id": limits.oid.dotted_string, "critical": True, "value": limits.public_bytes().hex()}],
    )


def parse_cross_sign_response(response: bytes, new_root_pem: bytes, old_root_pem: bytes) -> bytes:
    """Return the cross-signed root from a CFSSL response, as PEM.

    Raises `CertificateError` unless peers that trust only the old root would accept it.
    """
    pem = _extract_certificate(response)
    cross, new = load_certificates(pem)[0], load_first_root(new_root_pem)
    if cross.public_key() != new.public_key() or cross.subject != new.subject:
        raise CertificateError("the cross-signed certificate does not have the new root CA's subject and public key")
    if not is_signed_by(cross, load_first_root(old_root_pem)):
        raise CertificateError("the certificate was not signed by the current root CA")
    try:
        may_sign = cross.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        may_sign = False
    if not may_sign:
        raise CertificateError(
            f"the certificate is not a CA certificate: the external CA needs a profile {CROSS_SIGN_PROFILE!r} that "
            "allows the basic constraints extension (2.5.29.19)"
        )
    return pem


def _encode_request(**fields: Any) -> bytes:
    return json.dumps(fields).encode()


def _extract_certificate(response: bytes) -> bytes:
    try:
        document = json.loads(response)
        if document["success"] is True:
            return normalize_bundle(document["result"]["certificate"].encode("ascii"))
        reasons = "; ".join(str(error["message"]) for error in document["errors"])
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        raise CertificateError("the CA's response is not a CFSSL response") from None
    raise CertificateError(f"the CA refused the request: {reasons[:REASON_LENGTH_MAX]}")
