"""Deploys `examples/shop` on new servers, visits it, and compares its database with what it has told the visitors.

    with open_shop("deploys", Swarm, servers=3) as shop:
        with shop.run_traffic():
            shop.system.deploy()
        assert shop.audit_orders() == Audit()

The example is the yardstick for availability. Never change it, or the visit, to make a test pass.
"""

from __future__ import annotations

import re
import shutil
import ssl
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from http.client import HTTPException
from pathlib import Path

from attrs import frozen

from tests.dataplane.https import PrivateCa
from tests.lab.balancer import Balancer, run_balancer
from tests.lab.host import ROOT, run
from tests.lab.images import PGDATA, Image
from tests.lab.ledger import Ledger, Order, find_lost, find_repeated
from tests.lab.machines import Node
from tests.lab.servers import SshLab, get_public_address, open_servers
from tests.lab.systems import EXAMPLE, HOMES, HOST, SwarmHighlyAvailable, System, read_instructions
from tests.lab.traffic import PATIENCE_S, Browser, run_traffic
from tests.lab.trees import Tree, build_tree

NEEDS = ("ext4", "micromamba", "ssh-keygen")
VISIT_INTERVAL_S = 1.0
STABLE_VISITS = 10
"""The site is back once this many visits in a row have succeeded."""
STALLED_S = 5.0
"""A visit that has been open for this long interrupts such a series."""
RECOVERY_S = 180.0
WORKER_PATIENCE_S = 60.0
DISK = "/srv/disk"
"""Each server's own small file system, which holds the state of Docker and swarm, including the volumes."""
# The mounts exist only in the machine's namespace, so the kernel frees the loop device with the machine.
_MOUNT_DISK = f"""set -e
mkdir -p {DISK}
mount -o loop,noinit_itable /mnt/shared/$(hostname).disk {DISK}
for state in docker swarm; do
    mkdir -p -m 700 {DISK}/$state /var/lib/$state
    mount --bind {DISK}/$state /var/lib/$state
done
"""


@frozen
class Audit:
    """The items of the orders that the shop has got wrong."""

    lost: frozenset[str] = frozenset()
    repeated: frozenset[str] = frozenset()
    unhandled: frozenset[str] = frozenset()
    """These were confirmed and are stored, but the worker has not handled them."""


@frozen
class Container:
    service: str
    node: Node
    id: str

    def read_pid(self) -> int:
        """Return the ID of the main process, as its machine knows it."""
        return int(self.node.run("docker", "inspect", "--format={{.State.Pid}}", self.id))


def compare_orders(confirmed: Sequence[Order], rows: Sequence[tuple[str, bool]]) -> Audit:
    """Compare the confirmed orders with the database's rows, each of which is an item and whether it was handled."""
    stored = [item for item, _ in rows]
    waiting = {item for item, is_handled in rows if not is_handled}
    return Audit(
        frozenset(order.item for order in find_lost(confirmed, stored)),
        frozenset(find_repeated(stored)),
        frozenset(order.item for order in confirmed if order.item in waiting),
    )


def count_good_visits(ledger: Ledger, since: float, open_since: Iterable[float], now: float) -> int:
    """Count the successful visits that began after `since`, and after every visit that has failed or is stalled."""
    failed = [order.sent_at for order in ledger.list_failed()]
    stalled = [sent_at for sent_at in open_since if now - sent_at > STALLED_S]
    return len(ledger.list_confirmed(max([since, *failed, *stalled])))


