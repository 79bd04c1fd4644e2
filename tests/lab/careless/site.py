"""Runs the sequences of `tests/careless/sequence.py` and `moves.py` on two machines, which one after another reuses."""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

from tests.careless.checkouts import SERVER, Clones
from tests.careless.databases import MARIADB, POSTGRES, REDIS, SQLITE, TAGS, Database, list_layouts
from tests.careless.ledger import Ledger
from tests.careless.moves import MovingOperator, draw_moving_file
from tests.careless.sequence import RECOVERY_S, CarelessOperator, Output
from tests.careless.stack_file import BIND_ROOT, StackFile, Storage
from tests.lab.careless.clients import run_clients
from tests.lab.careless.commands import erase_node, run_swarm
from tests.lab.careless.images import load_database
from tests.lab.cluster import Cluster, open_cluster
from tests.lab.host import ROOT
from tests.lab.machines import Node

DISTURBANCES = (
    "swarm stop && swarm up --detach",
    "docker ps --quiet --filter name=_db | xargs --no-run-if-empty docker kill || true",
    "docker system prune --force --volumes && docker volume prune --force --all",
)
SHARED = "/mnt/shared"
_WEIGHTED_DATABASES = (*(POSTGRES, MARIADB, SQLITE) * 3, REDIS)
_WEIGHTED_STORAGES = (*Storage, Storage.PATH)


def draw_lab_file(seed: str) -> StackFile:
    """Return the first file of a seed's sequence with moves."""
    return draw_moving_file(seed, _WEIGHTED_DATABASES, _WEIGHTED_STORAGES)


@contextmanager
def open_site(name: str) -> Iterator[LabCluster]:
    with open_cluster(name, 1, 1, form=False) as cluster:
        # Commands run on the host. They see the server's checkouts at the same path as the server does.
        (checkouts := cluster.lab.shared / "server").mkdir()
        cluster.lab[SERVER].run(f"mkdir -p {checkouts} && mount --bind {SHARED}/server {checkouts}")
        yield LabCluster(cluster)


class LabCluster:
    """A `moves.MovableCluster` on lab machines."""

    backup_url = f"{SHARED}/bucket"

    def __init__(self, cluster: Cluster) -> None:
        self.nodes = cluster.nodes
        self._cluster = cluster
        self._shared = cluster.lab.shared
        self._loaded: set[Database] = set()
        self._is_formed = False
        self._clients = ExitStack()
        self._start_clients: Callable[[], None] = lambda: None

    def run_mistakes(self, seed: str, first: StackFile, ledger: Ledger, log: Callable[[str], None]) -> None:
        self._run_sequence(seed, first, CarelessOperator(seed, first, self, ledger, log), ledger, log)

    def run_moves(self, seed: str, ledger: Ledger, log: Callable[[str], None]) -> MovingOperator:
        first = draw_lab_file(seed)
        operator = MovingOperator(seed, first, self, ledger, log, Clones(seed, self._shared))
        self._run_sequence(seed, first, operator, ledger, log)
        return operator

    def _run_sequence(
        self, seed: str, first: StackFile, operator: CarelessOperator, ledger: Ledger, log: Callable[[str], None]
    ) -> None:
        """Run a sequence on a new cluster, which stays until the next one."""
        log("# forming a new cluster")
        with ThreadPoolExecutor() as threads:
            list(threads.map(self._prepare_node, self.nodes, [first.database] * len(self.nodes)))
        self._loaded.add(first.database)
        for directory in (
            *self._shared.glob("server/*"),
            *self._shared.glob("workstation"),
            *self._shared.glob("bucket"),
        ):
            shutil.rmtree(directory)
        self._is_formed = True
        self._cluster.form()
        log(f"# seed {seed}: {first.database.image}, {first.storage}")
        self._start_clients = lambda: self._clients.enter_context(run_clients(self.nodes, first.database, ledger))
        with self._clients:
            self._start_clients()
            operator.run()
        log(f"# {sum(len(history.rows) for history in ledger.histories)} acknowledged writes")
        for command in (("svc", "ps", first.service_name), ("volume", "ls")):
            log(self.run_command(command).text)

    def _prepare_node(self, node: Node, database: Database) -> None:
        if self._is_formed:
            erase_node(node)
        if database not in self._loaded:
            load_database(node, database, (*TAGS, *list_layouts(database)))

    def run_command(self, arguments: Sequence[str], stdin: str = "") -> Output:
        return run_swarm(self.nodes[0], arguments, stdin)

    def run_pipeline(self, line: str) -> Output:
        environment = {**self.nodes[0].environment, "PYTHONPATH": str(ROOT)}
        environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
        (directory := self._shared / "workstation").mkdir(exist_ok=True)
        done = subprocess.run(
            ["bash", "-c", line], env=environment, cwd=directory, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=RECOVERY_S,
        )  # fmt: skip
        return Output(done.returncode, done.stdout + done.stderr)

    @contextmanager
    def pause_clients(self) -> Iterator[None]:
        self._clients.close()
        yield
        self._start_clients()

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

    def cut_off(self, node: str, seconds: float) -> None:
        lab = self._cluster.lab
        lab.network.cut(lab[node].number)
        try:
            time.sleep(seconds)
        finally:
            lab.network.mend(lab[node].number)

    def is_on_disk(self, row: str) -> bool:
        search = ("grep", "-rqsF", row, "/var/lib/docker/volumes", BIND_ROOT, f"{SHARED}/server")
        return any(node.attempt(*search).returncode == 0 for node in self.nodes)

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)
