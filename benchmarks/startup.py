"""Compares the time of everyday commands with that of another installation, such as the last release.

Run `python -m benchmarks.startup OTHER/bin/swarm` on an idle machine. Both installations must use the same Python and
have their bytecode compiled. They take turns against one daemon of this version, so only the clients differ.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median

from benchmarks._scale import scaled
from benchmarks.command import used_ms
from swarm.testing.daemons import LocalCluster, local_cluster

ROUNDS = scaled(21, 1)


def time_command(command: Sequence[str], variables: Mapping[str, str]) -> tuple[float, float]:
    """Run a command, and return its wall-clock and CPU time in milliseconds."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("SWARM_")}
    used, began = used_ms(0), time.perf_counter()
    subprocess.run(command, env={**inherited, **variables}, check=True, capture_output=True, stdin=subprocess.DEVNULL)
    return (time.perf_counter() - began) * 1000, used_ms(0) - used


def compare(title: str, programs: Sequence[str], arguments: str, variables: Mapping[str, str]) -> None:
    """Print the median times of two programs, and the median of their ratios. `{run}` becomes a unique number."""
    times: tuple[list[tuple[float, float]], ...] = ([], [])
    for number in range(ROUNDS + 1):  # the first round warms up
        for side in (0, 1) if number % 2 else (1, 0):
            words = arguments.replace("{run}", str(2 * number + side)).split()
            times[side].append(time_command([programs[side], *words], variables))
    ours, theirs = (side[1:] for side in times)
    wall, cpu = (median(a[i] / b[i] for a, b in zip(ours, theirs, strict=True)) for i in (0, 1))
    ours_ms, theirs_ms = (median(wall_ms for wall_ms, _ in side) for side in (ours, theirs))
    print(f"{title:<24} {ours_ms:5.0f} ms   other {theirs_ms:5.0f} ms   ratio {wall:.2f}   CPU ratio {cpu:.2f}")


def log_in(cluster: LocalCluster, program: str) -> dict[str, str]:
    """Log in as a new admin, and return the environment variables that select the login."""
    invitation = re.search(r"=(\S+) swarm login (\S+)", cluster.run("user", "add", "ci", "--role", "admin", node="m"))
    assert invitation is not None
    variables = {"XDG_CONFIG_HOME": str(cluster.directory / "login")}
    time_command([program, "login", invitation[2], invitation[1]], variables)
    return variables


def main() -> None:
    """Run the benchmark. Without an argument, compare this installation with itself, which shows the noise."""
    own = str(Path(sys.executable).with_name("swarm"))
    programs = (own, sys.argv[1] if len(sys.argv) > 1 else own)
    with local_cluster() as cluster:
        cluster.start("m")
        local, stack = {"SWARM_SOCKET": cluster.socket("m")}, cluster.directory / "stack.yaml"
        service = {"image": "example", "deploy": {"replicas": 0}}
        stack.write_text(json.dumps({"services": {f"service-{number}": service for number in range(3)}}))
        compare("stack deploy", programs, f"stack deploy -f {stack} --resolve-image never --detach shop", local)
        compare("svc ls", programs, "svc ls", local)
        compare("svc ls through a login", programs, "svc ls", log_in(cluster, programs[1]))
        compare("svc create", programs, "svc create --name s{run} --replicas 0 --detach -- true", local)


if __name__ == "__main__":
    main()