class Shop:
    def __init__(self, system: System, balancer: Balancer, tls: ssl.SSLContext) -> None:
        self.system, self.lab, self.balancer = system, system.lab, balancer
        self.ledger = Ledger()
        self.servers: dict[str, str] = {}
        """The address that the balancer chose for each item's visit."""
        self.content = ""
        """The page and the script of the last successful visit."""
        self.interventions: list[str] = []
        """What a person had to do to bring the site back."""
        self._tls = tls
        self._open_since: dict[str, float] = {}

    def visit(self, item: str) -> None:
        """Load the page and its script, and order the item, all within `PATIENCE_S`."""
        self.servers[item] = self.balancer.choose_server()
        started_at = self._open_since[item] = time.time()

        def fetch(path: str, form: dict[str, str] | None = None) -> str:
            browser.timeout = max(0.001, started_at + PATIENCE_S - time.time())
            if browser.sock:
                browser.sock.settimeout(browser.timeout)
            return browser.fetch(path, form, status=302 if form else 200)

        try:
            with closing(Browser(HOST, self.servers[item], self._tls)) as browser:
                page = fetch("/")
                found = re.search(r'script src="(.+?)".*"csrfmiddlewaretoken" value="(.+?)"', page, re.DOTALL)
                if not found:
                    raise HTTPException(f"not the shop's page: {page[:100]}")
                script = fetch(found[1])
                fetch("/", {"item": item, "csrfmiddlewaretoken": found[2]})
                self.content = page + script
        finally:
            del self._open_since[item]

    def run_traffic(self, interval_s: float = VISIT_INTERVAL_S) -> AbstractContextManager[None]:
        """Start a visit in each interval, however many are waiting."""
        visitors_max = round(2 * PATIENCE_S / interval_s)
        return run_traffic(self.lab.network, self.ledger, self.visit, interval_s=interval_s, visitors_max=visitors_max)

    def wait_for_site(self, timeout_s: float = RECOVERY_S, visits: int = STABLE_VISITS) -> bool:
        """Return whether a series of successful visits begins within the timeout. The traffic must be running."""
        since = time.time()
        while (count := count_good_visits(self.ledger, since, self._open_since.copy().values(), time.time())) < visits:
            if time.time() > since + timeout_s + (PATIENCE_S if count else 0):
                return False
            time.sleep(0.1)
        return True

    def wait_for_recovery(self) -> bool:
        """Return whether the site is stable in time, with a container for each service and all running servers in use."""
        deadline = time.time() + RECOVERY_S
        while time.time() < deadline:
            if not self._is_complete():
                time.sleep(2)
            elif self.wait_for_site(deadline - time.time()) and self._is_complete():
                return True
        return False

    def _is_complete(self) -> bool:
        is_balanced = all(self.balancer.is_up[get_public_address(one)] for one in self.system.nodes if one.is_running)
        return is_balanced and self._has_all_services()

    def is_as_deployed(self) -> bool:
        """Return whether each service with data runs on the server on which it started."""
        places = {container.service: container.node for container in self.list_containers()}
        return all(places.get(service) == self.system.get_server(role) for service, role in HOMES.items())

    def _has_all_services(self) -> bool:
        containers = self.list_containers()
        if sorted(one.service for one in containers) != sorted([*HOMES, "worker"]):
            return False
        # If two servers have shared the volume, the first to stop has deleted the lock file. The other one then serves
        # for up to a minute before it notices and exits, which must not count against the next event.
        database = next(one for one in containers if one.service == "db")
        has_lock = f"docker exec {database.id} test -e {PGDATA}/postmaster.pid"
        return not database.node.attempt(has_lock).returncode

    def list_containers(self) -> list[Container]:
        """Return the running containers of the example's permanent services."""
        # If a container exits while the disk is full, the engine cannot save that, and `docker ps` keeps listing it.
        command = "docker inspect --format='{{if .State.Running}}{{.Id}} {{.Name}}{{end}}' $(docker ps --quiet)"
        return [
            Container(service, node, container_id)
            for node in self.system.nodes
            if node.is_running
            for container_id, service in re.findall(
                r"^(\w+) \S*?shop[-_](web|worker|db|redis|pg)\b",
                node.attempt(command).stdout,
                re.MULTILINE,
            )
        ]

    def find_container(self, service: str) -> Container:
        for container in self.list_containers():
            if container.service == service:
                return container
        raise RuntimeError(f"no container of {service} is running")

    def query(self, statement: str) -> list[list[str]]:
        database = self.find_container("db")
        output = database.node.run("docker", "exec", database.id, "psql", "-U", "shop", "-Atc", statement)
        return [line.split("|") for line in output.splitlines()]

    def audit_orders(self) -> Audit:
        """Check all orders so far, once the worker has reached the newest. Raise `RuntimeError` if the database is down."""
        confirmed, deadline = self.ledger.list_confirmed(), time.time() + WORKER_PATIENCE_S
        newest = {order.item for order in confirmed[-3:]}  # Concurrent visits can reach the queue in another order.
        while True:
            rows = [(item, handled == "t") for item, handled in self.query("select item, handled from shop_order")]
            audit = compare_orders(confirmed, rows)
            if not newest & audit.unhandled or time.time() > deadline:
                return audit
            time.sleep(1)


