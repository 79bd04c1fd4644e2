"""What every container engine refuses. Part of the rules in `validate.py`.

A service with such a setting would never run a task: each would be rejected on its node, and replaced by another. What
depends on the node (its kernel, its files, its engine's plugins) is left to the node.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from difflib import get_close_matches

from swarm.model.canonical_form import capability, host_entries, path_of, ulimit
from swarm.model.rules.network_rules import is_address
from swarm.model.specs import ANYWHERE, CREATED, EXTERNAL, NONRECURSIVE, PROPAGATIONS, ContainerSpec, LogDriver, Mount
from swarm.model.states import MountType, NetworkMode
from swarm.model.text.quote import brief, quoted
from swarm.model.volumes.mounts import group_of

PATH_LENGTH_MAX = 4095
"""The kernel accepts no longer paths."""
VOLUME_NAME_LENGTH_MAX = 255
"""The maximum length of a volume name, which becomes a directory name. See `NAME_MAX` in limits.h(0p)."""
HOSTNAME_LENGTH_MAX = 64
"""See `HOST_NAME_MAX` in limits.h(0p)."""
OOM_SCORE_MAX = 1_000
LIMIT_MAX = (1 << 63) - 1
TMPFS_MODE_MAX = (1 << 32) - 1
"""The Engine API has 32 bits for it."""
GATEWAY = "host-gateway"
"""In a hosts entry, the address at which a container reaches its machine."""
ULIMITS = frozenset((
    "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio", "rttime",
    "sigpending", "stack",
))  # fmt: skip
CAPABILITIES = frozenset((
    "ALL", "AUDIT_CONTROL", "AUDIT_READ", "AUDIT_WRITE", "BLOCK_SUSPEND", "BPF", "CHECKPOINT_RESTORE", "CHOWN", "DAC_OVERRIDE",
    "DAC_READ_SEARCH", "FOWNER", "FSETID", "IPC_LOCK", "IPC_OWNER", "KILL", "LEASE", "LINUX_IMMUTABLE", "MAC_ADMIN",
    "MAC_OVERRIDE", "MKNOD", "NET_ADMIN", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_RAW", "PERFMON", "SETFCAP", "SETGID",
    "SETPCAP", "SETUID", "SYSLOG", "SYS_ADMIN", "SYS_BOOT", "SYS_CHROOT", "SYS_MODULE", "SYS_NICE", "SYS_PACCT", "SYS_PTRACE",
    "SYS_RAWIO", "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "WAKE_ALARM",
))  # fmt: skip
"""See capabilities(7)."""

_DEVICE = re.compile(r"/[^:]*:/[^:]*:[rwm]{1,3}\Z")
_NAMESPACES = {
    "ipc": ("host", "private", "shareable", "none"),
    "userns": ("host",),
    "cgroupns": ("host", "private"),
    "uts": ("host",),
}
_RUNTIME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*\Z")
_GPUS = re.compile(r"(?:all|[1-9][0-9]{0,3}|device=[a-zA-Z0-9_.:/=,-]+)\Z")
_VOLUME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+\Z")
_OWN_SYSCTL = re.compile(
    r"(?:kernel\.(?:domainname|msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced)\Z|fs\.mqueue\.|net\.|user\.)"
)
"""Settings of which a container has its own. All others are those of the machine."""
_TMPFS = re.compile(
    r"(?:defaults|ro|rw|(?:no)?(?:suid|dev|exec|atime|diratime|relatime|strictatime|mand)|a?sync|dirsync"
    r"|(?:size|mode|uid|gid|nr_inodes|nr_blocks|mpol)=.+)\Z"
)
_LOG_OPTIONS = {
    "json-file": "compress env env-regex labels labels-regex max-buffer-size max-file max-size mode tag",
    "local": "compress env env-regex labels labels-regex max-buffer-size max-file max-size mode tag",
}
"""Those of the drivers that are part of every engine."""
_LOG_SIZE = re.compile(r"-1|[0-9]+(?:\.[0-9]+)?\s?[kmgtp]?i?b?", re.IGNORECASE)


def engine_problems(container: ContainerSpec) -> Iterator[str]:
    """All settings of a container that no engine takes."""
    if container.dir and not container.dir.startswith("/"):
        yield f"directory {quoted(container.dir)} is not an absolute path"
    if len(container.hostname) > HOSTNAME_LENGTH_MAX and "{{" not in container.hostname:
        yield f"host name {quoted(container.hostname)} is longer than {HOSTNAME_LENGTH_MAX} characters"
    arguments = [("argument", text) for text in (*container.command, *container.args)]
    for what, text in (*arguments, ("directory", container.dir), ("user", container.user)):
        if "\0" in text:
            yield f"{what} {quoted(text)} has a null character, which no program can get"
    yield from _mounts(container.mounts)
    for entry in (entry for line in container.hosts for entry in host_entries(line)):
        name, _, address = entry.partition(":")
        if not name or not (address == GATEWAY or is_address(address)):
            yield f"host {quoted(entry)} has no IP address: write NAME:IP, as in db:10.0.0.5"
    for name in (*container.cap_add, *container.cap_drop):
        if capability(name) not in CAPABILITIES:
            near = get_close_matches(capability(name), CAPABILITIES, 1)
            yield f"there is no capability {quoted(name)}" + (f"; did you mean {near[0]}?" if near else "")
    for name in container.sysctls:
        yield from _sysctl(name, container.network)
    for text in container.ulimits:
        yield from _ulimit(text)
    for device in container.devices:
        if not _DEVICE.match(device):
            yield f"device {quoted(device)} is not PATH:PATH_IN_CONTAINER:PERMISSIONS, as in /dev/fuse:/dev/fuse:rwm"
    yield from _isolation(container)
    if abs(container.oom_score_adj) > OOM_SCORE_MAX:
        yield f"OOM score is {container.oom_score_adj}; it must be between {-OOM_SCORE_MAX} and {OOM_SCORE_MAX}"


def _isolation(container: ContainerSpec) -> Iterator[str]:
    isolation = container.isolation
    for name, known in _NAMESPACES.items():
        value = getattr(isolation, name)
        if value and value not in known:
            yield f"{name} is {quoted(value)}; it can be {' or '.join(known)}"
    if isolation.uts and container.hostname:
        yield f"a container with the host name of its node cannot have the host name {quoted(container.hostname)}"
    if isolation.runtime and not _RUNTIME.match(isolation.runtime):
        yield f"runtime {quoted(isolation.runtime)} is not a name, as in runsc"
    if isolation.network_of:
        yield from _shared_network(container)
    if isolation.gpus and not _GPUS.match(isolation.gpus):
        yield f"gpus is {quoted(isolation.gpus)}; write all, a number, or device=ID,ID"


def _shared_network(container: ContainerSpec) -> Iterator[str]:
    """What does not go with another container's network, or with none."""
    wanted = container.isolation.network_of
    kind, _, name = wanted.partition(":")
    if wanted != "none" and (kind not in ("container", "service") or not name):
        yield f"the network is that of {quoted(wanted)}; write none, container:NAME or service:NAME"
    if container.network is NetworkMode.HOST:
        yield "a container with its host's network cannot have that of another one, too"
    if wanted != "none":
        own = {"host name": container.hostname, "name servers": container.dns, "hosts": container.hosts}
        for what in (what for what, value in own.items() if value):
            yield f"a container with the network of another one has no {what} of its own: set them there"


