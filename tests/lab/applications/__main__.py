"""Moves WordPress, Gitea and Miniflux from `docker compose up` to a cluster, and checks that they keep their content.

The projects run on a worker, with `./path` mounts and images that only the worker has. The commands run on the manager,
whose checkout has no data. Each application is imported, updated, drained to the manager, backed up and restored. It
gets new content after each step.

Requires root, debootstrap, iproute2 and micromamba. SWARM_LAB names the directory that caches the machines' tree.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import HTTPException
from pathlib import Path
from typing import TypeVar

from attrs import evolve

from tests.lab.applications.build import build_application_tree, create_images
from tests.lab.applications.sites import PASSWORD, SITES, Site
from tests.lab.machines import Lab, Node
from tests.lab.network import Space

PROJECTS = "/run/checkout/tests/lab/applications/projects"
COMMAND_S = 900
READY_S = 180
_Result = TypeVar("_Result")


def run(node: Node, line: str) -> str:
    """Run a shell command on a machine, print it with its output, and exit if it fails."""
    print(f"\n{time.strftime('%T')} {node.name.rpartition('-')[2]}$ {line}", flush=True)
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(node.inside(line), text=True, timeout=COMMAND_S, **streams)
    print(done.stdout, end="", flush=True)
    expect(done.returncode, 0, "the exit code")
    return done.stdout


def expect(actual: object, expected: object, subject: str) -> None:
    if actual != expected:
        sys.exit(f"FAILED: {subject} is {actual!r}, and not {expected!r}")


def retry(request: Callable[[], _Result]) -> _Result:
    """Repeat a request until the application answers. A service without a health check runs before it is ready."""
    deadline = time.monotonic() + READY_S
    while True:
        try:
            return request()
        except (OSError, HTTPException):
            if time.monotonic() > deadline:
                raise
            time.sleep(1)


class Story:
    """The steps, each of which takes all applications from one state to the next."""

    def __init__(self, manager: Node, worker: Node) -> None:
        self._manager, self._worker = manager, worker
        self._sites: list[Site] = [site(worker.address) for site in SITES]
        self._words: list[str] = []
        self._originals = ""

    def play(self) -> None:
        steps = (self.start, self.take_over, self.update, self.drain, self.restore)
        for step in steps:
            step()
            for site in self._sites:
                expect(retry(site.read), sorted(self._words), f"the content of {site.name} after {step.__name__}")
                site.write(step.__name__)
            self._words.append(step.__name__)
            print(f"\nok {step.__name__}", flush=True)
        expect(self._hash_originals(), self._originals, "the digest of the projects' own directories")

    def start(self) -> None:
        for site in self._sites:
            for node in (self._worker, self._manager):
                node.run(f"cp -r {PROJECTS}/{site.name} /srv && cd /srv/{site.name} && echo PASSWORD={PASSWORD} >.env")
                node.run(f"umask 077 && printf {PASSWORD} >/srv/{site.name}/password")
            run(self._worker, f"cd /srv/{site.name} && docker compose --progress quiet up --detach")
            retry(site.install)

    def take_over(self) -> None:
        for site in self._sites:
            run(self._manager, f"swarm import compose {site.name} --yes")
            expect("nothing to change" in self._deploy(site), True, "whether the checkout matches the imported stack")
        self._originals = self._hash_originals()
        self._sites = [evolve(site, address=self._manager.address) for site in self._sites]

    def update(self) -> None:
        """Deploy an image that was built on the manager, and another configuration file."""
        for site in self._sites:
            expect(b"first-setting" in site.fetch(site.setting_path), True, f"whether {site.name} has its setting")
            edit = f"s/{site.image}:1/{site.image}:2/; s/first-setting/second-setting/"
            run(self._manager, f"cd /srv/{site.name} && sed -i '{edit}' compose.yaml {site.setting_file}")
            run(self._manager, f"swarm image push {site.image}:2")
            self._deploy(site)
            page = retry(lambda site=site: site.fetch(site.setting_path))
            expect(b"second-setting" in page, True, f"whether {site.name} has the new setting")
            expect(run(self._manager, f"swarm exec {site.name}_app -- printenv RELEASE"), "2\n", "the image's release")

    def drain(self) -> None:
        run(self._manager, "swarm node drain worker")
        expect(self._worker.run("docker", "ps", "--quiet"), "", "the list of the worker's running containers")

    def restore(self) -> None:
        """Make a backup, add content, and restore the backup, which must remove exactly that content."""
        target = f"SWARM_BACKUP_PASSWORD={PASSWORD} swarm backup-target add offsite /mnt/shared/bucket"
        run(self._manager, target)
        for site in self._sites:
            volumes = [f"{site.name}_{directory}" for directory in site.data]
            for volume in volumes:
                run(self._manager, f"swarm volume update {volume} --backup offsite && swarm volume backup {volume}")
            site.write("mistake")
            expect("mistake" in site.read(), True, f"whether {site.name} has content that the backup lacks")
            for volume in volumes:
                run(self._manager, f"swarm volume restore {volume} --yes")
            expect("nothing to change" in self._deploy(site), True, "whether the checkout matches the restored stack")

    def _deploy(self, site: Site) -> str:
        return run(self._manager, f"cd /srv/{site.name} && swarm stack deploy {site.name}")

    def _hash_originals(self) -> str:
        return self._worker.run("tar --create --sort=name /srv | sha256sum")


@contextmanager
def open_lab(folder: Path, tree: Path) -> Iterator[Lab]:
    """Run a manager and a worker from `tree` for the duration of the block. Their disks are in `folder`."""
    (folder / "shared").mkdir(parents=True)
    lab = Lab(folder, outside=f"applications-{folder.name}")
    try:
        lab.create_network()
        manager, worker = (lab.add_machine(f"{folder.name}-{name}", tree) for name in ("manager", "worker"))
        for node in lab.nodes:
            node.wait_for_engine()
        create_images(worker, "1")
        create_images(manager, "2")
        address = f"{manager.address}:4242"
        manager.run("swarm", "up", "--advertise", address, "--hostname", "manager", "--detach")
        token = manager.run("swarm", "token", "worker", "-q")
        worker.run("env", f"SWARM_TOKEN={token}", "swarm", "join", address, "--hostname", "worker", "--detach")
        yield lab
    finally:
        lab.down()
        shutil.rmtree(folder)


def main() -> None:
    if os.geteuid() != 0:
        sys.exit("the lab machines need root")
    folder = Path(os.environ.get("SWARM_LAB", ".lab")).absolute() / "applications"
    tree = build_application_tree(folder)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are removed
    with open_lab(folder / f"lab{os.getpid()}", tree) as lab, Space(lab.outside).entered():
        Story(*lab.nodes).play()


if __name__ == "__main__":
    main()
