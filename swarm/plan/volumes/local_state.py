"""Decides whether a task has node-local state: data that its replacement on another node would not find. Pure.

`list_local_state` is the only definition. Every operation that takes a task away from its node (rebalance, drain, scale-down,
leave, what-if and drill) must ask it instead of inspecting mounts, so that they cannot disagree about a kind of mount.

    mount                                           node-local state
    named or external volume of the local driver    yes, even if read-only: another service may write it
    anonymous volume, or the image's VOLUME         yes
    bind mount, or a volume with `o=bind`           if writable, and not a system path such as /var/run
    local driver on a block device                  yes
    NFS, CIFS, tmpfs, CSI, other volume plugins     no
    any volume with `volume-home=any`               no: the user has declared it disposable

The cluster tracks and migrates only some of this state (the store's `Volume`s). The rest is "untracked": it stays behind
when the task moves, so it ties the task's slot to its node (`ties.py`).
"""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen
from swarm.model.objects import Task
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    EXTERNAL_VOLUME_OPTION,
    ContainerSpec,
    GlobalJob,
    Mount,
    ReplicatedJob,
    ServiceSpec,
)
from swarm.model.states import MountType
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, is_data_path

_NON_LOCAL_FS_TYPES = frozenset({"nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "lustre", "9p", "tmpfs", "ramfs"})
"""The file system types for which a volume of the `local` driver holds no node-local state, because the content is
remote or does not outlive the container.
"""


class LocalStateKind(StrEnum):
    """The kinds of node-local state. The values are shown to users."""

    NAMED_VOLUME = "volume"
    EXTERNAL_VOLUME = "external volume"
    ANONYMOUS_VOLUME = "anonymous volume"
    IMAGE_VOLUME = "image volume"
    BIND_MOUNT = "bind mount"
    LOOPBACK_PORT = "loopback port"


@frozen
class LocalState:
    """One mount whose content exists only on the task's node."""

    kind: LocalStateKind
    name: str
    """The identifier of the state: a volume's name with its template placeholders unexpanded, the host path of a bind
    mount, or the mount point of an anonymous volume.
    """

    @property
    def is_anonymous(self) -> bool:
        """Whether the data is in a volume without a name, which belongs to the slot."""
        return self.kind in (LocalStateKind.ANONYMOUS_VOLUME, LocalStateKind.IMAGE_VOLUME)

    def __str__(self) -> str:
        return f"{self.kind} at {self.name}" if self.is_anonymous else f"{self.kind} {self.name}"


def list_local_state(spec: ServiceSpec, task: Task | None = None) -> list[LocalState]:
    """Return the node-local state of a task with this spec; empty if the task is stateless.

    Only the node knows which volumes an image declares, so they are included only for a `task` that has started.
    """
    runtime = spec.task.runtime
    if type(runtime) is not ContainerSpec:
        return []
    states = [state for mount in runtime.mounts if (state := classify_mount(mount)) is not None]
    if task is not None:
        states += [LocalState(LocalStateKind.IMAGE_VOLUME, target) for target in task.status.image_volumes]
    if states and isinstance(spec.mode, ReplicatedJob | GlobalJob):
        # Every run of a job starts with empty anonymous volumes, so they are scratch space.
        return [state for state in states if not state.is_anonymous]
    return states


def list_untracked_state(view: StoreView, task: Task) -> list[LocalState]:
    """Return the task's node-local state that the cluster neither tracks nor migrates."""
    spec = view.spec_of(task)
    if spec is None or not (states := list_local_state(spec, task)):
        return []
    tracked = set(expand_volume_names(spec, task.service_id, task.slot).values())
    return [state for state in states if state.name not in tracked]


def list_loopback_ports(spec: ServiceSpec) -> list[LocalState]:
    """Return the ports that only programs on the task's node can reach. They hold no data, but their clients stay behind."""
    ports = [port for port in spec.ports if port.address.startswith("127.") or port.address == "::1"]
    return [LocalState(LocalStateKind.LOOPBACK_PORT, str(port.published or port.target)) for port in ports]


def classify_mount(mount: Mount) -> LocalState | None:
    """Return the node-local state of one mount, or None if it has none."""
    if mount.type is MountType.BIND:
        return _classify_bind(mount, mount.source)
    if (
        mount.type is not MountType.VOLUME
        or ANYWHERE_VOLUME_OPTION in mount.options
        or mount.driver not in ("", "local")
    ):
        return None
    options = mount.driver_options.get("o", "").split(",")
    if "bind" in options or "rbind" in options:
        return _classify_bind(mount, mount.driver_options.get("device", ""))
    if mount.driver_options.get("type") in _NON_LOCAL_FS_TYPES or any(option.startswith("addr=") for option in options):
        return None
    if not mount.source:
        return None if mount.read_only else LocalState(LocalStateKind.ANONYMOUS_VOLUME, mount.target)
    return LocalState(
        LocalStateKind.EXTERNAL_VOLUME if EXTERNAL_VOLUME_OPTION in mount.options else LocalStateKind.NAMED_VOLUME,
        mount.source,
    )


def _classify_bind(mount: Mount, path: str) -> LocalState | None:
    return LocalState(LocalStateKind.BIND_MOUNT, path) if is_data_path(path) and not mount.read_only else None
