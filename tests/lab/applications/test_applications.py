"""Moves WordPress, Gitea and Miniflux from `docker compose up` to a cluster, and checks that they keep their content.

The projects run on a worker, with `./path` mounts and images that only the worker has. The commands run on the manager,
whose checkout has no data. Each application is imported, updated, drained to the manager, backed up and restored. It
gets new content after each step.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from http.client import HTTPException
from typing import TypeVar

import pytest
from attrs import evolve

from tests.lab.applications.images import create_images
from tests.lab.applications.sites import PASSWORD, SITES, Site
from tests.lab.careless.commands import log
from tests.lab.machines import Node

pytestmark = [pytest.mark.lab, pytest.mark.needs("micromamba")]

PROJECTS = "/run/checkout/tests/lab/applications/projects"
COMMAND_S = 900
READY_S = 180
_Result = TypeVar("_Result")


@pytest.mark.parametrize("sites", [SITES[:1], pytest.param(SITES, marks=pytest.mark.soak)], ids=["wordpress", "all"])
def test_applications_keep_their_content(start_cluster, sites):
    cluster = start_cluster(1, 1, form=False)
    manager, worker = cluster.nodes
    create_images(worker, "1")
    create_images(manager, "2")
    cluster.form()
    with cluster.lab.network.hub.entered():
        Story(manager, worker, sites).play()


def run(node: Node, line: str) -> str:
    """Run a shell command on a machine, print it with its output, and assert that it succeeds."""
    log(f"{node.name}$ {line}")
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(node.inside(line), text=True, timeout=COMMAND_S, **streams)
    print(done.stdout, end="", flush=True)
    assert done.returncode == 0, done.stdout
    return done.stdout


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

    def __init__(self, manager: Node, worker: Node, sites: tuple[type[Site], ...]) -> None:
        self._manager, self._worker = manager, worker
        self._sites: list[Site] = [site(worker.address) for site in sites]
        self._words: list[str] = []
        self._originals = ""

    def play(self) -> None:
        steps = (self.start, self.take_over, self.update, self.drain, self.restore)
        for step in steps:
            step()
            for site in self._sites:
                assert retry(site.read) == sorted(self._words), f"the content of {site.name} after {step.__name__}"
                site.write(step.__name__)
            self._words.append(step.__name__)
        assert self._hash_originals() == self._originals, "the projects' own directories have changed"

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
            assert "nothing to change" in self._deploy(site), "the checkout differs from the imported stack"
        self._originals = self._hash_originals()
        self._sites = [evolve(site, address=self._manager.address) for site in self._sites]

    def update(self) -> None:
        """Deploy an image that was built on the manager, and another configuration file."""
        for site in self._sites:
            assert b"first-setting" in site.fetch(site.setting_path)
            edit = f"s/{site.image}:1/{site.image}:2/; s/first-setting/second-setting/"
            run(self._manager, f"cd /srv/{site.name} && sed -i '{edit}' compose.yaml {site.setting_file}")
            run(self._manager, f"swarm image push {site.image}:2")
            self._deploy(site)
            page = retry(lambda site=site: site.fetch(site.setting_path))
            assert b"second-setting" in page
            assert run(self._manager, f"swarm exec {site.name}_app -- printenv RELEASE") == "2\n"

    def drain(self) -> None:
        run(self._manager, f"swarm node drain {self._worker.name}")
        assert self._worker.run("docker", "ps", "--quiet") == ""

    def restore(self) -> None:
        """Make a backup, add content, and restore the backup, which must remove exactly that content."""
        target = f"SWARM_BACKUP_PASSWORD={PASSWORD} swarm backup-target add offsite /mnt/shared/bucket"
        run(self._manager, target)
        for site in self._sites:
            volumes = [f"{site.name}_{directory}" for directory in site.data]
            for volume in volumes:
                run(self._manager, f"swarm volume update {volume} --backup offsite && swarm volume backup {volume}")
            site.write("mistake")
            assert "mistake" in site.read()
            for volume in volumes:
                run(self._manager, f"swarm volume restore {volume} --yes")
            assert "nothing to change" in self._deploy(site), "the checkout differs from the restored stack"

    def _deploy(self, site: Site) -> str:
        return run(self._manager, f"cd /srv/{site.name} && swarm stack deploy {site.name}")

    def _hash_originals(self) -> str:
        projects = " ".join(f"/srv/{site.name}" for site in self._sites)
        return self._worker.run(f"tar --create --sort=name {projects} | sha256sum")
