"""Bootstraps a cluster whose root key is held by external CAs, so that no manager ever has the key."""

from __future__ import annotations

from swarm.actors.identity.join import (
    NodeIdentity,
    NodeSettings,
    ProgressCallback,
    make_unusable_root_error,
    save_bootstrap_state,
    validate_root_certificate,
)
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    SERIAL_RANDOM_BYTES,
    CertificateError,
    create_csr,
    generate_key,
)
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.ids import ClusterId, NodeId
from swarm.model.objects import Cluster
from swarm.model.rules.external_ca import check_external_ca_urls
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.state_dir import StateDir
from swarm.wire.signer import ExternalCaPost, issue_certificate
from swarm.wire.websocket.handshake_check import find_handshake_error


async def bootstrap_with_external_ca(
    state: StateDir,
    settings: NodeSettings,
    *,
    clock: Clock,
    entropy: Entropy,
    post_to_external_ca: ExternalCaPost,
    progress: ProgressCallback,
) -> NodeIdentity:
    """Bootstrap a cluster with one manager, like `bootstrap_cluster`, but with external CAs.

    Every CA must sign a certificate for the manager, so that a misconfiguration is detected before anything is stored.
    Raise INVALID if the root or a URL cannot be used, or UNAVAILABLE if a CA does not sign.
    """
    state.require_empty()
    now = clock.now()
    try:
        check_external_ca_urls(settings.signers)
    except CertificateError as error:
        raise make_unusable_root_error(str(error)) from None
    root, key = (
        validate_root_certificate(settings.root_certificate, None, now),
        generate_key(entropy.bytes(KEY_RANDOM_BYTES)),
    )
    cluster_id, node_id = ClusterId(entropy.new()), NodeId(entropy.new())
    credentials = Credentials(b"", b"", root)
    for url in settings.signers:
        progress(f"asking {url} for this manager's certificate")
        cluster = Cluster(cluster_id, root_certificate=root, signers=(url,))
        serial = entropy.bytes(SERIAL_RANDOM_BYTES)
        leaf = await issue_certificate(
            cluster, create_csr(key), node_id, PeerRole.MANAGER, now, serial, post_to_external_ca
        )
        credentials = Credentials(leaf, key, root)
        if handshake_error := find_handshake_error(credentials, credentials):
            raise make_unusable_root_error(f"nodes would reject the certificates that {url} signs: {handshake_error}")
    return save_bootstrap_state(state, settings, cluster_id, node_id, credentials, b"", now)
