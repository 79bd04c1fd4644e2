"""Small processes that each kill one task at a certain moment, also when the daemon is dead or stands still.

The daemon makes a timer of the kernel and gives it to the guard. Both have the same timer, so moving the moment takes
one call and no message. It counts from the boot and goes on while the machine sleeps. A guard is a shell that waits
for `dd`, which waits for the timer: together they take a quarter of a megabyte that no other process has. Only then
does it become a Python, which finds the task's processes and kills them until none is left.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import suppress

from attrs import define, frozen

from swarm.ports.system import processes
from swarm.ports.system.processes import Spawn
from swarm.ports.system.syscalls import checked, library

SHELL = "/bin/sh"
NAME = "swarm-guard"
TIMER_FD = 3
SCRIPT = f'dd bs=8 count=1 <&{TIMER_FD} >/dev/null 2>&1; shift; exec "$@"'
"""A timer is read in units of eight bytes, which no shell does."""
SINCE_BOOT = time.CLOCK_BOOTTIME
ABSOLUTE = 1
"""`TFD_TIMER_ABSTIME`."""
CLOSE_ON_EXEC = os.O_CLOEXEC

# A task's processes have its variable, its limit of file locks (executors/process/process_tag.py), or its control group.
# Supervising shells are left out: they write down how the task ended. It goes on for a while, since a daemon that stood
# still may just be starting the task.
KILLER = """\
import os, resource, signal, sys, time
variable, badge, group = sys.argv[1].encode(), int(sys.argv[2]), sys.argv[3].encode()
def read(pid, name):
    try:
        with open(f"/proc/{pid}/{name}", "rb") as file:
            return file.read()
    except OSError:
        return b""
def belongs(pid):
    if read(pid, "stat").rpartition(b") ")[2][:1] in (b"", b"Z", b"X"):
        return False
    if read(pid, "cmdline").split(b"\\0")[3:4] in ([b"swarm-task"], [b"swarm-guard"]):
        return False
    try:
        if badge and resource.prlimit(pid, 10)[0] == badge:
            return True
    except OSError:
        pass
    is_in_group = len(group) >= 12 and group in read(pid, "cgroup")
    return is_in_group or (len(variable) >= 12 and variable in read(pid, "environ").split(b"\\0"))
quiet = 0
while quiet < 30:
    quiet += 1
    for pid in [int(name) for name in os.listdir("/proc") if name.isdecimal()]:
        if pid != os.getpid() and belongs(pid):
            quiet = 0
            try:
                os.kill(pid, signal.SIGKILL)
            except OSError:
                pass
    time.sleep(0.1)
"""


class _Moment(ctypes.Structure):
    _fields_ = (("seconds", ctypes.c_long), ("nanoseconds", ctypes.c_long))


class _TimerSetting(ctypes.Structure):
    _fields_ = (("interval", _Moment), ("value", _Moment))


def since_boot() -> float:
    """Seconds since the machine's boot, with those for which it slept."""
    return time.clock_gettime(SINCE_BOOT)


@frozen
class Marks:
    """How a task's processes are found. Each of these marks is enough, and short texts are none: they could mean others."""

    group: str
    """A part of the path of their control group, such as a container's id."""
    variable: str = ""
    """An entry of their environment."""
    badge: int = 0
    """Their soft limit of file locks."""


@define
class Guard:
    """One guard. `pid` is that of its shell, which leads a group of its own."""

    pid: int
    timer: int
    """The descriptor of its timer."""

    @property
    def is_alive(self) -> bool:
        """Whether it still waits, or kills."""
        processes.reap(self.pid)
        found = processes.stat(self.pid)
        return found is not None and found.is_alive and found.group == self.pid

    def set(self, until: float) -> None:
        """Kill the task at this moment since the boot, and not before."""
        setting = _TimerSetting(_Moment(0, 0), _Moment(int(until), int(until % 1 * 1e9)))
        checked(library().timerfd_settime(self.timer, ABSOLUTE, ctypes.byref(setting), None))

    def end(self) -> None:
        """End the guard: there is nothing to kill any more."""
        os.close(self.timer)
        _end(self.pid)
        processes.reap(self.pid)


def guard(task_id: str, until: float, marks: Marks) -> Guard:
    """A new guard for a task. Raises `OSError`."""
    timer = checked(library().timerfd_create(SINCE_BOOT, CLOSE_ON_EXEC))
    made = Guard(0, timer)
    try:
        made.set(until)
        killer = (sys.executable, "-I", "-S", "-c", KILLER, marks.variable, str(marks.badge), marks.group)
        made.pid = processes.spawn(
            Spawn((SHELL, "-c", SCRIPT, NAME, task_id, *killer), {"PATH": os.defpath}, {TIMER_FD: timer})
        )
    except OSError:
        os.close(timer)
        raise
    return made


def end_others(task_id: str, kept: int) -> None:
    """End the guards that earlier daemons have left for the task."""
    for pid in list(_guards_of(task_id)):
        if pid != kept:
            _end(pid)


def _guards_of(task_id: str) -> Iterator[int]:
    names = [NAME.encode(), task_id.encode()]
    for found in processes.all_processes():
        if found.id.pid == found.group and processes.command_line(found.id.pid).split(b"\0")[3:5] == names:
            yield found.id.pid


def _end(pid: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(pid, signal.SIGKILL)
