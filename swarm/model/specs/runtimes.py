"""Defines the runtime specs of a task: a process, a container, or a payload for a third-party executor."""

from __future__ import annotations

from typing import Annotated, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.model.cdi import is_cdi_name
from swarm.model.features import Feature, Reader, class_since, since
from swarm.model.states import MountType, NetworkMode, PidMode, Writers
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Shown, Visibility

Labels: TypeAlias = "dict[str, str]"
"""A map of labels. It must not be modified once it is part of a spec."""

BIND_NONRECURSIVE = "nonrecursive"
"""The bind mount option that excludes submounts of the source."""
BIND_CREATE_SOURCE = "created"
"""The bind mount option that creates the source as a directory if it is missing."""
BIND_PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
"""The bind propagation options, which control whether later submounts are passed on."""
EXTERNAL_VOLUME_OPTION = "external"
"""The mount option for a volume that is created outside the service. It is an error if the volume is missing.

Older versions of swarm reject the option rather than create an empty volume.
"""

ANYWHERE_VOLUME_OPTION = "anywhere"
"""The mount option for a volume, such as a cache, that does not tie tasks to a node. Each node starts with its own
empty volume.
"""
CREDENTIALS_OPTION = "credentials"
"""The volume option that names the secret with the share's credentials. This option is never passed to the engine."""


@class_since(
    Feature.CSI_DIRECTORIES, needs=Reader.NODE, when=lambda mount: mount.type is MountType.CLUSTER and mount.subpath
)
@frozen(weakref_slot=False)
class Mount:
    """A mount in a container. Bind mounts and volumes have a source; a tmpfs does not."""

    target: Shown[str]
    source: Shown[str] = ""
    type: Shown[MountType] = field(
        default=MountType.VOLUME,
        metadata=since(Feature.CSI_VOLUMES, needs=Reader.NODE, when=lambda it: it is MountType.CLUSTER),
    )
    read_only: Shown[bool] = False
    driver: Shown[str] = ""
    """The volume driver, or empty for the built-in `local` driver."""
    driver_options: Annotated[Labels, Visibility.VOLUME_OPTIONS] = field(
        factory=dict,
        hash=False,
        metadata=since(Feature.VOLUME_AFFINITY, needs=Reader.NODE, when=lambda it: CREDENTIALS_OPTION in it),
    )
    labels: Shown[Labels] = field(factory=dict, hash=False)
    tmpfs_size_bytes: Shown[int] = 0
    tmpfs_mode: Shown[int] = 0
    options: Shown[tuple[str, ...]] = field(
        default=(),
        metadata=since(Feature.VOLUME_AFFINITY, needs=Reader.NODE, when=lambda it: ANYWHERE_VOLUME_OPTION in it)
        | since(
            Feature.CONTAINER_DETAILS,
            needs=Reader.NODE,
            when=lambda it: {BIND_NONRECURSIVE, BIND_CREATE_SOURCE} & {*it},
        ),
    )
    subpath: Shown[str] = field(default="", metadata=since(Feature.VOLUME_AFFINITY, needs=Reader.NODE))
    """The directory or file within the volume to mount, or empty for the whole volume."""
    writers: Shown[Writers] = field(default=Writers.AUTO, metadata=since(Feature.DATA_SAFETY, needs=Reader.NODE))


@frozen(weakref_slot=False)
class HealthCheck:
    """A task's health check. An empty `test` means the image's own check, and `("NONE",)` disables checking."""

    test: Shown[tuple[str, ...]] = ()
    interval_s: Shown[float] = 0.0
    timeout_s: Shown[float] = 0.0
    retries: Shown[int] = 0
    start_period_s: Shown[float] = 0.0
    start_interval_s: Shown[float] = field(default=0.0, metadata=since(Feature.CONTAINER_DETAILS, needs=Reader.NODE))
    """Seconds between checks until the first success, and while an unhealthy task has time to recover."""


@union_tag(1)
@frozen(weakref_slot=False)
class ProcessSpec:
    """A plain process. `command` is the program, looked up in PATH, and its arguments. Placeholders are expanded."""

    command: Shown[tuple[str, ...]]
    env: Shown[tuple[str, ...]] = ()
    """The environment as `NAME=value` entries. Later entries override earlier ones."""
    dir: Shown[str] = ""
    user: Shown[str] = ""
    stop_signal: Shown[str] = ""
    stop_grace_s: Shown[float | None] = None
    health: Shown[HealthCheck | None] = field(default=None, metadata=since(Feature.PROCESS_HEALTH, needs=Reader.NODE))
    """The health check, whose `test` runs in the process's environment. A check without a command does nothing."""


NO_ENTRYPOINT = ("",)


