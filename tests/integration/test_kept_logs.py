"""Tests on a real daemon that the output of processes and containers outlives their tasks."""

from __future__ import annotations

import os
import subprocess
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster, wait_until

pytestmark = pytest.mark.integration


def deploy_releases(cluster: LocalCluster, deploys: int, *workload: str) -> list[str]:
    """Deploy a service that prints its release, restart the daemon, and return the lines that it must have printed."""
    script = "trap 'exit 0' TERM; echo error-in-release-$N >&2; echo up; sleep 900 & wait"
    cluster.run("cluster", "update", "--task-history-limit", "2", node="m")
    options = ("--name", "web", "--env", "N=0", "--update-monitor", "100ms")
    cluster.run("svc", "create", *options, *workload, "sh", "-c", script, node="m")
    for release in range(1, deploys + 1):
        cluster.run("svc", "update", "web", "--env-add", f"N={release}", node="m")
    directory = cluster.directory / "m/agent/logs"
    wait_until(lambda: len(list(directory.glob("web.*.log.gz"))) == deploys - 1, "the old tasks are removed")
    cluster.kill("m")
    cluster.start("m")
    return [f"error-in-release-{release}" for release in range(deploys + 1)]


def read_errors(cluster: LocalCluster, *options: str) -> list[str]:
    return cluster.attempt("svc", "logs", "web", "--raw", *options, node="m").stderr.splitlines()


@pytest.mark.needs("docker")
def test_output_of_processes_is_kept_for_every_client() -> None:
    with local_cluster() as cluster:
        cluster.start("m")
        expected = deploy_releases(cluster, 3, "--")
        wait_until(lambda: read_errors(cluster, "--since", "1h") == expected, "every release is shown")
        files = sorted((cluster.directory / "m/agent/logs").iterdir())
        assert b"stderr F error-in-release-0\n" in subprocess.check_output(["zcat", *files])
        second_start = datetime.fromtimestamp(int(files[1].name.split(".")[1].partition("-")[0]) / 1000, UTC)
        assert read_errors(cluster, "--until", second_start.isoformat()) == expected[:1]
        for options in (("--follow",), ("--since", "1m")):
            assert cluster.attempt("svc", "logs", "web", "--until", "1h", *options, node="m").returncode == 2
        # Docker's client looks up the task of each line, and stops if it finds none.
        environment = {**os.environ, "DOCKER_HOST": f"unix://{cluster.directory}/m/docker.sock"}
        shown = subprocess.run(["docker", "service", "logs", "web"], env=environment, capture_output=True, text=True)
        assert [(line[:6], line.split()[-1]) for line in shown.stderr.splitlines()] == [
            ("web.1.", line) for line in expected
        ]


@pytest.mark.needs("engine", "root")
@pytest.mark.parametrize("deploys", [3, pytest.param(50, marks=pytest.mark.soak)])
def test_first_release_of_a_container_survives_deploys_and_a_restart(deploys: int, busybox_image: str) -> None:
    with local_cluster() as cluster:
        cluster.start("m", "manager", "--executor", "docker")
        try:
            expected = deploy_releases(cluster, deploys, "--image", busybox_image, "--")
            wait_until(lambda: read_errors(cluster, "--since", "1h") == expected, "every release is shown")
            cluster.run("svc", "rm", "web", node="m")
            assert read_errors(cluster)[1:] == expected
        finally:
            with suppress(RuntimeError):
                cluster.run("leave", "--force", node="m")
