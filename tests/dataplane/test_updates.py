"""Tests that a rolling update drops no request from containers on any node to the service's virtual IP."""

from __future__ import annotations

import pytest

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.lab import HEALTH, NODES, ON_HOST, QUICK, READY_S, SERVE, Lab

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

TASKS = 3
SERVER = f'exec chroot /host {" ".join(SERVE)} "$HOSTNAME" 80'


def test_rolling_update_drops_no_request_to_a_virtual_ip(engines: Lab) -> None:
    nodes, options = engines, ("--network", "backend", "--image", TEST_IMAGE, "--no-resolve-image", *QUICK)
    nodes.run("svc", "create", "--name", "clients", "--mode", "global", *options, "--", "sleep", "9999")
    command = (
        "--replicas",
        str(TASKS),
        *ON_HOST,
        *HEALTH,
        *options,
        "--stop-grace-period",
        "1m",
        "--",
        "sh",
        "-c",
        SERVER,
    )
    nodes.run("svc", "create", "--name", "rolled", *command)
    address = nodes.json("svc", "inspect", "rolled")[0]["addresses"][0]["address"]
    clients = [nodes.container(name, "clients") for name in NODES]
    for client in clients:
        wait_until(
            lambda at=client: len(nodes.ask(address, 80, 40, "--timeout", 1, at=at).by) == TASKS,
            "the address leads to all tasks",
            READY_S,
        )
    asking = [nodes.asking(address, 80, "--pause", 0.01, at=client) for client in clients]
    for each in asking:
        each.wait_until_begun()
    nodes.run("svc", "update", "rolled", "--env-add", "VERSION=2", "--timeout", "5m")
    for each in asking:
        answers = each.end()
        assert not answers.failed
        assert len(answers.by) > TASKS, "old and new tasks have answered"
    nodes.run("svc", "rm", "rolled", "clients")
