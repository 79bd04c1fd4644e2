"""Describes this host: its platform, CPUs and memory."""

from __future__ import annotations

import os
import resource

from swarm.classes import frozen
from swarm.ports.system import cgroups

_NANO_CPUS_PER_CORE = 1_000_000_000
OPEN_FILES_MAX = 524_288
"""The highest open file limit that this process requests, equal to systemd's hard limit. The value is high enough for
any node, but low enough that programs that loop over all possible descriptors stay fast.
"""


@frozen
class HostInfo:
    """A description of this host. The CPU and memory values are the amounts that this process may use. In a container
    or a systemd unit with limits, they are lower than the host's totals.
    """

    architecture: str
    os: str
    nano_cpus: int
    memory_bytes: int


def describe_host() -> HostInfo:
    system = os.uname()
    cpus_allowed, memory_allowed = cgroups.read_own_limits(cgroups.read_hierarchies())
    nano_cpus = len(os.sched_getaffinity(0)) * _NANO_CPUS_PER_CORE
    memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return HostInfo(
        architecture=system.machine,
        os=system.sysname.lower(),
        nano_cpus=min(nano_cpus, cpus_allowed or nano_cpus),
        memory_bytes=min(memory_bytes, memory_allowed or memory_bytes),
    )


def get_architecture() -> str:
    """Return the CPU architecture as the kernel names it, such as `x86_64`."""
    return os.uname().machine


def raise_open_files_limit() -> int:
    """Raise this process's open file limit as far as possible. Return the previous limit so that it can be restored for
    child processes, or 0 if the limit did not change.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = OPEN_FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < limit:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
        return soft
    return 0
