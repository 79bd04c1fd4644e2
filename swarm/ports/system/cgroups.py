"""Manages Linux cgroups, v1 and v2. Each task with limits gets a cgroup, which is also used to find and kill its processes.

The cgroups are named `swarm-tasks/<task>` and are created as high in the hierarchy as the node can write: at the top
for root, and under `user@UID.service` for a user unit. The next daemon finds them there regardless of how it is
started, and no other processes interfere. A limit that the host does not allow is reported as text, never as an error,
and the task runs without it.

In v2, a cgroup whose children have limits may not contain processes itself. The node therefore never subdivides a
systemd service's own cgroup: systemd puts the service's process there, and could not restart it while a task is
running.

In v2, a task has one cgroup with all controllers. In v1, it has one per controller, created only if the task needs that
limit.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterable
from itertools import takewhile

from attrs import evolve

from swarm.classes import frozen
from swarm.model.process_limits import list_cgroup_controllers
from swarm.ports.storage import disk

MOUNTINFO_PATH = "/proc/self/mountinfo"
OWN_CGROUPS_PATH = "/proc/self/cgroup"
TASKS_CGROUP_NAME = "swarm-tasks"
NODE_CGROUP_NAME = "swarm-node"
"""The child cgroup into which the node moves itself and its sibling processes, because in v2 a cgroup whose children
have limits may not contain processes.
"""
SYSTEMD_SERVICE_SUFFIX = ".service"
EVACUATION_ATTEMPTS_MAX = 5
"""The maximum number of attempts to move all processes into `NODE_CGROUP_NAME`. Several attempts may be needed, because
processes that start during an attempt stay in the old cgroup.
"""
CPU_PERIOD_US = 100_000
CPU_QUOTA_US_MIN = 1_000
"""The smallest quota that the kernel accepts."""
_OOM_KILL_PATTERN = re.compile(rb"^oom_kill [1-9]", re.MULTILINE)
"""The line in a cgroup's memory events which shows that the OOM killer has killed a process."""
_OCTAL_ESCAPE_PATTERN = re.compile(r"\\([0-7]{3})")


@frozen
class CgroupLimits:
    """The resource limits of a task. 0 means unlimited."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0
    swap_bytes: int | None = None
    """The number of bytes of swap allowed in addition to `memory_bytes`. None allows as much swap as memory, as in
    Docker. Without a memory limit, swap is unlimited.
    """

    @property
    def effective_swap_bytes(self) -> int:
        """The number of bytes of swap that the task may use in addition to its memory limit."""
        return self.memory_bytes if self.swap_bytes is None else self.swap_bytes

    @property
    def required_controllers(self) -> tuple[str, ...]:
        """The controllers that these limits need."""
        return list_cgroup_controllers(self.nano_cpus, self.memory_bytes, self.pids)


@frozen
class CgroupHierarchy:
    """A mounted cgroup hierarchy, and this process's position in it."""

    version: int
    controllers: frozenset[str]
    """The controllers of a cgroup v1 hierarchy. This is not used for cgroup v2, which lists its controllers in files."""
    groups: tuple[str, ...]
    """The cgroup directories from the highest visible ancestor down to this process's own cgroup."""
    is_whole: bool
    """Whether the first directory in `groups` is the root of the hierarchy."""


@frozen
class CgroupParent:
    """The cgroup in one hierarchy under which task cgroups are created."""

    directory: str
    version: int
    controllers: frozenset[str]


@frozen
class TaskCgroups:
    """The cgroups of one task. `tracked` is empty if no cgroup contains all of its processes."""

    tracked: str = ""
    directories: tuple[str, ...] = ()
    unenforced: tuple[str, ...] = ()
    """The controllers whose limit could not be set, each formatted as `cpu: reason`."""

    @property
    def process_files(self) -> tuple[str, ...]:
        """The files to which the task's first process writes its PID to join the cgroups."""
        return tuple(f"{directory}/cgroup.procs" for directory in self.directories)


