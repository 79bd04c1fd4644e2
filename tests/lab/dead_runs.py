"""Removes the leftovers of killed test runs: network namespaces, engines, and everything that was started in them.

A run records its process and its namespaces in its directory. Only resources named in such a record are removed, and
only after that process has exited.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests.lab.network import Space

RECORD = "run.json"
PID_NAMESPACE = "/proc/self/ns/pid"
ENDED_S_MAX = 20.0


def record(directory: Path, spaces: Sequence[str]) -> None:
    """Record in `directory` that this process owns the given namespaces."""
    owner = {"pid": os.getpid(), "began": _read_start_time(os.getpid()), "pid_namespace": os.readlink(PID_NAMESPACE)}
    (directory / "new-record").write_text(json.dumps({**owner, "spaces": list(spaces)}))
    (directory / "new-record").rename(directory / RECORD)  # Another run may be reading the records.


def remove_dead_runs(parent: Path = Path("/tmp")) -> None:
    """Remove the leftovers of every run whose process has exited."""
    for file in parent.glob(f"swarm-*/{RECORD}"):
        with suppress(FileNotFoundError):  # The run has just finished.
            run = json.loads(file.read_text())
            is_visible = run.get("pid_namespace") == os.readlink(PID_NAMESPACE)
            if is_visible and _read_start_time(run["pid"]) != run["began"]:
                _remove(file.parent, run["spaces"])


def unmount_below(directory: Path) -> None:
    """Unmount every file system below a directory, so that the directory can be deleted."""
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
    for mount in reversed([mount for mount in mounts if mount.startswith(f"{directory}/")]):
        subprocess.run(["umount", "--lazy", mount], capture_output=True)


def _remove(directory: Path, spaces: Sequence[str]) -> None:
    deadline = time.monotonic() + ENDED_S_MAX
    while (left := _find_processes(directory, spaces)) and time.monotonic() < deadline:
        for pid in left:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        time.sleep(0.1)
    unmount_below(directory)
    for space in spaces:
        with suppress(RuntimeError):  # Another run is removing it, too.
            Space(space).delete()
    shutil.rmtree(directory, ignore_errors=True)


def _find_processes(directory: Path, spaces: Sequence[str]) -> set[int]:
    """Return the PIDs of the processes in the namespaces, of the engines under `directory`, and of all their descendants."""
    found: set[int] = set()
    for space in spaces:
        listed = subprocess.run(["ip", "netns", "pids", space], capture_output=True, text=True).stdout
        found.update(map(int, listed.split()))
    parents: dict[int, int] = {}
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            fields = (entry / "stat").read_text().rpartition(")")[2].split()
            if fields[0] != "Z":
                parents[int(entry.name)] = int(fields[1])
                if f"{directory}/".encode() in (entry / "cmdline").read_bytes():
                    found.add(int(entry.name))
    found &= parents.keys()
    while more := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= more
    return found


def _read_start_time(pid: int) -> str:
    """Return the start time of a process in clock ticks, or an empty string if it does not exist.

    The start time distinguishes the process from a later one that reuses its PID.
    """
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]
    except OSError:
        return ""
