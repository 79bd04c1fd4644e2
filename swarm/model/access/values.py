"""Lists the values that need no privilege, for fields in which only some values are allowed.

The lists follow Kubernetes' baseline Pod Security Standard. Comments name each addition to it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarm.model.access.privileges import Privilege
from swarm.model.baseline import ALLOWED_CAPABILITIES as ALLOWED_CAPABILITIES
from swarm.model.baseline import ALLOWED_SECURITY_OPTIONS as ALLOWED_SECURITY_OPTIONS
from swarm.model.baseline import ALLOWED_SYSCTLS as ALLOWED_SYSCTLS
from swarm.model.baseline import SANDBOX_RUNTIMES as SANDBOX_RUNTIMES
from swarm.model.canonical_form import normalize_capability
from swarm.model.gpus import is_cdi_gpu

ALLOWED_ULIMITS = frozenset(
    {"core", "cpu", "data", "fsize", "locks", "memlock", "nofile", "nproc", "rss", "rttime", "sigpending", "stack"}
)
"""The ulimits that need no privilege. `nice` and `rtprio` affect other tasks, and `msgqueue` is shared by user ID."""
ALLOWED_IPC_MODES = frozenset({"private", "shareable", "none"})
ALLOWED_LOG_DRIVERS = frozenset({"json-file", "local", "none"})
ALLOWED_LOG_OPTIONS = frozenset(
    {"compress", "env", "env-regex", "labels", "labels-regex", "max-buffer-size", "max-file", "max-size", "mode", "tag"}
)
RESERVED_PORTS = frozenset({22, 53, 67, 68, 111, 123, 179, 546, 547, 2375, 2376, 2377, 4242, 4243, 4244, 4789, 7946})
"""The ports that need a privilege: SSH, DNS, DHCP, rpcbind, NTP, BGP, and those of Docker and the cluster.

The baseline standard allows no host ports at all. Here, applications are published through host ports, so all other
ports are allowed.
"""
ALLOWED_CSI_OPTIONS = frozenset(
    {"type", "iops", "throughput", "encrypted", "skuname", "fstype", "csi.storage.k8s.io/fstype"}
)
"""The CSI volume options that need no privilege, in lower case. They only select a class of disk, whereas other options
may name a server or existing data.
"""
CSI_FILE_SYSTEMS = frozenset({"ext3", "ext4", "xfs", "btrfs"})

_GENERIC_MOUNT_OPTION = (
    r"defaults|ro|rw|(?:no)?(?:exec|atime|diratime|relatime|strictatime)|nosuid|nodev|a?sync|dirsync"
)
# The kernel splits options at commas, so no value may contain one.
_TMPFS_OPTION_PATTERN = re.compile(
    rf"{_GENERIC_MOUNT_OPTION}|suid|dev|(?:size|mode|uid|gid|nr_inodes|nr_blocks)=[\w.%+]+"
)
_DISK_OPTION_PATTERN = re.compile(rf"{_GENERIC_MOUNT_OPTION}|(?:no)?discard|lazytime")


def classify_capability(name: str) -> Privilege | None:
    """Return the privilege that adding this capability needs, or None."""
    capability = normalize_capability(name)
    if capability in ALLOWED_CAPABILITIES:
        return None
    return Privilege.KERNEL_SETTINGS if capability == "NET_RAW" else Privilege.PRIVILEGED


def classify_device(device: str) -> Privilege:
    """Return the privilege that a device needs. Any CDI device other than a GPU can be a disk, or run a hook as root."""
    return Privilege.GPUS if is_cdi_gpu(device) else Privilege.DEVICES


def classify_runtime(name: str) -> Privilege | None:
    """Return the privilege that an OCI runtime needs, or None."""
    if not name or name in SANDBOX_RUNTIMES:
        return None
    return Privilege.GPUS if name == "nvidia" else Privilege.PRIVILEGED


def is_local_logging(driver: str, options: Mapping[str, str]) -> bool:
    """Return True if a log configuration makes the engine write only to its own log files. An empty `driver` means the
    engine's default driver.
    """
    return (not driver or driver in ALLOWED_LOG_DRIVERS) and options.keys() <= ALLOWED_LOG_OPTIONS


def is_safe_tmpfs_option(option: str) -> bool:
    """Return whether an option only configures a tmpfs."""
    return _TMPFS_OPTION_PATTERN.fullmatch(option) is not None


def is_safe_disk_option(option: str) -> bool:
    """Return True if a mount option for a CSI volume is safe because it only tunes how the volume is mounted."""
    return _DISK_OPTION_PATTERN.fullmatch(option) is not None
