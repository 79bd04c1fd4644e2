"""Measures the seconds from a changed source file on a laptop until the new version serves on three nodes.

`python -m benchmarks.laptop [MB]`: a laptop and three managers each get a network namespace and a Docker Engine. A
deployer logs in to a follower, and deploys a web server whose image has a base layer of MB megabytes (default 50). Each
round then changes one file, and runs `docker build` and `swarm stack deploy`. The benchmark requires root.

    build      `docker build`
    start      the slowest task's own time, from the creation of its container until its first passed health check
    overhead   everything else until all nodes serve the new file and are healthy, including stopping the old tasks
    sent       all bytes that the laptop sent during the deploy, including TCP and TLS, beside the size of the new layer

The target is an overhead of at most 3 s.
"""

from __future__ import annotations

import json
import os
import random
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

from attrs import frozen

from benchmarks._isolation import build_isolated_command
from benchmarks._scale import scaled
from tests.lab.host import run
from tests.lab.network import Network

NODES = ("m1", "m2", "m3")[: scaled(3, 1)]
LAPTOP = "laptop"
ROUNDS = scaled(5, 1)
BASE_MB = scaled(50, 1)
SOURCE_BYTES = 100_000
"""The size of the changed file. Its content is random, so compression does not flatter the result."""
SEED = 1
PORT = 8000
TIMEOUT_S = 120.0
POLL_INTERVAL_S = 0.02
INSIDE = "--inside"
"""The command-line argument that indicates that this process already runs in its own namespaces."""
TOOLS = ("dockerd", "docker", "ip", "iptables", "unshare", "nsenter", "busybox")
DOCKERFILE = f"""\
FROM scratch
COPY busybox base /
COPY source /site/source
CMD ["/busybox", "httpd", "-f", "-p", "{PORT}", "-h", "/site"]
"""
COMPOSE_FILE = f"""\
services:
  web:
    build: .
    init: true
    ports: [{{target: {PORT}, published: {PORT}, mode: host}}]
    healthcheck:
      test: [CMD, /busybox, wget, -q, --spider, "http://127.0.0.1:{PORT}/source"]
      interval: 500ms
    deploy:
      mode: global
      update_config: {{parallelism: 0, monitor: 1s}}
"""


@frozen
class Round:
    """The measurements of one deploy."""

    build_s: float
    start_s: float
    overhead_s: float
    sent_bytes: int


class Machine:
    """A network namespace with its own engine and home directory, attached to the benchmark's bridge."""

    def __init__(self, network: Network, folder: Path, name: str, number: int) -> None:
        self.name, self.address, self.folder = name, network.get_address(number), folder / name
        self._network, self._space = network, network.add_host(number)
        self.folder.mkdir()
        inherited = {key: value for key, value in os.environ.items() if not key.startswith(("SWARM_", "DOCKER_"))}
        self._environment = inherited | {
            "DOCKER_HOST": f"unix://{self.folder}/docker.sock",
            "DOCKER_CONFIG": str(self.folder / "docker-config"),
            "DOCKER_BUILDKIT": "0",
            "XDG_CONFIG_HOME": str(self.folder / "config"),
            **({} if name == LAPTOP else {"SWARM_SOCKET": str(self.folder / "swarm/swarm.sock")}),
        }

    def start(self, *command: str, **variables: str) -> subprocess.Popen[str]:
        """Start a command on this machine."""
        return subprocess.Popen(
            [*self._space.inside, *command],
            env=self._environment | variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, *command: str, **variables: str) -> str:
        """Run a command on this machine, and return its output."""
        return wait_for_output(self.start(*command, **variables))

    def run_swarm(self, *words: str, **variables: str) -> str:
        """Run a `swarm` command on this machine, and return its output."""
        return self.run(sys.executable, "-m", "swarm", *words, **variables)

    def start_engine(self) -> None:
        """Start the machine's engine, and wait until it responds. It runs until the benchmark's namespaces end."""
        folder = self.folder
        (folder / "daemon.json").write_text("{}")
        options = f"--config-file {folder}/daemon.json --data-root {folder}/data --exec-root {folder}/exec"
        self.run("sh", "-c", f"dockerd -H $DOCKER_HOST {options} --pidfile {folder}/pid >{folder}/engine.log 2>&1 &")
        self.run("timeout", f"{TIMEOUT_S:g}", "sh", "-c", "until docker version; do sleep 0.2; done >/dev/null 2>&1")

    def is_serving(self, content: bytes) -> bool:
        """Return True if the machine's web server responds with this content."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with (
            self._network.hub.entered(),
            suppress(OSError, HTTPException),
            opener.open(f"http://{self.address}:{PORT}/source", timeout=0.2) as response,
        ):
            return bool(response.read() == content)
        return False

    def find_start_times(self, since: float) -> tuple[float, float]:
        """Return the Unix times at which the newest task's container was created and first became healthy."""
        window = ("--since", f"{since:.3f}", "--until", f"{time.time():.3f}")
        filters = ("--filter", "event=create", "--filter", "event=health_status", "--filter", "type=container")
        events = [
            *map(json.loads, self.run("docker", "events", *window, *filters, "--format", "{{json .}}").splitlines())
        ]
        healthy = next(event for event in events if event["Action"] == "health_status: healthy")
        created = next(event for event in events if event["Actor"]["ID"] == healthy["Actor"]["ID"])
        return created["timeNano"] / 1e9, healthy["timeNano"] / 1e9

    def count_sent_bytes(self) -> int:
        """Return the number of bytes that the machine has sent over the network."""
        (link,) = json.loads(self.run("ip", "-json", "-statistics", "link", "show", self._network.device))
        return int(link["stats64"]["tx"]["bytes"])


