"""Deploys one stack to a virtual server, and checks that it is in its declared state."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from tests import warm
from tests.lab.machines import Lab
from tests.lab.network import Space
from tests.lab.qemu.build import CONTAINER_IMAGES, ServerArtifacts
from tests.lab.qemu.client import Client
from tests.lab.qemu.machine import TIMEOUT_S, Server
from tests.lab.qemu.writer import Writer

HERE = Path(__file__).parent
FOLDER = "/srv/shop"
"""The server's directory that the programs of `shop.sh` share."""
RECOVERY_S = 600
"""Seconds after which a state that has not been reached counts as never reached."""
POLL_INTERVAL_S = 4
T = TypeVar("T")


class Shop:
    """A single-node cluster with the stack of `compose.yaml`, a plain process, and a client that writes rows."""

    def __init__(self, server: Server, lab: Lab, artifacts: ServerArtifacts, log: Callable[[str], None]) -> None:
        self.server = server
        self.lab = lab
        self.artifacts = artifacts
        self.log = log
        self.client = Client(server, lab, log)
        self.writer = Writer(Space(lab.outside), artifacts.tree, server.address)
        self.declared = {"shop_db", "shop_web", "shop_worker", "shop_migrate", "clock"}
        """The services that must have exactly one running task. All others must have none."""

    def run(self, line: str) -> str:
        """Run a shell command on the server, and log it."""
        self.log(f"{self.server.name}# {line}")
        return self.server.run(line)

    def swarm(self, *arguments: str, timeout_s: float = TIMEOUT_S) -> str:
        """Run a command of the checkout on the host, against the server's daemon. Raise `RuntimeError` if it fails."""
        home = str(self.lab.folder)
        environment = {"PATH": os.environ["PATH"], "HOME": home, "SWARM_SOCKET": str(self.server.socket)}
        environment["DOCKER_HOST"] = f"unix://{os.devnull}"
        done = warm.run(arguments, environment, "", timeout_s)
        if done.returncode:
            raise RuntimeError(f"swarm {' '.join(arguments)}: {done.stdout}{done.stderr}".strip())
        return done.stdout

    def fetch(self, url: str) -> str:
        """Return a page of the host shop.test, requested from outside the server. Raise `ConnectionError` on failure."""
        curl = ("curl", "-q", "--noproxy", "*", "-fsS", "--max-time", "40", "--header", "Host: shop.test", url)
        done = subprocess.run([*Space(self.lab.outside).inside, *curl], capture_output=True, text=True)
        if done.returncode:
            raise ConnectionError(f"{url}: {done.stderr.strip()}")
        return done.stdout

    def retry(self, attempt: Callable[[], T]) -> T:
        """Call `attempt` until it succeeds, and log each new reason for a failure. A failed assertion is final."""
        deadline, logged = time.monotonic() + RECOVERY_S, set()
        while True:
            try:
                return attempt()
            except (ConnectionError, RuntimeError, subprocess.TimeoutExpired) as error:
                reason = str(error)
            if reason not in logged:
                logged.add(reason)
                self.log(f"waiting: {reason}")
            if time.monotonic() > deadline:
                raise TimeoutError(f"gave up after {RECOVERY_S} s: {reason}")
            time.sleep(POLL_INTERVAL_S)

    def prepare_server(self) -> None:
        """Give the server the images and the programs."""
        self.run("systemctl is-system-running --wait")
        self.run(" && ".join(f"docker load --quiet --input /root/{name}.tar" for name in CONTAINER_IMAGES))
        copy = f"mkdir {FOLDER} && cd {FOLDER} && echo {self.server.gateway} >gateway && touch events && cat >shop.sh"
        self.server.run(f"{copy} && sync", (HERE / "shop.sh").read_bytes())

    def deploy(self) -> None:
        """Create the services and the database's table."""
        self.log("deploying the stack")
        self.swarm("stack", "deploy", "--detach", "--resolve-image=never", f"--file={HERE}/compose.yaml", "shop")
        clock = ("sh", f"{FOLDER}/shop.sh", "clock")
        self.swarm("svc", "create", "--detach", "--name=clock", "--stop-signal=SIGUSR1", "--", *clock)
        self.retry(self.writer.create_table)

    def read_events(self) -> list[str]:
        """Return what the programs have recorded, oldest first. A power cut may leave null bytes in the file."""
        return self.server.run(f"cat {FOLDER}/events").replace("\0", "").splitlines()

    def list_running_tasks(self) -> list[dict[str, Any]]:
        """Return the tasks that run and are meant to keep running, as `swarm task ls` prints them."""
        views = json.loads(self.swarm("task", "ls", "--format=json", timeout_s=60))
        running = (view for view in views if view["task"]["status"]["state"] == "running")
        return [view for view in running if view["task"]["desired"] in ("running", "complete")]

    def wait_for_declared_state(self) -> None:
        """Wait until the declared tasks run and serve, without changing anything. Assert that no row is lost."""
        self.retry(self._check_state)
        rows = len(self.writer.acknowledged)
        self.retry(lambda: require(len(self.writer.acknowledged) > rows, "the database has acknowledged no new row"))
        lost = self.retry(self.writer.find_lost_rows)
        assert not lost, f"the database lost acknowledged rows: {sorted(lost)}"
        self.log(f"in its declared state, with all {len(self.writer.acknowledged)} acknowledged rows")

    def _check_state(self) -> None:
        running = sorted(view["service_name"] for view in self.list_running_tasks())
        if "shop_report" not in self.declared:
            assert "report started" not in self.read_events(), "report started, although migrate never finished"
        require(running == sorted(self.declared), f"the running tasks are {', '.join(running) or 'none'}")
        # After a boot, the cluster lists the tasks of the previous boot until the node has reported.
        processes = self.server.run("ps -e -o args=").splitlines()
        for name in (service.removeprefix("shop_") for service in self.declared - {"shop_db"}):
            require(any(line.endswith(f"shop.sh {name}") for line in processes), f"{name} has no process")
        reached = self.fetch(f"http://{self.server.address}/").split()
        require(reached == ["db", "gateway"], f"of db and the gateway, web reaches {' '.join(reached) or 'neither'}")


def require(condition: object, reason: str) -> None:
    """Make `Shop.retry` try again unless the condition holds."""
    if not condition:
        raise RuntimeError(reason)
