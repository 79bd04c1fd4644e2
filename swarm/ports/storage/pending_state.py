"""What a node keeps only until it has joined a cluster, or founded one, and how that is written. Pure."""

from __future__ import annotations

import json

import cattrs
from attrs import field, frozen

from swarm.ca.certificates import KEY_RANDOM_BYTES, CertificateError, load_key, new_key
from swarm.model.specs import FOUNDING_HEARTBEAT_S, NEW_CLUSTER, ClusterSettings, NodeSpec
from swarm.model.states import Role
from swarm.ports.entropy import Entropy
from swarm.ports.storage.files import parse_json

NONCE_RANDOM_BYTES = 16


@frozen
class PendingJoin:
    """The key and nonce of a join that was not answered yet. Using them again creates no second node."""

    key_pem: bytes = field(repr=False)
    nonce: str = field(default="", repr=False)


def new_join(entropy: Entropy) -> PendingJoin:
    """A key and a nonce for a first try."""
    return PendingJoin(new_key(entropy.bytes(KEY_RANDOM_BYTES)), entropy.bytes(NONCE_RANDOM_BYTES).hex())


def encode_join(pending: PendingJoin) -> bytes:
    """The bytes of `pki/join.json`."""
    return json.dumps({"key": pending.key_pem.decode("ascii"), "nonce": pending.nonce}).encode()


def decode_join(data: bytes) -> PendingJoin | None:
    """The content of that file; None when it is damaged."""
    try:
        found = parse_json(data)
        pending = PendingJoin(found["key"].encode("ascii"), found["nonce"])
        load_key(pending.key_pem)
    except (ValueError, KeyError, TypeError, AttributeError, CertificateError):
        return None
    return pending


@frozen
class Founding:
    """What the first leader of a new cluster puts into the store. Afterwards only the store has it."""

    root_certificate: bytes
    root_key: bytes = field(repr=False)
    spec: NodeSpec = NodeSpec(desired_role=Role.MANAGER)
    """Of the first node."""
    settings: ClusterSettings = NEW_CLUSTER
    signers: tuple[str, ...] = ()
    """URLs of external CAs, which keep the root's key. `root_key` is empty then."""


def encode_founding(founding: Founding) -> bytes:
    """The bytes of `pki/founding.json`."""
    plain = {
        "root_certificate": founding.root_certificate.decode("ascii"),
        "root_key": founding.root_key.decode("ascii"),
        "spec": cattrs.unstructure(founding.spec),
        "settings": cattrs.unstructure(founding.settings),
        "signers": founding.signers,
    }
    return json.dumps(plain).encode()


def decode_founding(data: bytes) -> Founding:
    """The content of that file. Raises `ValueError` when it is damaged."""
    try:
        plain = parse_json(data)
        if "settings" not in plain:  # the first releases wrote what could be chosen then
            chosen = {name: plain[name] for name in ("data_path_port", "autolock") if name in plain}
            plain["settings"] = {"heartbeat_period_s": FOUNDING_HEARTBEAT_S, **chosen}
            plain["spec"] = {"labels": plain["labels"], "desired_role": Role.MANAGER}
        return Founding(
            plain["root_certificate"].encode(),
            plain["root_key"].encode(),
            cattrs.structure(plain["spec"], NodeSpec),
            cattrs.structure(plain["settings"], ClusterSettings),
            tuple(map(str, plain.get("signers", ()))),
        )
    except (KeyError, TypeError, AttributeError, OverflowError, cattrs.BaseValidationError) as error:
        raise ValueError(str(error)) from None
