"""Linux control groups, versions 1 and 2. Each task with limits gets a group, which also finds and kills its processes.

The groups are named `swarm-tasks/<task>`, and lie as high up as the node may write: at the top for root, below
`user@UID.service` for a user's unit. There the next daemon finds them, whoever starts it, and no other processes are in
the way. Limits that the machine does not allow are reported as text, never as an error, and the task runs without them.

In version 2, a group with limits below it may not hold processes itself. So the node never divides a service's own
group: systemd puts the service's process there, and could not start it again while a task runs.

Version 2 has one group with all controllers. Version 1 has one per controller, created only for tasks that need the
limit.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterable
from itertools import takewhile

from attrs import evolve, frozen

from swarm.model.process_limits import list_cgroup_controllers
from swarm.ports.storage import disk

MOUNT_TABLE = "/proc/self/mountinfo"
OWN_GROUPS = "/proc/self/cgroup"
TASKS_GROUP = "swarm-tasks"
NODE_GROUP = "swarm-node"
"""The group to which the node moves itself and the processes beside it. In version 2, a group with limits below it may
not hold processes."""
SERVICE_SUFFIX = ".service"
STEPS_ASIDE_MAX = 5
"""Attempts to move them: processes that are started during a move stay behind."""
CPU_PERIOD_US = 100_000
CPU_QUOTA_US_MIN = 1_000
"""The smallest quota that the kernel accepts."""
_KILLED = re.compile(rb"^oom_kill [1-9]", re.MULTILINE)
"""In a group's record of its memory: the kernel has killed a process."""
_ESCAPE = re.compile(r"\\([0-7]{3})")


@frozen
class GroupLimits:
    """The limits of a task; 0 means none."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0
    swap_bytes: int | None = None
    """Swap beyond `memory_bytes`. None for as much again, as engines do; without a limit, swap is unlimited."""

    @property
    def swap(self) -> int:
        """Bytes of swap that go with the memory limit."""
        return self.memory_bytes if self.swap_bytes is None else self.swap_bytes

    @property
    def wanted(self) -> tuple[str, ...]:
        """The controllers that these limits need."""
        return list_cgroup_controllers(self.nano_cpus, self.memory_bytes, self.pids)


@frozen
class Hierarchy:
    """One mounted hierarchy, with this process's place in it."""

    version: int
    controllers: frozenset[str]
    """Version 1 only; version 2 lists them in files."""
    groups: tuple[str, ...]
    """Directories from the highest visible group down to the process's own."""
    is_whole: bool
    """Whether the first of them is the root of the hierarchy."""


@frozen
class Home:
    """The group of one hierarchy below which tasks' groups are created."""

    directory: str
    version: int
    controllers: frozenset[str]


@frozen
class TaskGroups:
    """One task's groups. `tracked` is empty when there is no group that holds all of its processes."""

    tracked: str = ""
    directories: tuple[str, ...] = ()
    unenforced: tuple[str, ...] = ()
    """Controllers whose limit could not be set, each as `cpu: why`."""

    @property
    def process_files(self) -> tuple[str, ...]:
        """The files to which the task's first process writes its ID to join the groups."""
        return tuple(f"{directory}/cgroup.procs" for directory in self.directories)


def parse_hierarchies(mount_table: str, own_groups: str) -> tuple[Hierarchy, ...]:
    """The hierarchies described by /proc/self/mountinfo and /proc/self/cgroup, version 2 first."""
    own: dict[str, str] = {}
    for line in own_groups.splitlines():
        _, controllers, path = line.split(":", 2)
        own.update(dict.fromkeys(controllers.split(","), path))
    found: list[Hierarchy] = []
    for line in mount_table.splitlines():
        left, _, right = line.partition(" - ")
        kind, _, options = right.split(" ", 2)
        root, mount_point = (_ESCAPE.sub(lambda found: chr(int(found[1], 8)), text) for text in left.split(" ")[3:5])
        if kind == "cgroup2" and "" in own:
            found.append(Hierarchy(2, frozenset(), _groups(mount_point, root, own[""]), root == "/"))
        elif kind == "cgroup":
            names = frozenset(options.split(" ")[-1].split(",")) & frozenset(own)
            if names & {"cpu", "memory", "pids"}:
                found.append(Hierarchy(1, names, _groups(mount_point, root, own[min(names)]), root == "/"))
    return tuple(sorted(found, key=lambda hierarchy: (-hierarchy.version, hierarchy.groups)))