def log_problems(driver: LogDriver) -> Iterator[str]:
    """All options that an engine's own log driver does not take."""
    known = _LOG_OPTIONS.get(driver.name, "").split()
    for name, value in driver.options.items() if known else ():
        if name not in known:
            near = get_close_matches(name, known, 1)
            yield f"log driver {driver.name} has no option {quoted(name)}" + (
                f"; did you mean {near[0]}?" if near else ""
            )
        elif name == "max-file" and not re.fullmatch(r"0*[1-9][0-9]*", value):
            yield f"log option max-file is {quoted(value)}; it must be a number of 1 or more"
        elif name == "max-size" and not _LOG_SIZE.fullmatch(value):
            yield f"log option max-size is {quoted(value)}; write a size like 10m"


# --- mounts --------------------------------------------------------------------------------------------------------
def _mounts(mounts: tuple[Mount, ...]) -> Iterator[str]:
    targets = Counter(path_of(mount.target) for mount in mounts)
    for target in sorted(target for target, times in targets.items() if times > 1):
        yield f"mount target {quoted(target)} is used twice"
    for mount in mounts:
        if max(len(mount.target), len(mount.source)) > PATH_LENGTH_MAX:
            yield f"mount {brief(mount.target)}: a path has {PATH_LENGTH_MAX} characters at most"
        if not mount.target.startswith("/"):
            yield f"mount target {quoted(mount.target)} is not an absolute path"
        elif path_of(mount.target) == "/":
            yield "a mount cannot replace the container's root directory; give it another target"
        yield from (f"mount {brief(mount.target)}: {problem}" for problem in _source(mount))


