"""Tests for cluster volumes in the form that the Docker CLI sends and reads."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.docker_api.csi_volume_json import parse_volume_spec, render_volume
from swarm.model.ids import NodeId
from swarm.model.specs import CsiVolumeSpec, Topology
from swarm.model.states import Availability, CsiClaimPhase, CsiVolumePhase, VolumeScope, VolumeSharing
from swarm.model.volumes.csi import CsiClaim, CsiVolume
from swarm.runtime.errors import SwarmError

SPEC = CsiVolumeSpec(
    "pgdata",
    "disks",
    1 << 30,
    1 << 31,
    VolumeScope.MULTI,
    VolumeSharing.ALL,
    {"type": "ssd"},
    {"key": "name"},
    (Topology({"zone": "a"}),),
    (Topology({"zone": "a"}),),
    {"for": "db"},
    Availability.PAUSE,
    "xfs",
    ("noatime",),
)


def make_create_request(shown: dict[str, Any]) -> dict[str, Any]:
    """Return the request body that a client would send for a volume that it has read."""
    return {
        "Name": shown["Name"],
        "Driver": shown["Driver"],
        "DriverOpts": shown["Options"],
        "Labels": shown["Labels"],
        "ClusterVolumeSpec": shown["ClusterVolume"]["Spec"],
    }


@pytest.mark.parametrize("spec", [SPEC, CsiVolumeSpec("data", "disks")])
def test_volume_spec_round_trips(spec: CsiVolumeSpec) -> None:
    assert parse_volume_spec(make_create_request(render_volume(CsiVolume("1", spec)))) == spec


def test_csi_volume_and_publish_contexts_are_not_exposed() -> None:
    claim = CsiClaim(NodeId("w1"), "w1", "i-1", CsiClaimPhase.ATTACHED, {"password": "x"})
    volume = CsiVolume("1", SPEC, CsiVolumePhase.READY, "vol-1", {"password": "x"}, 5, claims=(claim,))
    shown = render_volume(volume)
    assert "password" not in str(shown)
    assert shown["ClusterVolume"]["PublishStatus"] == [{"NodeID": "w1", "State": "published"}]
    assert shown["ClusterVolume"]["Info"]["VolumeID"] == "vol-1"
    assert "Info" not in render_volume(evolve(volume, handle=""))["ClusterVolume"]


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        ({"AccessMode": {"BlockVolume": {}}}, "with `--type mount`"),
        ({"AccessMode": {"Scope": "many"}}, "must be one of single, multi"),
        ({"Availability": "gone"}, "must be active, pause or drain"),
        ({"Shape": "fast"}, "this setting is not supported here"),
    ],
)
def test_unsupported_volume_settings_are_rejected(spec: dict[str, Any], words: str) -> None:
    with pytest.raises(SwarmError, match=words):
        parse_volume_spec({"Name": "data", "Driver": "disks", "ClusterVolumeSpec": spec})
