"""Builds CSI requests and parses their replies, using the field names of the Container Storage Interface specification.
Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarm.model.specs import CsiVolumeSpec, Topology
from swarm.model.states import CsiClaimPhase, VolumeScope, VolumeSharing
from swarm.model.volumes.csi import CsiClaim, CsiVolume
from swarm.plan.volumes.csi.steps import CsiCallResult

CSI_VOLUME_NAME_PREFIX = "swarm-"
SINGLE_WRITER, SINGLE_READER, MULTI_READER, MULTI_ONE_WRITER, MULTI_WRITER = 1, 2, 3, 4, 5
"""The CSI access modes (`VolumeCapability.AccessMode.Mode`)."""


def choose_access_mode(spec: CsiVolumeSpec) -> int:
    """Return the CSI access mode for a volume's scope and sharing mode.

    Only the three modes that Kubernetes has always used are requested, because many plugins refuse the others: Hetzner's
    and EBS refuse SINGLE_READER, and JuiceFS refuses MULTI_ONE_WRITER. The scheduler and the tasks' read-only mounts
    enforce the narrower sharing modes.
    """
    if spec.scope is VolumeScope.SINGLE:
        return SINGLE_WRITER
    return MULTI_READER if spec.sharing is VolumeSharing.READONLY else MULTI_WRITER


def build_volume_capability(spec: CsiVolumeSpec) -> dict[str, Any]:
    """Build the CSI `VolumeCapability` that describes how the volume is mounted and shared."""
    mount = {"fs_type": spec.file_system, "mount_flags": list(spec.mount_options)}
    return {"mount": mount, "access_mode": {"mode": choose_access_mode(spec)}}


def is_published_read_only(volume: CsiVolume) -> bool:
    """Return whether the plugin must mount the volume read-only. A new disk is exempt, because the plugin formats it
    when it first mounts it.
    """
    return volume.is_adopted and volume.spec.sharing is VolumeSharing.READONLY


def build_controller_request(
    volume: CsiVolume, secrets: Mapping[str, str], topology: Topology
) -> tuple[str, dict[str, Any]]:
    """Return the CSI Controller method and request for `volume.call`."""
    assert volume.call is not None, "the volume must have a call in progress"
    claim = volume.find_claim(volume.call.claim)
    if claim is not None:
        request = {"volume_id": volume.handle, "node_id": claim.node_name, "secrets": secrets}
        if claim.step is CsiClaimPhase.DETACHING:
            return "Controller/ControllerUnpublishVolume", request
        request |= {"volume_capability": build_volume_capability(volume.spec), "volume_context": volume.context}
        return "Controller/ControllerPublishVolume", request
    if volume.handle:
        return "Controller/DeleteVolume", {"volume_id": volume.handle, "secrets": secrets}
    return "Controller/CreateVolume", _build_create_request(volume, secrets, topology)


def _build_create_request(volume: CsiVolume, secrets: Mapping[str, str], topology: Topology) -> dict[str, Any]:
    spec = volume.spec
    request: dict[str, Any] = {
        "name": f"{CSI_VOLUME_NAME_PREFIX}{volume.number}",
        "volume_capabilities": [build_volume_capability(spec)],
        "parameters": spec.options,
        "secrets": secrets,
    }
    if spec.size_bytes or spec.size_bytes_max:
        request["capacity_range"] = {"required_bytes": spec.size_bytes, "limit_bytes": spec.size_bytes_max}
    if topology.segments:  # a volume created in another topology would keep its service from running
        topologies = [{"segments": topology.segments}]
        request["accessibility_requirements"] = {"requisite": topologies, "preferred": topologies}
    return request


def parse_controller_reply(method: str, reply: Mapping[str, Any]) -> CsiCallResult:
    """Extract the fields that the managers store from a CSI Controller reply."""
    if method.endswith("/ControllerPublishVolume"):
        return CsiCallResult(context=reply["publish_context"])
    if not method.endswith("/CreateVolume"):
        return CsiCallResult()
    created = reply.get("volume")
    if not created or not created["volume_id"]:
        return CsiCallResult("INTERNAL", "the driver created a volume without an id")
    return CsiCallResult(
        handle=created["volume_id"],
        context=created["volume_context"],
        size_bytes=created["capacity_bytes"],
        topologies=tuple([Topology(topology.get("segments", {})) for topology in created["accessible_topology"]]),
    )


def build_node_request(volume: CsiVolume, claim: CsiClaim, secrets: Mapping[str, str]) -> dict[str, Any]:
    """Build the request fields that NodeStageVolume and NodePublishVolume have in common."""
    return {
        "volume_id": volume.handle,
        "publish_context": claim.context,
        "volume_capability": build_volume_capability(volume.spec),
        "volume_context": volume.context,
        "secrets": secrets,
    }
