"""Loses the server of PostgreSQL and Redis while clients with default settings hold connections to them.

The servers start on w1, and the clients run on w2. `db` and `queue` fail over to copies, and `kept` waits for w1.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest

from swarm.testing.daemons import wait_until
from tests.lab.cluster import Cluster
from tests.lab.shop import build_images
from tests.lab.sites import DEPLOY

pytestmark = [pytest.mark.lab, pytest.mark.alone, pytest.mark.needs("ext4", "micromamba")]

RECOVERY_S = 15
OF_DB = ("pool/db", "listen/db")
OF_QUEUE = ("blpop/queue", "wait/queue", "wait6/queue", "wait/queue.1", "wait6/tasks.queue")
OF_KEPT = ("wait/kept", "wait6/kept", "wait/kept.1", "wait6/kept.1")


def make_client(node: str, *clients: str) -> dict[str, Any]:
    script = 'pip install -q --no-compile "psycopg[binary]" redis && exec python -c "$$PROGRAM" ' + " ".join(clients)
    return {
        "image": "python:3.15-slim",
        "init": True,
        "command": ["sh", "-c", script],
        "environment": {"PROGRAM": Path(__file__).with_name("clients.py").read_text()},
        "deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}},
    }


def list_port_clients(cluster: Cluster, port: int) -> list[str]:
    return [f"wait/{cluster.lab[name].address}:{port}" for name in ("m1", "w2")]


def read_times(cluster: Cluster, client: str, since: float, outcome: str = "ok") -> list[float]:
    lines = cluster.lab["w2"].run("docker logs $(docker ps -qf name=app_clients)").splitlines()
    times = [float(line.split()[2]) for line in lines if line.startswith(f"{client} {outcome} ")]
    return [at for at in times if at > since]


def wait_for_success(cluster: Cluster, client: str, since: float) -> float:
    wait_until(lambda: read_times(cluster, client, since) or time.sleep(1), f"{client} works", 120)
    return read_times(cluster, client, since)[0]


def assert_recovery(cluster: Cluster, clients: Iterable[str], lost_at: float, replaced_at: float) -> None:
    delays_s = {client: round(wait_for_success(cluster, client, lost_at) - replaced_at, 1) for client in clients}
    print(f"replaced after {replaced_at - lost_at:.0f} s; further seconds: {delays_s}")
    assert max(delays_s.values()) < RECOVERY_S


def find_lock_holder(cluster: Cluster) -> str:
    query = "SELECT pid FROM pg_locks WHERE objid = 1 AND granted"
    time.sleep(0.5)
    return (
        cluster.lab["m1"]
        .attempt(f"docker exec $(docker ps -qf name=app_locks) psql -U postgres -Atc '{query}'")
        .stdout.strip()
    )


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., Cluster]) -> Cluster:
    cluster = start_cluster(1, 2, images=build_images())
    postgres, redis = {"image": "postgres:17", "environment": {"POSTGRES_PASSWORD": "lab"}}, {"image": "redis:8.0"}
    copied = {"x-copies": {"count": 1, "every": "1m", "on_loss": "copy"}}
    services: dict[str, Any] = {
        "db": {
            **postgres,
            "x-at-most-one": True,
            "volumes": ["db:/var/lib/postgresql/data"],
            "healthcheck": {"test": "pg_isready -h 127.0.0.1"},
        },
        "queue": {**redis, "x-at-most-one": True, "volumes": ["queue:/data"], "ports": ["7001:6379"]},
        "kept": {**redis, "volumes": ["kept:/data"], "ports": ["7002:6379"]},
        "locker": {**make_client("w1", "lock/locks"), "deploy": {}},
    }
    volumes = {"db": copied, "queue": copied, "kept": {}}
    stack = {"services": services, "volumes": volumes, "networks": {"default": {"enable_ipv6": True}}}
    for name in ("m1", "w2"):
        cluster.run("node", "update", name, "--availability", "pause")
    cluster.run(*DEPLOY, "app", stdin=json.dumps(stack))
    for name in ("m1", "w2"):
        cluster.run("node", "update", name, "--availability", "active")
    ports = *list_port_clients(cluster, 7001), *list_port_clients(cluster, 7002)
    clients = "notify/db", "publish/queue", "publish/kept", *OF_DB, *OF_QUEUE, *OF_KEPT, *ports
    services["clients"] = make_client("w2", *clients)
    services["locks"] = {**postgres, "deploy": {"placement": {"constraints": ["node.hostname==m1"]}}}
    cluster.run(*DEPLOY, "app", stdin=json.dumps(stack))
    cluster.run("svc", "update", "app_clients", "--replace-after", "10m")
    for client in clients:
        wait_for_success(cluster, client, 0)
    return cluster


def test_failover_ends_only_the_connections_of_tasks_that_were_given_up(cluster: Cluster) -> None:
    server = cluster.lab["w1"]
    wait_until(lambda: find_lock_holder(cluster), "the lock is taken", 60)
    wait_until(lambda: cluster.run("volume", "ls").count(" old") == 2, "the volumes have copies", 120)
    holder = find_lock_holder(cluster)
    server.network.cut(server.number)
    cut_at = time.time() + 1
    try:
        wait_until(lambda: find_lock_holder(cluster) != holder, "the lost client's lock is released", 30)
        print(f"the lock was released after {time.time() + 1 - cut_at:.0f} s")
        assert_recovery(cluster, OF_DB, cut_at, wait_for_success(cluster, "notify/db", cut_at))
        of_queue = *OF_QUEUE, *list_port_clients(cluster, 7001)
        assert_recovery(cluster, of_queue, cut_at, wait_for_success(cluster, "publish/queue", cut_at))
        time.sleep(max(0, cut_at + 30 - time.time()))
    finally:
        server.network.mend(server.number)
    for client in (*OF_KEPT, *list_port_clients(cluster, 7002)):
        wait_for_success(cluster, client, cut_at)
        assert not read_times(cluster, client, cut_at, "error"), client


def test_clients_recover_from_a_power_cycle_that_their_daemon_has_missed(cluster: Cluster) -> None:
    """The second replacement gets the IPv6 address of the first, because no other task is left on its server."""
    cluster.run("svc", "scale", "app_db=0", "app_queue=0", "app_locker=0")
    first, second = cycle_power(cluster), cycle_power(cluster)
    assert first == second


def cycle_power(cluster: Cluster) -> str:
    """Replace the task of `kept` by a power cycle, check that its clients recover, and return its new address."""
    server, clients = cluster.lab["w1"], cluster.lab["w2"]
    clients.run("swarm", "stop")
    cluster.lab.power_off(server)
    cluster.lab.power_on(server)
    server.wait_for_engine()
    booted_at = time.time()
    server.run("swarm", "up", "--detach")
    wait_until(lambda: server.run("sleep 1; docker ps -qf name=app_kept"), "the task is replaced", 120)
    clients.run("swarm", "up", "--detach")
    resumed_at = time.time()
    assert_recovery(cluster, OF_KEPT, booted_at, max(resumed_at, wait_for_success(cluster, "publish/kept", booted_at)))
    return server.run(
        "docker inspect -f '{{range .NetworkSettings.Networks}}{{.GlobalIPv6Address}}{{end}}' $(docker ps -qf name=app_kept)"
    )
