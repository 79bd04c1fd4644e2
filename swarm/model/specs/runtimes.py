"""What a task runs: a process, a container, or something for another executor."""

from __future__ import annotations

from typing import TypeAlias

from attrs import field, frozen

from swarm.model.states import MountType, NetworkMode, PidMode
from swarm.model.union_tags import union_tag

Labels: TypeAlias = "dict[str, str]"
"""Never changed once it is part of a spec."""

NONRECURSIVE = "nonrecursive"
"""The option of a bind that leaves out what is mounted below its source."""
CREATED = "created"
"""The option of a bind whose source is created as a directory if it is missing."""
PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
"""The options of a bind that say whether later mounts below it are passed on."""
EXTERNAL = "external"
"""The option of a volume that others create. If it is missing, that is an error. Older versions of swarm refuse the
option, rather than create an empty volume."""

ANYWHERE = "anywhere"
"""The option of a volume that its tasks do not follow, such as a cache: each node begins with an empty one."""


@frozen(weakref_slot=False)
class Mount:
    """One mount of a container. Binds and volumes have a source, tmpfs has none."""

    target: str
    source: str = ""
    type: MountType = MountType.VOLUME
    read_only: bool = False
    driver: str = ""
    """Volume driver. Empty for the engine's own, `local`."""
    driver_options: Labels = field(factory=dict, hash=False)
    labels: Labels = field(factory=dict, hash=False)
    tmpfs_size_bytes: int = 0
    tmpfs_mode: int = 0
    options: tuple[str, ...] = ()
    subpath: str = ""
    """The directory or file in a volume that is mounted. Empty for all of it."""


@frozen(weakref_slot=False)
class HealthCheck:
    """A task's health check. An empty `test` means the image's own check, `("NONE",)` none at all."""

    test: tuple[str, ...] = ()
    interval_s: float = 0.0
    timeout_s: float = 0.0
    retries: int = 0
    start_period_s: float = 0.0
    start_interval_s: float = 0.0
    """Seconds between checks until the first success. Engines before version 25 ignore it."""


@union_tag(1)
@frozen(weakref_slot=False)
class ProcessSpec:
    """A plain process. `command` is the program, looked up in PATH, and its arguments. Placeholders are expanded."""

    command: tuple[str, ...]
    env: tuple[str, ...] = ()
    """`NAME=value` entries; later ones win."""
    dir: str = ""
    user: str = ""
    stop_signal: str = ""
    stop_grace_s: float | None = None
    health: HealthCheck | None = None
    """Its `test` runs in the same environment as the process. A check without a command of its own does nothing."""


NO_ENTRYPOINT = ("",)


@frozen(weakref_slot=False)
class Isolation:
    """How far a container is kept apart from its node. Empty values leave it to the engine."""

    privileged: bool = False
    """It may do everything that root may on the node."""
    ipc: str = ""
    """Whose shared memory it has: `host`, `private`, `shareable` or `none`."""
    userns: str = ""
    """`host`: its root is the node's, also where the engine maps users to others."""
    cgroupns: str = ""
    """Whose control groups it sees: `host` or `private`."""
    uts: str = ""
    """`host`: it has the node's host name."""
    runtime: str = ""
    """The engine's runtime that starts it, such as `runsc` or `nvidia`."""
    gpus: str = ""
    """GPUs of the node that it may use: `all`, a number, or `device=ID,...`."""
    network_of: str = ""
    """Whose network it has in place of its own: `none`, `container:NAME` of the node's engine, or `service:NAME`, which is
    that of the other service's task in the same slot."""

    @property
    def companion(self) -> str:
        """The service whose network it has; empty for a network of its own."""
        kind, _, name = self.network_of.partition(":")
        return name if kind == "service" else ""


@union_tag(2)
@frozen(weakref_slot=False)
class ContainerSpec:
    """A container: an image and how to run it. `command` replaces the image's entrypoint, `args` its command.

    `NO_ENTRYPOINT` removes the image's entrypoint, so that its command runs alone.
    """

    image: str
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    dir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    hostname: str = ""
    labels: Labels = field(factory=dict, hash=False)
    mounts: tuple[Mount, ...] = ()
    network: NetworkMode = NetworkMode.DEFAULT
    stop_signal: str = ""
    stop_grace_s: float | None = None
    tty: bool = False
    open_stdin: bool = False
    read_only: bool = False
    init: bool | None = None
    hosts: tuple[str, ...] = ()
    cap_add: tuple[str, ...] = ()
    cap_drop: tuple[str, ...] = ()
    sysctls: Labels = field(factory=dict, hash=False)
    ulimits: tuple[str, ...] = ()
    health: HealthCheck | None = None
    registry_auth: str = field(default="", repr=False)
    security_opt: tuple[str, ...] = ()
    """`NAME=VALUE` entries in the engine's form. A seccomp profile is given as its JSON."""
    pid: PidMode = PidMode.DEFAULT
    dns: tuple[str, ...] = ()
    """IP addresses of name servers for names outside the container's networks. Empty for those of its node."""
    dns_search: tuple[str, ...] = ()
    """Domains in which short names are looked up. Empty for those of its node."""
    dns_options: tuple[str, ...] = ()
    """Options of the C library's resolver, as in `resolv.conf`: `timeout:2`."""
    oom_score_adj: int = 0
    """-1000 to 1000. The higher, the earlier the kernel kills the container when the machine runs out of memory."""
    devices: tuple[str, ...] = ()
    """Devices of its node, each as `PATH:PATH_IN_CONTAINER:PERMISSIONS`: `/dev/ttyUSB0:/dev/ttyUSB0:rwm`."""
    isolation: Isolation = Isolation()


@union_tag(3)
@frozen(weakref_slot=False)
class GenericSpec:
    """A task for a third-party executor: its kind and an opaque payload."""

    kind: str
    payload: bytes = b""


RuntimeSpec: TypeAlias = ProcessSpec | ContainerSpec | GenericSpec
