"""Signs certificates with the managers' root key, or through an external CA that holds the key."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias, TypeVar

import trio
from attrs import evolve

from swarm.ca import cfssl
from swarm.ca.certificates import CertificateAuthority, CertificateError
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster
from swarm.ports.network.internet import Internet, InternetError, InternetFailure, InternetRequest
from swarm.runtime.errors import ErrorCode, SwarmError

T = TypeVar("T")

REQUEST_TIMEOUT_S = 5.0
RESPONSE_BYTES_MAX = 256 * 1024

ExternalCaPost: TypeAlias = Callable[[str, bytes, bytes], Awaitable[bytes]]
"""A function that POSTs a document to a URL whose server certificate is signed by the given root. Raises `InternetError`."""


def make_external_ca_post(internet: Internet, credentials: Callable[[], Credentials]) -> ExternalCaPost:
    """Return a POST function that authenticates with this node's credentials at the time of each call."""

    async def post_with_credentials(url: str, body: bytes, root_pem: bytes) -> bytes:
        identity = evolve(credentials(), root_pem=root_pem)
        request = InternetRequest(
            "POST", url, body, "application/json", body_bytes_max=RESPONSE_BYTES_MAX + 1, credentials=identity
        )
        try:
            with trio.fail_after(REQUEST_TIMEOUT_S):
                response = await internet.send(request)
        except trio.TooSlowError:
            raise InternetError(f"the server did not respond within {REQUEST_TIMEOUT_S:g} s") from None
        except InternetError as error:
            if error.failure is InternetFailure.HANDSHAKE and error.reason:  # such as a rejected client certificate
                raise InternetError(f"{error} ({error.reason})", error.failure) from None
            raise
        if len(response.body) > RESPONSE_BYTES_MAX:
            raise InternetError(f"the response is longer than {RESPONSE_BYTES_MAX} bytes", InternetFailure.RESPONSE)
        return response.body

    return post_with_credentials


async def issue_certificate(
    cluster: Cluster,
    csr_pem: bytes,
    node_id: NodeId,
    role: PeerRole,
    now: Instant,
    serial: bytes,
    post_to_ca: ExternalCaPost,
    token_id: str = "",
) -> bytes:
    """Issue a PEM certificate for the CSR's key. During a root rotation, the cross-signed root certificate that peers
    need is appended. `token_id` binds a user's certificate to an access token.

    Raises `CertificateError`, or UNAVAILABLE if no external CA signs the certificate.
    """
    link = b"" if cluster.rotation is None else cluster.rotation.cross_certificate
    if not cluster.active_signers:
        return sign_with_root_key(cluster, csr_pem, node_id, role, now, serial, token_id)
    body = cfssl.build_leaf_request(csr_pem, node_id=node_id, cluster_id=cluster.id, role=role, token_id=token_id)

    def parse_response(answer: bytes) -> bytes:
        return cfssl.parse_leaf_response(
            answer,
            csr_pem,
            cluster.signing_root,
            node_id=node_id,
            cluster_id=cluster.id,
            role=role,
            now=now,
            token_id=token_id,
        )

    return await try_external_cas(cluster.active_signers, body, cluster.signing_root, parse_response, post_to_ca) + link


def sign_with_root_key(
    cluster: Cluster, csr_pem: bytes, node_id: NodeId, role: PeerRole, now: Instant, serial: bytes, token_id: str = ""
) -> bytes:
    """Issue a PEM certificate and chain for the CSR's key, signed with the managers' root key. Raises `CertificateError`."""
    rotation = cluster.rotation
    key, link = (cluster.root_key, b"") if rotation is None else (rotation.root_key, rotation.cross_certificate)
    leaf = CertificateAuthority(cluster.signing_root, key).issue(
        csr_pem,
        node_id=node_id,
        cluster_id=cluster.id,
        role=role,
        expiry_s=cluster.settings.certificate_expiry_s,
        serial=serial,
        now=now,
        # Managers that have not seen this certificate would reject it if it started earlier, even when this clock is
        # behind.
        not_before=cluster.certificates_since.get(node_id, 0.0),
        token_id=token_id,
    )
    return leaf + link


async def try_external_cas(
    urls: tuple[str, ...],
    body: bytes,
    root_pem: bytes,
    parse_response: Callable[[bytes], T],
    post_to_ca: ExternalCaPost,
) -> T:
    """Try each external CA in turn until `parse_response` accepts a response, and return the parsed response.

    Raises UNAVAILABLE with the error from each CA if all of them fail.
    """
    problems: list[str] = []
    for url in urls:
        try:
            return parse_response(await post_to_ca(url, body, root_pem))
        except (InternetError, CertificateError) as error:
            problems.append(f"{url}: {error}")
    raise SwarmError(ErrorCode.UNAVAILABLE, f"no external CA signed the certificate: {'; '.join(problems)}")