def places(hierarchy: Hierarchy) -> tuple[Home, ...]:
    """The groups in which tasks' groups may be created, best first."""
    *above, own = hierarchy.groups
    if not hierarchy.is_whole:
        above = []
    if hierarchy.version == 1:
        above = above[:1]
    is_divisible = hierarchy.version == 1 or not above or not own.endswith(SERVICE_SUFFIX)
    chosen = (*above, own) if is_divisible else above
    return tuple(Home(directory, hierarchy.version, hierarchy.controllers) for directory in chosen)


def hierarchies() -> tuple[Hierarchy, ...]:
    """The hierarchies of this machine; empty when it has no control groups."""
    try:
        return parse_hierarchies(*(os.fsdecode(disk.read_bytes(path)) for path in (MOUNT_TABLE, OWN_GROUPS)))
    except (FileNotFoundError, ValueError):
        return ()


def homes() -> tuple[Home, ...]:
    """The places where this machine lets the node create groups, at most one per hierarchy."""
    usable: list[Home] = []
    for hierarchy in hierarchies():
        home = next((place for place in places(hierarchy) if os.access(place.directory, os.W_OK)), None)
        if home is None:
            continue
        if home.version == 2:
            controllers = disk.read_bytes(f"{home.directory}/cgroup.controllers").decode().split()
            home = evolve(home, controllers=frozenset(controllers))
        usable.append(home)
    return tuple(usable)


