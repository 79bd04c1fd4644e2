"""Tests the requests sent to CSI plugins, using the field names of the CSI specification."""

from __future__ import annotations

import pytest

from swarm.model.ids import NodeId
from swarm.model.specs import CsiVolumeSpec, Topology
from swarm.model.states import CsiClaimPhase, VolumeScope, VolumeSharing
from swarm.model.volumes.csi import CsiCall, CsiClaim, CsiVolume
from swarm.plan.volumes.csi.requests import (
    build_controller_request,
    build_node_request,
    build_volume_capability,
    parse_controller_reply,
)
from swarm.plan.volumes.csi.steps import CsiCallResult

HERE = NodeId("w1")
HELD = CsiClaim(HERE, "w1", "i-1", CsiClaimPhase.ATTACHED, {"device": "/dev/sdb"})
SPEC = CsiVolumeSpec("data", "disks", 5, 9, options={"type": "ssd"}, file_system="xfs", mount_options=("noatime",))


def test_new_volume_is_created_in_the_topology_of_its_first_task() -> None:
    volume = CsiVolume("7", SPEC, call=CsiCall("t", HERE))
    method, asked = build_controller_request(volume, {"key": "x"}, Topology({"zone": "a"}))
    assert method == "Controller/CreateVolume" and asked["name"] == "swarm-7"
    assert asked["accessibility_requirements"]["requisite"] == [{"segments": {"zone": "a"}}]
    assert asked["capacity_range"] == {"required_bytes": 5, "limit_bytes": 9}
    assert (asked["parameters"], asked["secrets"]) == ({"type": "ssd"}, {"key": "x"})


def test_mount_request_includes_the_publish_context() -> None:
    volume = CsiVolume("7", SPEC, handle="vol-1", context={"made": "yes"}, claims=(HELD,))
    asked = build_node_request(volume, HELD, {})
    assert (asked["volume_id"], asked["publish_context"]) == ("vol-1", {"device": "/dev/sdb"})
    assert asked["volume_capability"]["mount"] == {"fs_type": "xfs", "mount_flags": ["noatime"]}


@pytest.mark.parametrize(
    ("scope", "sharing", "mode"),
    [
        (VolumeScope.SINGLE, VolumeSharing.ONEWRITER, 1),
        (VolumeScope.SINGLE, VolumeSharing.READONLY, 1),
        (VolumeScope.MULTI, VolumeSharing.READONLY, 3),
        (VolumeScope.MULTI, VolumeSharing.ONEWRITER, 5),
        (VolumeScope.MULTI, VolumeSharing.NONE, 5),
        (VolumeScope.MULTI, VolumeSharing.ALL, 5),
    ],
)
def test_access_modes_are_those_that_plugins_accept(scope: VolumeScope, sharing: VolumeSharing, mode: int) -> None:
    spec = CsiVolumeSpec("data", "disks", scope=scope, sharing=sharing)
    assert build_volume_capability(spec)["access_mode"] == {"mode": mode}


def test_response_parsing_extracts_topology_and_publish_context() -> None:
    places = [{"segments": {"zone": "a"}}]
    made = {"volume_id": "vol-1", "volume_context": {}, "capacity_bytes": 5, "accessible_topology": places}
    found = parse_controller_reply("Controller/CreateVolume", {"volume": made})
    assert found == CsiCallResult(handle="vol-1", size_bytes=5, topologies=(Topology({"zone": "a"}),))
    assert parse_controller_reply("Controller/CreateVolume", {}).code == "INTERNAL"
    assert parse_controller_reply("Controller/ControllerPublishVolume", {"publish_context": {"a": "b"}}).context == {
        "a": "b"
    }
