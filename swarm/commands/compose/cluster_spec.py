"""Reads `x-cluster-spec` of a Compose file's volumes: what Docker's client knows of volumes that drivers make. Pure."""

from __future__ import annotations

from swarm.commands.compose.place import Place
from swarm.commands.parse import size_bytes
from swarm.model.specs import DriverVolumeSpec, Mount, Topology
from swarm.model.states import Availability, Sharing, VolumeScope

SPEC = "x-cluster-spec"
SECTION = f"volumes.NAME.{SPEC}"


def cluster_spec(place: Place, volume: Mount) -> DriverVolumeSpec:
    """The volume that its driver is to make."""
    if volume.driver in ("", "local"):
        place.refuse("the volume needs the name of its driver beside this: driver: NAME")
    fields = place.fields(SECTION)
    mode = fields["access_mode"].fields(f"{SECTION}.access_mode")
    mount = mode["mount_volume"].fields(f"{SECTION}.access_mode.mount_volume")
    size = fields["capacity_range"].fields(f"{SECTION}.capacity_range")
    places = fields["accessibility_requirements"].fields(f"{SECTION}.accessibility_requirements")
    secrets = [one.fields(f"{SECTION}.secrets[]") for one in fields["secrets"].items()]
    availability = fields["availability"].word(*[one.name.lower() for one in Availability], default="active")
    return DriverVolumeSpec(
        volume.source,
        volume.driver,
        size["required_bytes"].read(size_bytes, 0),
        size["limit_bytes"].read(size_bytes, 0),
        mode["scope"].choice(VolumeScope, VolumeScope.SINGLE),
        mode["sharing"].choice(Sharing, Sharing.ONEWRITER),
        volume.driver_options,
        {one["key"].text(): one["secret"].text() for one in secrets},
        _topologies(places["requisite"]),
        labels=volume.labels,
        availability=Availability[availability.upper()],
        file_system=mount["fs_type"].text(),
        mount_options=mount["mount_flags"].texts(),
        group=fields["group"].text(),
    )


def _topologies(place: Place) -> tuple[Topology, ...]:
    section = f"{SECTION}.accessibility_requirements.requisite[]"
    return tuple([Topology(one.fields(section)["segments"].mapping()) for one in place.items()])