def create_machines(folder: Path, *names: str) -> list[Machine]:
    """Create machines on one network. This process must have its own mount namespace, with which they end."""
    # A private /run hides the host's containerd from the engines, and holds the names of the network namespaces.
    run("mount", "-t", "tmpfs", "none", "/run")
    network = Network("benchmark")
    network.create()
    return [Machine(network, folder, name, number) for number, name in enumerate(names, 1)]


def wait_for_output(process: subprocess.Popen[str]) -> str:
    """Wait for a command, and return its output. Raise `RuntimeError` if it fails."""
    output, _ = process.communicate(timeout=TIMEOUT_S)
    if process.returncode:
        raise RuntimeError(f"{process.args!r} failed: {output}")
    return output


def wait_until(is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_done():
        if time.monotonic() > deadline:
            raise RuntimeError(f"the new version did not serve within {TIMEOUT_S:g} s")
        time.sleep(POLL_INTERVAL_S)


def create_cluster(nodes: list[Machine], laptop: Machine) -> None:
    """Make the nodes managers, and log in from the laptop to the last of them as a deployer."""

    def list_options(node: Machine) -> tuple[str, ...]:
        state = str(node.folder / "swarm")
        return "--state-dir", state, "--advertise", f"{node.address}:4242", "--hostname", node.name, "--detach"

    def find_token(text: str) -> str:
        return str(re.findall(r"SWARM-1-\S+", text)[0])

    first = nodes[0]
    first.run_swarm("up", *list_options(first))
    for node in nodes[1:]:
        token = find_token(first.run_swarm("token", "manager", "--quiet"))
        node.run_swarm("join", f"{first.address}:4242", *list_options(node), SWARM_TOKEN=token)
    token = find_token(first.run_swarm("user", "add", "dev", "--role", "deployer", "--stack", "shop"))
    laptop.run_swarm("login", f"{nodes[-1].address}:4242", SWARM_TOKEN=token)


def deploy_change(nodes: list[Machine], laptop: Machine, project: Path, content: bytes) -> Round:
    """Change the source file, build and deploy it, and return the measurements."""
    (project / "source").write_bytes(content)
    sent_before, began = laptop.count_sent_bytes(), time.time()
    laptop.run("docker", "build", "--quiet", "--tag", "shop-web", str(project))
    built = time.time()
    deploy = laptop.start(sys.executable, "-m", "swarm", "stack", "deploy", "-f", str(project / "compose.yaml"), "shop")
    waiting = [*nodes]

    def is_served() -> bool:
        waiting[:] = [node for node in waiting if not node.is_serving(content)]
        return not waiting or bool(deploy.poll())

    wait_until(is_served)
    served = time.time()
    wait_for_output(deploy)
    sent_bytes = laptop.count_sent_bytes() - sent_before
    times = [node.find_start_times(built) for node in nodes]
    start_s = max(healthy - created for created, healthy in times)
    ready = max(served, *(healthy for _, healthy in times))
    return Round(built - began, start_s, ready - built - start_s, sent_bytes)


def measure(folder: Path, base_mb: int) -> None:
    """Set up the machines, run the rounds and print the results."""
    *nodes, laptop = machines = create_machines(folder, *NODES, LAPTOP)
    with ThreadPoolExecutor() as threads:
        list(threads.map(Machine.start_engine, machines))
    create_cluster(nodes, laptop)
    project, generator = folder / "project", random.Random(SEED)
    project.mkdir()
    shutil.copy(shutil.which("busybox") or "", project / "busybox")
    (project / "base").write_bytes(generator.randbytes(base_mb * 1_000_000))
    (project / "Dockerfile").write_text(DOCKERFILE)
    (project / "compose.yaml").write_text(COMPOSE_FILE)
    first, *rounds = [
        deploy_change(nodes, laptop, project, generator.randbytes(SOURCE_BYTES)) for _ in range(1 + ROUNDS)
    ]
    print(f"{len(nodes)} nodes, a base layer of {base_mb} MB, {ROUNDS} rounds, load {os.getloadavg()[0]:.1f}")
    print(f"first deploy: overhead {first.overhead_s:.2f} s, {first.sent_bytes / 1e6:.1f} MB sent")
    for name in ("build", "start", "overhead"):
        seconds = [getattr(one, f"{name}_s") for one in rounds]
        print(f"{name:9} median {statistics.median(seconds):5.2f} s, worst {max(seconds):5.2f} s")
    sent = [one.sent_bytes / 1e3 for one in rounds]
    print(
        f"sent      median {statistics.median(sent):.0f} kB, worst {max(sent):.0f} kB, for a layer of {SOURCE_BYTES / 1e3:.0f} kB"
    )


def main() -> None:
    """Run the benchmark in private namespaces. All its processes and mounts end with them."""
    base_mb = int(next((word for word in sys.argv[1:] if word.isdigit()), BASE_MB))
    if INSIDE in sys.argv:
        measure(Path(sys.argv[-1]), base_mb)
        return
    missing = [tool for tool in TOOLS if shutil.which(tool) is None]
    if missing or os.geteuid() != 0:
        print(f"nothing is measured\nthe benchmark needs root and {', '.join(TOOLS)}")
        print(f"missing: {', '.join(missing) or 'root'}")
        return
    with tempfile.TemporaryDirectory(prefix="swarm-", dir="/var/tmp") as folder:
        command = build_isolated_command("benchmarks.laptop", str(base_mb), INSIDE, folder)
        code = subprocess.run(command, check=False).returncode
    sys.exit(code)


if __name__ == "__main__":
    main()
