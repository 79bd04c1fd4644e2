"""Describes the data directories that a task mounts, and defines the capability of keeping records of them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import PurePosixPath
from posixpath import normpath
from typing import Protocol, runtime_checkable

from swarm.executors.base import Workload
from swarm.model.ids import TaskId
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, GlobalJob, Mount, ReplicatedJob
from swarm.model.states import MountType
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.mounts import is_data_path
from swarm.plan.networks.stacks import find_stack
from swarm.plan.volumes.ledger import LedgerEntry


class DataInventory(Protocol):
    """A node's records of data directories. The coroutines raise `ExecutorError`."""

    on_change: Callable[[], None]
    """Called when a task begins or ceases to use a directory."""

    async def refresh(self) -> tuple[DataMount, ...]:
        """Bring the records up to date, delete the anonymous volumes that have expired, and return the records."""
        ...

    async def age_volumes(self, orphans: Collection[str], elapsed_s: float) -> None:
        """Add `elapsed_s` to the expiry timers of the records with these IDs, and reset all others."""
        ...

    async def delete_volume(self, name: str) -> None:
        """Delete a recorded anonymous volume, unless it is in use."""
        ...

    async def remove_finished_tasks(self, task_ids: Collection[TaskId]) -> None:
        """Remove these tasks' exited containers now, instead of when the tasks leave the history. Their data is kept."""
        ...


@runtime_checkable
class KeepsDataInventory(Protocol):
    """An executor that records the data directories of its tasks."""

    @property
    def inventory(self) -> DataInventory: ...


def has_scratch_volumes(workload: Workload) -> bool:
    """Return True if the task's anonymous volumes start empty and end with it, as for jobs and one-off tasks."""
    return isinstance(workload.spec.mode, ReplicatedJob | GlobalJob) or workload.one_off is not None


def describe_data_mounts(workload: Workload, volumes: Mapping[str, str]) -> list[LedgerEntry]:
    """Return an entry for each data directory of an expanded workload.

    `volumes` has the engine's names of the container's volumes, by normalized mount point.
    """
    spec = workload.spec.task.runtime
    if not isinstance(spec, ContainerSpec) or workload.one_off is not None:
        return []
    declared = {normpath(mount.target): mount for mount in spec.mounts}
    entries = []
    for target, mount in ({target: Mount(target) for target in volumes} | declared).items():
        if mount.type is MountType.BIND and is_data_path(mount.source) and mount.source not in workload.volume_dirs:
            kind, source = DataMountKind.BIND, normpath(mount.source)
        elif mount.type is not MountType.VOLUME or mount.driver_options.get("type") in ("tmpfs", "ramfs"):
            continue
        elif mount.source:
            kind, source = DataMountKind.NAMED, mount.source
        elif target in volumes and not has_scratch_volumes(workload):
            kind, source = DataMountKind.ANONYMOUS if target in declared else DataMountKind.IMAGE, volumes[target]
        else:
            continue
        record = DataMount(
            workload.node_id,
            kind,
            source,
            workload.spec.name,
            workload.slot,
            target,
            stack=find_stack(workload.spec),
            service_id=workload.service_id,
            is_read_only=mount.read_only,
            subpath=mount.subpath,
            parent_volume="" if mount.source else find_parent_volume(target, spec.mounts),
            is_disposable=ANYWHERE_VOLUME_OPTION in mount.options,
        )
        entries.append(LedgerEntry(record, "" if kind is DataMountKind.BIND else volumes.get(target, source)))
    return entries


def find_parent_volume(target: str, mounts: Iterable[Mount]) -> str:
    """Return the named volume that would hold a mount point's files without its anonymous volume, or an empty string."""
    parents = [each for each in mounts if each.source and PurePosixPath(each.target) in PurePosixPath(target).parents]
    nearest = max(parents, key=lambda mount: len(normpath(mount.target)), default=None)
    return nearest.source if nearest is not None and nearest.type is MountType.VOLUME else ""
