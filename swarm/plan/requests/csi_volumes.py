"""Computes the changes and replies for requests about CSI volumes. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator

from attrs import evolve

from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import IdGenerator, Instant
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.reports.views import VolumeView
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.rules.metadata import MetadataSize, find_metadata_problem, measure_metadata
from swarm.model.specs import CsiVolumeSpec, Replicated, ServiceSpec
from swarm.model.specs.csi_volumes import parse_volume_group
from swarm.model.states import Availability, CsiVolumePhase, FileKind, VolumeScope, VolumeSharing
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input
from swarm.model.volumes.csi import OWNER_ID_MAX, CsiVolume
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.requests.in_use import find_potential_consumers
from swarm.plan.volumes.csi.group_assignment import is_needed_by_owner
from swarm.plan.volumes.csi.node_affinity import format_volume_status
from swarm.plan.volumes.csi.steps import find_plugin_capabilities, is_existing_volume

_DRIVER_NAME_PATTERN = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*\Z")
_OWNER_PATTERN = re.compile(r"[0-9]{1,10}(:[0-9]{1,10})?")
_SECRET_WORDS = ("password", "secret", "token")
MASKED_VALUE = "***"


def build_csi_volume_view(view: StoreView, volume: CsiVolume) -> VolumeView:
    """Describe a CSI volume, masking the CSI context values that only the nodes using the volume may see."""
    table = view.volumes.of_drivers
    revisions = (
        table.get_consumers(volume.id) if not is_needed_by_owner(view, volume) else table.find_volume_consumers(volume)
    )
    services = find_potential_consumers(view, revisions)
    claims = tuple([evolve(claim, context=dict.fromkeys(claim.context, MASKED_VALUE)) for claim in volume.claims])
    masked = evolve(volume, claims=claims, context=dict.fromkeys(volume.context, MASKED_VALUE))
    primaries = tuple([VolumePrimary(claim.node_id, claim.hostname) for claim in claims])
    alike = Volume(volume.id, primaries, volume.created_at, volume.version)
    return VolumeView(alike, (format_volume_status(view, volume),), tuple(services), made=masked)


def find_csi_volume(view: StoreView, name: str) -> CsiVolume:
    """Return the CSI volume with this name. Raises NOT_FOUND if there is none."""
    volume = view.volumes.of_drivers.get_by_name(name)
    if volume is None:
        hint = f"run `swarm volume create {name} --driver NAME` to create the volume"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no CSI volume {quote_input(name)}", {"hint": hint})
    return volume


def create_csi_volume(view: StoreView, spec: CsiVolumeSpec, now: Instant, ids: IdGenerator) -> Transaction:
    """Return the transaction that creates a CSI volume. Raises INVALID listing every problem with the spec."""
    if wrong := [*_find_spec_problems(view, spec)]:
        raise SwarmError(ErrorCode.INVALID, "; ".join(wrong))
    if view.volumes.of_drivers.get_by_name(spec.name) is not None:
        hint = f"run `swarm volume inspect {spec.name}` to see the existing volume"
        raise SwarmError(ErrorCode.EXISTS, f"volume {spec.name} already exists", {"hint": hint})
    volume = CsiVolume(ids.new(), spec, created_at=now)
    _require_unique_handle(view, volume)
    return (Create(volume),)


def _require_unique_handle(view: StoreView, volume: CsiVolume) -> None:
    """Refuse a second volume for the same storage.

    Claims are tracked per volume, but attachments and mounts exist per handle. Two such volumes could put a single-node
    disk on two nodes, and releasing or deleting one would take the storage away from the other's tasks.
    """
    capabilities, driver = find_plugin_capabilities(view, volume), volume.spec.driver

    def get_handle(candidate: CsiVolume) -> str:
        spec = candidate.spec
        return candidate.handle or ((spec.handle or spec.name) if is_existing_volume(candidate, capabilities) else "")

    handle = get_handle(volume)
    for other in view.volumes.of_drivers.all() if handle else ():
        if other.spec.driver == driver and get_handle(other) == handle:
            raise SwarmError(
                ErrorCode.INVALID,
                f"volume {other.id} already has the handle {quote_input(handle)} of driver {driver}: mount that volume "
                "instead, or give a different handle",
            )


def _measure_metadata(spec: CsiVolumeSpec) -> MetadataSize:
    # An empty topology takes space too, so it counts as one entry.
    topologies = [topology.segments or ("",) for topology in (*spec.required, *spec.preferred)]
    texts = [text for text in (spec.driver, spec.file_system, spec.handle) if text]
    return measure_metadata(spec.labels, spec.options, spec.secrets, spec.mount_options, texts, *topologies)


def _find_spec_problems(view: StoreView, spec: CsiVolumeSpec) -> Iterator[str]:
    if problem := find_metadata_problem(_measure_metadata(spec)):
        yield problem
        return  # the other checks yield a message for each entry
    for name in (spec.name, *filter(None, [spec.group])):
        if problem := find_volume_name_problem(name):
            yield problem
    if not _DRIVER_NAME_PATTERN.match(spec.driver):
        yield f"{quote_input(spec.driver)} is not a valid driver name: use the name of its socket, without .sock"
    if min(spec.size_bytes, spec.size_bytes_max) < 0 or 0 < spec.size_bytes_max < spec.size_bytes:
        yield "the size must not be negative or exceed the maximum size"
    if spec.file_owner and not _is_valid_owner(spec.file_owner):
        yield f"owner {quote_input(spec.file_owner)} is not valid: use a numeric UID or UID:GID, such as 472:472"
    for key in spec.options:
        if any(word in key.lower() for word in _SECRET_WORDS):
            yield f"option {key} would be visible to everyone: store its value in a secret, and add `--secret {key}=NAME`"
    for name in spec.secrets.values():
        file = view.files.get_latest(FileKind.SECRET, name)
        if file is None:
            yield f"there is no secret {quote_input(name)}; create it with `swarm secret create {name} FILE`"
        elif file.driver:
            yield (f"secret {name} can only be used by tasks, because its content comes from driver {file.driver}")


def _is_valid_owner(text: str) -> bool:
    return _OWNER_PATTERN.fullmatch(text) is not None and max(map(int, text.split(":"))) <= OWNER_ID_MAX


def update_csi_volume(view: StoreView, name: str, availability: Availability) -> Transaction:
    """Return the transaction that sets a CSI volume's availability, which controls whether tasks may use it."""
    volume = find_csi_volume(view, name)
    after = evolve(volume, spec=evolve(volume.spec, availability=availability))
    return () if after == volume else (Update(after),)


