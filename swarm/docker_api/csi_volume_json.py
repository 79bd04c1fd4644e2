"""Volumes that drivers make, as the API shows them ("cluster volumes"), and requests for new ones. Pure."""

from __future__ import annotations

from enum import StrEnum
from typing import Any, TypeVar

from swarm.docker_api.json_field import Came
from swarm.docker_api.times import object_json, time_text
from swarm.model.specs import DriverVolumeSpec, Topology
from swarm.model.states import Availability, ClaimStep, Sharing, VolumeScope
from swarm.model.volumes.csi import DriverVolume

E = TypeVar("E", bound=StrEnum)

SPEC = "ClusterVolumeSpec"
_STATES = {
    ClaimStep.ATTACHING: "pending-publish",
    ClaimStep.ATTACHED: "published",
    ClaimStep.RELEASING: "pending-node-unpublish",
    ClaimStep.DETACHING: "pending-controller-unpublish",
}


# --- showing them --------------------------------------------------------------------------------------------------
def volume_json(volume: DriverVolume) -> dict[str, Any]:
    """A volume. What only its nodes may know is left out."""
    spec = volume.spec
    about: dict[str, Any] = {
        **object_json(volume.number, volume.version, volume.created_at, volume.created_at),
        "Spec": _spec(spec),
        "PublishStatus": [{"NodeID": one.node_id, "State": _STATES[one.step]} for one in volume.claims],
    }
    if volume.handle:
        about["Info"] = {
            "VolumeID": volume.handle,
            "CapacityBytes": volume.size_bytes,
            "AccessibleTopology": _topologies(volume.topologies),
        }
    return {
        "Name": volume.id,
        "Driver": spec.driver,
        "CreatedAt": time_text(volume.created_at),
        "Mountpoint": "",
        "Scope": "global",
        "Labels": dict(spec.labels),
        "Options": dict(spec.options),
        "ClusterVolume": about,
    }


def _spec(spec: DriverVolumeSpec) -> dict[str, Any]:
    mount = {"FsType": spec.file_system, "MountFlags": list(spec.mount_options)}
    return {
        "Group": spec.group,
        "AccessMode": {
            "Scope": str(spec.scope),
            "Sharing": str(spec.sharing),
            "MountVolume": {key: value for key, value in mount.items() if value},
        },
        "AccessibilityRequirements": {
            "Requisite": _topologies(spec.required),
            "Preferred": _topologies(spec.preferred),
        },
        "CapacityRange": {"RequiredBytes": spec.size_bytes, "LimitBytes": spec.size_bytes_max},
        "Secrets": [{"Key": key, "Secret": name} for key, name in spec.secrets.items()],
        "Availability": spec.availability.name.lower(),
    }


def _topologies(places: tuple[Topology, ...]) -> list[dict[str, Any]]:
    return [{"Segments": dict(place.segments)} for place in places]


# --- making them ---------------------------------------------------------------------------------------------------
def read_volume(body: object) -> DriverVolumeSpec:
    """The volume that a request describes. Raises INVALID for what is not supported."""
    fields = Came(body).fields()
    fields.refuse_others(("Name", "Driver", "DriverOpts", "Labels", SPEC))
    asked = fields[SPEC].fields()
    asked.refuse_others(
        ("Group", "AccessMode", "AccessibilityRequirements", "CapacityRange", "Secrets", "Availability"),
    )
    mode = asked["AccessMode"].fields()
    if mode["BlockVolume"].value is not None:
        mode["BlockVolume"].refuse("block devices are not supported: add --type mount")
    mount, places = mode["MountVolume"].fields(), asked["AccessibilityRequirements"].fields()
    size, secrets = asked["CapacityRange"].fields(), [one.fields() for one in asked["Secrets"].items()]
    return DriverVolumeSpec(
        fields["Name"].text(),
        fields["Driver"].text(),
        size["RequiredBytes"].number(),
        size["LimitBytes"].number(),
        _choice(VolumeScope, mode["Scope"], VolumeScope.SINGLE),
        _choice(Sharing, mode["Sharing"], Sharing.NONE),
        fields["DriverOpts"].mapping(),
        {one["Key"].text(): one["Secret"].text() for one in secrets},
        _places(places["Requisite"]),
        _places(places["Preferred"]),
        fields["Labels"].mapping(),
        read_availability(asked["Availability"]),
        mount["FsType"].text(),
        mount["MountFlags"].texts(),
        group=asked["Group"].text(),
    )


def read_availability(came: Came) -> Availability:
    """Whether tasks may use a volume."""
    by_name = {"": Availability.ACTIVE, **{one.name.lower(): one for one in Availability}}
    if came.text() not in by_name:
        came.refuse("it is active, pause or drain")
    return by_name[came.text()]


def _choice(kind: type[E], came: Came, default: E) -> E:
    text = came.text() or default.value
    if text not in list(kind):
        came.refuse(f"it is one of {', '.join(kind)}")
    return kind(text)


def _places(came: Came) -> tuple[Topology, ...]:
    return tuple([Topology(one.fields()["Segments"].mapping()) for one in came.items()])
