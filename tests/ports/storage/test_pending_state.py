"""What a node keeps until its cluster has it."""

from __future__ import annotations

import json

from swarm.model.specs import FOUNDING_HEARTBEAT_S, ClusterSettings, NodeSpec, RaftSettings
from swarm.model.states import Availability, Role
from swarm.ports.storage.pending_state import Founding, decode_founding, encode_founding


def test_a_founding_is_read_as_it_was_written() -> None:
    settings = ClusterSettings(labels={"a": "b"}, raft=RaftSettings(kept_entries=9), address_pools=("10.20.0.0/16",))
    spec = NodeSpec({"zone": "x"}, Role.MANAGER, availability=Availability.DRAIN)
    founding = Founding(b"root", b"key", spec, settings, ("https://ca.example",))
    assert decode_founding(encode_founding(founding)) == founding


def test_a_founding_of_the_first_release_is_finished_by_this_one() -> None:
    """Its daemon was stopped before the cluster had a leader, and then upgraded."""
    written = {
        "root_certificate": "root",
        "root_key": "key",
        "labels": {"zone": "x"},
        "data_path_port": 7789,
        "autolock": True,
        "signers": [],
    }
    found = decode_founding(json.dumps(written).encode())
    assert found.spec == NodeSpec({"zone": "x"}, Role.MANAGER)
    assert found.settings == ClusterSettings(
        heartbeat_period_s=FOUNDING_HEARTBEAT_S, data_path_port=7789, autolock=True
    )