def _source(mount: Mount) -> Iterator[str]:
    """What is wrong with the source and the options of a mount."""
    known: tuple[str, ...] = ("nocopy", EXTERNAL, ANYWHERE)
    if mount.type is MountType.BIND:
        known = (*PROPAGATIONS, NONRECURSIVE, CREATED)
        if not mount.source.startswith(("/", "{{")):
            yield f"a bind needs an absolute path as its source, not {quoted(mount.source)}"
    elif mount.type is MountType.TMPFS:
        yield from _tmpfs(mount)
    elif mount.type is MountType.CLUSTER:
        known = ()
        yield from filter(None, [volume_name_problem(group_of(mount.source) or mount.source)])
    elif mount.source and mount.driver in ("", "local") and "{{" not in mount.source:
        yield from filter(None, [volume_name_problem(mount.source)])
    if mount.subpath and (mount.type is not MountType.VOLUME or not mount.source):
        yield "only a named volume has a subpath"
    elif mount.subpath.startswith("/") or ".." in mount.subpath.split("/") or "\0" in mount.subpath:
        yield f"subpath {quoted(mount.subpath)} has to be a relative path that stays in the volume"
    elif len(mount.subpath) > PATH_LENGTH_MAX:
        yield f"a subpath has {PATH_LENGTH_MAX} characters at most"
    for option in mount.options:
        if not (_TMPFS.match(option) if mount.type is MountType.TMPFS else option in known):
            yield f"there is no option {quoted(option)} for a {mount.type} mount"


def _tmpfs(mount: Mount) -> Iterator[str]:
    if mount.source:
        yield f"a tmpfs has no source, but {quoted(mount.source)} is given"
    if min(mount.tmpfs_size_bytes, mount.tmpfs_mode) < 0:
        yield "size and mode of a tmpfs cannot be negative"
    elif mount.tmpfs_mode > TMPFS_MODE_MAX:
        yield f"mode {brief(f'{mount.tmpfs_mode:o}')} is too large: write it in octal, as in 1777"
    for option in mount.options:
        if re.match(r"[ug]id=[^0-9+]", option):
            yield f"the id in {quoted(option)} has to be a number: the kernel knows no names"


def volume_name_problem(name: str) -> str:
    """Why no engine takes the name for a volume of its own; empty if it does."""
    if len(name) > VOLUME_NAME_LENGTH_MAX:
        return f"volume name {quoted(name)} has {len(name)} characters; {VOLUME_NAME_LENGTH_MAX} are allowed"
    allowed = "two or more letters, digits, '_', '.' and '-', beginning with a letter or digit"
    return "" if _VOLUME.match(name) else f"{quoted(name)} is not the name of a volume: use {allowed}"


# --- settings of the kernel ----------------------------------------------------------------------------------------
def _sysctl(name: str, network: NetworkMode) -> Iterator[str]:
    dotted = name.translate(str.maketrans("./", "/.")) if re.match(r"[^./]*/", name) else name
    if not _OWN_SYSCTL.match(dotted):
        hint = (
            "use hostname"
            if dotted == "kernel.hostname"
            else f"set it on the nodes, as in sysctl -w {brief(name)}=VALUE"
        )
        yield f"containers have no kernel setting {quoted(name)} of their own: {hint}"
    elif dotted.startswith("net.") and network is NetworkMode.HOST:
        yield f"kernel setting {quoted(name)} is that of the node for a container on its network"


def _ulimit(text: str) -> Iterator[str]:
    try:
        name, soft, hard = ulimit(text)
    except ValueError:
        yield f"limit {quoted(text)} is not NAME=SOFT[:HARD] with whole numbers; -1 means unlimited, as in nofile=1024:-1"
        return
    if name not in ULIMITS:
        yield f"there is no limit {quoted(name)}: {', '.join(sorted(ULIMITS))}"
    elif max(abs(soft), abs(hard)) > LIMIT_MAX:
        yield f"limit {quoted(text)} is too large; -1 means unlimited"
    elif hard != -1 and (soft == -1 or soft > hard):
        yield f"limit {quoted(text)}: the soft limit is above the hard one"
