"""Tests the bootstrap state that a node keeps until the cluster has stored it."""

from __future__ import annotations

import json

from swarm.model.specs import NEW_CLUSTER_HEARTBEAT_S, ClusterSettings, NodeSpec, RaftSettings
from swarm.model.states import Availability, Role
from swarm.ports.storage.pending_state import BootstrapData, decode_bootstrap, encode_bootstrap


def test_bootstrap_state_round_trips() -> None:
    settings = ClusterSettings(labels={"a": "b"}, raft=RaftSettings(kept_entries=9), address_pools=("10.20.0.0/16",))
    spec = NodeSpec({"zone": "x"}, Role.MANAGER, availability=Availability.DRAIN)
    founding = BootstrapData(b"root", b"key", spec, settings, ("https://ca.example",))
    assert decode_bootstrap(encode_bootstrap(founding)) == founding


def test_bootstrap_state_of_first_release_is_readable() -> None:
    """The daemon may have been stopped before the cluster had a leader, and then upgraded."""
    written = {
        "root_certificate": "root",
        "root_key": "key",
        "labels": {"zone": "x"},
        "data_path_port": 7789,
        "autolock": True,
        "signers": [],
    }
    found = decode_bootstrap(json.dumps(written).encode())
    assert found.spec == NodeSpec({"zone": "x"}, Role.MANAGER)
    assert found.settings == ClusterSettings(
        heartbeat_period_s=NEW_CLUSTER_HEARTBEAT_S, data_path_port=7789, autolock=True
    )
