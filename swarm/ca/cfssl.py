"""Requests to an external CA that speaks CFSSL's protocol, and their answers. Pure.

The request names everything that the certificate says of a node. The answer is checked like any other input: an
authority that leaves out the role or another name would lock nodes out, or let strangers in.
"""

from __future__ import annotations

import json
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from swarm.ca.certificates import (
    ROLE_UNITS,
    ROOT_NAME,
    CertificateError,
    certificate_key_bytes,
    is_signed_by,
    load_certificates,
    normalise_bundle,
    request_key_bytes,
    verify_chain,
)
from swarm.ca.identity import PeerRole
from swarm.ca.roots import first_root
from swarm.ca.signing import load_authority_key

CROSS_PROFILE = "CA"
"""The authority's profile for certificates that may sign others."""
REASON_LENGTH_MAX = 300


def leaf_request(csr_pem: bytes, *, node_id: str, cluster_id: str, role: PeerRole) -> bytes:
    """Asks for a node's certificate."""
    unit = ROLE_UNITS[role]
    return _encoded(
        hosts=[unit, node_id] + ([ROOT_NAME] if role is PeerRole.MANAGER else []),
        certificate_request=csr_pem.decode("ascii"),
        subject={"CN": node_id, "names": [{"OU": unit, "O": cluster_id}]},
        profile="",
    )


def read_leaf(
    answer: bytes, csr_pem: bytes, root_pem: bytes, *, node_id: str, cluster_id: str, role: PeerRole, now: float
) -> bytes:
    """The node's certificate in the answer, PEM. `CertificateError` unless it is what was asked for."""
    pem = _certificate(answer)
    peer = verify_chain(pem, root_pem, now)
    if (peer.node_id, peer.cluster_id, peer.role) != (node_id, cluster_id, role):
        raise CertificateError("the certificate names another node, cluster or role than was asked for")
    if certificate_key_bytes(pem) != request_key_bytes(csr_pem):
        raise CertificateError("the certificate is for another key")
    return pem


def cross_request(new_root_pem: bytes, new_key_pem: bytes) -> bytes:
    """Asks the authority of the present root to sign the new one."""
    root, key = first_root(new_root_pem), load_authority_key(new_key_pem)
    request = x509.CertificateSigningRequestBuilder().subject_name(root.subject)
    signed = request.sign(key, hashes.SHA256(), ecdsa_deterministic=isinstance(key, ec.EllipticCurvePrivateKey) or None)
    limits = x509.BasicConstraints(ca=True, path_length=0)
    names = root.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return _encoded(
        hosts=[],
        certificate_request=signed.public_bytes(serialization.Encoding.PEM).decode("ascii"),
        subject={"CN": str(names[0].value) if names else "", "names": []},
        profile=CROSS_PROFILE,
        extensions=[{"id": limits.oid.dotted_string, "critical": True, "value": limits.public_bytes().hex()}],
    )


def read_cross(answer: bytes, new_root_pem: bytes, old_root_pem: bytes) -> bytes:
    """The new root, signed by the old one, PEM. `CertificateError` unless it convinces those who know the old one."""
    pem = _certificate(answer)
    cross, new = load_certificates(pem)[0], first_root(new_root_pem)
    if cross.public_key() != new.public_key() or cross.subject != new.subject:
        raise CertificateError("the certificate is not for the new root's name and key")
    if not is_signed_by(cross, first_root(old_root_pem)):
        raise CertificateError("the certificate was not signed by the present root")
    try:
        may_sign = cross.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except x509.ExtensionNotFound:
        may_sign = False
    if not may_sign:
        raise CertificateError(
            f"the certificate may not sign others: the authority needs a profile {CROSS_PROFILE!r} that allows the "
            "extension 2.5.29.19"
        )
    return pem


def _encoded(**fields: Any) -> bytes:
    return json.dumps(fields).encode()


def _certificate(answer: bytes) -> bytes:
    try:
        found = json.loads(answer)
        if found["success"] is True:
            return normalise_bundle(found["result"]["certificate"].encode("ascii"))
        reasons = "; ".join(str(error["message"]) for error in found["errors"])
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        raise CertificateError("its answer is not that of CFSSL") from None
    raise CertificateError(f"it refused: {reasons[:REASON_LENGTH_MAX]}")
