"""Describes this machine: platform, processors, memory."""

from __future__ import annotations

import os
import resource

from attrs import frozen

from swarm.ports.system import cgroups

_NANO_CPUS_PER_CORE = 1_000_000_000
OPEN_FILES_MAX = 524_288
"""The same as systemd's hard limit. It is enough for any node, and programs that try all possible descriptors stay
fast."""


@frozen
class Machine:
    """This machine. Processors and memory are those that this process may use: a container, or a unit with limits, has
    only a part."""

    architecture: str
    os: str
    nano_cpus: int
    memory_bytes: int


def describe() -> Machine:
    system = os.uname()
    cpus_allowed, memory_allowed = cgroups.allowance(cgroups.hierarchies())
    nano_cpus = len(os.sched_getaffinity(0)) * _NANO_CPUS_PER_CORE
    memory_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return Machine(
        architecture=system.machine,
        os=system.sysname.lower(),
        nano_cpus=min(nano_cpus, cpus_allowed or nano_cpus),
        memory_bytes=min(memory_bytes, memory_allowed or memory_bytes),
    )


def architecture() -> str:
    """The processor's architecture as the kernel calls it, such as `x86_64`."""
    return os.uname().machine


def allow_many_files() -> int:
    """Raise this process's limit of open files as far as possible. Returns the former limit, for child processes, or 0
    if nothing changed."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES_MAX if hard == resource.RLIM_INFINITY else min(hard, OPEN_FILES_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        return soft
    return 0
