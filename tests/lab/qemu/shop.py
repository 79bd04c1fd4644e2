"""Deploys one stack to a virtual server, and checks that it is in its declared state."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from typing import Any, TypeVar

from tests import warm
from tests.lab.ledger import Ledger, find_lost
from tests.lab.packages import build_package
from tests.lab.qemu.machine import TIMEOUT_S, Server, open_server
from tests.lab.servers import SshLab, open_servers
from tests.lab.traffic import Browser, run_traffic
from tests.released.releases import LAST_RELEASE

HERE = Path(__file__).parent
FOLDER = "/srv/shop"
"""The server's directory that the programs of `shop.sh` share."""
RECOVERY_S = 600
"""Seconds after which a state that has not been reached counts as never reached."""
POLL_INTERVAL_S = 4
WRITE_INTERVAL_S = 2
STATEMENT_TIMEOUT_S = 30
PAGE_TIMEOUT_S = 40
CLIENT_TIMEOUT_S = 3600
"""Seconds after which a command of the client counts as hung. Each runs many `swarm` commands on the emulated server."""
FIRST_SERVICES = frozenset({"shop_db", "shop_web", "shop_worker", "shop_migrate", "clock"})
T = TypeVar("T")


class Shop:
    """A single-node cluster with the stack of `compose.yaml`, a plain process, and a client that writes rows."""

    def __init__(self, server: Server, lab: SshLab) -> None:
        self.server = server
        self.lab = lab
        self.destination = f"root@{server.address}"
        self.package = build_package()
        self.declared = FIRST_SERVICES
        """The services that must have exactly one running task. All others must have none."""
        self._ledger = Ledger()
        self._traffic = ExitStack()

    def set_up(self, *, is_released: bool) -> None:
        """Boot the server, set it up over SSH with the old release or the checkout, deploy the stack, and start writing."""
        package = build_package(LAST_RELEASE.commit) if is_released else self.package
        (self.lab.home / ".ssh/config").write_text("".join(f"{option}\n" for option in self.server.ssh_options))
        self.lab.open_port()
        self.log("booting")
        self.server.power_on()
        self._prepare_server()
        self.run_client("setup", self.destination, f"--package={package}")
        self.assert_unit_runs_node()
        self.retry(lambda: self.swarm("cluster", "update", "--heartbeat-period=10s"))
        if is_released:  # The release replaces the tasks of a slow engine.
            self.swarm("cluster", "update", "--replace-after=10m")
        self._deploy()
        self._traffic.enter_context(
            run_traffic(self.lab.network, self._ledger, self._insert_row, interval_s=WRITE_INTERVAL_S)
        )
        self.wait_for_declared_state()

    def finish_job(self) -> None:
        """Let the job finish, and wait until the service that depends on it runs."""
        self.run(f"touch {FOLDER}/may-finish")
        self.declared = self.declared - {"shop_migrate"} | {"shop_report"}
        self.wait_for_declared_state()

    def abandon_stack(self) -> None:
        """Stop writing rows, and expect no service any longer."""
        self.declared = frozenset()
        self._traffic.close()

    def close(self) -> None:
        """Stop writing rows, and add whatever the server still gives to the lab's logs."""
        self.abandon_stack()
        logs = self.lab.hardware.logs
        for name, read in {
            "journal": partial(self.server.run, "journalctl --output=short-precise", timeout_s=120),
            "tasks": partial(self.swarm, "stack", "ps", "shop", "--no-trunc", timeout_s=60),
        }.items():
            with suppress(OSError, RuntimeError, subprocess.TimeoutExpired):
                (logs / name).write_text(read())
        self.log(f"the server's logs are in {logs}")

    def log(self, text: str) -> None:
        print(f"{time.strftime('%T')} {text}", flush=True)

    def run_client(
        self, *arguments: str, meanwhile: Callable[[subprocess.Popen[bytes]], None] = lambda process: None
    ) -> None:
        """Run the checkout's `swarm` as a user's laptop, and assert that it succeeds."""
        self.log(f"laptop$ swarm {' '.join(arguments)}")
        command = self.lab.build_client_command("swarm", *arguments)
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT) as process:
            try:
                meanwhile(process)
                process.wait(CLIENT_TIMEOUT_S)
            finally:
                process.kill()
        assert process.returncode == 0, f"swarm {' '.join(arguments)}: exit code {process.returncode}"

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

    def fetch(self, address: str, port: int = 80, path: str = "/") -> str:
        """Return a page of the host shop.test, requested from outside the server. Raise `HTTPException` on failure."""
        with self.lab.network.entered(), closing(Browser("shop.test", address, None, port)) as browser:
            browser.timeout = PAGE_TIMEOUT_S
            return browser.fetch(path)

    def _query(self, statement: str) -> str:
        """Run an SQL statement through the published port. Raise `ConnectionError` unless the database acknowledges it."""
        psql = ("/usr/lib/postgresql/17/bin/psql", "-qAtX", f"postgresql://postgres:lab@{self.server.address}/postgres")
        command = (*self.lab.network.inside, "chroot", str(self.server.tree), *psql, "-c", statement)
        try:
            done = subprocess.run(command, capture_output=True, text=True, timeout=STATEMENT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise ConnectionError("the database does not answer") from None
        if done.returncode:
            raise ConnectionError(done.stderr.strip())
        return done.stdout

    def _insert_row(self, item: str) -> None:
        self._query(f"insert into orders values ('{item}')")

    def retry(self, attempt: Callable[[], T]) -> T:
        """Call `attempt` until it succeeds, and log each new reason for a failure. A failed assertion is final."""
        deadline, logged = time.monotonic() + RECOVERY_S, set()
        while True:
            try:
                return attempt()
            except (ConnectionError, HTTPException, RuntimeError, subprocess.TimeoutExpired) as error:
                reason = str(error)
            if reason not in logged:
                logged.add(reason)
                self.log(f"waiting: {reason}")
            if time.monotonic() > deadline:
                raise TimeoutError(f"gave up after {RECOVERY_S} s: {reason}")
            time.sleep(POLL_INTERVAL_S)

    def _prepare_server(self) -> None:
        """Give the server the images and the programs."""
        self.run("systemctl is-system-running --wait")
        self.run("ls /root/*.tar | xargs -n 1 docker load --quiet --input")
        copy = f"mkdir {FOLDER} && cd {FOLDER} && echo {self.server.gateway} >gateway && touch events && cat >shop.sh"
        self.server.run(f"{copy} && sync", (HERE / "shop.sh").read_bytes())

    def _deploy(self) -> None:
        """Create the services and the table. The table is never created again, so a new database accepts no row."""
        self.log("deploying the stack")
        self.swarm("stack", "deploy", "--detach", "--resolve-image=never", f"--file={HERE}/compose.yaml", "shop")
        clock = ("sh", f"{FOLDER}/shop.sh", "clock")
        self.swarm("svc", "create", "--detach", "--name=clock", "--stop-signal=SIGUSR1", "--", *clock)
        self.retry(lambda: self._query("create table if not exists orders (item text)"))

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
        rows = len(self._ledger.list_confirmed())
        self.retry(
            lambda: require(len(self._ledger.list_confirmed()) > rows, "the database has acknowledged no new row")
        )
        lost = self.retry(
            lambda: find_lost(self._ledger.list_confirmed(), self._query("select item from orders").split())
        )
        assert not lost, f"the database lost acknowledged rows: {lost}"
        self.log(f"in its declared state, with all {len(self._ledger.list_confirmed())} acknowledged rows")

    def assert_unit_runs_node(self) -> None:
        state = self.server.run("systemctl show --value --property ActiveState swarm")
        assert state == "active", f"the unit is {state}"
        strays = self.server.run(
            "ps -e -o cgroup:200=,args= | grep -E '^0::/user.slice.*/(usr/lib|opt)/[s]warm' || true"
        )
        assert not strays, f"processes stayed in the SSH session:\n{strays}"

    def _check_state(self) -> None:
        running = sorted(view["service_name"] for view in self.list_running_tasks())
        if "shop_report" not in self.declared:
            assert "report started" not in self.read_events(), "report started, although migrate never finished"
        require(running == sorted(self.declared), f"the running tasks are {', '.join(running) or 'none'}")
        # After a boot, the cluster lists the tasks of the previous boot until the node has reported.
        processes = self.server.run("ps -e -o args=").splitlines()
        for name in (service.removeprefix("shop_") for service in self.declared - {"shop_db"}):
            require(any(line.endswith(f"shop.sh {name}") for line in processes), f"{name} has no process")
        reached = self.fetch(self.server.address).split()
        require(reached == ["db", "gateway"], f"of db and the gateway, web reaches {' '.join(reached) or 'neither'}")


@contextmanager
def open_shop(name: str, *, is_released: bool) -> Iterator[Shop]:
    """Set up a shop in a new lab, and remove the lab when the block exits."""
    with (
        open_servers(name) as lab,
        open_server("server", 101, lab.hardware) as server,
        closing(Shop(server, lab)) as shop,
    ):
        shop.set_up(is_released=is_released)
        yield shop


def require(condition: object, reason: str) -> None:
    """Make `Shop.retry` try again unless the condition holds."""
    if not condition:
        raise RuntimeError(reason)
