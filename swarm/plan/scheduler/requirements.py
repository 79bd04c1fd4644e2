"""What a task requires of a node, computed once from its spec.

A `Need` has the requirements that many services may share; its `shape` is the key under which they share a pool of
candidates. A `Demand` adds those of a single service: its host ports and its limit of replicas per node.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TypeAlias

from attrs import frozen

from swarm.model.host_privileges import GPU, devices_of, gpus_of, powers_of
from swarm.model.placement import generic_resources as generic
from swarm.model.placement.constraints import ENGINE_LABEL_PREFIX, NODE_LABEL_PREFIX, ConstraintError, Matcher, matcher
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import mesh_ports, node_ports
from swarm.model.rules.limits import PREFERENCES_MAX
from swarm.model.specs import (
    FIRST_VERSION,
    ContainerSpec,
    GenericResource,
    Platform,
    ProcessSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import MountType
from swarm.model.store.network_table import NetworkTable
from swarm.model.versions import spec_version
from swarm.plan.volumes.placement import Stay

Shape: TypeAlias = Hashable

_NO_CONSTRAINTS = Matcher(())


@frozen(eq=False)
class Need:
    """One shape of requirements. Compared by identity, since the planner keeps one object per shape."""

    matcher: Matcher
    unreadable: str
    """Why the constraints could not be read, in which case no node fits. Empty if they could."""
    platforms: tuple[Platform, ...]
    preferences: tuple[str, ...]
    """Labels to spread over, outermost first.

    Invalid ones, and any beyond the limit from older versions, are left out.
    """
    runtime: str
    nano_cpus: int
    memory_bytes: int
    generic: tuple[GenericResource, ...]
    volume_drivers: tuple[str, ...]
    log_driver: str
    number_max: int | None
    """The highest number of a node that has addresses on all the task's networks. None for a task without networks."""
    needs_tunnels: bool
    """Whether one of the task's networks must be encrypted."""
    version: int
    """The lowest version of swarm that supports everything the tasks use."""
    reserves: bool
    """Whether the tasks reserve any resources."""
    is_published: bool = False
    """Whether other nodes have to reach the tasks, since a port of theirs is open everywhere."""
    powers: frozenset[str] = frozenset()
    """Kinds of power over its machine that the tasks ask for."""
    devices: tuple[str, ...] = ()
    """Devices that the node must have."""
    stay: Stay | None = None
    """Where the task's volumes are, if they bind it to certain nodes."""


@frozen
class Demand:
    """What one revision of a service requires of a node."""

    need: Need
    ports: tuple[HostPort, ...] = ()
    max_replicas: int = 0

    @property
    def can_fill(self) -> bool:
        """Whether this service's tasks can use up a node's room for more of them."""
        return self.need.reserves or bool(self.ports) or self.max_replicas > 0


def shape_of(spec: ServiceSpec, networks: NetworkTable) -> Shape:
    """The key of a service's `Need`: equal shapes require the same of a node."""
    # Runs for every group, so a plain process, the most frequent runtime, avoids further calls.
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
        () if is_process else _volume_drivers(task),
        "" if task.log_driver is None else _log_driver(task),
        (networks.number_max(task), networks.are_encrypted(task)) if task.networks else None,
        FIRST_VERSION if is_process and not (task.files or spec.ports or has_check) else _version(spec, networks),
        bool(spec.ports and mesh_ports(spec)),
        None if is_process else (powers_of(spec), devices_of(spec), gpus_of(spec)),
    )


def need_of(spec: ServiceSpec, networks: NetworkTable) -> Need:
    """The requirements that the service may share with others."""
    task = spec.task
    reserved, placement = task.resources.reservations, task.placement
    unreadable, compiled = "", _NO_CONSTRAINTS
    if placement.constraints:
        try:
            compiled = matcher(placement.constraints)
        except ConstraintError as error:
            unreadable = str(error)
    wanted = generic.merged(reserved.generic)
    if gpus_of(spec) and not any(request.kind == GPU for request in wanted):
        wanted += (GenericResource(GPU, gpus_of(spec)),)
    return Need(
        matcher=compiled,
        unreadable=unreadable,
        platforms=placement.platforms,
        preferences=tuple(filter(_is_label, placement.preferences))[:PREFERENCES_MAX],
        runtime=task.runtime_kind,
        nano_cpus=reserved.nano_cpus,
        memory_bytes=reserved.memory_bytes,
        generic=wanted,
        volume_drivers=_volume_drivers(task),
        log_driver=_log_driver(task),
        number_max=networks.number_max(task),
        needs_tunnels=networks.are_encrypted(task),
        version=_version(spec, networks),
        reserves=bool(reserved.nano_cpus or reserved.memory_bytes or wanted),
        is_published=bool(mesh_ports(spec)),
        powers=powers_of(spec),
        devices=devices_of(spec),
    )


def _version(spec: ServiceSpec, networks: NetworkTable) -> int:
    version = spec_version(spec)
    return max(version, networks.version(spec.task)) if spec.task.networks else version


def demand_of(spec: ServiceSpec, networks: NetworkTable) -> Demand:
    """The service's full requirements, with a new `Need`."""
    return Demand(need_of(spec, networks), node_ports(spec), spec.task.placement.max_replicas)


def _is_label(descriptor: str) -> bool:
    lowered = descriptor.lower()
    return any(lowered.startswith(prefix) and lowered != prefix for prefix in (NODE_LABEL_PREFIX, ENGINE_LABEL_PREFIX))


def _volume_drivers(task: TaskSpec) -> tuple[str, ...]:
    if not isinstance(task.runtime, ContainerSpec) or not task.runtime.mounts:
        return ()
    drivers = {mount.driver for mount in task.runtime.mounts if mount.type is MountType.VOLUME}
    return tuple(sorted(drivers - {"", "local"}))


def _log_driver(task: TaskSpec) -> str:
    name = task.log_driver.name if task.log_driver is not None else ""
    return "" if name == "none" else name
