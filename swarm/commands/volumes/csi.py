"""Implements `swarm volume ...` for volumes that drivers make."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from swarm.commands.common import output
from swarm.commands.common.context import Context, checking_usage, typed_choice, usage
from swarm.commands.common.parse import pairs, size_bytes
from swarm.model.specs import DriverVolumeSpec, Topology
from swarm.model.states import Availability, Sharing, VolumeScope
from swarm.model.volumes.csi import DriverVolume
from swarm.wire.messages.csi_volumes import CreateDriverVolume, UpdateDriverVolume


def is_of_driver(driver: str | None, own: Mapping[str, object], is_local: bool) -> bool:
    """Whether the options describe a volume of a driver. Those of both kinds do not go together."""
    given = next((name for name, value in own.items() if value is not None), "")
    if driver is None and given:
        usage(f"--{given.replace('_', '-')} goes with --driver NAME")
    if driver is not None and is_local:
        usage("--home and --copies are for volumes on the nodes' own disks, not for those of a driver")
    return driver is not None


def create(context: Context, name: str, driver: str, own: Mapping[str, Any]) -> None:
    """Declare a volume."""
    given = {key: value for key, value in own.items() if value is not None}
    with checking_usage():
        spec = DriverVolumeSpec(
            name,
            driver,
            size_bytes=size_bytes(given.get("size", "0")),
            size_bytes_max=size_bytes(given.get("max_size", "0")),
            scope=typed_choice("--scope", VolumeScope, given.get("scope", "single")),
            sharing=typed_choice("--sharing", Sharing, given.get("sharing", "onewriter")),
            options=pairs(given.get("opt", ()), "--opt"),
            secrets=pairs(given.get("secret", ()), "--secret"),
            required=tuple(map(topology, given.get("topology_required", ()))),
            labels=pairs(given.get("label", ()), "--label"),
            handle=given.get("handle", ""),
            group=given.get("group", ""),
        )
    view = context.ask(CreateDriverVolume(spec))
    context.show(view, [name], lambda: output.print_lines([f"{name} is {view.homes[0]}"]))


def topology(text: str) -> Topology:
    """Parse `zone=a,rack=3`."""
    return Topology(pairs(text.split(","), "topology"))


def fields(volume: DriverVolume) -> Iterable[tuple[str, str]]:
    """What only volumes of drivers have."""
    spec = volume.spec
    yield "Driver", spec.driver
    yield "Size", output.size(volume.size_bytes or spec.size_bytes) if volume.size_bytes or spec.size_bytes else ""
    yield "Scope", f"{spec.scope}, {spec.sharing}"
    yield "Availability", spec.availability.name.lower()
    yield "Handle", volume.handle
    yield "Group", spec.group
    for owner in volume.owners:
        yield "Belongs to", f"{owner.service}.{owner.slot or owner.node_id}"
    for place in volume.topologies or spec.required:
        yield "Reached from", str(place)


def update(context: Context, name: str, availability: str, is_local: bool) -> None:
    """Say whether tasks may use a volume."""
    if is_local:
        usage("--availability is for volumes of drivers, the other options for those on the nodes' own disks")
    chosen = typed_choice("--availability", Availability, availability)
    view = context.ask(UpdateDriverVolume(name, chosen))
    context.show(view, [name], lambda: output.print_lines([f"{name} is {chosen.name.lower()}"]))
