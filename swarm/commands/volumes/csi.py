"""Implements the `swarm volume` commands for CSI volumes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_with_usage_error, parse_choice_flag, report_usage_errors
from swarm.commands.common.parse import parse_pairs, parse_size
from swarm.model.specs import CsiVolumeSpec, Topology
from swarm.model.states import Availability, VolumeScope, VolumeSharing
from swarm.model.text.quantities import format_size
from swarm.model.volumes.csi import CsiVolume
from swarm.wire.messages.csi_volumes import CreateCsiVolume, UpdateCsiVolume


def is_csi_request(driver: str | None, csi_options: Mapping[str, object], has_local_options: bool) -> bool:
    """Return True if the options describe a CSI volume. Mixing CSI and local volume options is a usage error."""
    given = next((name for name, value in csi_options.items() if value is not None), "")
    if driver is None and given:
        exit_with_usage_error(f"--{given.replace('_', '-')} requires --driver NAME")
    if driver is not None and has_local_options:
        exit_with_usage_error(
            "--home, --copies and --backup apply only to volumes on the nodes' own disks, and cannot be used with --driver"
        )
    return driver is not None


def create(context: Context, name: str, driver: str, csi_options: Mapping[str, Any]) -> None:
    """Create a CSI volume."""
    given = {key: value for key, value in csi_options.items() if value is not None}
    with report_usage_errors():
        spec = CsiVolumeSpec(
            name,
            driver,
            size_bytes=parse_size(given.get("size", "0")),
            size_bytes_max=parse_size(given.get("max_size", "0")),
            scope=parse_choice_flag("--scope", VolumeScope, given.get("scope", "single")),
            sharing=parse_choice_flag("--sharing", VolumeSharing, given.get("sharing", "onewriter")),
            options=parse_pairs(given.get("opt", ()), "--opt"),
            secrets=parse_pairs(given.get("secret", ()), "--secret"),
            required=tuple(map(parse_topology, given.get("topology_required", ()))),
            labels=parse_pairs(given.get("label", ()), "--label"),
            handle=given.get("handle", ""),
            group=given.get("group", ""),
            file_owner=given.get("owner", ""),
        )
    view = context.ask(CreateCsiVolume(spec))
    context.show(view, [name], lambda: output.print_lines([f"{name} is {view.homes[0]}"]))


def parse_topology(text: str) -> Topology:
    """Parse a topology such as `zone=a,rack=3`."""
    return Topology(parse_pairs(text.split(","), "topology"))


def build_fields(volume: CsiVolume) -> Iterable[tuple[str, str]]:
    """Yield the `inspect` fields that are specific to CSI volumes."""
    spec = volume.spec
    yield "Driver", spec.driver
    yield (
        "Size",
        format_size(volume.size_bytes or spec.size_bytes) if volume.size_bytes or spec.size_bytes else "",
    )
    yield "Scope", f"{spec.scope}, {spec.sharing}"
    yield "Availability", spec.availability.name.lower()
    yield "Handle", volume.handle
    yield "Group", spec.group
    yield "Owner", spec.file_owner
    for owner in volume.owners:
        yield "Belongs to", f"{owner.service}.{owner.slot or owner.node_id}"
    for topology in volume.topologies or spec.required:
        yield "Reached from", str(topology)


def update(context: Context, name: str, availability: str, has_local_options: bool) -> None:
    """Set a CSI volume's availability, which controls whether tasks may use it."""
    if has_local_options:
        exit_with_usage_error(
            "--availability applies only to volumes with a driver, and cannot be combined with options "
            "for volumes on the nodes' own disks"
        )
    chosen = parse_choice_flag("--availability", Availability, availability)
    view = context.ask(UpdateCsiVolume(name, chosen))
    context.show(view, [name], lambda: output.print_lines([f"{name} is {chosen.name.lower()}"]))


def describe_removal(volume: CsiVolume) -> list[str]:
    """Describe the data that `volume rm` deletes. The driver deletes only a volume that it has created."""
    spec = volume.spec
    if spec.handle or volume.is_adopted or not volume.handle:
        return []
    return [
        f"driver {spec.driver} deletes volume {spec.name} and all its data; --force removes only the cluster's record"
    ]
