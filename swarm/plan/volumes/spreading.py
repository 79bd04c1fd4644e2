"""Decides whether the replicas of a service share one instance of a local volume, or get one on each node. Pure.

Replicas that mount one name expect the same files, so they stay on the volume's node. The volume is split only if the
spec asks for several nodes, or the service has a split volume already. A volume with backups or copies is never newly
split, because they could hold only one of its parts.
"""

from __future__ import annotations

from swarm.model.objects import Volume
from swarm.model.published_ports import list_host_ports
from swarm.model.specs import ContainerSpec, Replicated, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.volumes.data_paths import count_concurrent_tasks_max, list_written_paths
from swarm.model.volumes.mounts import find_local_volumes


def describe_spread_request(spec: ServiceSpec) -> str:
    """Return the setting with which a spec asks for its tasks to run on several nodes, or an empty string."""
    placement, runtime = spec.task.placement, spec.task.runtime
    if 0 < placement.max_replicas < count_concurrent_tasks_max(spec):
        return "its limit of replicas per node"
    if placement.preferences:
        return "its placement preferences"
    if list_host_ports(spec):
        return "its host ports"
    if type(runtime) is ContainerSpec and runtime.isolation.sidecar_target:
        return f"its place beside {runtime.isolation.sidecar_target}"
    return ""


def describe_split_cause(view: StoreView, spec: ServiceSpec) -> str:
    """Return why a service's replicas cannot stay together with their volumes, or an empty string if they can."""
    if request := describe_spread_request(spec):
        return request
    paths = list_written_paths(spec)
    for name in sorted({*find_local_volumes(spec), *(path.source for path in paths)}):
        if is_split(view.volumes.get_by_name(name)):
            return f"its split volume {name}"
    return "its per-slot data" if any(path.is_per_slot for path in paths) else ""


def count_volume_instances(view: StoreView, spec: ServiceSpec, name: str) -> int:
    """Return the number of nodes on which a service's replicas may have this volume, which they all mount and own."""
    if not isinstance(spec.mode, Replicated) or spec.mode.replicas <= 1:
        return 1
    volume = view.volumes.get_by_name(name)
    may_split = is_split(volume) or (not is_protected(volume) and describe_split_cause(view, spec))
    return spec.mode.replicas if may_split else 1


def is_split(volume: Volume | None) -> bool:
    """Return True if the volume has separate data on several nodes."""
    return volume is not None and len(volume.homes) > 1


def is_protected(volume: Volume | None) -> bool:
    """Return True if the volume has a backup policy or copies."""
    return volume is not None and (volume.backup is not None or volume.copies.rule.count > 0)
