"""Lists the data directories that a service's spec mounts writable, in a form in which two specs can be compared. Pure."""

from __future__ import annotations

from posixpath import normpath

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import Slot
from swarm.model.specs import ContainerSpec, Mount, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.specs.csi_volumes import parse_volume_group
from swarm.model.states import MountType, Writers
from swarm.model.text.templates import ExpansionBudget, TemplateError, TemplateValue, expand_template
from swarm.model.volumes.mounts import is_data_path
from swarm.model.volumes.writers import resolve_writers

FIRST_SLOT = Slot(1)


@frozen
class DataPath:
    """A directory that a task writes to."""

    source: str
    """The volume's name or the host path, or empty for an anonymous volume. It keeps its placeholders if any of them
    depends on the node or the task.
    """
    subpath: str
    """The path within a named volume, or the mount point of an anonymous one."""
    writers: Writers = field(eq=False)
    mount: Mount = field(eq=False)

    @property
    def is_per_slot(self) -> bool:
        """Whether the source names another directory for each replica."""
        return "{{" in self.mount.source and ".Task." in self.mount.source

    @property
    def is_private(self) -> bool:
        """Whether no other service can mount the directory."""
        return not self.source or ("{{" in self.source and (".Service." in self.source or ".Task." in self.source))

    def overlaps(self, other: DataPath) -> bool:
        """Return True if the directories are the same, or one contains the other."""
        one, another = (f"{path.source}/{path.subpath}".rstrip("/") + "/" for path in (self, other))
        return one.startswith(another) or another.startswith(one)

    def combine_writers(self, other: DataPath) -> Writers:
        """Return the setting that applies between two services. An explicit one wins, and of two, the stricter one."""
        return Writers.ONE if other.writers is Writers.ONE else self.writers or other.writers

    def __str__(self) -> str:
        if not self.source:
            return f"the anonymous volume at {self.subpath}"
        return f"{'directory' if self.mount.type is MountType.BIND else 'volume'} {self.source}"


def list_written_paths(spec: ServiceSpec, slot: Slot = FIRST_SLOT) -> list[DataPath]:
    """Return the directories that a slot writes to, except for the volumes that only its image declares."""
    runtime = spec.task.runtime
    if type(runtime) is not ContainerSpec or not runtime.mounts:
        return []
    paths, budget = list[DataPath](), ExpansionBudget()
    for mount in filter(_is_written, runtime.mounts):
        source = expand_for_slot(mount.source, spec, slot, budget)
        subpath = normpath(f"/{mount.subpath}")[1:] if source else normpath(mount.target)
        paths.append(DataPath(source and normpath(source), subpath, resolve_writers(mount, runtime), mount))
    return paths


def expand_for_slot(text: str, spec: ServiceSpec, slot: Slot, budget: ExpansionBudget) -> str:
    """Return a template's value in one slot, or the template itself if it also depends on the node or the task."""
    if "{{" not in text:
        return text
    values: dict[str, TemplateValue] = {
        "Service": {"Name": spec.name, "Labels": dict(spec.labels)},
        "Task": {"Slot": spec.format_task_suffix(slot, "")},
    }
    try:
        return expand_template(text, values, budget=budget)
    except TemplateError:
        return text


def _is_written(mount: Mount) -> bool:
    if mount.type is MountType.BIND:
        return not mount.read_only and (mount.writers is Writers.ONE or is_data_path(mount.source))
    # The scheduler gives each slot its own member of a CSI volume group.
    return not mount.read_only and mount.type is not MountType.TMPFS and not parse_volume_group(mount.source)


def count_concurrent_tasks(spec: ServiceSpec) -> int:
    """Return how many of a service's tasks run at the same time. A global service counts as one, as it does on a node."""
    if isinstance(spec.mode, ReplicatedJob):
        return min(spec.mode.max_concurrent, spec.mode.total_completions)
    return spec.mode.replicas if isinstance(spec.mode, Replicated) else 1


def count_concurrent_tasks_max(spec: ServiceSpec) -> int:
    """Return how many of a service's tasks may come to run at the same time, including through autoscaling."""
    return max(count_concurrent_tasks(spec), spec.autoscale.replicas_max if spec.autoscale else 0)
