"""Computes what a task requires of a node, once per spec.

`NodeRequirements` holds the requirements that many services can have in common. Services with equal requirements have
the same cache key (`RequirementsShape`) and share a pool of candidate nodes. `PlacementDemand` adds the requirements
specific to one service: its host ports and its per-node replica limit.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TypeAlias

from swarm.classes import frozen
from swarm.model.gpus import CDI_DRIVER, GPU_RESOURCE_KIND, GpuRequirement, find_requested_vendor, list_device_ids
from swarm.model.host_paths import list_required_paths
from swarm.model.host_privileges import (
    count_reserved_gpus,
    find_refusable_privileges,
    list_required_devices,
)
from swarm.model.placement import generic_resources as generic
from swarm.model.placement.constraints import (
    ENGINE_LABEL_PREFIX,
    NODE_LABEL_PREFIX,
    ConstraintError,
    ConstraintMatcher,
    compile_constraints,
)
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import list_host_ports, list_mesh_ports
from swarm.model.rules.limits import SPREAD_PREFERENCES_MAX
from swarm.model.specs import (
    FIRST_PROTOCOL_VERSION,
    ContainerSpec,
    GenericResource,
    Isolation,
    Platform,
    ProcessSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import MountType
from swarm.model.store.gpu_table import GpuVendorTable
from swarm.model.store.image_table import ImagePlatformTable
from swarm.model.store.network_table import NetworkTable
from swarm.model.store.secret_table import FileTable
from swarm.model.versions import compute_spec_version
from swarm.plan.images.platforms import find_required_platforms
from swarm.plan.volumes.placement import VolumeAffinity

RequirementsShape: TypeAlias = Hashable

_NO_CONSTRAINTS = ConstraintMatcher(())
_NO_ISOLATION = Isolation()


@frozen(eq=False)
class NodeRequirements:
    """The requirements that a task places on a node. Instances are compared by identity, because the scheduler keeps
    only one instance for each distinct set of requirements.
    """

    matcher: ConstraintMatcher
    unreadable: str
    """The error from parsing the constraints, in which case no node fits. Empty if they are valid."""
    platforms: tuple[Platform, ...]
    preferences: tuple[str, ...]
    """The labels to spread tasks over, highest priority first.

    Invalid preferences are omitted. So are preferences beyond the maximum number, which an older version may have
    accepted.
    """
    runtime: str
    nano_cpus: int
    memory_bytes: int
    generic: tuple[GenericResource, ...]
    volume_drivers: tuple[str, ...]
    log_driver: str
    number_max: int | None
    """The highest node number for which all of the task's networks have an address range, or None if the task has no
    networks.
    """
    needs_tunnels: bool
    """Whether one of the task's networks must be encrypted."""
    version: int
    """The minimum swarm version that supports every feature the tasks use."""
    reserves: bool
    """Whether the tasks reserve any resources."""
    is_published: bool = False
    """Whether the tasks publish a port through the routing mesh, so that other nodes must be able to reach them."""
    powers: frozenset[str] = frozenset()
    """The host privileges that the tasks request."""
    devices: tuple[str, ...] = ()
    """The device paths and CDI names that the node must have."""
    gpu: GpuRequirement | None = None
    """The kind of GPU that the tasks need, or None if they need none."""
    is_image_platform: bool = False
    """Whether `platforms` comes from the image rather than from the service's placement."""
    stay: VolumeAffinity | None = None
    """The task's node affinity, if its volumes tie it to specific nodes."""
    paths: tuple[str, ...] = ()
    """The sources of bind mounts, and the other paths, that the node must not lack."""


@frozen
class PlacementDemand:
    """The full requirements that one revision of a service places on a node, including host ports and the replica limit."""

    need: NodeRequirements
    ports: tuple[HostPort, ...] = ()
    max_replicas: int = 0

    @property
    def can_exhaust_node(self) -> bool:
        """Whether placing this service's tasks on a node can leave the node unable to accept more of them."""
        return self.need.reserves or bool(self.ports) or self.max_replicas > 0


def compute_requirements_key(
    spec: ServiceSpec,
    networks: NetworkTable,
    images: ImagePlatformTable | None = None,
    files: FileTable | None = None,
    gpus: GpuVendorTable | None = None,
) -> RequirementsShape:
    """Return the cache key for a service's `NodeRequirements`. Specs with equal keys have the same requirements."""
    # This runs for every group, so the most common runtime, a plain process, skips the extra calls.
    task = spec.task
    reserved, placement, is_process = task.resources.reservations, task.placement, type(task.runtime) is ProcessSpec
    has_check = type(task.runtime) is ProcessSpec and task.runtime.health is not None
    return (
        "process" if is_process else task.runtime_kind,
        placement.constraints,
        placement.platforms,
        placement.preferences,
        reserved.nano_cpus,
        reserved.memory_bytes,
        reserved.generic,
        () if is_process else _list_volume_drivers(task),
        "" if task.log_driver is None else _get_log_driver(task),
        (networks.compute_node_number_max(task), networks.requires_encryption(task)) if task.networks else None,
        FIRST_PROTOCOL_VERSION
        if is_process and not (task.files or spec.ports or spec.routes or has_check)
        else _compute_min_version(spec, networks),
        _get_template_version(spec, files),
        bool((spec.ports or spec.routes) and list_mesh_ports(spec)),
        None
        if is_process
        else (
            find_refusable_privileges(spec),
            list_required_devices(spec),
            list_required_paths(spec),
            count_reserved_gpus(spec),
            _build_gpu_requirement(spec, gpus),
        ),
        () if is_process else find_required_platforms(spec, images),
    )


