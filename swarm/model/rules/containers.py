"""Rejects container settings that no Docker Engine accepts. These checks are called from `validate.py`.

A service with such a setting would never run: each task would be rejected on its node and replaced by another. Checks
that depend on the node (its kernel, its files, its engine's plugins) are left to the node.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from difflib import get_close_matches

from swarm.model.canonical_form import normalize_capability, normalize_path, parse_host_entries, parse_ulimit
from swarm.model.gpus import find_gpu_problems, is_cdi_name
from swarm.model.plain_fields import PLAIN_FIELDS
from swarm.model.rules.network_rules import is_ip_address
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    BIND_PROPAGATIONS,
    EXTERNAL_VOLUME_OPTION,
    ContainerSpec,
    LogDriver,
    Mount,
)
from swarm.model.specs.csi_volumes import parse_volume_group
from swarm.model.states import MountType, NetworkMode
from swarm.model.text.quote import quote_input, truncate_input
from swarm.model.volumes.mounts import PATH_LENGTH_MAX as PATH_LENGTH_MAX

VOLUME_NAME_LENGTH_MAX = 255
"""The maximum length of a volume name, which becomes a directory name. See `NAME_MAX` in limits.h(0p)."""
HOSTNAME_LENGTH_MAX = 64
"""The maximum length of a hostname. See `HOST_NAME_MAX` in limits.h(0p)."""
ULIMIT_VALUE_MAX = (1 << 63) - 1
TMPFS_MODE_MAX = (1 << 32) - 1
"""The largest tmpfs mode, which is a 32-bit field in the Engine API."""
HOST_GATEWAY = "host-gateway"
"""The special address in a hosts entry that resolves to the container's host."""
ULIMIT_NAMES = frozenset((
    "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio", "rttime",
    "sigpending", "stack",
))  # fmt: skip
CAPABILITY_NAMES = frozenset((
    "ALL", "AUDIT_CONTROL", "AUDIT_READ", "AUDIT_WRITE", "BLOCK_SUSPEND", "BPF", "CHECKPOINT_RESTORE", "CHOWN", "DAC_OVERRIDE",
    "DAC_READ_SEARCH", "FOWNER", "FSETID", "IPC_LOCK", "IPC_OWNER", "KILL", "LEASE", "LINUX_IMMUTABLE", "MAC_ADMIN",
    "MAC_OVERRIDE", "MKNOD", "NET_ADMIN", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_RAW", "PERFMON", "SETFCAP", "SETGID",
    "SETPCAP", "SETUID", "SYSLOG", "SYS_ADMIN", "SYS_BOOT", "SYS_CHROOT", "SYS_MODULE", "SYS_NICE", "SYS_PACCT", "SYS_PTRACE",
    "SYS_RAWIO", "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "WAKE_ALARM",
))  # fmt: skip
"""The names of all Linux capabilities. See capabilities(7)."""

_DEVICE_PATTERN = re.compile(r"/[^:]*:/[^:]*:[rwm]{1,3}\Z")
_RUNTIME_NAME_PATTERN = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*\Z")
_VOLUME_NAME_PATTERN = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+\Z")
_NAMESPACED_SYSCTL_PATTERN = re.compile(
    r"(?:kernel\.(?:domainname|msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced)\Z|fs\.mqueue\.|net\.|user\.)"
)
"""The pattern of the sysctls that are namespaced per container. All others apply to the whole host."""
_TMPFS_OPTION_PATTERN = re.compile(
    r"(?:defaults|ro|rw|(?:no)?(?:suid|dev|exec|atime|diratime|relatime|strictatime|mand)|a?sync|dirsync"
    r"|(?:size|mode|uid|gid|nr_inodes|nr_blocks|mpol)=.+)\Z"
)
_LOG_OPTIONS_BY_DRIVER = {
    "json-file": "compress env env-regex labels labels-regex max-buffer-size max-file max-size mode tag",
    "local": "compress env env-regex labels labels-regex max-buffer-size max-file max-size mode tag",
}
"""The valid options of the log drivers that are built into every engine."""
_LOG_SIZE_PATTERN = re.compile(r"-1|[0-9]+(?:\.[0-9]+)?\s?[kmgtp]?i?b?", re.IGNORECASE)