def build_csi_volume_removal(volume: CsiVolume, force: bool) -> Change:
    """Return the change that marks a CSI volume and its data for deletion. If `force` is true, the change only deletes
    the volume's record.
    """
    if force:
        return Delete(Kind.DRIVER_VOLUME, volume.id, volume.version)
    return Update(evolve(volume, step=CsiVolumePhase.DELETING))


def apply_csi_volume_rules(view: StoreView, spec: ServiceSpec) -> ServiceSpec:
    """Validate the spec's CSI mounts, and set `at_most_one` if a replicated service mounts a single-node volume.

    Two instances of such a task must never run at the same time. `at_most_one` guarantees that a lost node has released
    the volume before another node gets it.
    """
    volumes = [
        (volume, writes)
        for source, writes in find_csi_mounts(spec).items()
        for volume in _resolve_mount_source(view, source)
    ]
    for volume, writes in volumes:
        if writes and volume.spec.sharing is VolumeSharing.READONLY:
            raise SwarmError(ErrorCode.INVALID, f"volume {volume.id} is read-only: add readonly to its mount")
    is_single = any(volume.spec.scope is VolumeScope.SINGLE for volume, _ in volumes)
    return evolve(spec, at_most_one=True) if is_single and isinstance(spec.mode, Replicated) else spec


def _resolve_mount_source(view: StoreView, source: str) -> list[CsiVolume]:
    """Return the CSI volumes that a mount source (a volume or group name) can refer to. Raises NOT_FOUND if there are none."""
    group = parse_volume_group(source)
    if not group:
        return [find_csi_volume(view, source)]
    volumes = view.volumes.of_drivers.list_group(group)
    if not volumes:
        hint = f"run `swarm volume create NAME --driver DRIVER --group {group}` to create a volume in the group"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no volume in group {quote_input(group)}", {"hint": hint})
    return volumes
