"""Converts CSI volumes to Docker API JSON ("cluster volumes"), and parses requests to create them. Pure."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, TypeVar

from swarm.docker_api.json_field import JsonField
from swarm.docker_api.times import format_api_timestamp, render_object_meta
from swarm.model.specs import CsiVolumeSpec, Topology
from swarm.model.states import Availability, CsiClaimPhase, VolumeScope, VolumeSharing
from swarm.model.volumes.csi import CsiVolume

E = TypeVar("E", bound=StrEnum)

CLUSTER_VOLUME_SPEC_KEY = "ClusterVolumeSpec"
_PUBLISH_STATES = {
    CsiClaimPhase.ATTACHING: "pending-publish",
    CsiClaimPhase.ATTACHED: "published",
    CsiClaimPhase.RELEASING: "pending-node-unpublish",
    CsiClaimPhase.DETACHING: "pending-controller-unpublish",
}


# --- rendering -----------------------------------------------------------------------------------------------------
def render_volume(volume: CsiVolume) -> dict[str, Any]:
    """Return a CSI volume as Docker API JSON. The volume's context values are omitted, because only the nodes that use
    the volume may see them.
    """
    spec = volume.spec
    about: dict[str, Any] = {
        **render_object_meta(volume.number, volume.version, volume.created_at, volume.created_at),
        "Spec": _render_volume_spec(spec),
        "PublishStatus": [{"NodeID": claim.node_id, "State": _PUBLISH_STATES[claim.step]} for claim in volume.claims],
    }
    if volume.handle:
        about["Info"] = {
            "VolumeID": volume.handle,
            "CapacityBytes": volume.size_bytes,
            "AccessibleTopology": _render_topologies(volume.topologies),
        }
    return {
        "Name": volume.id,
        "Driver": spec.driver,
        "CreatedAt": format_api_timestamp(volume.created_at),
        "Mountpoint": "",
        "Scope": "global",
        "Labels": dict(spec.labels),
        "Options": dict(spec.options),
        "ClusterVolume": about,
    }


def _render_volume_spec(spec: CsiVolumeSpec) -> dict[str, Any]:
    mount = {"FsType": spec.file_system, "MountFlags": list(spec.mount_options)}
    return {
        "Group": spec.group,
        "AccessMode": {
            "Scope": str(spec.scope),
            "Sharing": str(spec.sharing),
            "MountVolume": {key: value for key, value in mount.items() if value},
        },
        "AccessibilityRequirements": {
            "Requisite": _render_topologies(spec.required),
            "Preferred": _render_topologies(spec.preferred),
        },
        "CapacityRange": {"RequiredBytes": spec.size_bytes, "LimitBytes": spec.size_bytes_max},
        "Secrets": [{"Key": key, "Secret": name} for key, name in spec.secrets.items()],
        "Availability": spec.availability.name.lower(),
    }


def _render_topologies(topologies: tuple[Topology, ...]) -> list[dict[str, Any]]:
    return [{"Segments": dict(topology.segments)} for topology in topologies]


# --- parsing -------------------------------------------------------------------------------------------------------
def parse_volume_spec(body: object) -> CsiVolumeSpec:
    """Parse a request to create a CSI volume. Raises INVALID for unsupported settings."""
    fields = JsonField(body).fields()
    fields.refuse_unknown(("Name", "Driver", "DriverOpts", "Labels", CLUSTER_VOLUME_SPEC_KEY))
    cluster_spec = fields[CLUSTER_VOLUME_SPEC_KEY].fields()
    cluster_spec.refuse_unknown(
        ("Group", "AccessMode", "AccessibilityRequirements", "CapacityRange", "Secrets", "Availability"),
    )
    mode = cluster_spec["AccessMode"].fields()
    if mode["BlockVolume"].value is not None:
        mode["BlockVolume"].refuse("block devices are not supported; create the volume with `--type mount`")
    mount, requirements = mode["MountVolume"].fields(), cluster_spec["AccessibilityRequirements"].fields()
    size, secrets = (
        cluster_spec["CapacityRange"].fields(),
        [secret.fields() for secret in cluster_spec["Secrets"].items()],
    )
    return CsiVolumeSpec(
        fields["Name"].text(),
        fields["Driver"].text(),
        size["RequiredBytes"].number(),
        size["LimitBytes"].number(),
        _parse_enum_field(VolumeScope, mode["Scope"], VolumeScope.SINGLE),
        _parse_enum_field(VolumeSharing, mode["Sharing"], VolumeSharing.NONE),
        fields["DriverOpts"].mapping(),
        {secret["Key"].text(): secret["Secret"].text() for secret in secrets},
        _parse_topologies(requirements["Requisite"]),
        _parse_topologies(requirements["Preferred"]),
        fields["Labels"].mapping(),
        parse_volume_availability(cluster_spec["Availability"]),
        mount["FsType"].text(),
        mount["MountFlags"].texts(),
        group=cluster_spec["Group"].text(),
    )


def parse_volume_availability(json_field: JsonField) -> Availability:
    """Parse a volume's availability, which controls whether tasks may use it. The default is active."""
    by_name = {"": Availability.ACTIVE, **{member.name.lower(): member for member in Availability}}
    if json_field.text() not in by_name:
        json_field.refuse("must be active, pause or drain")
    return by_name[json_field.text()]


def _parse_enum_field(enum_class: type[E], json_field: JsonField, default: E) -> E:
    text = json_field.text() or default.value
    if text not in list(enum_class):
        json_field.refuse(f"must be one of {', '.join(enum_class)}")
    return enum_class(text)


def _parse_topologies(json_field: JsonField) -> tuple[Topology, ...]:
    return tuple([Topology(item.fields()["Segments"].mapping()) for item in json_field.items()])
