"""Measures an idle node's resident memory (MB) and CPU usage (% of a core) over one minute, from /proc.

The targets are 40 MB and 0.5% for a worker, and 50 MB and 1% for a manager. For comparison, an idle dockerd with
containerd uses 125 to 135 MB and 0.9 to 1.25% as a manager, and 118 MB as a worker. The first line is the baseline: a
Python process that has loaded our dependencies but none of our code. "Private" is memory that no file backs; the rest
is library code, which the kernel shares and can reload.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

from benchmarks._scale import scaled
from swarm.testing.daemons import LocalCluster, local_cluster, wait_until

SECONDS = float(os.environ.get("SWARM_IDLE_SECONDS", scaled("60", "1")))
SETTLE_S = scaled(5.0, 0.5)
LIBRARIES = "trio, trio_websocket, msgpack, cattrs, typer, sqlite3, cryptography.x509"


def cpu_s(pid: int) -> float:
    """Return the user and system CPU time of a process, in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_mb(pid: int, kind: str = "VmRSS") -> float:
    """Return the resident memory of a process in MB. `kind` selects a field from proc_pid_status(5); the default is the
    total.
    """
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{kind}:"):
            return int(line.split()[1]) / 1000
    raise RuntimeError(f"process {pid} has no resident memory")


def format_memory(name: str, pid: int) -> str:
    """Return the name and memory columns of a result line."""
    return f"{name:<30} {resident_mb(pid):6.1f} MB, {resident_mb(pid, 'RssAnon'):5.1f} private"


def measure_baseline() -> None:
    """Print the memory usage of the dependencies alone."""
    program = [sys.executable, "-c", f"import {LIBRARIES}; print(flush=True); input()"]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as python:
        assert python.stdout is not None
        python.stdout.readline()
        print(format_memory("the libraries alone", python.pid))
        python.communicate(b"\n")


def main() -> None:
    """Print the results for a single manager, for a leader and a follower among three, and for a worker."""
    measure_baseline()
    with local_cluster() as cluster:
        cluster.start("manager-1")
        measure({"manager, alone": cluster.pid("manager-1")})
        cluster.start("manager-2", "manager")
        cluster.start("manager-3", "manager")
        cluster.start("worker")
        leader = wait_for_leader(cluster)
        follower = next(name for name in cluster.names if name.startswith("manager") and name != leader)
        measure(
            {
                "manager, leader of three": cluster.pid(leader),
                "manager, follower of three": cluster.pid(follower),
                "worker": cluster.pid("worker"),
            }
        )


def wait_for_leader(cluster: LocalCluster) -> str:
    """Wait until the cluster has a leader, and return its name."""
    found: list[str] = []

    def has_leader() -> bool:
        views = cluster.json("node", "ls", node="manager-1")
        found.extend(view["node"]["description"]["hostname"] for view in views if view["leader"])
        return bool(found)

    wait_until(has_leader, "a manager leads")
    return found[0]


def measure(pids: dict[str, int]) -> None:
    """Measure the processes over the same interval and print their resource usage."""
    time.sleep(SETTLE_S)
    before = {name: cpu_s(pid) for name, pid in pids.items()}
    time.sleep(SECONDS)
    for name, pid in pids.items():
        share = (cpu_s(pid) - before[name]) / SECONDS * 100
        print(f"{format_memory(name, pid)}   {share:5.2f} % of a core over {SECONDS:g} s")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
