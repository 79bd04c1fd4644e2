"""Founds a cluster whose root key stays at external CAs, so that no manager ever has it."""

from __future__ import annotations

from swarm.actors.identity.join import Made, NodeSettings, Progress, keep_founded, unusable_root, usable_root
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    SERIAL_RANDOM_BYTES,
    CertificateError,
    make_request,
    new_key,
)
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.ids import ClusterId, NodeId
from swarm.model.objects import Cluster
from swarm.model.rules.external_ca import check_urls
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.state_dir import StateDir
from swarm.wire.signer import Ask, issue
from swarm.wire.websocket.handshake_check import find_handshake_error


async def new_cluster_outside(
    state: StateDir, settings: NodeSettings, *, clock: Clock, entropy: Entropy, ask: Ask, progress: Progress
) -> Made:
    """Found a cluster of one manager, as `new_cluster` does. Every server has to sign the manager's certificate, so that a
    mistake shows before anything is stored.

    INVALID: the root or a URL cannot be used. UNAVAILABLE: a server does not sign.
    """
    state.require_empty()
    now = clock.now()
    try:
        check_urls(settings.signers)
    except CertificateError as error:
        raise unusable_root(str(error)) from None
    root, key = usable_root(settings.root_certificate, None, now), new_key(entropy.bytes(KEY_RANDOM_BYTES))
    cluster_id, node_id = ClusterId(entropy.new()), NodeId(entropy.new())
    credentials = Credentials(b"", b"", root)
    for url in settings.signers:
        progress(f"asking {url} for this manager's certificate")
        cluster = Cluster(cluster_id, root_certificate=root, signers=(url,))
        serial = entropy.bytes(SERIAL_RANDOM_BYTES)
        leaf = await issue(cluster, make_request(key), node_id, PeerRole.MANAGER, now, serial, ask)
        credentials = Credentials(leaf, key, root)
        if why := find_handshake_error(credentials, credentials):
            raise unusable_root(f"nodes would refuse what {url} signs: {why}")
    return keep_founded(state, settings, cluster_id, node_id, credentials, b"", now)
