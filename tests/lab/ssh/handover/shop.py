"""Runs a shop on three servers of the old release, and checks its orders, rows and tasks."""

from __future__ import annotations

import json
import shlex
import shutil
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from swarm.testing.daemons import wait_until
from tests.dataplane.https import PrivateCa
from tests.lab.images import Image, build_image, build_postgres, unpack_packages
from tests.lab.ledger import Ledger, Order, find_lost
from tests.lab.servers import SshLab, get_public_address
from tests.lab.ssh.handover.customers import Customers
from tests.lab.ssh.release import form_released_cluster
from tests.lab.traffic import run_traffic
from tests.lab.trees import Tree
from tests.released.releases import Release

SERVERS = ("m1", "m2", "m3")
HOST = "shop.example.com"
PATIENCE_S = 180
SETTLE_S = 30
"""Seconds for which a step's effects are awaited. A lease lasts 15 seconds, and so does a replaced proxy's last request."""


def build_images() -> list[Image]:
    def fill(root: Path) -> None:
        unpack_packages(root, "python3-psycopg2")

    return [build_postgres(), build_image("python:lab", fill)]


class Shop:
    def __init__(self, lab: SshLab) -> None:
        self.lab = lab
        self.violations: list[str] = []
        """The failed checks. The test goes on after one, so that a run shows which of its steps do harm."""
        self.ledger = Ledger()
        self._reported_count = 0

    def log(self, text: str) -> None:
        print(f"{time.strftime('%T')} {text}", flush=True)

    def swarm(self, line: str, *, version: int = 0) -> str:
        """Run a command of the program that is installed on m1, in the directory with the Compose files."""
        self.log(f"m1# swarm {line}")
        return self.lab["m1"].run(f"cd /mnt/shared && VERSION={version} swarm {line}")

    def install(self, release: Release) -> None:
        """Boot the servers, and form a cluster of three managers."""
        images = build_images()
        for name in SERVERS:
            self.lab.add(name, Tree.PREPARED).load_images(*images)
        form_released_cluster(*self.lab.machines.values(), release=release)

    def open(self) -> None:
        """Deploy the shop, and one plain process with a lease on each server."""
        shared, ca = self.lab.hardware.shared, PrivateCa()
        for name in ("app.py", "compose.yaml", "notes.yaml"):
            shutil.copy(Path(__file__).with_name(name), shared)
        (shared / "backups").mkdir()
        for name, text in zip(("root.pem", "chain.pem", "key.pem"), (ca.root, *ca.issue(HOST)), strict=True):
            (shared / name).write_text(text)
        self.swarm("backup-target add offsite /mnt/shared/backups")
        self.swarm(f"cert set {HOST} --cert chain.pem --key key.pem")
        self.deploy("shop", 1)
        wait_until(lambda: self._is_database_ready(), "the database has started", PATIENCE_S)
        self.query("shop_db", "create table orders (item text primary key)")
        for name in SERVERS:
            self.swarm(f"svc create --name clock-{name} --at-most-one --constraint node.hostname=={name} -- sleep 1d")

    def deploy(self, stack: str, version: int) -> None:
        file = "compose.yaml" if stack == "shop" else f"{stack}.yaml"
        self.swarm(f"stack deploy {stack} --file {file} --resolve-image never", version=version)

    def query(self, service: str, statement: str) -> str:
        return self.swarm(f"exec {service} -- psql -qAt -h 127.0.0.1 -U postgres -c {shlex.quote(statement)}")

    def wait_for_output(self, line: str, expected: str) -> None:
        server = self.lab["m1"]
        wait_until(lambda: server.attempt(f"swarm {line}").stdout.strip() == expected, f"`{line}` works", PATIENCE_S)

    def find_server(self, service: str) -> str:
        """Return the server that runs the service's only container."""
        (name,) = (name for name in SERVERS if self.lab[name].run(f"docker ps -q --filter name={service}"))
        return name

    def list_protocols(self) -> set[int]:
        """Return the protocol versions that the nodes report."""
        return {view["node"]["description"]["version"] for view in json.loads(self.swarm("node ls --format json"))}

    def _is_database_ready(self, service: str = "shop_db") -> bool:
        return not self.lab["m1"].attempt(f"swarm exec {service} -- pg_isready -h 127.0.0.1").returncode

    def check_rows(self, service: str, owed: Sequence[Order]) -> None:
        """Record a violation unless the service's database has all of these orders."""
        wait_until(lambda: self._is_database_ready(service), f"{service} has started", PATIENCE_S)
        if lost := find_lost(owed, self.query(service, "select item from orders").split()):
            self.fail(f"{service} lacks {len(lost)} of {len(owed)} confirmed rows, such as {lost[0]}")
        else:
            self.log(f"{service} has all {len(owed)} confirmed rows")

    def check_servers(self) -> None:
        """Check that no daemon has logged an exception, and that the standby resolvers leave nothing behind."""
        leftovers = "nft list tables | grep swarm-standby || pgrep --full 'networks[.]standby /'"
        for name in SERVERS:
            server = self.lab[name]
            if "Traceback" in server.run("journalctl --unit swarm"):
                self.fail(f"the daemon of {name} has logged an exception")
            wait_until(
                lambda on=server: not on.attempt(leftovers).stdout, f"{name} has no standby resolver", PATIENCE_S
            )

    def fail(self, text: str) -> None:
        self.violations.append(text)
        self.log(f"VIOLATION {text}")

    @contextmanager
    def serve_customers(self) -> Iterator[None]:
        """Place orders through all servers for the duration of the block."""
        tls = ssl.create_default_context(cafile=self.lab.hardware.shared / "root.pem")
        addresses = [get_public_address(self.lab[name]) for name in SERVERS]
        with closing(Customers(HOST, addresses, tls)) as customers, ExitStack() as running:
            for visit in (
                customers.order_on_early_connection,
                customers.order_on_kept_connection,
                customers.order_through_port,
            ):
                running.enter_context(run_traffic(self.lab.network, self.ledger, visit))
            yield
        self._check_orders("the end", 0.0)

    @contextmanager
    def step(self, title: str) -> Iterator[None]:
        """Check that no order fails and no row is lost during the block."""
        self.log(f"=== {title}")
        began_at = time.time()
        yield
        self._check_orders(title, began_at)
        self.check_rows("shop_db", self.ledger.list_confirmed())

    @contextmanager
    def quiet_step(self, title: str) -> Iterator[None]:
        """Check in addition that no task starts, stops or restarts, during the block or soon afterward."""
        before = self._list_tasks()
        with self.step(title):
            yield
            time.sleep(SETTLE_S)
        if changed := before ^ self._list_tasks():
            self.fail(f"{title} changed tasks: {sorted(changed)}")

    def _check_orders(self, title: str, began_at: float) -> None:
        for order in self.ledger.list_failed()[self._reported_count :]:
            self._reported_count += 1
            sent_at = time.strftime("%T", time.localtime(order.sent_at))
            self.fail(f"{title}: {order.item} of {sent_at} failed: {order.error}")
        durations_s = [order.answered_at - order.sent_at for order in self.ledger.list_confirmed(began_at)]
        assert durations_s, f"{title}: no order was confirmed"
        self.log(f"{title}: {len(durations_s)} orders confirmed, the slowest after {max(durations_s):.1f} s")

    def _list_tasks(self) -> set[str]:
        """Return the running tasks as the cluster sees them, and their processes as the servers see them."""
        views = json.loads(self.lab["m1"].run("swarm task ls --format json"))
        running = (view for view in views if view["task"]["status"]["state"] == "running")
        found = {f"task {view['service_name']} {view['task']['id']}" for view in running}
        containers = "docker ps -q | xargs -r docker inspect --format '{{.Name}} {{.State.StartedAt}}'"
        for name in SERVERS:
            lines = self.lab[name].run(f"{containers}; pgrep --list-full --full --exact 'sleep 1d' || true")
            found |= {f"{name} {line}" for line in lines.splitlines()}
        return found
