"""The temporary state that a node keeps until it has joined or bootstrapped a cluster, and its file formats."""

from __future__ import annotations

import json

import cattrs
from attrs import field

from swarm.ca.certificates import KEY_RANDOM_BYTES, CertificateError, generate_key, load_key
from swarm.classes import frozen
from swarm.model.specs import NEW_CLUSTER_HEARTBEAT_S, NEW_CLUSTER_SETTINGS, ClusterSettings, NodeSpec
from swarm.model.states import Role
from swarm.ports.entropy import Entropy
from swarm.ports.storage.files import parse_json

NONCE_RANDOM_BYTES = 16


@frozen
class PendingJoin:
    """The key and nonce of a join request that has not been answered yet. A retry reuses them, so that the cluster does
    not register the node twice.
    """

    key_pem: bytes = field(repr=False)
    nonce: str = field(default="", repr=False)


def make_pending_join(entropy: Entropy) -> PendingJoin:
    """Generate the key and nonce for a first join attempt."""
    return PendingJoin(generate_key(entropy.bytes(KEY_RANDOM_BYTES)), entropy.bytes(NONCE_RANDOM_BYTES).hex())


def encode_join(pending_join: PendingJoin) -> bytes:
    """Encode a pending join as the content of `pki/join.json`."""
    return json.dumps({"key": pending_join.key_pem.decode("ascii"), "nonce": pending_join.nonce}).encode()


def decode_join(data: bytes) -> PendingJoin | None:
    """Decode the content of `pki/join.json`. Return None if it is corrupt."""
    try:
        fields = parse_json(data)
        pending = PendingJoin(fields["key"].encode("ascii"), fields["nonce"])
        load_key(pending.key_pem)
    except (ValueError, KeyError, TypeError, AttributeError, CertificateError):
        return None
    return pending


@frozen
class BootstrapData:
    """The initial data that the first leader of a new cluster commits to the store. After the commit, the data is kept
    only in the store.
    """

    root_certificate: bytes
    root_key: bytes = field(repr=False)
    spec: NodeSpec = NodeSpec(desired_role=Role.MANAGER)
    """The spec of the first node."""
    settings: ClusterSettings = NEW_CLUSTER_SETTINGS
    signers: tuple[str, ...] = ()
    """The URLs of external CAs that hold the root key. If there are any, `root_key` is empty."""


def encode_bootstrap(bootstrap: BootstrapData) -> bytes:
    """Encode bootstrap data as the content of `pki/founding.json`."""
    plain = {
        "root_certificate": bootstrap.root_certificate.decode("ascii"),
        "root_key": bootstrap.root_key.decode("ascii"),
        "spec": cattrs.unstructure(bootstrap.spec),
        "settings": cattrs.unstructure(bootstrap.settings),
        "signers": bootstrap.signers,
    }
    return json.dumps(plain).encode()


def decode_bootstrap(data: bytes) -> BootstrapData:
    """Decode the content of `pki/founding.json`. Raises `ValueError` if it is corrupt."""
    try:
        plain = parse_json(data)
        if "settings" not in plain:  # the earliest releases stored only the few settings that existed then
            chosen = {name: plain[name] for name in ("data_path_port", "autolock") if name in plain}
            plain["settings"] = {"heartbeat_period_s": NEW_CLUSTER_HEARTBEAT_S, **chosen}
            plain["spec"] = {"labels": plain["labels"], "desired_role": Role.MANAGER}
        return BootstrapData(
            plain["root_certificate"].encode(),
            plain["root_key"].encode(),
            cattrs.structure(plain["spec"], NodeSpec),
            cattrs.structure(plain["settings"], ClusterSettings),
            tuple(map(str, plain.get("signers", ()))),
        )
    except (KeyError, TypeError, AttributeError, OverflowError, cattrs.BaseValidationError) as error:
        raise ValueError(str(error)) from None