def find_container_setting_problems(container: ContainerSpec) -> Iterator[str]:
    """Yield a message for each container setting that no Docker Engine accepts."""
    if container.dir and not container.dir.startswith("/"):
        yield f"directory {quote_input(container.dir)} is not an absolute path"
    if len(container.hostname) > HOSTNAME_LENGTH_MAX and "{{" not in container.hostname:
        yield f"host name {quote_input(container.hostname)} is longer than {HOSTNAME_LENGTH_MAX} characters"
    arguments = [("argument", text) for text in (*container.command, *container.args)]
    for field_name, text in (*arguments, ("directory", container.dir), ("user", container.user)):
        if "\0" in text:
            yield f"{field_name} {quote_input(text)} contains a null character, which cannot be passed to a program"
    yield from _check_mounts(container.mounts)
    for entry in (entry for line in container.hosts for entry in parse_host_entries(line)):
        name, _, address = entry.partition(":")
        if not name or not (address == HOST_GATEWAY or is_ip_address(address)):
            yield f"host {quote_input(entry)} has no IP address: write NAME:IP, as in db:10.0.0.5"
    for name in (*container.cap_add, *container.cap_drop):
        if normalize_capability(name) not in CAPABILITY_NAMES:
            suggestions = get_close_matches(normalize_capability(name), CAPABILITY_NAMES, 1)
            yield f"unknown capability {quote_input(name)}" + (
                f"; did you mean {suggestions[0]}?" if suggestions else ""
            )
    for name in container.sysctls:
        yield from _check_sysctl(name, container.network)
    for text in container.ulimits:
        yield from _check_ulimit(text)
    for device in container.devices:
        if not _DEVICE_PATTERN.match(device) and not is_cdi_name(device):
            yield (
                f"device {quote_input(device)} must have the form PATH:PATH_IN_CONTAINER:PERMISSIONS, as in "
                "/dev/fuse:/dev/fuse:rwm, or be a CDI name"
            )
    yield from _check_plain_values(container)
    yield from _check_isolation(container)


def _check_plain_values(container: ContainerSpec) -> Iterator[str]:
    for field in PLAIN_FIELDS:
        valid = field.valid
        if valid is None or not field.is_set(container) or (value := field.get_value(container)) in valid:
            continue
        if isinstance(valid, range):
            yield f"{field.noun} is {value}; it must be between {valid[0]} and {valid[-1]}"
        else:
            yield f"{field.noun} is {quote_input(value)}; it must be {' or '.join(valid)}"


def _check_isolation(container: ContainerSpec) -> Iterator[str]:
    isolation = container.isolation
    if isolation.uts and container.hostname:
        yield f"cannot set host name {quote_input(container.hostname)}: the container shares the host's UTS namespace"
    if isolation.runtime and not _RUNTIME_NAME_PATTERN.match(isolation.runtime):
        yield f"runtime {quote_input(isolation.runtime)} is not a valid name; use a runtime name such as runsc"
    if isolation.network_of:
        yield from _check_shared_network(container)
    yield from find_gpu_problems(isolation)


def _check_shared_network(container: ContainerSpec) -> Iterator[str]:
    """Yield a message for each setting that conflicts with sharing another container's network, or with having no network."""
    network_mode = container.isolation.network_of
    kind, _, name = network_mode.partition(":")
    if network_mode != "none" and (kind not in ("container", "service") or not name):
        yield f"invalid network mode {quote_input(network_mode)}; write none, container:NAME or service:NAME"
    if container.network is NetworkMode.HOST:
        yield "a container on the host network cannot also share another container's network"
    if network_mode != "none":
        network_settings = {"host name": container.hostname, "name servers": container.dns, "hosts": container.hosts}
        for setting in (setting for setting, value in network_settings.items() if value):
            yield (
                f"a container that shares another container's network cannot have its own {setting}: set the {setting} on the "
                "other container"
            )


def find_log_driver_problems(driver: LogDriver) -> Iterator[str]:
    """Yield a message for each invalid option of a built-in log driver."""
    valid_options = _LOG_OPTIONS_BY_DRIVER.get(driver.name, "").split()
    for name, value in driver.options.items() if valid_options else ():
        if name not in valid_options:
            suggestions = get_close_matches(name, valid_options, 1)
            yield f"log driver {driver.name} has no option {quote_input(name)}" + (
                f"; did you mean {suggestions[0]}?" if suggestions else ""
            )
        elif name == "max-file" and not re.fullmatch(r"0*[1-9][0-9]*", value):
            yield f"log option max-file is {quote_input(value)}; it must be a positive integer"
        elif name == "max-size" and not _LOG_SIZE_PATTERN.fullmatch(value):
            yield f"log option max-size is {quote_input(value)}; write a size like 10m"


# --- mounts --------------------------------------------------------------------------------------------------------
def _check_mounts(mounts: tuple[Mount, ...]) -> Iterator[str]:
    targets = Counter(normalize_path(mount.target) for mount in mounts)
    for target in sorted(target for target, times in targets.items() if times > 1):
        yield f"mount target {quote_input(target)} is used twice"
    for mount in mounts:
        if max(len(mount.target), len(mount.source)) > PATH_LENGTH_MAX:
            yield f"mount {truncate_input(mount.target)}: a path may have at most {PATH_LENGTH_MAX} characters"
        if not mount.target.startswith("/"):
            yield f"mount target {quote_input(mount.target)} is not an absolute path"
        elif normalize_path(mount.target) == "/":
            yield "a mount target cannot be the container's root directory; choose another target"
        yield from (f"mount {truncate_input(mount.target)}: {problem}" for problem in _check_mount_source(mount))