@frozen(weakref_slot=False)
class Isolation:
    """The settings that control how a container is isolated from its node. Empty values use the engine's defaults."""

    privileged: Shown[bool] = False
    """Whether the container may do everything that root may do on the node."""
    ipc: Shown[str] = ""
    """The IPC namespace mode: `host`, `private`, `shareable` or `none`."""
    userns: Shown[str] = ""
    """The user namespace mode. With `host`, root in the container is root on the node, even if the engine remaps users."""
    cgroupns: Shown[str] = ""
    """The cgroup namespace mode: `host` or `private`."""
    uts: Shown[str] = ""
    """The UTS namespace mode. With `host`, the container has the node's hostname."""
    runtime: Shown[str] = ""
    """The OCI runtime that starts the container, such as `runsc` or `nvidia`."""
    gpus: Shown[str] = ""
    """The node's GPUs that the container may use: `all`, a number, or `device=ID,...`."""
    network_of: Shown[str] = ""
    """The network namespace that the container uses instead of its own: `none`, `container:NAME` or `service:NAME`.

    `container:NAME` is a container on the node's engine. `service:NAME` is the other service's task in the same slot.
    """
    gpu_driver: Shown[str] = field(
        default="",
        metadata=since(Feature.GPU_VENDORS)
        | since(Feature.GPU_VENDORS, needs=Reader.NODE, when=lambda driver: driver != "nvidia"),
    )
    """The vendor of the GPUs (see `gpus.VENDORS`), `cdi` if `gpus` holds CDI names, or empty for the cluster's default."""
    gpu_capabilities: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.GPU_VENDORS, needs=Reader.NODE))
    """The features of NVIDIA's driver that the container needs, such as `compute` and `video`."""

    @property
    def sidecar_target(self) -> str:
        """The name of the service whose network the container shares as a sidecar, or empty if there is none."""
        kind, _, name = self.network_of.partition(":")
        return name if kind == "service" else ""


@union_tag(2)
@frozen(weakref_slot=False)
class ContainerSpec:
    """The spec of a container: an image and how to run it. `command` overrides the image's ENTRYPOINT, and `args`
    overrides its CMD.

    `NO_ENTRYPOINT` removes the image's entrypoint, so that only its CMD runs.
    """

    image: Shown[str]
    command: Shown[tuple[str, ...]] = ()
    args: Shown[tuple[str, ...]] = ()
    env: Shown[tuple[str, ...]] = ()
    dir: Shown[str] = ""
    user: Shown[str] = ""
    groups: Shown[tuple[str, ...]] = ()
    hostname: Shown[str] = ""
    labels: Shown[Labels] = field(factory=dict, hash=False)
    mounts: Shown[tuple[Mount, ...]] = ()
    network: Shown[NetworkMode] = NetworkMode.DEFAULT
    stop_signal: Shown[str] = ""
    stop_grace_s: Shown[float | None] = None
    tty: Shown[bool] = False
    open_stdin: Shown[bool] = False
    read_only: Shown[bool] = False
    init: Shown[bool | None] = None
    hosts: Shown[tuple[str, ...]] = ()
    cap_add: Shown[tuple[str, ...]] = ()
    cap_drop: Shown[tuple[str, ...]] = ()
    sysctls: Shown[Labels] = field(factory=dict, hash=False)
    ulimits: Shown[tuple[str, ...]] = ()
    health: Shown[HealthCheck | None] = None
    registry_auth: Annotated[str, Visibility.REGISTRY_AUTH] = field(default="", repr=False)
    security_opt: Shown[tuple[str, ...]] = field(
        default=(), metadata=since(Feature.FILES_AND_NETWORKS, needs=Reader.NODE)
    )
    """`NAME=VALUE` entries in the engine's form. A seccomp profile is given as its JSON."""
    pid: Shown[PidMode] = field(default=PidMode.DEFAULT, metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.NODE))
    dns: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.NODE))
    """The IP addresses of name servers for names outside the container's networks, or empty to use the node's."""
    dns_search: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.NODE))
    """The DNS search domains, or empty to use the node's."""
    dns_options: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.NETWORK_OPTIONS, needs=Reader.NODE))
    """The resolver options as in `resolv.conf`, such as `timeout:2`."""
    oom_score_adj: Shown[int] = field(default=0, metadata=since(Feature.CONTAINER_DETAILS, needs=Reader.NODE))
    """The OOM score adjustment, from -1000 to 1000. The higher it is, the sooner the kernel kills the container."""
    devices: Shown[tuple[str, ...]] = field(
        default=(),
        metadata=since(Feature.DEVICES, needs=Reader.NODE)
        | since(Feature.GPU_VENDORS, needs=Reader.NODE, when=lambda devices: any(map(is_cdi_name, devices))),
    )
    """The node's devices to expose, each as `PATH:PATH_IN_CONTAINER:PERMISSIONS`, such as `/dev/ttyUSB0:/dev/ttyUSB0:rwm`,
    or as a CDI name, such as `nvidia.com/gpu=all`.
    """
    isolation: Shown[Isolation] = field(default=Isolation(), metadata=since(Feature.ISOLATION, needs=Reader.NODE))
    cpuset: Shown[str] = field(default="", metadata=since(Feature.CPUSET, needs=Reader.NODE))
    """The node's CPUs on which the container may run, as in `0-3,8`, or empty for all. They are not reserved."""


@union_tag(3)
@frozen(weakref_slot=False)
class GenericSpec:
    """A task for a third-party executor: its kind and an opaque payload."""

    kind: Shown[str]
    payload: Shown[bytes] = b""


RuntimeSpec: TypeAlias = ProcessSpec | ContainerSpec | GenericSpec
