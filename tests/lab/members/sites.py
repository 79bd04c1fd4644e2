"""Runs an application on three servers, with a database that has `x-members`, and checks what its clients experience.

    with open_site("failover", PostgresSite) as site, site.expect_gaps(60):
        site.power_off(site.find_primary())

Writers on every server and visitors behind a balancer commit all the time. The roles of the members are read from the
containers, not from the cluster.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from itertools import pairwise
from typing import Any, TypeVar

from tests.lab.balancer import Balancer, run_balancer
from tests.lab.images import build_postgres_ha_base
from tests.lab.ledger import Ledger, Order, find_lost, find_repeated
from tests.lab.machines import Node
from tests.lab.servers import SshLab, get_public_address, open_servers
from tests.lab.systems import Swarm
from tests.lab.traffic import Browser, run_traffic
from tests.lab.trees import Tree, build_tree

WAIT_S = 300.0
"""The limit for a wait. It only ends a hang."""
FAILOVER_S, HANDOVER_S = 60.0, 15.0
"""The longest gaps that a client may see when a server is lost, and when a member is stopped."""
SiteT = TypeVar("SiteT", bound="Site")
VISITORS = "visitors"
BACKUPS, BACKUP_PASSWORD = "/mnt/shared/backups", "/mnt/shared/backup-password"


class Site(ABC):
    service: str
    """The service that has the members. Its volumes have the same name, followed by the slot."""
    dockerfile: str
    """The path of the members' Dockerfile in the project."""
    hold_back_gap_s: float = HANDOVER_S
    """The longest gap in service that `hold_back` may cause."""

    def __init__(self, lab: SshLab) -> None:
        self.lab, self.ledger = lab, Ledger()
        self.project = lab.hardware.shared / "shop"
        self.balancer = Balancer(())
        self.cut_off: set[str] = set()
        self.retired: set[str] = set()
        """The servers that are lost for good."""
        self.lost_at: dict[str, list[float]] = {}
        """When each server was powered off or cut off."""
        self.discarded: list[tuple[float, float]] = []
        """The periods whose commits a restore was meant to discard."""

    # The servers

    @property
    def nodes(self) -> list[Node]:
        """The servers that are on and connected."""
        return [node for node in self.lab.hardware.nodes if node.is_running and node.name not in self.cut_off]

    def add_server(self, number: int = 0) -> Node:
        """Boot a server that has Docker with Compose, but no swarm yet."""
        number = number or len(self.lab.machines) + 1
        node = self.lab.add(f"m{number}", Tree.NODE, number=number)
        node.run("rm /usr/local/bin/swarm")
        node.load_images(build_postgres_ha_base())
        return node

    def power_off(self, node: Node) -> None:
        self.note(f"power off {node.name}")
        self.lost_at.setdefault(node.name, []).append(time.time())
        self.lab.power_off(node.name)

    def retire(self, node: Node) -> None:
        self.retired.add(node.name)
        self.power_off(node)

    def cut(self, node: Node) -> None:
        self.note(f"cut off {node.name}")
        self.lost_at.setdefault(node.name, []).append(time.time())
        self.cut_off.add(node.name)
        node.network.cut(node.number)

    def bring_back(self, node: Node) -> None:
        self.note(f"bring back {node.name}")
        if node.is_running:
            node.network.mend(node.number)
            self.cut_off.discard(node.name)
        else:
            self.lab.power_on(node.name)

    def bring_back_all(self) -> None:
        for node in self.lab.hardware.nodes:
            if node not in self.nodes and node.name not in self.retired:
                self.bring_back(node)

    # Commands

    def note(self, text: str) -> None:
        print(time.strftime("%T"), text, flush=True)

    def attempt(self, command: str, node: Node | None = None) -> subprocess.CompletedProcess[str]:
        """Run a shell command in the project's directory on a server."""
        inside = (node or self.nodes[0]).inside(f"cd /mnt/shared/shop && {command}")
        return subprocess.run(inside, input="", capture_output=True, text=True, timeout=2 * WAIT_S)

    def run(self, command: str, node: Node | None = None) -> str:
        self.note(f"$ {command}")
        done = self.attempt(command, node)
        self.note((done.stderr + done.stdout)[-1500:])
        assert not done.returncode, f"{command}: {done.stderr}{done.stdout}"
        return done.stdout

    def run_over_ssh(self, *arguments: str) -> None:
        """Run `swarm` on the operator's machine."""
        self.note(f"$ swarm {' '.join(arguments)}")
        done = self.lab.swarm(*arguments)
        self.note((done.stderr + done.stdout)[-1500:])
        assert not done.returncode, done.stderr

    def read_json(self, arguments: str) -> Any:
        return json.loads(self.nodes[0].run(f"swarm {arguments} --format json"))

    def deploy(self) -> None:
        self.run("swarm stack deploy shop --build")

    @abstractmethod
    def install(self) -> None:
        """Create the project, and deploy it."""

    # The members

    def find_container(self, node: Node) -> str:
        """Return the ID of the server's member, or an empty string."""
        return node.attempt(f"docker ps --quiet --filter name=^{self.service}").stdout.strip()

    def run_in_member(self, node: Node, *command: str) -> subprocess.CompletedProcess[str]:
        return node.attempt("timeout", "30", "docker", "exec", self.find_container(node), *command)

    @abstractmethod
    def is_primary(self, node: Node) -> bool: ...

    @abstractmethod
    def is_ready(self, node: Node) -> bool: ...

    @abstractmethod
    def list_stored(self, node: Node) -> list[str]:
        """Return the items in the server's member."""

    @abstractmethod
    def lead_from(self, node: Node) -> None:
        """Give the server's member every leading role."""

    @abstractmethod
    def hold_back(self, node: Node) -> AbstractContextManager[None]:
        """Keep a standby from catching up during the block, even if it is restarted."""

    def find_primary(self) -> Node:
        deadline = time.time() + WAIT_S
        while len(primaries := list(filter(self.is_primary, self.nodes))) != 1:
            assert time.time() < deadline, f"the primaries are {primaries}"
            time.sleep(1)
        return primaries[0]

    def list_standbys(self) -> list[Node]:
        primary = self.find_primary()
        return [node for node in self.nodes if node != primary]

    def get_slot(self, node: Node) -> str:
        return self.run_in_member(node, "hostname").stdout.strip()[-1]

    def find_leading_manager(self) -> Node:
        return self.lab[re.findall(r"\b(m\d)\b.*Leader", self.nodes[0].run("swarm node ls"))[0]]

    def is_whole(self) -> bool:
        """Return whether three members are ready, by their own word and by the cluster's."""
        return sum(map(self.is_ready, self.nodes)) == 3 and self.count_ready() == 3

    def count_ready(self) -> int:
        """Return the number of ready members that the cluster reports."""
        found = re.search(rf"{self.service} .* (\d)/3", self.attempt("swarm svc ls").stdout)
        return int(found[1]) if found else 0

    def wait_until_whole(self) -> None:
        """Wait until three members are ready, and each server's writers commit."""
        since = time.time()
        while not (self.is_whole() and self._is_writing(since)):
            assert time.time() < since + WAIT_S, self.attempt(f"swarm svc why {self.service}").stdout
            time.sleep(2)
        self.note(f"three members are ready after {time.time() - since:.0f} s")

    # The clients

    def visit(self, item: str) -> None:
        with closing(Browser("shop.test", self.balancer.choose_server(), None, 80)) as browser:
            browser.fetch(f"/{item}")

    def read_commits(self) -> dict[str, list[Order]]:
        """Return the acknowledged commits of each client. A writer's name begins with that of its server."""
        commits = {VISITORS: self.ledger.list_confirmed()}
        for log in self.lab.hardware.shared.glob("commits/*.log"):
            orders = (Order(*json.loads(line)) for line in log.read_text().split("\n")[:-1])
            commits[log.stem] = [order for order in orders if not order.error]
        return commits

    def _find_end(self, client: str) -> float:
        """Return when a writer was stopped, or infinity."""
        with suppress(FileNotFoundError, ValueError):
            return float((self.lab.hardware.shared / f"commits/{client}.ended").read_text())
        return float("inf")

    def _is_writing(self, since: float) -> bool:
        active = {name.split("-")[0] for name, done in self.read_commits().items() if done and done[-1].sent_at > since}
        return active >= {VISITORS, *(node.name for node in self.nodes)}

    @contextmanager
    def expect_gaps(self, limit_s: float) -> Iterator[None]:
        """Check that no client of a surviving server waits longer for a commit, and that no commit is lost.

        After the block, wait until every such client has committed again.
        """
        since = time.time()
        clients = [name for name, done in self.read_commits().items() if done and done[-1].answered_at > since - 5]
        assert len(clients) > 1, "the writers are not running"
        yield
        ended_at = time.time()
        lost = self.retired | {name for name, times in self.lost_at.items() if times[-1] >= since}
        found_at: dict[str, float] = {}
        while True:
            commits, now = self.read_commits(), time.time()
            found_at = dict.fromkeys(commits, now) | found_at  # A writer may have started only just now.
            new = [name for name, done in commits.items() if not done or done[0].answered_at > since]
            times = {
                name: [order.answered_at for order in commits[name]]
                for name in {*clients, *new}
                if name.split("-")[0] not in lost and self._find_end(name) > since
            }
            gaps = {
                name: find_longest_gap(
                    seen, since if name in clients else min([found_at[name], *seen]), min(now, self._find_end(name))
                )
                for name, seen in times.items()
            }
            waiting = [name for name in times if max(times[name], default=0) < ended_at + 2 < self._find_end(name)]
            if not waiting or max(gaps.values()) > limit_s:
                break
            time.sleep(1)
        self.note(f"longest gap {max(gaps.values()):.1f} s among {len(gaps)} clients; visitors {gaps[VISITORS]:.1f} s")
        assert max(gaps.values()) <= limit_s, gaps
        self.check_commits()

    def check_commits(self, nodes: Sequence[Node] = ()) -> None:
        """Check that the primary, or each of these members, has every acknowledged commit once."""
        confirmed = [order for orders in self.read_commits().values() for order in orders]
        assert confirmed
        time.sleep(2 if nodes else 0)  # A standby replays a commit after it has acknowledged it.
        for node in nodes or [self.find_primary()]:
            stored = self.list_stored(node)
            lost = find_lost(confirmed, stored, self.discarded)
            assert not lost, f"{node.name} lacks {len(lost)} of {len(confirmed)} commits: {lost[:3]}"
            assert not find_repeated(stored)
        self.note(f"none of {len(confirmed)} commits is lost")

    def save_logs(self) -> None:
        shutil.copytree(self.lab.hardware.shared / "commits", self.lab.hardware.logs / "commits", dirs_exist_ok=True)
        each = 'for name in $(docker ps -a --format "{{.Names}}"); do echo "== $name"; docker logs -tn2000 $name; done'
        for node in self.nodes:
            node.attempt(f"timeout 30 sh -c '{each}' >/var/log/containers.log 2>&1")


