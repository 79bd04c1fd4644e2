"""Runs a manager and two workers in private network and PID namespaces. Each worker has its own Docker Engine."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

IMAGE = "swarm-bench-empty"
START_S_MAX = 120.0
MACHINE = """
mount -t proc proc /proc
dockerd --host unix://{dir}/docker.sock --data-root {dir}/docker --exec-root {dir}/exec --pidfile {dir}/pid \
    --bridge none --iptables=false >{dir}/dockerd.log 2>&1 &
until docker -H unix://{dir}/docker.sock version >/dev/null 2>&1; do sleep 0.2; done
tar c -T /dev/null | docker -H unix://{dir}/docker.sock import - {image} >/dev/null
export DOCKER_HOST=unix://{dir}/docker.sock
exec {python} -m swarm join 127.0.0.1:4242 --state-dir {dir}/swarm --listen 127.0.0.1:{port} --hostname {name} \
    --executor docker >{dir}/swarm.log 2>&1
"""


def why_not() -> str:
    """Return the reason why the nodes cannot be started on this host, or an empty string if they can."""
    if os.geteuid() != 0:
        return "engines of its own take root"
    missing = [
        tool for tool in ("dockerd", "docker", "unshare", "setpriv", "postgres", "psql") if not shutil.which(tool)
    ]
    return f"{', '.join(missing)} is not installed" if missing else ""


class Machines:
    """A cluster that is controlled through the CLI."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._inits: dict[str, subprocess.Popen[bytes]] = {}
        self._socket = str(folder / "m1" / "swarm.sock")

    def swarm(self, *words: str) -> str:
        """Run a `swarm` command and return its output."""
        no_engine = f"unix://{self.folder}/none.sock"  # the manager has no engine and must not find the host's
        environment = {**os.environ, "SWARM_SOCKET": self._socket, "DOCKER_HOST": no_engine}
        command = [sys.executable, "-m", "swarm", *words]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"swarm {' '.join(words)}: {done.stderr}")
        return done.stdout

    def ask(self, *words: str) -> Any:
        """Run a `swarm` command and return its parsed JSON output."""
        return json.loads(self.swarm(*words, "--format", "json"))

    def found(self) -> None:
        """Start the manager."""
        self.swarm("up", "--state-dir", str(self.folder / "m1"), "--listen", "127.0.0.1:4242", "--hostname", "m1",
                   "--executor", "process", "--detach")  # fmt: skip

    def start(self, name: str, port: int) -> None:
        """Power on a worker and wait until it has joined the cluster."""
        folder = self.folder / name
        folder.mkdir(exist_ok=True)
        token = self.swarm("token", "worker", "--quiet").strip()
        script = MACHINE.format(dir=folder, image=IMAGE, python=sys.executable, port=port, name=name)
        command = ["unshare", "--pid", "--fork", "--kill-child", "--mount", "sh", "-c", script]
        self._inits[name] = subprocess.Popen(command, env={**os.environ, "SWARM_TOKEN": token})
        self.wait(lambda: any(name == it["node"]["description"]["hostname"] for it in self.ask("node", "ls")))

    def lose(self, name: str) -> None:
        """Power off a worker abruptly."""
        self._inits[name].kill()
        self._inits.pop(name).wait()

    def stop(self) -> None:
        """Stop all workers and the manager."""
        for name in list(self._inits):
            self.lose(name)
        self.swarm("stop")

    def wait(self, is_done: Any) -> None:
        """Poll until `is_done()` is true. Raise `RuntimeError` on timeout."""
        deadline = time.monotonic() + START_S_MAX
        while not is_done():
            if time.monotonic() > deadline:
                raise RuntimeError("it takes too long")
            time.sleep(0.2)


@contextmanager
def machines(names: Sequence[str]) -> Iterator[Machines]:
    """Start a manager and the named workers, and yield the cluster."""
    folder = Path(tempfile.mkdtemp(prefix="swarm-db-", dir="/var/tmp"))
    found = Machines(folder)
    try:
        found.found()
        for number, name in enumerate(names, 4250):
            found.start(name, number)
        yield found
    finally:
        found.stop()
        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for mount in reversed([mount for mount in mounts if mount.startswith(f"{folder}/")]):
            subprocess.run(["umount", "--lazy", mount], check=False)
        shutil.rmtree(folder, ignore_errors=True)
