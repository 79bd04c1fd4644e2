"""Finds processes that still run a program or a library that a package upgrade has replaced. The calls block."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress

from swarm.ports.storage.disk import read_bytes
from swarm.ports.system import processes

_DELETED_CODE_PATTERN = re.compile(rb"^\S+ ..x. \S+ \S+ \d+ +(/(?!memfd:).*) \(deleted\)$", re.MULTILINE)
_LIBRARY_PATTERN = re.compile(r"\.so\b[^/]*$")
_UNIT_CGROUP_PATTERN = re.compile(r"^0::(.*/swarm\.service)\b", re.MULTILINE)
_IGNORED_PROGRAMS = ("haproxy", "sh", "dd", "cat")
"""Programs that are not reported. The node reloads the proxy and its log writer, and lease guards read only from
the kernel.
"""
_TUNNEL_PROGRAM = "wireguard-go"


def list_replaced_code(pid: int) -> frozenset[str]:
    """Return the paths of the process's deleted program and shared libraries, or nothing if it cannot be inspected.

    Other deleted files do not count, because shared memory and the output of JIT compilers look the same.
    """
    try:
        program, maps = os.readlink(f"/proc/{pid}/exe").removesuffix(" (deleted)"), read_bytes(f"/proc/{pid}/maps")
    except OSError:
        return frozenset()
    paths = map(os.fsdecode, _DELETED_CODE_PATTERN.findall(maps))
    return frozenset(path for path in paths if path == program or _LIBRARY_PATTERN.search(path))


def list_outdated_programs() -> tuple[str, ...]:
    """Return the names of the node's programs whose executable or libraries have been replaced since they started.

    This checks the daemon (reported as `swarm`) and `wireguard-go`. Under systemd, it also checks the other processes
    in the daemon's unit, such as tasks that run as plain processes.
    """
    unit = _UNIT_CGROUP_PATTERN.search(processes.read_cgroup_paths(os.getpid()))
    names = set()
    for pid in [process.id.pid for process in processes.iter_processes()]:
        with suppress(OSError):
            name = "swarm" if pid == os.getpid() else os.fsdecode(read_bytes(f"/proc/{pid}/comm")).strip()
            is_tunnel = name == _TUNNEL_PROGRAM and os.path.samefile(f"/proc/{pid}/ns/net", "/proc/self/ns/net")
            is_own = pid == os.getpid() or is_tunnel or (unit and f"::{unit[1]}" in processes.read_cgroup_paths(pid))
            if is_own and name not in _IGNORED_PROGRAMS and not all(map(_is_own_file, list_replaced_code(pid))):
                names.add(name)
    return tuple(sorted(names))


def _is_own_file(path: str) -> bool:
    """Return True for a file of swarm's installation. dpkg rewrites those with the same content after an upgrade."""
    return sys.prefix not in ("/usr", "/usr/local") and path.startswith((f"{sys.prefix}/", f"{sys.prefix}."))