def parse_hierarchies(mount_table: str, own_groups: str) -> tuple[CgroupHierarchy, ...]:
    """Parse the hierarchies from the contents of /proc/self/mountinfo and /proc/self/cgroup, v2 first."""
    own_paths: dict[str, str] = {}
    for line in own_groups.splitlines():
        _, controllers, path = line.split(":", 2)
        own_paths.update(dict.fromkeys(controllers.split(","), path))
    hierarchies: list[CgroupHierarchy] = []
    for line in mount_table.splitlines():
        left, _, right = line.partition(" - ")
        kind, _, options = right.split(" ", 2)
        root, mount_point = (
            _OCTAL_ESCAPE_PATTERN.sub(lambda match: chr(int(match[1], 8)), text) for text in left.split(" ")[3:5]
        )
        if kind == "cgroup2" and "" in own_paths:
            hierarchies.append(
                CgroupHierarchy(
                    2, frozenset(), _list_ancestor_directories(mount_point, root, own_paths[""]), root == "/"
                )
            )
        elif kind == "cgroup":
            names = frozenset(options.split(" ")[-1].split(",")) & frozenset(own_paths)
            if names & {"cpu", "memory", "pids"}:
                hierarchies.append(
                    CgroupHierarchy(
                        1, names, _list_ancestor_directories(mount_point, root, own_paths[min(names)]), root == "/"
                    )
                )
    return tuple(sorted(hierarchies, key=lambda hierarchy: (-hierarchy.version, hierarchy.groups)))


def list_candidate_parents(hierarchy: CgroupHierarchy) -> tuple[CgroupParent, ...]:
    """Return the cgroups under which task cgroups could be created, best first."""
    *above, own_group = hierarchy.groups
    if not hierarchy.is_whole:
        above = []
    if hierarchy.version == 1:
        above = above[:1]
    is_divisible = hierarchy.version == 1 or not above or not own_group.endswith(SYSTEMD_SERVICE_SUFFIX)
    chosen = (*above, own_group) if is_divisible else above
    return tuple(CgroupParent(directory, hierarchy.version, hierarchy.controllers) for directory in chosen)


def read_hierarchies() -> tuple[CgroupHierarchy, ...]:
    """Return this host's cgroup hierarchies, or an empty tuple if it has no cgroups."""
    try:
        return parse_hierarchies(*(os.fsdecode(disk.read_bytes(path)) for path in (MOUNTINFO_PATH, OWN_CGROUPS_PATH)))
    except (FileNotFoundError, ValueError):
        return ()


def find_writable_parents() -> tuple[CgroupParent, ...]:
    """Return the cgroups under which the node is allowed to create task cgroups, at most one per hierarchy."""
    usable: list[CgroupParent] = []
    for hierarchy in read_hierarchies():
        parent = next(
            (candidate for candidate in list_candidate_parents(hierarchy) if os.access(candidate.directory, os.W_OK)),
            None,
        )
        if parent is None:
            continue
        if parent.version == 2:
            controllers = disk.read_bytes(f"{parent.directory}/cgroup.controllers").decode().split()
            parent = evolve(parent, controllers=frozenset(controllers))
        usable.append(parent)
    return tuple(usable)