def allowance(found: tuple[Hierarchy, ...]) -> tuple[int, int]:
    """The nano-CPUs and bytes of memory that the groups above this process allow it; 0 where they set no limit."""
    cpus: list[int] = []
    sizes: list[int] = []
    for directory in (group for hierarchy in found for group in hierarchy.groups):
        share = _numbers(f"{directory}/cpu.max")  # version 2: "50000 100000"
        share = share or _numbers(f"{directory}/cpu.cfs_quota_us") + _numbers(f"{directory}/cpu.cfs_period_us")
        if len(share) == 2:
            cpus.append(share[0] * 10**9 // share[1])
        sizes += _numbers(f"{directory}/memory.max") + _numbers(f"{directory}/memory.limit_in_bytes")
    return min(cpus, default=0), min(sizes, default=0)


def enforceable(found: tuple[Home, ...]) -> frozenset[str]:
    """Which of cpu, memory and pids can be limited in some hierarchy."""
    offered = frozenset[str]().union(*(home.controllers for home in found))
    return offered & {"cpu", "memory", "pids"}


def create(found: tuple[Home, ...], name: str, limits: GroupLimits) -> TaskGroups:
    """Create a task's groups and set its limits. Succeeds if they exist. Without limits, no group is created.

    Joining a group costs the machine an RCU grace period of 10 to 25 ms, during which nothing else can fork. That is
    too much for every start, and for nearly all tasks a session keeps track of the processes just as well.
    """
    if not limits.wanted:
        return TaskGroups()
    tracked = ""
    directories: list[str] = []
    missing = dict.fromkeys(limits.wanted, "no control group of this machine can be written to by the node")
    for home in found:
        wanted = [
            controller for controller in limits.wanted if controller in home.controllers and controller in missing
        ]
        if home.version == 1 and not wanted:
            continue
        try:
            directory = _make(home, name, wanted)
            for controller in wanted:
                _set_limit(directory, home.version, controller, limits)
                del missing[controller]
        except OSError as error:
            missing.update(
                {controller: f"{error.strerror} ({error.filename})" for controller in wanted if controller in missing}
            )
            directory = f"{home.directory}/{TASKS_GROUP}/{name}"
            if not disk.is_directory(directory):
                continue
        directories.append(directory)
        if home.version == 2:
            tracked = directory
    return TaskGroups(tracked, tuple(directories), tuple(f"{key}: {why}" for key, why in missing.items()))


def existing(found: tuple[Home, ...], name: str) -> TaskGroups:
    """The existing groups of a task."""
    paths = {home: f"{home.directory}/{TASKS_GROUP}/{name}" for home in found}
    present = {home: path for home, path in paths.items() if disk.is_directory(path)}
    tracked = next((path for home, path in present.items() if home.version == 2), "")
    return TaskGroups(tracked, tuple(present.values()))


def members(group: TaskGroups) -> list[int]:
    """The process IDs in the tracked group and the groups below it."""
    pids: list[int] = []
    for directory, _, names in os.walk(group.tracked):
        if "cgroup.procs" in names:
            try:
                pids += map(int, disk.read_bytes(f"{directory}/cgroup.procs").split())
            except OSError as error:
                if error.errno not in (errno.ENODEV, errno.ENOENT, errno.EOPNOTSUPP):
                    raise
    return pids


def lacked_memory(group: TaskGroups) -> bool:
    """Whether the kernel killed one of the group's processes because of its memory limit."""
    names = ("memory.events", "memory.oom_control")  # version 2, version 1
    paths = [f"{directory}/{name}" for directory in group.directories for name in names]
    return any(disk.is_file(path) and _KILLED.search(disk.read_bytes(path)) for path in paths)


def kill(group: TaskGroups) -> bool:
    """Kill all processes of a tracked group at once. False if the kernel cannot do that (before 5.14)."""
    path = f"{group.tracked}/cgroup.kill"
    if not group.tracked or not disk.is_file(path):
        return False
    disk.write_bytes(path, b"1")
    return True


def remove(group: TaskGroups) -> bool:
    """Remove a task's groups, and their parent if it is empty. False while one of them holds a process."""
    gone = True
    for directory in group.directories:
        for below, _, _ in os.walk(directory, topdown=False):
            gone = disk.remove_empty_directory(below) and gone
        disk.remove_empty_directory(os.path.dirname(directory))
    return gone


def enable_below(directory: str, controllers: Iterable[str]) -> None:
    """Allow limits in the groups below this one (version 2). `OSError` if that is impossible.

    Except at the root of the hierarchy, the group must not hold processes then, so they are moved to a group below it.
    """
    enable = " ".join(f"+{controller}" for controller in controllers).encode()
    for steps in range(STEPS_ASIDE_MAX + 1):
        try:
            disk.write_bytes(f"{directory}/cgroup.subtree_control", enable)
            break
        except OSError as error:
            if error.errno != errno.EBUSY or steps == STEPS_ASIDE_MAX:
                raise
            _step_aside(directory)


def _groups(mount_point: str, root: str, own: str) -> tuple[str, ...]:
    """The directories from `mount_point`, where group `root` is mounted, down to group `own`."""
    relative = own.removeprefix(root.rstrip("/")).removesuffix(f"/{NODE_GROUP}").strip("/")
    names = relative.split("/") if relative else []
    return tuple("/".join([mount_point, *names[:depth]]) for depth in range(len(names) + 1))


def _numbers(path: str) -> list[int]:
    """The numbers at the beginning of a limit's file. Empty if the file says "max" or does not exist."""
    if not disk.is_file(path):
        return []
    words = disk.read_bytes(path).decode("utf-8", "replace").split()
    return [int(word) for word in takewhile(str.isdecimal, words)]


def _make(home: Home, name: str, wanted: list[str]) -> str:
    parent = f"{home.directory}/{TASKS_GROUP}"
    directory = f"{parent}/{name}"
    disk.make_directory(parent, 0o755)
    if home.version == 2 and wanted:
        enable_below(home.directory, wanted)
        enable_below(parent, wanted)
    disk.make_directory(directory, 0o755)
    return directory


def _step_aside(directory: str) -> None:
    """Move the processes of this group, which are the node and its tasks without limits, to a group below it."""
    disk.make_directory(f"{directory}/{NODE_GROUP}", 0o755)
    for pid in disk.read_bytes(f"{directory}/cgroup.procs").split():
        try:
            disk.write_bytes(f"{directory}/{NODE_GROUP}/cgroup.procs", pid)
        except ProcessLookupError:
            continue  # it has ended


def _set_limit(directory: str, version: int, controller: str, limits: GroupLimits) -> None:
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
                disk.write_bytes(f"{directory}/memory.swap.max", str(limits.swap).encode())
            if disk.is_file(f"{directory}/memory.oom.group"):
                disk.write_bytes(f"{directory}/memory.oom.group", b"1")
        case "memory", _:
            disk.write_bytes(f"{directory}/memory.limit_in_bytes", str(limits.memory_bytes).encode())
            if disk.is_file(f"{directory}/memory.memsw.limit_in_bytes"):  # memory and swap together
                both = limits.memory_bytes + limits.swap
                disk.write_bytes(f"{directory}/memory.memsw.limit_in_bytes", str(both).encode())
        case _:
            disk.write_bytes(f"{directory}/pids.max", str(limits.pids).encode())
