"""Makes random mistakes with backups on two machines, with real PostgreSQL and restic, and a directory as the bucket.

Each cluster has one machine. The machines run the host's restic through a script that logs its arguments and sets its
group ID to the cluster's number, so the log and the files' owners show which cluster deleted or wrote what.
"""

from __future__ import annotations

import os
import posixpath
import secrets
import shutil
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from random import Random

import pytest

from swarm.testing.daemons import wait_until
from tests.careless.backup_ledger import BackupLedger, Snapshot
from tests.careless.backup_sequence import BackupOperator, draw_steps
from tests.careless.backup_site import SERVICE, VOLUME, Damage
from tests.careless.databases import POSTGRES, TAGS, WEB_IMAGE
from tests.careless.sequence import RECOVERY_S, Output
from tests.lab.careless.commands import erase_node, log, run_swarm
from tests.lab.careless.images import load_database
from tests.lab.machines import Lab, Node

pytestmark = [pytest.mark.lab, pytest.mark.needs("restic"), pytest.mark.needs("restic-0.18", optional=True)]

SHARED = "/mnt/shared"
"""The machines' mount point of the lab's shared directory."""
RESTIC_SCRIPT = f"""#!/bin/sh
echo "{{name}} $*" >>{SHARED}/calls
exec setpriv --regid {{number}} --clear-groups {SHARED}/restic "$@"
"""
DELETING_COMMANDS = frozenset({"forget", "prune", "unlock"})
SHORT_ID_DIGITS = 8


def test_backups_that_are_listed_as_healthy_restore(start_cluster, seeds):
    lab = start_cluster(2, form=False).lab
    for node in lab.nodes:
        load_database(node, POSTGRES)
    site, programs = LabSite(lab), list(filter(None, map(shutil.which, ("restic", "restic-0.18"))))
    for seed in map(str, seeds(budget_s=30)):
        restic, steps, ledger = Random(f"restic {seed}").choice(programs), draw_steps(seed), BackupLedger()
        log(f"# seed {seed}: {', '.join((restic, *steps))}")
        with site.form(restic):
            BackupOperator(seed, site, ledger, log).run(steps)
            log(f"# {ledger.count_rows()} acknowledged writes")
            assert not ledger.violations, "\n".join(ledger.violations)


