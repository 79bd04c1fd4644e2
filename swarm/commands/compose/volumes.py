"""Reads the additions to a Compose file's volumes. Pure.

`x-copies` asks for copies on other nodes. `x-cluster-spec` is what Docker's client knows of volumes that drivers make.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.commands.common.parse import size_bytes
from swarm.commands.compose.values import Place
from swarm.model.specs import ANYWHERE, DriverVolumeSpec, Mount, ReplicatedJob, ServiceSpec, Topology
from swarm.model.states import Availability, Sharing, VolumeScope
from swarm.model.text.durations import duration_s
from swarm.model.volumes.mounts import is_on_one_node, owned_volumes
from swarm.model.volumes.replicas import OnLoss
from swarm.wire.messages.volumes import SetCopies

COPIES = "x-copies"
SPEC = "x-cluster-spec"
SECTION = f"volumes.NAME.{SPEC}"


def problems(wanted: Iterable[SetCopies], specs: Iterable[ServiceSpec]) -> Iterator[str]:
    """What keeps services from starting from a copy automatically."""
    names = {one.name for one in wanted if one.on_loss is OnLoss.COPY}
    for spec in specs:
        if not (spec.at_most_one or isinstance(spec.mode, ReplicatedJob)) and (
            found := sorted(names & owned_volumes(spec))
        ):
            yield f"service {spec.name} needs x-at-most-one: true, since volume {found[0]} has on_loss: copy"


def copies(place: Place, volume: Mount) -> Iterator[SetCopies]:
    """How the volume is to be copied, if the file says it."""
    if place.value is None:
        return
    if not is_on_one_node(volume) or ANYWHERE in volume.options:
        place.refuse("only a volume whose data are on one node, and which its tasks follow, has copies")
    fields = place.fields(f"volumes.NAME.{COPIES}")
    on_loss = fields["on_loss"].choice(OnLoss, OnLoss.WAIT) if "on_loss" in fields else None
    every_s, max_age_s = fields["every"].read(duration_s, None), fields["max_age"].read(duration_s, None)
    yield SetCopies(volume.source, fields["count"].number(1), every_s, on_loss, may_create=True, max_age_s=max_age_s)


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
