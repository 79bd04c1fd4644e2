"""What drivers are asked for a volume, by the names of the Container Storage Interface. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarm.model.specs import DriverVolumeSpec, Topology
from swarm.model.states import ClaimStep, Sharing, VolumeScope
from swarm.model.volumes.csi import Claim, DriverVolume
from swarm.plan.volumes.csi.steps import Answer

NAME_PREFIX = "swarm-"
SINGLE_WRITER, SINGLE_READER, MULTI_READER, MULTI_ONE_WRITER, MULTI_WRITER = 1, 2, 3, 4, 5
"""Access modes."""
_MODES = {
    (VolumeScope.SINGLE, True): SINGLE_READER,
    (VolumeScope.SINGLE, False): SINGLE_WRITER,
    (VolumeScope.MULTI, True): MULTI_READER,
    (VolumeScope.MULTI, False): MULTI_ONE_WRITER,
}
"""By scope, and whether nobody writes."""


def capability(spec: DriverVolumeSpec) -> dict[str, Any]:
    """How the volume is used."""
    mode = _MODES[spec.scope, spec.sharing is Sharing.READONLY]
    if spec.scope is VolumeScope.MULTI and spec.sharing is Sharing.ALL:
        mode = MULTI_WRITER
    mount = {"fs_type": spec.file_system, "mount_flags": list(spec.mount_options)}
    return {"mount": mount, "access_mode": {"mode": mode}}


def controller_request(
    volume: DriverVolume, secrets: Mapping[str, str], topology: Topology
) -> tuple[str, dict[str, Any]]:
    """The method and the request of `volume.call`."""
    assert volume.call is not None, "it is under way"
    claim = volume.claim_of(volume.call.claim)
    if claim is not None:
        asked = {"volume_id": volume.handle, "node_id": claim.node_name, "secrets": secrets}
        if claim.step is ClaimStep.DETACHING:
            return "Controller/ControllerUnpublishVolume", asked
        asked |= {"volume_capability": capability(volume.spec), "volume_context": volume.context}
        return "Controller/ControllerPublishVolume", asked
    if volume.handle:
        return "Controller/DeleteVolume", {"volume_id": volume.handle, "secrets": secrets}
    return "Controller/CreateVolume", _creation(volume, secrets, topology)


def _creation(volume: DriverVolume, secrets: Mapping[str, str], topology: Topology) -> dict[str, Any]:
    spec = volume.spec
    asked: dict[str, Any] = {
        "name": f"{NAME_PREFIX}{volume.number}",
        "volume_capabilities": [capability(spec)],
        "parameters": spec.options,
        "secrets": secrets,
    }
    if spec.size_bytes or spec.size_bytes_max:
        asked["capacity_range"] = {"required_bytes": spec.size_bytes, "limit_bytes": spec.size_bytes_max}
    if topology.segments:  # made elsewhere, it would keep its service from running
        here = [{"segments": topology.segments}]
        asked["accessibility_requirements"] = {"requisite": here, "preferred": here}
    return asked


def answer_of(method: str, found: Mapping[str, Any]) -> Answer:
    """What the managers keep of an answer."""
    if method.endswith("/ControllerPublishVolume"):
        return Answer(context=found["publish_context"])
    if not method.endswith("/CreateVolume"):
        return Answer()
    made = found.get("volume")
    if not made or not made["volume_id"]:
        return Answer("INTERNAL", "the driver made a volume without an id")
    return Answer(
        handle=made["volume_id"],
        context=made["volume_context"],
        size_bytes=made["capacity_bytes"],
        topologies=tuple([Topology(one.get("segments", {})) for one in made["accessible_topology"]]),
    )


def node_request(volume: DriverVolume, claim: Claim, secrets: Mapping[str, str]) -> dict[str, Any]:
    """What both calls that mount a volume have in common."""
    return {
        "volume_id": volume.handle,
        "publish_context": claim.context,
        "volume_capability": capability(volume.spec),
        "volume_context": volume.context,
        "secrets": secrets,
    }
