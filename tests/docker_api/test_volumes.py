"""Cluster volumes as Docker's client sends and reads them."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.docker_api.csi_volume_json import read_volume, volume_json
from swarm.model.ids import NodeId
from swarm.model.specs import DriverVolumeSpec, Topology
from swarm.model.states import Availability, ClaimStep, Sharing, VolumeScope, VolumeStep
from swarm.model.volumes.csi import Claim, DriverVolume
from swarm.runtime.errors import SwarmError

SPEC = DriverVolumeSpec(
    "pgdata",
    "disks",
    1 << 30,
    1 << 31,
    VolumeScope.MULTI,
    Sharing.ALL,
    {"type": "ssd"},
    {"key": "name"},
    (Topology({"zone": "a"}),),
    (Topology({"zone": "a"}),),
    {"for": "db"},
    Availability.PAUSE,
    "xfs",
    ("noatime",),
)


def sent(shown: dict[str, Any]) -> dict[str, Any]:
    """What a client sends for a volume that it has read."""
    return {
        "Name": shown["Name"],
        "Driver": shown["Driver"],
        "DriverOpts": shown["Options"],
        "Labels": shown["Labels"],
        "ClusterVolumeSpec": shown["ClusterVolume"]["Spec"],
    }


@pytest.mark.parametrize("spec", [SPEC, DriverVolumeSpec("data", "disks")])
def test_what_is_shown_can_be_sent(spec: DriverVolumeSpec) -> None:
    assert read_volume(sent(volume_json(DriverVolume("1", spec)))) == spec


def test_contexts_stay_with_the_nodes() -> None:
    claim = Claim(NodeId("w1"), "w1", "i-1", ClaimStep.ATTACHED, {"password": "x"})
    volume = DriverVolume("1", SPEC, VolumeStep.READY, "vol-1", {"password": "x"}, 5, claims=(claim,))
    shown = volume_json(volume)
    assert "password" not in str(shown)
    assert shown["ClusterVolume"]["PublishStatus"] == [{"NodeID": "w1", "State": "published"}]
    assert shown["ClusterVolume"]["Info"]["VolumeID"] == "vol-1"
    assert "Info" not in volume_json(evolve(volume, handle=""))["ClusterVolume"]


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        ({"AccessMode": {"BlockVolume": {}}}, "add --type mount"),
        ({"AccessMode": {"Scope": "many"}}, "it is one of single, multi"),
        ({"Availability": "gone"}, "it is active, pause or drain"),
        ({"Shape": "fast"}, "this setting is not supported here"),
    ],
)
def test_what_is_not_supported_is_refused(spec: dict[str, Any], words: str) -> None:
    with pytest.raises(SwarmError, match=words):
        read_volume({"Name": "data", "Driver": "disks", "ClusterVolumeSpec": spec})
