"""Backs up, exports, copies, moves and restores a volume with many files, for `benchmarks.many_files --cluster`.

Two nodes each have a network namespace and a Docker Engine. Half of the files are in one directory, and half in a deep tree.
The volume's service appends the time to a file five times a second, so the longest gap is the pause or downtime of a step.
Each step's result is compared with the original files.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from itertools import pairwise
from pathlib import Path

from benchmarks._many_files_trees import SHAPES, create_files
from benchmarks.laptop import Machine, create_machines
from swarm.ports.volumes.tree_files import scan

VOLUME = "shop_photos"
STEP_TIMEOUT_S = 3600.0
ATTEMPTS_MAX = 5
"""The number of times that a command is tried. A busy machine can exceed the limit of a pause."""
POLL_INTERVAL_S = 2.0
COMPOSE_FILE = """\
services:
  app:
    image: box:1
    init: true
    command: [/busybox, sh, -c, "while :; do /busybox cat /proc/uptime >>/data/ticks; /busybox sleep 0.2; done"]
    volumes: ["photos:/data"]
volumes:
  photos: {}
"""


def run_swarm(node: Machine, *words: str) -> str:
    """Run a `swarm` command that may take long, and return its output. Each failed attempt is printed."""
    for _attempt in range(ATTEMPTS_MAX):
        process = node.start(sys.executable, "-m", "swarm", *words)
        output, _ = process.communicate(timeout=STEP_TIMEOUT_S)
        if not process.returncode:
            return output
        print(f"  failed at load {os.getloadavg()[0]:.1f}: {output[-500:].strip()}", flush=True)
    raise RuntimeError(f"swarm {' '.join(words)} keeps failing")


def locate_data(node: Machine) -> Path:
    return node.folder / "data/volumes" / VOLUME / "_data"


def digest_library(data: Path) -> bytes:
    """Return a digest of the names, metadata and content of a volume's generated files."""
    digest = sha256()
    for name, info in scan(data / "library"):
        digest.update(f"{name} {info.st_mode} {info.st_uid} {info.st_mtime_ns}".encode())
        if name.endswith(".jpg") and info.st_size:
            digest.update((data / "library" / name).read_bytes())
    return digest.digest()


def read_uptime_s() -> float:
    return float(Path("/proc/uptime").read_text().split()[0])


def read_peak_memory_mb() -> int:
    """Return the largest peak memory of the running transfer processes."""
    peaks = [0]
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has just exited
            if b"swarm.transfer" in (process / "cmdline").read_bytes():
                peaks += map(int, re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text()))
    return max(peaks) // 1000


@contextmanager
def report_step(name: str, node: Machine) -> Iterator[None]:
    """Print the duration of the block, and the longest interruption of the service, which runs on `node` afterward."""
    began_s = read_uptime_s()
    yield
    elapsed_s = read_uptime_s() - began_s
    time.sleep(POLL_INTERVAL_S)
    ticks = [float(line.split()[0]) for line in (locate_data(node) / "ticks").read_text().splitlines()]
    gap_s = max(later - earlier for earlier, later in pairwise([*ticks, read_uptime_s()]) if later > began_s)
    print(
        f"{name:22} {elapsed_s:5.0f} s, longest interruption {gap_s:5.1f} s, "
        f"transfer process up to {read_peak_memory_mb()} MB, load {os.getloadavg()[0]:.1f}",
        flush=True,
    )


def create_cluster(folder: Path) -> tuple[Machine, Machine]:
    """Start a manager that runs the service and has a backup target, and a worker."""
    manager, worker = create_machines(folder, "m1", "w1")
    with tarfile.open(folder / "image.tar", "w", dereference=True) as image:
        image.add(shutil.which("busybox") or "", "busybox")
    (folder / "compose.yaml").write_text(COMPOSE_FILE)
    (folder / "password").write_text("sample-password")

    def start_node(node: Machine, *words: str, **variables: str) -> None:
        node.start_engine()
        node.run("docker", "import", str(folder / "image.tar"), "box:1")
        options = "--state-dir", str(node.folder / "swarm"), "--advertise", f"{node.address}:4242"
        node.run_swarm(*words, *options, "--hostname", node.name, "--detach", **variables)

    start_node(manager, "up")
    run_swarm(manager, "stack", "deploy", "shop", "-f", str(folder / "compose.yaml"), "--resolve-image", "never")
    run_swarm(manager, "backup-target", "add", "off", str(folder / "bucket"), "--password", f"@{folder}/password")
    token = run_swarm(manager, "token", "worker", "--quiet").strip()
    start_node(worker, "join", f"{manager.address}:4242", SWARM_TOKEN=token)
    return manager, worker


def wait_for_replica(manager: Machine) -> None:
    """Wait until the volume has a replica, and print the errors of the attempts."""
    deadline, errors = time.monotonic() + STEP_TIMEOUT_S, set[str]()
    while time.monotonic() < deadline:
        output = run_swarm(manager, "volume", "inspect", VOLUME, "--format", "json")
        if any(directory["role"] == "replica" for directory in json.loads(output)[0]["directories"]):
            return
        for error in {*re.findall(r'"error": "([^"]+)"', output)} - errors:
            errors.add(error)
            print(f"  {error}", flush=True)
        time.sleep(5 * POLL_INTERVAL_S)
    raise RuntimeError("the volume has no replica")


def measure(count: int, folder: Path) -> None:
    """Run every step, and check its result."""
    manager, worker = create_cluster(folder)
    for shape in SHAPES:
        create_files(locate_data(manager) / "library" / shape, shape, count // len(SHAPES))
    expected = digest_library(locate_data(manager))
    print(f"{count:,} files", flush=True)

    run_swarm(manager, "volume", "update", VOLUME, "--backup", "off", "--backup-schedule", "none")
    for name in ("first backup", "second backup"):
        with report_step(name, manager):
            run_swarm(manager, "volume", "backup", VOLUME)
    with report_step("export", manager):
        run_swarm(manager, "volume", "export", VOLUME, "--output", str(folder / "export.tar"), "--quiet")
    names = subprocess.run(["tar", "-tf", folder / "export.tar"], check=True, capture_output=True).stdout
    assert names.count(b".jpg\n") == count // len(SHAPES) * len(SHAPES), "the export has every file"
    (folder / "export.tar").unlink()

    with report_step("first copy", manager):
        run_swarm(manager, "volume", "update", VOLUME, "--copies", "1", "--copy-every", "24h")
        wait_for_replica(manager)
    with report_step("backup of a new copy", manager):
        run_swarm(manager, "volume", "backup", VOLUME)
    assert {digest_library(replica) for replica in locate_data(worker).parent.glob("_copy-*")} == {expected}
    run_swarm(manager, "volume", "update", VOLUME, "--copies", "0", "--yes")

    with report_step("move", worker):
        run_swarm(manager, "volume", "move", VOLUME, worker.name)
    assert digest_library(locate_data(worker)) == expected, "the move has changed no file"
    (locate_data(worker) / "library/added after the backup").touch()
    began_s = read_uptime_s()
    run_swarm(manager, "volume", "restore", VOLUME, "--yes")
    print(f"{'restore':22} {read_uptime_s() - began_s:5.0f} s", flush=True)
    assert digest_library(locate_data(worker)) == expected, "the restore has brought back every file"
    print("every result has the original files", flush=True)


if __name__ == "__main__":
    measure(int(sys.argv[1]), Path(sys.argv[2]))