def read_own_limits(hierarchies: tuple[CgroupHierarchy, ...]) -> tuple[int, int]:
    """Return the nano-CPUs and bytes of memory that this process's cgroups and their ancestors allow. 0 means unlimited."""
    cpus: list[int] = []
    sizes: list[int] = []
    for directory in (group for hierarchy in hierarchies for group in hierarchy.groups):
        share = _read_limit_values(f"{directory}/cpu.max")  # version 2: "50000 100000"
        share = share or _read_limit_values(f"{directory}/cpu.cfs_quota_us") + _read_limit_values(
            f"{directory}/cpu.cfs_period_us"
        )
        if len(share) == 2:
            cpus.append(share[0] * 10**9 // share[1])
        sizes += _read_limit_values(f"{directory}/memory.max") + _read_limit_values(
            f"{directory}/memory.limit_in_bytes"
        )
    return min(cpus, default=0), min(sizes, default=0)


def list_enforceable_controllers(parents: tuple[CgroupParent, ...]) -> frozenset[str]:
    """Return which of the cpu, memory and pids controllers are available in at least one hierarchy."""
    offered = frozenset[str]().union(*(parent.controllers for parent in parents))
    return offered & {"cpu", "memory", "pids"}


def create_task_cgroups(parents: tuple[CgroupParent, ...], name: str, limits: CgroupLimits) -> TaskCgroups:
    """Create a task's cgroups and set its limits. This is idempotent. A task without limits gets no cgroup.

    Joining a cgroup costs an RCU grace period of 10 to 25 ms, during which nothing else on the host can fork. That is
    too expensive for every start, and a session tracks the processes just as well for nearly all tasks.
    """
    if not limits.required_controllers:
        return TaskCgroups()
    tracked = ""
    directories: list[str] = []
    missing = dict.fromkeys(limits.required_controllers, "the node has no writable control group on this machine")
    for parent in parents:
        controllers = [
            controller
            for controller in limits.required_controllers
            if controller in parent.controllers and controller in missing
        ]
        if parent.version == 1 and not controllers:
            continue
        try:
            directory = _create_task_directory(parent, name, controllers)
            for controller in controllers:
                _set_limit(directory, parent.version, controller, limits)
                del missing[controller]
        except OSError as error:
            missing.update(
                {
                    controller: f"{error.strerror} ({error.filename})"
                    for controller in controllers
                    if controller in missing
                }
            )
            # The cgroup may exist even though a limit could not be set. If so, the task still joins it.
            directory = f"{parent.directory}/{TASKS_CGROUP_NAME}/{name}"
            if not disk.is_directory(directory):
                continue
        directories.append(directory)
        if parent.version == 2:
            tracked = directory
    return TaskCgroups(tracked, tuple(directories), tuple(f"{key}: {reason}" for key, reason in missing.items()))


def find_task_cgroups(parents: tuple[CgroupParent, ...], name: str) -> TaskCgroups:
    """Return the cgroups of a task that currently exist."""
    paths = {parent: f"{parent.directory}/{TASKS_CGROUP_NAME}/{name}" for parent in parents}
    existing = {parent: path for parent, path in paths.items() if disk.is_directory(path)}
    tracked = next((path for parent, path in existing.items() if parent.version == 2), "")
    return TaskCgroups(tracked, tuple(existing.values()))


def list_pids(group: TaskCgroups) -> list[int]:
    """Return the PIDs in the tracked cgroup and its descendants."""
    pids: list[int] = []
    for directory, _, names in os.walk(group.tracked):
        if "cgroup.procs" in names:
            try:
                pids += map(int, disk.read_bytes(f"{directory}/cgroup.procs").split())
            except OSError as error:
                if error.errno not in (errno.ENODEV, errno.ENOENT, errno.EOPNOTSUPP):
                    raise
    return pids


def was_oom_killed(group: TaskCgroups) -> bool:
    """Return True if the kernel killed one of the task's processes for exceeding its memory limit."""
    names = ("memory.events", "memory.oom_control")  # version 2, version 1
    paths = [f"{directory}/{name}" for directory in group.directories for name in names]
    return any(disk.is_file(path) and _OOM_KILL_PATTERN.search(disk.read_bytes(path)) for path in paths)


def kill_task_processes(group: TaskCgroups) -> bool:
    """Kill all processes in the task's tracked cgroup at once. Return False if the task has no such cgroup, or if the
    kernel is older than 5.14 and does not support this.
    """
    path = f"{group.tracked}/cgroup.kill"
    if not group.tracked or not disk.is_file(path):
        return False
    disk.write_bytes(path, b"1")
    return True


def remove_task_cgroups(group: TaskCgroups) -> bool:
    """Remove a task's cgroups, and their parent if it is empty. Return False if one of them still contains a process."""
    all_removed = True
    for directory in group.directories:
        for below, _, _ in os.walk(directory, topdown=False):
            all_removed = disk.remove_empty_directory(below) and all_removed
        disk.remove_empty_directory(os.path.dirname(directory))
    return all_removed


def enable_subtree_controllers(directory: str, controllers: Iterable[str]) -> None:
    """Enable controllers for the children of a v2 cgroup. Raises `OSError` if that is not possible.

    Only the root cgroup may have both processes and controllers for its children. The processes of any other cgroup are
    therefore moved to a child cgroup.
    """
    enable = " ".join(f"+{controller}" for controller in controllers).encode()
    for steps in range(EVACUATION_ATTEMPTS_MAX + 1):
        try:
            disk.write_bytes(f"{directory}/cgroup.subtree_control", enable)
            break
        except OSError as error:
            if error.errno != errno.EBUSY or steps == EVACUATION_ATTEMPTS_MAX:
                raise
            _evacuate_processes(directory)


def _list_ancestor_directories(mount_point: str, root: str, own_cgroup: str) -> tuple[str, ...]:
    """Return the directories from `mount_point`, where the cgroup `root` is mounted, down to `own_cgroup`."""
    relative = own_cgroup.removeprefix(root.rstrip("/")).removesuffix(f"/{NODE_CGROUP_NAME}").strip("/")
    names = relative.split("/") if relative else []
    return tuple("/".join([mount_point, *names[:depth]]) for depth in range(len(names) + 1))


def _read_limit_values(path: str) -> list[int]:
    """Return the leading numbers in a limit file. The list is empty if the file says "max" or does not exist."""
    if not disk.is_file(path):
        return []
    words = disk.read_bytes(path).decode("utf-8", "replace").split()
    return [int(word) for word in takewhile(str.isdecimal, words)]


def _create_task_directory(cgroup_parent: CgroupParent, name: str, controllers: list[str]) -> str:
    parent = f"{cgroup_parent.directory}/{TASKS_CGROUP_NAME}"
    directory = f"{parent}/{name}"
    disk.make_directory(parent, 0o755)
    if cgroup_parent.version == 2 and controllers:
        enable_subtree_controllers(cgroup_parent.directory, controllers)
        enable_subtree_controllers(parent, controllers)
    disk.make_directory(directory, 0o755)
    return directory


def _evacuate_processes(directory: str) -> None:
    """Move all processes in this cgroup to a child cgroup. These processes are the node itself and any of its tasks
    that have no limits.
    """
    disk.make_directory(f"{directory}/{NODE_CGROUP_NAME}", 0o755)
    for pid in disk.read_bytes(f"{directory}/cgroup.procs").split():
        try:
            disk.write_bytes(f"{directory}/{NODE_CGROUP_NAME}/cgroup.procs", pid)
        except ProcessLookupError:
            continue  # the process has exited


def _set_limit(directory: str, version: int, controller: str, limits: CgroupLimits) -> None:
    quota = max(CPU_QUOTA_US_MIN, limits.nano_cpus * CPU_PERIOD_US // 10**9)
    match controller, version:
        case "cpu", 2:
            disk.write_bytes(f"{directory}/cpu.max", f"{quota} {CPU_PERIOD_US}".encode())
        case "cpu", _:
            disk.write_bytes(f"{directory}/cpu.cfs_period_us", str(CPU_PERIOD_US).encode())
            disk.write_bytes(f"{directory}/cpu.cfs_quota_us", str(quota).encode())
        case "memory", 2:
            disk.write_bytes(f"{directory}/memory.max", str(limits.memory_bytes).encode())
            if disk.is_file(f"{directory}/memory.swap.max"):
                disk.write_bytes(f"{directory}/memory.swap.max", str(limits.effective_swap_bytes).encode())
            if disk.is_file(f"{directory}/memory.oom.group"):
                disk.write_bytes(f"{directory}/memory.oom.group", b"1")
        case "memory", _:
            disk.write_bytes(f"{directory}/memory.limit_in_bytes", str(limits.memory_bytes).encode())
            if disk.is_file(f"{directory}/memory.memsw.limit_in_bytes"):  # memory and swap together
                both = limits.memory_bytes + limits.effective_swap_bytes
                disk.write_bytes(f"{directory}/memory.memsw.limit_in_bytes", str(both).encode())
        case _:
            disk.write_bytes(f"{directory}/pids.max", str(limits.pids).encode())
