"""Checks that this host can run the report, and describes its hardware, programs and load."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from attrs import frozen

ROOT = Path(__file__).parents[2]
SAMPLE_S = 5.0
BUSY_PERCENT_MAX = 10.0


@frozen
class Program:
    """A program that a section needs in the PATH."""

    source: str
    """How to install the program."""
    title: str = ""
    """The name under which the page lists the program's version. It is empty if the version does not matter."""
    version_argument: str = "--version"


PROGRAMS = {
    "dockerd": Program("apt-get install docker.io", "Docker Engine"),
    "docker": Program("apt-get install docker.io", "Docker CLI"),
    "nomad": Program("micromamba create -p DIR -c conda-forge nomad, and add DIR/bin to the PATH", "Nomad", "version"),
    "etcd": Program("apt-get install etcd-server", "etcd"),
    "etcdctl": Program("apt-get install etcd-client"),
    "traefik": Program(
        "micromamba create -p DIR -c conda-forge traefik, and add DIR/bin to the PATH", "Traefik", "version"
    ),
    "haproxy": Program("apt-get install haproxy", "HAProxy", "-v"),
    "h2load": Program("apt-get install nghttp2-client"),
    "postgres": Program("apt-get install postgresql, and add /usr/lib/postgresql/*/bin to the PATH", "PostgreSQL"),
    "psql": Program("apt-get install postgresql-client"),
    "busybox": Program("apt-get install busybox-static"),
    "wg": Program("apt-get install wireguard-tools wireguard-go"),
    "debootstrap": Program("apt-get install debootstrap"),
    "mkfs.ext4": Program("apt-get install e2fsprogs"),
    **dict.fromkeys(("ssh", "ssh-keygen"), Program("apt-get install openssh-client")),
    "weed": Program("micromamba create -p DIR -c conda-forge seaweedfs, and add DIR/bin to the PATH"),
    "nft": Program("apt-get install nftables"),
    "iptables": Program("apt-get install iptables"),
    "sysctl": Program("apt-get install procps"),
    **dict.fromkeys(("ip", "bridge"), Program("apt-get install iproute2")),
    **dict.fromkeys(("unshare", "nsenter", "setpriv"), Program("apt-get install util-linux")),
}


def list_missing(programs: Iterable[str]) -> list[str]:
    """Return one line with a remedy for each requirement that this host does not meet."""
    missing = [f"{name} is not in the PATH: {PROGRAMS[name].source}" for name in programs if not shutil.which(name)]
    return missing if os.geteuid() == 0 else [*missing, "namespaces and private engines need root: use sudo"]


def compute_busy_percent(before: str, after: str) -> float:
    """Return the share of all CPUs' time that was not idle between two readings of /proc/stat.

    Waiting for a disk and time stolen by the hypervisor count as busy, because both distort measurements.
    """
    # The fields are user, nice, system, idle, iowait, irq, softirq and steal.
    ticks = [int(new) - int(old) for old, new in zip(before.split()[1:9], after.split()[1:9], strict=True)]
    return 100 * (1 - ticks[3] / sum(ticks))


def measure_busy_percent() -> float:
    """Sample the CPUs for a few seconds. The load average would take minutes to forget a previous run."""
    before = Path("/proc/stat").read_text()
    time.sleep(SAMPLE_S)
    return compute_busy_percent(before, Path("/proc/stat").read_text())


def parse_version(output: str) -> str:
    """Return the first version number in a program's output."""
    match = re.search(r"\d+(\.\d+)+", output)
    return match[0] if match else "unknown"


def _read_output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()


def _describe_commit() -> str:
    commit = _read_output("git", "rev-parse", "--short=8", "HEAD") if shutil.which("git") else ""
    if not commit:
        return "unknown"
    changes = _read_output("git", "status", "--porcelain", "--", "swarm", "benchmarks", ":!benchmarks/results")
    return f"{commit} with uncommitted changes" if changes else commit


def describe_host(programs: Iterable[str]) -> dict[str, Any]:
    """Return the time, the commit, the machine and the versions of these programs."""
    model = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    cores = f"{len(os.sched_getaffinity(0))} cores, {model[1] if model else platform.machine()}"
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    versions = {"Python": platform.python_version()}
    for name in programs:
        if title := PROGRAMS[name].title:
            # Without a network: some programs look for updates when they are asked for their version.
            versions[title] = parse_version(_read_output("unshare", "--net", name, PROGRAMS[name].version_argument))
    return {
        "started_at": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
        "commit": _describe_commit(),
        "machine": f"{cores}, {memory_gib:.0f} GiB of memory",
        "system": f"{platform.freedesktop_os_release()['PRETTY_NAME']}, Linux {parse_version(platform.release())}",
        "versions": versions,
    }


def begin_run(programs: Sequence[str], *, allow_busy: bool) -> dict[str, Any] | None:
    """Return the description of a run that starts now. If the host is not ready, print why and return None."""
    if problems := list_missing(programs):
        print("cannot run the benchmarks:", *problems, sep="\n  ", file=sys.stderr)
        return None
    load_average, busy_percent = os.getloadavg()[0], measure_busy_percent()
    if busy_percent > BUSY_PERCENT_MAX and not allow_busy:
        hint = "stop other programs, or pass --allow-busy"
        print(f"cannot run the benchmarks: the CPUs are {busy_percent:.0f}% busy; {hint}", file=sys.stderr)
        return None
    return {
        **describe_host(programs),
        "load_average": round(load_average, 2),
        "busy_percent": round(busy_percent, 1),
        "is_busy": busy_percent > BUSY_PERCENT_MAX,
        "is_short": False,
    }