class LabSite:
    """A `backup_site.Site` on lab machines."""

    url = f"{SHARED}/bucket"

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._shared = lab.shared
        self._bucket = self._shared / "bucket"
        self._clusters: list[LabCluster] = []
        """The clusters of the current sequence. The number of each is its index plus one."""

    @contextmanager
    def form(self, restic: str) -> Iterator[None]:
        """Provide an empty bucket and a restic program, and erase all clusters after the block."""
        shutil.copy(restic, self._shared / "restic")
        (self._shared / "calls").write_text("")
        self._bucket.mkdir()
        yield
        assert self._read_calls(), "the machines ran their own restic, so the checks could not see who wrote what"
        while self._clusters:
            if not (cluster := self._clusters.pop()).is_destroyed:
                cluster.destroy()
        shutil.rmtree(self._bucket)

    def add_cluster(self, name: str) -> LabCluster:
        node = next(
            it for it in self._lab.nodes if all(used.is_destroyed or used.node != it for used in self._clusters)
        )
        self._clusters.append(LabCluster(name, self._lab, node))
        script = RESTIC_SCRIPT.format(name=name, number=len(self._clusters))
        node.run("install", "/dev/stdin", "/usr/local/bin/restic", stdin=script.encode())
        return self._clusters[-1]

    def list_snapshots(self) -> Mapping[str, Snapshot]:
        snapshots = {}
        for path in self._bucket.glob("**/snapshots/*"):
            with suppress(FileNotFoundError):
                if "-tmp-" not in path.name:
                    status, repository = path.stat(), str(path.parents[1].relative_to(self._bucket))
                    maker = self._clusters[status.st_gid - 1].name
                    snapshots[path.name[:SHORT_ID_DIGITS]] = Snapshot(repository, maker, status.st_mtime)
        return snapshots

    def list_deleters(self) -> Mapping[str, str]:
        calls = [(name, words) for name, *words in self._read_calls() if "forget" in words]
        return {id[:SHORT_ID_DIGITS]: name for name, words in reversed(calls) for id in words[words.index("forget") :]}

    def count_calls(self) -> int:
        return len(self._read_calls())

    def has_written(self, cluster: str) -> bool:
        if any(name == cluster and DELETING_COMMANDS.intersection(words) for name, *words in self._read_calls()):
            return True
        number = [it.name for it in self._clusters].index(cluster) + 1
        for path in self._bucket.rglob("*"):
            with suppress(FileNotFoundError):
                if path.stat().st_gid == number:
                    return True
        return False

    def _read_calls(self) -> list[list[str]]:
        return [line.split() for line in (self._shared / "calls").read_text().splitlines()]

    def damage(self, kind: Damage, repository: str, snapshot: str, draw: Random) -> None:
        folder = self._bucket / repository
        packs = sorted(folder.glob("data/*/*"), key=lambda path: -path.stat().st_size)
        pack = packs[int(draw.random() ** 2 * len(packs))]  # the large packs have data that all snapshots need
        if kind is Damage.WIPED_REPOSITORY:
            shutil.rmtree(folder)
        elif kind is Damage.LOST_SNAPSHOT:
            next(folder.glob(f"snapshots/{snapshot}*")).unlink()
        elif kind is Damage.LOST_PACK:
            pack.unlink()
        else:
            os.truncate(pack, pack.stat().st_size // 2)

    def read_clock(self) -> float:
        return time.time()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def skip_time(self, seconds: float) -> None:
        """Do nothing, because the machines share the host's clock."""


class LabCluster:
    """A `backup_site.Cluster` on one lab machine."""

    def __init__(self, name: str, lab: Lab, node: Node) -> None:
        self.name = name
        self.node = node
        self.is_destroyed = False
        self._lab = lab
        self._node_flags = ("--advertise", f"{node.address}:4242", "--hostname", name)

    def run_command(self, arguments: Sequence[str], stdin: str = "") -> Output:
        return run_swarm(self.node, arguments, stdin)

    def create(self) -> None:
        self.node.run("swarm", "up", *self._node_flags, "--detach")

    def recover(self, flags: Sequence[str], password: str) -> Output:
        command = ("swarm", "recover", LabSite.url, "--password=-", *self._node_flags, *flags)
        done = self.node.attempt(*command, stdin=password.encode())
        return Output(done.returncode, done.stdout + done.stderr)

    def write_row(self) -> str | None:
        row = f"row{secrets.token_hex(8)}"
        return row if self._execute(self._find_server(), POSTGRES.write.format(row)) == row else None

    def read_rows(self) -> list[str] | None:
        return self._read(self._find_server())

    def read_copy(self, volume: str) -> list[str] | None:
        mount, image = f"--volume={volume}:{POSTGRES.directory}", f"{POSTGRES.image}:{TAGS[0]}"
        container = self.node.run("docker", "run", "--detach", "--network=none", mount, image)
        rows, deadline = None, time.monotonic() + RECOVERY_S
        while rows is None and time.monotonic() < deadline and self._find_running(f"id={container}"):
            rows = self._read(container)
        self.node.run("docker", "rm", "--force", container)
        return rows

    def power_off(self) -> None:
        """Cut the power while no restic runs, because its lock would block the repository for half an hour."""
        wait_until(lambda: self.node.attempt("pgrep", "restic").returncode != 0, "restic has ended", RECOVERY_S)
        self._lab.power_off(self.node)

    def power_on(self) -> None:
        self._boot()
        self.node.run("swarm", "up", "--detach")

    def remove_inner_mount_point(self) -> None:
        self.node.run("swarm", "svc", "scale", f"{SERVICE}=0")
        wait_until(lambda: not self._find_server(), "the database has stopped", RECOVERY_S)
        mount, inner = f"--volume={VOLUME}:/volume", f"/volume/{posixpath.basename(POSTGRES.directory)}"
        self.node.run("docker", "run", "--rm", "--network=none", mount, WEB_IMAGE, "rmdir", inner)

    def destroy(self) -> None:
        if not self.node.is_running:
            self._boot()
        erase_node(self.node)
        self.is_destroyed = True

    def _boot(self) -> None:
        self._lab.power_on(self.node)
        self.node.wait_for_engine()

    def _find_running(self, condition: str) -> str:
        return self.node.run("docker", "ps", "--quiet", f"--filter={condition}").partition("\n")[0]

    def _find_server(self) -> str:
        return self._find_running(f"name={SERVICE}.1.")

    def _read(self, container: str) -> list[str] | None:
        reply = self._execute(container, POSTGRES.read)
        return [row for row in reply.removeprefix("rows:").split(",") if row] if reply.startswith("rows:") else None

    def _execute(self, container: str, statement: str) -> str:
        command = ("docker", "exec", "--interactive", container, *POSTGRES.client)
        return self.node.attempt(*command, stdin=statement.encode()).stdout.strip()