def find_longest_gap(times: Sequence[float], start: float, end: float) -> float:
    return max(b - a for a, b in pairwise([start, *sorted(at for at in times if start < at < end), end]))


@contextmanager
def open_site(name: str, kind: type[SiteT]) -> Iterator[SiteT]:
    """Set up three managers, deploy the application, and yield once all its members are ready."""
    build_tree(Tree.NODE)
    build_postgres_ha_base()
    with open_servers(name) as lab:
        site = kind(lab)
        (lab.hardware.shared / "commits").mkdir()
        (lab.hardware.shared / "commits").chmod(0o777)
        try:
            with ThreadPoolExecutor() as threads:
                nodes = list(threads.map(site.add_server, (1, 2, 3)))
            site.run_over_ssh("setup", *(f"root@{node.name}" for node in nodes))
            nodes[0].run(f"mkdir {BACKUPS} && printf sample-password >{BACKUP_PASSWORD}")
            nodes[0].run(f"swarm backup-target add offsite {BACKUPS} --password @{BACKUP_PASSWORD}")
            site.install()
            # The balancer also knows the addresses of servers that are added later.
            addresses = [get_public_address(nodes[0])[:-1] + str(number) for number in range(1, 10)]
            with (
                run_balancer(lab.network, addresses, Swarm.health_path) as site.balancer,
                run_traffic(lab.network, site.ledger, site.visit, interval_s=0.5, visitors_max=120),
            ):
                site.wait_until_whole()
                yield site
        finally:
            site.save_logs()
