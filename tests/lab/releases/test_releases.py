"""Deploys good and bad releases to three machines, under requests, and checks that none is lost or runs twice.

One site runs in gunicorn and one in Node. Their Compose files have only `build` and `x-routes`. A seed determines the
commands, but not their timing.
"""

from __future__ import annotations

import shlex
import ssl
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing
from functools import partial
from random import Random

import pytest

from tests.careless.sequence import Output
from tests.careless.site_file import SiteFile
from tests.careless.site_sequence import SiteOperator
from tests.careless.visits import Visits
from tests.dataplane.https import PrivateCa
from tests.lab.careless.commands import log
from tests.lab.ledger import Ledger
from tests.lab.machines import Lab
from tests.lab.releases.images import SERVERS, build_base_image, write_project
from tests.lab.releases.visitors import run_visitors
from tests.lab.traffic import Browser, run_traffic

pytestmark = [pytest.mark.lab, pytest.mark.needs("curl")]

ROOTS_FILE = "roots.pem"
COMMAND_TIMEOUT_S = 900
"""Longer than any timeout that the operator passes to a command."""


@pytest.fixture(scope="module")
def lab(start_cluster) -> Lab:
    """Return the lab of a cluster with a certificate for the sites. Only its manager has their base image."""
    image, ca = build_base_image(), PrivateCa()
    lab = start_cluster(1, 2).lab
    lab["m1"].load_images(image)
    (lab.folder / ROOTS_FILE).write_text(ca.root)
    certificate = "".join(ca.issue("*.lab.test")).encode()
    lab["m1"].run("cat >/tmp/pem && swarm cert set '*.lab.test' --cert /tmp/pem --key /tmp/pem", stdin=certificate)
    return lab


@pytest.mark.soak
@pytest.mark.timeout(7200)
def test_releases_of_two_sites_side_by_side_lose_no_request(lab, seeds):
    release = partial(SiteOperator.run_releases, count=50)
    for seed in map(str, seeds(budget_s=30)):
        with ThreadPoolExecutor() as threads:
            jobs = [threads.submit(check_site, lab, it, f"{it}{seed}-series", seed, release) for it in SERVERS]
        for job in jobs:
            job.result()


def test_releases_among_other_commands_lose_no_request(lab, seeds):
    """Only one operator works at a time, because drains and restarts affect the whole cluster."""
    for seed in map(str, seeds(budget_s=30)):
        server = Random(seed).choice(list(SERVERS))
        check_site(lab, server, f"{server}{seed}", seed, SiteOperator.run_mistakes)


@pytest.mark.soak
def test_renamed_service_loses_no_request(lab):
    """The requests are dense enough that some arrive between a node's update of its mesh and that of its proxy."""
    site, first, ledger = LabSite(lab, "gunicorn"), SiteFile("renamed"), Ledger()
    tls, draw = ssl.create_default_context(cafile=lab.folder / ROOTS_FILE), Random(1)

    def visit(_item: str) -> None:
        with closing(Browser(first.host, draw.choice(lab.nodes).address, tls)) as browser:
            browser.fetch("/")

    try:
        assert site.deploy(first, ()).code == 0
        with run_traffic(lab.network.hub, ledger, visit, interval_s=0.015, visitors_max=64):
            for service in ("app", "web") * 2:
                assert site.deploy(SiteFile(first.stack, service), ("--prune",)).code == 0
            assert site.run_command(("stack", "rollback", first.stack)).code == 0
    finally:
        site.run_command(("stack", "rm", first.stack))
    log(f"{len(ledger.orders)} requests, {len(ledger.list_failed())} failed")
    assert ledger.list_confirmed() and ledger.list_failed() == []


def check_site(lab: Lab, server: str, stack: str, seed: str, operate: Callable[[SiteOperator], None]) -> None:
    """Let an operator work on a new site, remove the site, and assert that no rule was violated."""

    def log_for_site(text: str) -> None:
        log(f"{stack}: {text}")

    site, visits = LabSite(lab, server), Visits(log_for_site)
    try:
        operate(SiteOperator(seed, SiteFile(stack), site, visits, log_for_site))
        log_for_site(f"{visits.sent} requests, {visits.lost} lost, {visits.repeated} repeated")
        assert not visits.violations, "\n".join([*visits.violations, site.run_command(("stack", "ps", stack)).text])
    finally:
        site.run_command(("stack", "rm", stack))


class LabSite:
    """A `site_sequence.SiteCluster` on lab machines, whose application runs in `server`."""

    def __init__(self, lab: Lab, server: str) -> None:
        self._lab = lab
        self._server = server
        self._manager = lab["m1"]

    def run_command(self, arguments: Sequence[str]) -> Output:
        return self._run(shlex.join(("swarm", *arguments)))

    def deploy(self, file: SiteFile, flags: Sequence[str]) -> Output:
        write_project(self._manager.root / "tmp" / file.stack, self._server, file, self._lab.network.gateway)
        return self._run(f"cd /tmp/{file.stack} && swarm stack deploy {file.stack} --build {shlex.join(flags)}")

    def visit(self, file: SiteFile, visits: Visits) -> AbstractContextManager[None]:
        return run_visitors(self._lab, file.host, self._lab.folder / ROOTS_FILE, visits)

    def restart_daemon(self, node: str) -> None:
        self._lab[node].run("swarm stop && swarm up --detach")

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def _run(self, line: str) -> Output:
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        done = subprocess.run(self._manager.inside(line), text=True, timeout=COMMAND_TIMEOUT_S, **streams)
        return Output(done.returncode, done.stdout)
