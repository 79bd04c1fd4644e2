"""Forms a cluster of three lab machines with real engines and proxies, and lets an operator deploy a site to it."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from tests.careless.build import IMAGE_ARCHIVE
from tests.careless.sequence import Output
from tests.careless.site_file import SiteFile
from tests.careless.site_sequence import NODES
from tests.careless.visits import Visits
from tests.dataplane.https import PrivateCa
from tests.lab.machines import Lab, Node
from tests.lab.releases.images import BASE_IMAGE, write_project
from tests.lab.releases.visitors import run_visitors

ROOTS_FILE = "roots.pem"


@contextmanager
def open_lab(folder: Path, tree: Path) -> Iterator[Lab]:
    """Run a cluster from `tree` for the duration of the block. The machines' disks are in `folder`."""
    lab = Lab(folder, outside=f"releases-{folder.name}")
    try:
        lab.create_network()
        manager, *workers = (lab.add_machine(f"{folder.name}-{name}", tree) for name in NODES)
        for node in lab.nodes:
            node.wait_for_engine()
        manager.run("docker", "import", "--change=ENV PATH=/usr/bin", f"/{IMAGE_ARCHIVE}", BASE_IMAGE)
        address = f"{manager.address}:4242"
        manager.run("swarm", "up", "--advertise", address, "--hostname", NODES[0], "--detach")
        token = manager.run("swarm", "token", "worker", "-q")
        for name, worker in zip(NODES[1:], workers, strict=True):
            worker.run("env", f"SWARM_TOKEN={token}", "swarm", "join", address, "--hostname", name, "--detach")
        ca = PrivateCa()
        (folder / ROOTS_FILE).write_text(ca.root)
        certificate = "".join(ca.issue("*.lab.test")).encode()
        manager.run("cat >/tmp/pem && swarm cert set '*.lab.test' --cert /tmp/pem --key /tmp/pem", stdin=certificate)
        yield lab
    finally:
        lab.down()
        shutil.rmtree(folder)


def read_daemon_logs(lab: Lab) -> str:
    return "".join(f"\n# the log of {node.name}\n{node.run('cat /var/lib/swarm/swarm.log')}" for node in lab.nodes)


class LabSite:
    """A `site_sequence.SiteCluster` on lab machines, whose application runs in `server`."""

    def __init__(self, lab: Lab, server: str) -> None:
        self._lab = lab
        self._server = server
        self._nodes: dict[str, Node] = dict(zip(NODES, lab.nodes, strict=True))
        self._manager = lab.nodes[0]

    def run_command(self, arguments: Sequence[str]) -> Output:
        return self._run(shlex.join(("swarm", *arguments)))

    def deploy(self, file: SiteFile, flags: Sequence[str]) -> Output:
        root = Path(f"/proc/{(self._manager.folder / 'pid').read_text().strip()}/root")
        write_project(root / "tmp" / file.stack, self._server, file, f"{self._lab.prefix}254")
        return self._run(f"cd /tmp/{file.stack} && swarm stack deploy {file.stack} --build {shlex.join(flags)}")

    def visit(self, file: SiteFile, visits: Visits) -> AbstractContextManager[None]:
        return run_visitors(self._lab, file.host, self._lab.folder / ROOTS_FILE, visits)

    def restart_daemon(self, node: str) -> None:
        self._nodes[node].run("swarm stop && swarm up --detach")

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def _run(self, line: str) -> Output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(self._manager.inside(line), text=True, **streams)
        return Output(done.returncode, done.stdout)
