"""Tests that a rolling update drops no request to a service's virtual IP or published port, on any node."""

from __future__ import annotations

import pytest

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE
from tests.dataplane.lab import HEALTH, NODES, ON_HOST, QUICK, READY_S, SERVE, Lab

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

TASKS = 3
SERVER = f'exec chroot /host {" ".join(SERVE)} "$HOSTNAME" 80'
"""Runs the host's Python. The busybox server has a listen backlog of only nine, which a busy host exceeds."""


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


@pytest.mark.soak
@pytest.mark.alone
@pytest.mark.timeout(1800)
def test_rolling_update_of_ten_tasks_drops_none_of_200_requests_a_second(engines: Lab) -> None:
    """Half of the requests go to the published port, and half to the virtual IP. Each uses a new connection."""
    nodes, port, tasks = engines, 8390, 10
    options = ("--network", "backend", "--image", TEST_IMAGE, "--no-resolve-image", "--timeout", "10m")
    nodes.run("svc", "create", "--name", "visitors", "--mode", "global", *options, "--", "sleep", "9999")
    options += ("--publish", f"{port}:80", "--replicas", str(tasks), "--restart-delay", "0s", *ON_HOST, *HEALTH)
    options += ("--update-monitor", "1s", "--update-parallelism", "2", "--stop-grace-period", "2m")
    nodes.run("svc", "create", "--name", "busy", *options, "--", "sh", "-c", SERVER)
    address = nodes.json("svc", "inspect", "busy")[0]["addresses"][0]["address"]
    clients = [nodes.container(name, "visitors") for name in NODES]
    for name, client in zip(NODES, clients, strict=True):
        nodes.wait_for(name, port)
        wait_until(lambda at=client: nodes.ask(address, 80, 1, "--timeout", 1, at=at).by, f"{name} serves {address}")
    load = ("--rate", 100 / len(NODES), "--timeout", 30)
    asking = [nodes.asking(nodes.on[name].address, port, *load) for name in NODES]
    asking += [nodes.asking(address, 80, *load, at=client) for client in clients]
    nodes.run("svc", "update", "busy", "--env-add", "VERSION=2", "--timeout", "10m")
    for answers in [each.end() for each in asking]:
        assert not answers.failed
        assert len(answers.by) > tasks, "old and new tasks have answered"
    nodes.run("svc", "rm", "busy", "visitors")
