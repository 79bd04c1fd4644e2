"""What drivers are asked, by the names of their interface."""

from __future__ import annotations

import pytest

from swarm.model.ids import NodeId
from swarm.model.specs import DriverVolumeSpec, Topology
from swarm.model.states import ClaimStep, Sharing, VolumeScope
from swarm.model.volumes.csi import Claim, DriverCall, DriverVolume
from swarm.plan.volumes.csi.requests import answer_of, capability, controller_request, node_request
from swarm.plan.volumes.csi.steps import Answer

HERE = NodeId("w1")
HELD = Claim(HERE, "w1", "i-1", ClaimStep.ATTACHED, {"device": "/dev/sdb"})
SPEC = DriverVolumeSpec("data", "disks", 5, 9, options={"type": "ssd"}, file_system="xfs", mount_options=("noatime",))


def test_a_new_volume_is_made_where_its_first_task_is() -> None:
    volume = DriverVolume("7", SPEC, call=DriverCall("t", HERE))
    method, asked = controller_request(volume, {"key": "x"}, Topology({"zone": "a"}))
    assert method == "Controller/CreateVolume" and asked["name"] == "swarm-7"
    assert asked["accessibility_requirements"]["requisite"] == [{"segments": {"zone": "a"}}]
    assert asked["capacity_range"] == {"required_bytes": 5, "limit_bytes": 9}
    assert (asked["parameters"], asked["secrets"]) == ({"type": "ssd"}, {"key": "x"})


def test_a_mount_gets_what_the_attachment_gave() -> None:
    volume = DriverVolume("7", SPEC, handle="vol-1", context={"made": "yes"}, claims=(HELD,))
    asked = node_request(volume, HELD, {})
    assert (asked["volume_id"], asked["publish_context"]) == ("vol-1", {"device": "/dev/sdb"})
    assert asked["volume_capability"]["mount"] == {"fs_type": "xfs", "mount_flags": ["noatime"]}


@pytest.mark.parametrize(
    ("scope", "sharing", "mode"),
    [
        (VolumeScope.SINGLE, Sharing.ONEWRITER, 1),
        (VolumeScope.SINGLE, Sharing.READONLY, 2),
        (VolumeScope.MULTI, Sharing.READONLY, 3),
        (VolumeScope.MULTI, Sharing.ONEWRITER, 4),
        (VolumeScope.MULTI, Sharing.ALL, 5),
    ],
)
def test_the_modes_are_those_of_the_interface(scope: VolumeScope, sharing: Sharing, mode: int) -> None:
    spec = DriverVolumeSpec("data", "disks", scope=scope, sharing=sharing)
    assert capability(spec)["access_mode"] == {"mode": mode}


def test_an_answer_says_where_a_volume_can_be_reached() -> None:
    places = [{"segments": {"zone": "a"}}]
    made = {"volume_id": "vol-1", "volume_context": {}, "capacity_bytes": 5, "accessible_topology": places}
    found = answer_of("Controller/CreateVolume", {"volume": made})
    assert found == Answer(handle="vol-1", size_bytes=5, topologies=(Topology({"zone": "a"}),))
    assert answer_of("Controller/CreateVolume", {}).code == "INTERNAL"
    assert answer_of("Controller/ControllerPublishVolume", {"publish_context": {"a": "b"}}).context == {"a": "b"}