def build_requirements(
    spec: ServiceSpec,
    networks: NetworkTable,
    images: ImagePlatformTable | None = None,
    files: FileTable | None = None,
    gpus: GpuVendorTable | None = None,
) -> NodeRequirements:
    """Build the node requirements that the service may share with other services."""
    task = spec.task
    reserved, placement = task.resources.reservations, task.placement
    unreadable, compiled = "", _NO_CONSTRAINTS
    if placement.constraints:
        try:
            compiled = compile_constraints(placement.constraints)
        except ConstraintError as error:
            unreadable = str(error)
    requests = generic.merge_resource_requests(reserved.generic)
    if count_reserved_gpus(spec) and not any(request.kind == GPU_RESOURCE_KIND for request in requests):
        requests += (GenericResource(GPU_RESOURCE_KIND, count_reserved_gpus(spec)),)
    image_platforms = find_required_platforms(spec, images)
    return NodeRequirements(
        matcher=compiled,
        unreadable=unreadable,
        platforms=placement.platforms or image_platforms,
        is_image_platform=bool(image_platforms),
        preferences=tuple(filter(_is_label_descriptor, placement.preferences))[:SPREAD_PREFERENCES_MAX],
        runtime=task.runtime_kind,
        nano_cpus=reserved.nano_cpus,
        memory_bytes=reserved.memory_bytes,
        generic=requests,
        volume_drivers=_list_volume_drivers(task),
        log_driver=_get_log_driver(task),
        number_max=networks.compute_node_number_max(task),
        needs_tunnels=networks.requires_encryption(task),
        version=max(_compute_min_version(spec, networks), _get_template_version(spec, files)),
        reserves=bool(reserved.nano_cpus or reserved.memory_bytes or requests),
        is_published=bool(list_mesh_ports(spec)),
        powers=find_refusable_privileges(spec),
        devices=list_required_devices(spec),
        paths=list_required_paths(spec),
        gpu=_build_gpu_requirement(spec, gpus),
    )


def _build_gpu_requirement(spec: ServiceSpec, gpus: GpuVendorTable | None) -> GpuRequirement | None:
    runtime = spec.task.runtime
    isolation = runtime.isolation if type(runtime) is ContainerSpec else _NO_ISOLATION
    is_reserved = any(request.kind == GPU_RESOURCE_KIND for request in spec.task.resources.reservations.generic)
    if not isolation.gpus and not is_reserved:
        return None
    vendor, device_ids = find_requested_vendor(isolation), list_device_ids(isolation)
    if not isolation.gpus or isolation.gpu_driver == CDI_DRIVER:  # CDI names are checked with the other devices
        return GpuRequirement(vendor, is_attached=False, is_reserved=True) if is_reserved else None
    # The path of a render node identifies a GPU of any vendor.
    is_open = not vendor and not any(device_id.startswith("/") for device_id in device_ids)
    return GpuRequirement(
        gpus.default_vendor if is_open and gpus is not None else vendor,
        is_default_vendor=is_open,
        is_reserved=is_reserved or isolation.gpus.isdecimal(),
        device_ids=device_ids,
    )


def _compute_min_version(spec: ServiceSpec, networks: NetworkTable) -> int:
    version = compute_spec_version(spec)
    return max(version, networks.compute_required_version(spec.task)) if spec.task.networks else version


def _get_template_version(spec: ServiceSpec, files: FileTable | None) -> int:
    return FIRST_PROTOCOL_VERSION if files is None else files.get_template_version(spec)


def build_placement_demand(
    spec: ServiceSpec,
    networks: NetworkTable,
    images: ImagePlatformTable | None = None,
    files: FileTable | None = None,
    gpus: GpuVendorTable | None = None,
) -> PlacementDemand:
    """Build the service's full placement requirements, without using the cache of `NodeRequirements`."""
    return PlacementDemand(
        build_requirements(spec, networks, images, files, gpus), list_host_ports(spec), spec.task.placement.max_replicas
    )


def _is_label_descriptor(descriptor: str) -> bool:
    lowered = descriptor.lower()
    return any(lowered.startswith(prefix) and lowered != prefix for prefix in (NODE_LABEL_PREFIX, ENGINE_LABEL_PREFIX))


def _list_volume_drivers(task: TaskSpec) -> tuple[str, ...]:
    if not isinstance(task.runtime, ContainerSpec) or not task.runtime.mounts:
        return ()
    drivers = {mount.driver for mount in task.runtime.mounts if mount.type is MountType.VOLUME}
    return tuple(sorted(drivers - {"", "local"}))


def _get_log_driver(task: TaskSpec) -> str:
    name = task.log_driver.name if task.log_driver is not None else ""
    return "" if name == "none" else name
