"""What does a node cost that has nothing to do? Resident memory (MB) and share of a core (%), from /proc, over a minute.

The bars: a worker 40 MB and 0.5 %, a manager 50 MB and 1 %. The peer (dockerd with containerd, idle): a manager 125 to 135 MB
and 0.9 to 1.25 %, a worker 118 MB. The first line is the floor: a Python that has loaded the libraries, and nothing of ours.
"Private" is what no file backs; the rest is the code of libraries, which the kernel shares and can read again.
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
    """User and system time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_mb(pid: int, kind: str = "VmRSS") -> float:
    """Resident memory: all of it, or another kind of those in proc_pid_status(5)."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{kind}:"):
            return int(line.split()[1]) / 1000
    raise RuntimeError(f"process {pid} has no resident memory")


def memory(name: str, pid: int) -> str:
    """The beginning of a line of figures."""
    return f"{name:<30} {resident_mb(pid):6.1f} MB, {resident_mb(pid, 'RssAnon'):5.1f} private"


def floor() -> None:
    """Print what the libraries take."""
    program = [sys.executable, "-c", f"import {LIBRARIES}; print(flush=True); input()"]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as python:
        assert python.stdout is not None
        python.stdout.readline()
        print(memory("the libraries alone", python.pid))
        python.communicate(b"\n")


def main() -> None:
    """Print the figures of one manager alone, of three, and of a worker."""
    floor()
    with local_cluster() as cluster:
        cluster.start("manager-1")
        measure({"manager, alone": cluster.pid("manager-1")})
        cluster.start("manager-2", "manager")
        cluster.start("manager-3", "manager")
        cluster.start("worker")
        leader = leader_of(cluster)
        follower = next(name for name in cluster.names if name.startswith("manager") and name != leader)
        measure(
            {
                "manager, leader of three": cluster.pid(leader),
                "manager, follower of three": cluster.pid(follower),
                "worker": cluster.pid("worker"),
            }
        )


def leader_of(cluster: LocalCluster) -> str:
    """Its name, once there is one."""
    found: list[str] = []

    def has_leader() -> bool:
        views = cluster.json("node", "ls", node="manager-1")
        found.extend(view["node"]["description"]["hostname"] for view in views if view["leader"])
        return bool(found)

    wait_until(has_leader, "a manager leads")
    return found[0]


def measure(pids: dict[str, int]) -> None:
    """Watch processes side by side for a while."""
    time.sleep(SETTLE_S)
    before = {name: cpu_s(pid) for name, pid in pids.items()}
    time.sleep(SECONDS)
    for name, pid in pids.items():
        share = (cpu_s(pid) - before[name]) / SECONDS * 100
        print(f"{memory(name, pid)}   {share:5.2f} % of a core over {SECONDS:g} s")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
