"""Parses the extension keys of a Compose file's volumes.

`x-copies` requests replicas on other nodes. `x-cluster-spec` is the Docker CLI's syntax for CSI volumes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.commands.common.parse import parse_size
from swarm.commands.compose.values import ComposeValue
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, CsiVolumeSpec, Mount, ReplicatedJob, ServiceSpec, Topology
from swarm.model.states import Availability, VolumeScope, VolumeSharing
from swarm.model.text.durations import parse_duration_s
from swarm.model.volumes.mounts import find_owned_volumes, is_local_volume
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.wire.messages.volumes import SetVolumeReplication

REPLICATION_KEY = "x-copies"
CLUSTER_SPEC_KEY = "x-cluster-spec"
CLUSTER_SPEC_SECTION = f"volumes.NAME.{CLUSTER_SPEC_KEY}"


def find_failover_problems(requests: Iterable[SetVolumeReplication], specs: Iterable[ServiceSpec]) -> Iterator[str]:
    """Yield an error for each service that prevents automatic failover to a volume replica."""
    names = {request.name for request in requests if request.on_loss is FailoverPolicy.COPY}
    for spec in specs:
        if not (spec.at_most_one or isinstance(spec.mode, ReplicatedJob)) and (
            failover_volumes := sorted(names & find_owned_volumes(spec))
        ):
            yield f"service {spec.name} needs x-at-most-one: true, since volume {failover_volumes[0]} has on_loss: copy"


def parse_replication(element: ComposeValue, volume: Mount) -> Iterator[SetVolumeReplication]:
    """Yield the volume's replication rule, if the file defines one."""
    if element.value is None:
        return
    if not is_local_volume(volume) or ANYWHERE_VOLUME_OPTION in volume.options:
        element.refuse("copies are supported only for local volumes whose tasks stay on the node that holds the data")
    fields = element.fields(f"volumes.NAME.{REPLICATION_KEY}")
    on_loss = fields["on_loss"].read_enum(FailoverPolicy, FailoverPolicy.WAIT) if "on_loss" in fields else None
    every_s, max_age_s = fields["every"].read(parse_duration_s, None), fields["max_age"].read(parse_duration_s, None)
    yield SetVolumeReplication(
        volume.source, fields["count"].number(1), every_s, on_loss, may_create=True, max_age_s=max_age_s
    )


def parse_cluster_spec(element: ComposeValue, volume: Mount) -> CsiVolumeSpec:
    """Parse `x-cluster-spec` into the spec of a CSI volume."""
    if volume.driver in ("", "local"):
        element.refuse("the volume also needs the name of its driver: add driver: NAME")
    fields = element.fields(CLUSTER_SPEC_SECTION)
    mode = fields["access_mode"].fields(f"{CLUSTER_SPEC_SECTION}.access_mode")
    mount = mode["mount_volume"].fields(f"{CLUSTER_SPEC_SECTION}.access_mode.mount_volume")
    size = fields["capacity_range"].fields(f"{CLUSTER_SPEC_SECTION}.capacity_range")
    accessibility = fields["accessibility_requirements"].fields(f"{CLUSTER_SPEC_SECTION}.accessibility_requirements")
    secrets = [item.fields(f"{CLUSTER_SPEC_SECTION}.secrets[]") for item in fields["secrets"].items()]
    availability = fields["availability"].read_keyword(
        *[choice.name.lower() for choice in Availability], default="active"
    )
    return CsiVolumeSpec(
        volume.source,
        volume.driver,
        size["required_bytes"].read(parse_size, 0),
        size["limit_bytes"].read(parse_size, 0),
        mode["scope"].read_enum(VolumeScope, VolumeScope.SINGLE),
        mode["sharing"].read_enum(VolumeSharing, VolumeSharing.ONEWRITER),
        volume.driver_options,
        {entry["key"].text(): entry["secret"].text() for entry in secrets},
        _parse_topologies(accessibility["requisite"]),
        labels=volume.labels,
        availability=Availability[availability.upper()],
        file_system=mount["fs_type"].text(),
        mount_options=mount["mount_flags"].read_texts(),
        handle=fields["handle"].text(),
        group=fields["group"].text(),
        file_owner=fields["owner"].text(),
    )


def _parse_topologies(element: ComposeValue) -> tuple[Topology, ...]:
    section = f"{CLUSTER_SPEC_SECTION}.accessibility_requirements.requisite[]"
    return tuple([Topology(item.fields(section)["segments"].read_mapping()) for item in element.items()])