def _check_mount_source(mount: Mount) -> Iterator[str]:
    """Yield a message for each problem with a mount's source and options."""
    valid_options: tuple[str, ...] = ("nocopy", EXTERNAL_VOLUME_OPTION, ANYWHERE_VOLUME_OPTION)
    if mount.type is MountType.BIND:
        valid_options = (*BIND_PROPAGATIONS, BIND_NONRECURSIVE, BIND_CREATE_SOURCE)
        if not mount.source.startswith(("/", "{{")):
            yield f"the source of a bind mount must be an absolute path, not {quote_input(mount.source)}"
    elif mount.type is MountType.TMPFS:
        yield from _check_tmpfs(mount)
    elif mount.type is MountType.CLUSTER:
        valid_options = ()
        yield from filter(None, [find_volume_name_problem(parse_volume_group(mount.source) or mount.source)])
    elif mount.source and mount.driver in ("", "local") and "{{" not in mount.source:
        yield from filter(None, [find_volume_name_problem(mount.source)])
    if mount.subpath and (mount.type not in (MountType.VOLUME, MountType.CLUSTER) or not mount.source):
        yield "only a named volume can have a subpath"
    elif mount.subpath.startswith("/") or ".." in mount.subpath.split("/") or "\0" in mount.subpath:
        yield f"subpath {quote_input(mount.subpath)} must be a relative path within the volume"
    elif len(mount.subpath) > PATH_LENGTH_MAX:
        yield f"a subpath may have at most {PATH_LENGTH_MAX} characters"
    if mount.writers and mount.type is MountType.TMPFS:
        yield "a tmpfs mount has no `writers` setting: remove it"
    for option in mount.options:
        if not (_TMPFS_OPTION_PATTERN.match(option) if mount.type is MountType.TMPFS else option in valid_options):
            yield f"option {quote_input(option)} is not valid for a {mount.type} mount"


def _check_tmpfs(mount: Mount) -> Iterator[str]:
    if mount.source:
        yield f"a tmpfs mount cannot have a source, but got {quote_input(mount.source)}"
    if min(mount.tmpfs_size_bytes, mount.tmpfs_mode) < 0:
        yield "the size and mode of a tmpfs mount cannot be negative"
    elif mount.tmpfs_mode > TMPFS_MODE_MAX:
        yield f"tmpfs mode {truncate_input(f'{mount.tmpfs_mode:o}')} is too large: write the mode in octal, as in 1777"
    for option in mount.options:
        if re.match(r"[ug]id=[^0-9+]", option):
            yield (
                f"the user or group ID in tmpfs option {quote_input(option)} must be a number: the kernel "
                "does not resolve names"
            )


def find_volume_name_problem(name: str) -> str:
    """Return the reason why Docker would reject this name for a local volume, or an empty string if it is valid."""
    if len(name) > VOLUME_NAME_LENGTH_MAX:
        return (
            f"volume name {quote_input(name)} has {len(name)} characters; at most {VOLUME_NAME_LENGTH_MAX} are allowed"
        )
    allowed = "two or more letters, digits, '_', '.' and '-', beginning with a letter or digit"
    return "" if _VOLUME_NAME_PATTERN.match(name) else f"{quote_input(name)} is not a valid volume name: use {allowed}"


# --- sysctls and ulimits -------------------------------------------------------------------------------------------
def _check_sysctl(name: str, network: NetworkMode) -> Iterator[str]:
    # If the first separator is a slash, dots and slashes swap roles, as in `net/ipv4/conf/eth0.1/forwarding`.
    dotted = name.translate(str.maketrans("./", "/.")) if re.match(r"[^./]*/", name) else name
    if not _NAMESPACED_SYSCTL_PATTERN.match(dotted):
        hint = (
            "use hostname"
            if dotted == "kernel.hostname"
            else f"set it on the nodes with `sysctl -w {truncate_input(name)}=VALUE`"
        )
        yield f"sysctl {quote_input(name)} is not namespaced, so it cannot be set for a container: {hint}"
    elif dotted.startswith("net.") and network is NetworkMode.HOST:
        yield (
            f"sysctl {quote_input(name)} cannot be set for a container on the host network: it would apply to the whole node"
        )


def _check_ulimit(text: str) -> Iterator[str]:
    try:
        name, soft, hard = parse_ulimit(text)
    except ValueError:
        yield (
            f"ulimit {quote_input(text)} must have the form NAME=SOFT[:HARD] with integers; -1 means unlimited, as "
            "in nofile=1024:-1"
        )
        return
    if name not in ULIMIT_NAMES:
        yield f"unknown ulimit {quote_input(name)}: use one of {', '.join(sorted(ULIMIT_NAMES))}"
    elif max(abs(soft), abs(hard)) > ULIMIT_VALUE_MAX:
        yield f"ulimit {quote_input(text)} is too large; -1 means unlimited"
    elif hard != -1 and (soft == -1 or soft > hard):
        yield f"ulimit {quote_input(text)}: the soft limit exceeds the hard limit"
