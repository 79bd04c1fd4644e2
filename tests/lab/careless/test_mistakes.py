"""Makes random mistakes with real PostgreSQL, MariaDB and Redis servers on two machines.

A seed determines the commands, but not their timing.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Sequence
from random import Random

import pytest

from tests.careless.databases import DATABASES
from tests.careless.ledger import Ledger
from tests.careless.sequence import CarelessOperator, Output, draw_first_file
from tests.careless.stack_file import BIND_ROOT, PORTABLE_STORAGES, Storage
from tests.lab.careless.clients import run_clients
from tests.lab.careless.commands import erase_node, log, run_swarm
from tests.lab.careless.images import load_database
from tests.lab.cluster import open_cluster
from tests.lab.machines import Node

pytestmark = pytest.mark.lab

DISTURBANCES = (
    "swarm stop && swarm up --detach",
    "docker ps --quiet --filter name=_db | xargs --no-run-if-empty docker kill || true",
    "docker system prune --force --volumes && docker volume prune --force --all",
)


@pytest.fixture
def cluster(database):
    """Unjoined machines with the database's images. A failed sequence leaves its cluster behind, so they are not shared."""
    with open_cluster(f"mistakes-{database.image}", 1, 1, form=False) as cluster:
        for node in cluster.nodes:
            load_database(node, database)
        yield cluster


@pytest.mark.parametrize("database", DATABASES, ids=lambda database: database.image)
def test_mistakes_lose_no_acknowledged_write(cluster, database, seeds):
    site = LabCluster(cluster.nodes)
    for seed in map(str, seeds(budget_s=30)):
        first, ledger = draw_first_file(seed, [database], [Storage.NAMED, *PORTABLE_STORAGES]), Ledger()
        log(f"# seed {seed}: {first.database.image}, {first.storage}")
        cluster.form()
        with run_clients(cluster.nodes, first.database, ledger):
            CarelessOperator(seed, first, site, ledger, log).run()
        log(f"# {sum(len(history.rows) for history in ledger.histories)} acknowledged writes")
        for command in (("svc", "ps", first.service_name), ("volume", "ls")):
            log(site.run_command(command).text)
        assert not ledger.violations, "\n".join(ledger.violations)
        for node in reversed(cluster.nodes):
            erase_node(node)


class LabCluster:
    """A `sequence.Cluster` on lab machines."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = nodes

    def run_command(self, arguments: Sequence[str], stdin: str = "") -> Output:
        return run_swarm(self.nodes[0], arguments, stdin)

    def run_one_off(self, service: str, command: Sequence[str], seconds: float) -> Output:
        try:
            return run_swarm(self.nodes[0], ("run", service, "--", *command), timeout_s=seconds)
        except subprocess.TimeoutExpired as error:
            return Output(130, error.stdout + error.stderr)

    def disturb(self, draw: Random) -> str:
        line = draw.choice(DISTURBANCES)
        for node in self.nodes:
            node.run(line)
        return line

    def is_on_disk(self, row: str) -> bool:
        search = ("grep", "-rqsF", row, "/var/lib/docker/volumes", BIND_ROOT)
        return any(node.attempt(*search).returncode == 0 for node in self.nodes)

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)
