"""Decides what requests about volumes of drivers change and show. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator

from attrs import evolve

from swarm.model.changes import Change, Create, Delete, Group, Kind, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Ids, Instant
from swarm.model.objects import Home, Volume
from swarm.model.rules.containers import volume_name_problem
from swarm.model.rules.metadata import MetadataSize, find_metadata_problem, measure_metadata
from swarm.model.specs import DriverVolumeSpec, Replicated, ServiceSpec
from swarm.model.states import Availability, FileKind, Sharing, VolumeScope, VolumeStep
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.model.volumes.csi import DriverVolume
from swarm.model.volumes.mounts import driver_volumes, group_of
from swarm.plan.requests.in_use import possible_users
from swarm.plan.requests.views import VolumeView
from swarm.plan.volumes.csi.group_assignment import has_slot
from swarm.plan.volumes.csi.node_affinity import volume_text

_DRIVER = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*\Z")
_SECRET_WORDS = ("password", "secret", "token")
HIDDEN = "***"


def driver_volume_view(view: StoreView, volume: DriverVolume) -> VolumeView:
    """One volume, without what only its nodes may know."""
    table = view.volumes.of_drivers
    revisions = table.users(volume.id) if not has_slot(view, volume) else table.users_of(volume)
    services = possible_users(view, revisions)
    claims = tuple([evolve(one, context=dict.fromkeys(one.context, HIDDEN)) for one in volume.claims])
    shown = evolve(volume, claims=claims, context=dict.fromkeys(volume.context, HIDDEN))
    homes = tuple([Home(one.node_id, one.hostname) for one in claims])
    alike = Volume(volume.id, homes, volume.created_at, volume.version)
    return VolumeView(alike, (volume_text(view, volume),), tuple(services), made=shown)


def find_driver_volume(view: StoreView, name: str) -> DriverVolume:
    """The volume of this name, or NOT_FOUND."""
    found = view.volumes.of_drivers.named(name)
    if found is None:
        hint = f"swarm volume create {name} --driver NAME makes one"
        raise SwarmError(ErrorCode.NOT_FOUND, f"no driver has a volume {quoted(name)}", {"hint": hint})
    return found


def create_driver_volume(view: StoreView, spec: DriverVolumeSpec, now: Instant, ids: Ids) -> Group:
    """The group that declares a volume. INVALID lists everything that is wrong with it."""
    if wrong := [*_problems(view, spec)]:
        raise SwarmError(ErrorCode.INVALID, "; ".join(wrong))
    if view.volumes.of_drivers.named(spec.name) is not None:
        hint = f"swarm volume inspect {spec.name} shows it"
        raise SwarmError(ErrorCode.EXISTS, f"there is a volume {spec.name} already", {"hint": hint})
    return (Create(DriverVolume(ids.new(), spec, created_at=now)),)


def _measure_metadata(spec: DriverVolumeSpec) -> MetadataSize:
    # An empty topology takes space too, so it counts as one entry.
    topologies = [topology.segments or ("",) for topology in (*spec.required, *spec.preferred)]
    texts = [text for text in (spec.driver, spec.file_system, spec.handle) if text]
    return measure_metadata(spec.labels, spec.options, spec.secrets, spec.mount_options, texts, *topologies)


def _problems(view: StoreView, spec: DriverVolumeSpec) -> Iterator[str]:
    if problem := find_metadata_problem(_measure_metadata(spec)):
        yield problem
        return  # the other checks yield a message for each entry
    for name in (spec.name, *filter(None, [spec.group])):
        if problem := volume_name_problem(name):
            yield problem
    if not _DRIVER.match(spec.driver):
        yield f"{quoted(spec.driver)} is not the name of a driver: it is that of its socket, without .sock"
    if min(spec.size_bytes, spec.size_bytes_max) < 0 or 0 < spec.size_bytes_max < spec.size_bytes:
        yield "the size is negative, or above the largest size"
    for key in spec.options:
        if any(word in key.lower() for word in _SECRET_WORDS):
            yield f"everybody can read option {key}: put it into a secret, and add --secret {key}=NAME"
    for name in spec.secrets.values():
        file = view.files.newest(FileKind.SECRET, name)
        if file is None:
            yield f"there is no secret {quoted(name)}: swarm secret create {name} FILE"
        elif file.driver:
            yield f"secret {name} is for tasks alone, since the driver {file.driver} has its content"


def update_driver_volume(view: StoreView, name: str, availability: Availability) -> Group:
    """Say whether tasks may use a volume."""
    volume = find_driver_volume(view, name)
    after = evolve(volume, spec=evolve(volume.spec, availability=availability))
    return () if after == volume else (Update(after),)


def removal(volume: DriverVolume, force: bool) -> Change:
    """Has a volume deleted with its data, or forgets it at once."""
    if force:
        return Delete(Kind.DRIVER_VOLUME, volume.id, volume.version)
    return Update(evolve(volume, step=VolumeStep.DELETING))


def with_driver_volumes(view: StoreView, spec: ServiceSpec) -> ServiceSpec:
    """The spec as it is stored: tasks with a volume that only one node may have must never run twice, so that a lost node has
    surely given it up before another one gets it."""
    volumes = [(volume, writes) for source, writes in driver_volumes(spec).items() for volume in _meant(view, source)]
    for volume, writes in volumes:
        if writes and volume.spec.sharing is Sharing.READONLY:
            raise SwarmError(ErrorCode.INVALID, f"volume {volume.id} is only for reading: add readonly to its mount")
    is_single = any(volume.spec.scope is VolumeScope.SINGLE for volume, _ in volumes)
    return evolve(spec, at_most_one=True) if is_single and isinstance(spec.mode, Replicated) else spec


def _meant(view: StoreView, source: str) -> list[DriverVolume]:
    """What tasks with a mount of this source may get, or NOT_FOUND."""
    group = group_of(source)
    if not group:
        return [find_driver_volume(view, source)]
    found = view.volumes.of_drivers.of_group(group)
    if not found:
        hint = f"swarm volume create NAME --driver DRIVER --group {group} makes one"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no volume in group {quoted(group)}", {"hint": hint})
    return found