class HighlyAvailableShop(Shop):
    system: SwarmHighlyAvailable

    def is_as_deployed(self) -> bool:
        return True  # The servers are alike.

    def _has_all_services(self) -> bool:
        """Every running server must also have a member that is the primary or one of its synchronous standbys."""
        count = sum(node.is_running for node in self.system.nodes)
        if sorted(one.service for one in self.list_containers()) != sorted(["web", "db", "pg"] * count + ["worker"]):
            return False
        standbys = "select count(*) from pg_stat_replication where state = 'streaming' and sync_state = 'quorum'"
        with suppress(RuntimeError):
            return self.query(standbys) == [[str(count - 1)]]
        return False

    def query(self, statement: str) -> list[list[str]]:
        return [line.split("|") for line in self.system.query(statement).splitlines()]


def build_images() -> list[Image]:
    return System.build_images()


@contextmanager
def open_shop(name: str, driver: type[System], servers: int, source: Path = ROOT) -> Iterator[Shop]:
    """Boot the servers m1, m2, ... with the swarm in `source`, and yield the shop once it takes orders."""
    images, ca = driver.build_images(), PrivateCa()
    build_tree(Tree.NODE)
    with open_servers(name) as lab, ExitStack() as stack:
        with ThreadPoolExecutor() as threads:
            numbers = range(1, servers + 1)
            list(threads.map(lambda number: _add_server(lab, number, source).load_images(*images), numbers))
        system = driver(lab)
        stack.enter_context(system.outside)
        (lab.hardware.shared / "site.pem").write_text("".join(ca.issue(HOST)))
        shutil.copytree(EXAMPLE, system.project, ignore=shutil.ignore_patterns(".env"))
        system.run(read_instructions()["configure"])
        system.install()
        with run_balancer(lab.network, list(map(get_public_address, system.nodes)), system.health_path) as balancer:
            kind = HighlyAvailableShop if isinstance(system, SwarmHighlyAvailable) else Shop
            shop = kind(system, balancer, ssl.create_default_context(cadata=ca.root))
            try:
                with shop.run_traffic():
                    if not shop.wait_for_site(visits=2 * servers):
                        raise RuntimeError(f"the shop takes no orders: {shop.ledger.list_failed()[-3:]}")
                yield shop
            finally:
                _save_logs(shop)


def _add_server(lab: SshLab, number: int, source: Path) -> Node:
    name = f"m{number}"
    run("mkfs.ext4", "-q", "-m0", "-E", "lazy_journal_init=1", f"{lab.hardware.shared}/{name}.disk", "8G")
    folder = lab.folder / "nodes" / name
    folder.mkdir(parents=True)
    (folder / "source").symlink_to(source)
    node = lab.add(name, Tree.NODE, files={"/etc/rc.local": _MOUNT_DISK}, number=number)
    # Real visitors are not on the server's link, so no failed ARP request tells them that it is gone.
    mac = node.run("cat /sys/class/net/eth0/address")
    lab.network.configure(f"neighbor replace {get_public_address(node)} lladdr {mac} dev wire nud permanent")
    return node


def _save_logs(shop: Shop) -> None:
    with (shop.lab.hardware.logs / "visits.log").open("w") as log:
        for order in sorted(shop.ledger.orders, key=lambda order: order.sent_at):
            started = time.strftime("%T", time.localtime(order.sent_at))
            print(started, order.item, f"{order.answered_at - order.sent_at:.2f} s", order.error, file=log)
    for node in shop.system.nodes:
        if node.is_running:
            each = (
                'for name in $(docker ps -a --format "{{.Names}}"); do echo "== $name"; docker logs -tn200 $name; done'
            )
            node.attempt(f"timeout 30 sh -c '{each}' >/var/log/containers.log 2>&1")
