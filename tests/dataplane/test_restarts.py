"""Tests that daemons can stop, crash and start again without costing a request of an application that looks up its
databases for each one.

The cluster has one manager and one worker. Each runs a task of the application and one of its two databases. The tests
share the lab, and the last one dissolves the cluster.
"""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarm.ports.system.dns_handover import INTERIM_MODULE
from swarm.testing.daemons import is_process_alive, wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import CLIENT, QUICK, READY_S, Lab, lab

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(1500),
    pytest.mark.needs("own-engine", "wg", "haproxy", "musl-gcc"),
]

MANAGER, WORKER = "a", "w"
HOST, PUBLISHED_PORT = "shop.test", 8080
REQUEST = ("--path", "/cgi-bin/page", "--virtual-host", HOST)
CONTAINER = ("--image", TEST_IMAGE, "--no-resolve-image", "--stop-grace-period", "0s", *QUICK)
MUSL_LOOKUP = """
#include <netdb.h>
int main(int count, char **names) {
    struct addrinfo *found;
    while (*++names) if (getaddrinfo(*names, 0, 0, &found)) return 1;
    return 0;
}
"""
PAGE = """\
#!/bin/sh
fail() { printf 'Status: 500 %s\\r\\n\\r\\n' "$1"; exit; }
[ "$(wget -qO- http://db_a/)" = db ] || fail glibc
[ "$(RES_OPTIONS=use-vc wget -qO- http://db_w/)" = db ] || fail glibc-over-tcp
/app/musl-lookup db_a db_w outside.example || fail musl
nslookup -type=a tasks.db_w >/dev/null || fail busybox
printf 'Content-Type: text/plain\\r\\n\\r\\n%s client' "$NODE"
"""
"""The application. Debian's busybox resolves names with glibc, except in `nslookup`, which has its own client."""
UPSTREAM = """
import socket, sys
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
while True:
    query, client = server.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    is_known, is_a = b"outside" in question, question.endswith(bytes([0, 1, 0, 1]))
    answer = bytes([192, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 192, 0, 2, 7]) * (is_known and is_a)
    header = bytes([0x81, 0x80 if is_known else 0x83, 0, 1, 0, bool(answer), 0, 0, 0, 0])
    server.sendto(query[:2] + header + question + answer, client)
"""
"""A DNS server that knows only `outside.example`."""


def create_database(nodes: Lab, name: str, node: str, network: str) -> None:
    script = "mkdir /www; echo db >/www/index.html; exec httpd -f -p 80 -h /www"
    options = ("--network", network, "--constraint", f"node.hostname=={node}")
    nodes.run("svc", "create", "--name", name, *options, *CONTAINER, "--", "sh", "-c", script)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    app = tmp_path_factory.mktemp("app")
    (app / "cgi-bin").mkdir()
    (app / "cgi-bin/page").write_text(PAGE)
    (app / "cgi-bin/page").chmod(0o755)
    compile_lookup = ["musl-gcc", "-static", "-xc", "-", "-o", str(app / "musl-lookup")]
    subprocess.run(compile_lookup, input=MUSL_LOOKUP, text=True, check=True)
    with (
        lab(build_busybox, "docker", names=(MANAGER, WORKER)) as made,
        subprocess.Popen([*made.client.inside, sys.executable, "-c", UPSTREAM, CLIENT]) as upstream,
    ):
        try:
            made.use_name_server(CLIENT)
            # On a busy machine, a restart can exceed the 15 seconds after which a worker is down and loses its tasks.
            made.run("cluster", "update", "--heartbeat-period", "60s")
            for node, network in ((MANAGER, "front"), (WORKER, "back")):
                made.run("network", "create", network)
                create_database(made, f"db_{node}", node, network)
            options = ["--mode", "global", "--network", "front", "--network", "back"]
            options += ["--env", "NODE={{.Node.Hostname}}", "--mount", f"type=bind,source={app},target=/app,readonly"]
            options += ["--route", f"host={HOST},port=80,tls=off", "--publish", f"{PUBLISHED_PORT}:80"]
            made.run("svc", "create", "--name", "web", *options, *CONTAINER, "--", "httpd", "-f", "-h", "/app")
            for address, port in list_entrances(made):
                wait_until(
                    lambda at=(address, port): len(made.ask(*at, 10, *REQUEST, "--timeout", 5).by) == 2,
                    f"both tasks answer at {address}:{port}",
                    READY_S,
                )
            yield made
        finally:
            upstream.kill()


def list_entrances(nodes: Lab) -> list[tuple[str, int]]:
    """Return the route's and the published port's address on each node."""
    return [(machine.address, port) for machine in nodes.on.values() for port in (80, PUBLISHED_PORT)]


@contextmanager
def expect_no_lost_request(nodes: Lab) -> Iterator[None]:
    clients = {at: nodes.asking(*at, *REQUEST, "--pause", 0.3, "--least", 40) for at in list_entrances(nodes)}
    for client in clients.values():
        client.wait_until_begun()
    yield
    results = {at: client.end() for at, client in clients.items()}
    print({at: result.count for at, result in results.items()})
    assert {at: result.failed for at, result in results.items() if result.failed} == {}
    assert all(result.by.keys() == {MANAGER, WORKER} for result in results.values())


def end_daemon(nodes: Lab, name: str, how: signal.Signals | None) -> None:
    """End a daemon with a signal, or else with `swarm stop`."""
    pid = nodes.cluster.pid(name)
    if how is None:
        nodes.run("stop", node=name)
    else:
        os.kill(pid, how)
    wait_until(lambda: not is_process_alive(pid), "the daemon has exited")


def list_resolver_programs(nodes: Lab, name: str) -> list[str]:
    """Return the programs of a node's holders and interim resolvers."""
    mark, programs = f"{INTERIM_MODULE}\0{nodes.cluster.directory / name}\0", []
    for pid in nodes.cluster.task_pids():
        try:
            arguments = Path(f"/proc/{pid}/cmdline").read_text()
        except OSError:
            continue
        programs += [arguments.partition("\0")[0]] if mark in arguments else []
    return programs


def list_containers(nodes: Lab) -> list[str]:
    return sorted(id for machine in nodes.on.values() for id in machine.docker("ps", "--quiet").split())


def fetch(nodes: Lab, node: str, name: str) -> str:
    """Request a page from inside the application's container on a node."""
    container = nodes.on[node].docker("ps", "--quiet", "--filter", "label=swarm.service.name=web").strip()
    return nodes.on[node].docker("exec", container, "sh", "-c", f"wget -qO- http://{name}/ 2>&1; true").strip()


@pytest.mark.parametrize("restarts", [6, pytest.param(20, marks=pytest.mark.soak)])
def test_restarts_lose_no_request(nodes: Lab, restarts: int) -> None:
    """Six restarts end each daemon once in each way."""
    containers = list_containers(nodes)
    ways = itertools.cycle(itertools.product((signal.SIGKILL, None, signal.SIGTERM), (MANAGER, WORKER)))
    with expect_no_lost_request(nodes):
        for how, name in itertools.islice(ways, restarts):
            end_daemon(nodes, name, how)
            nodes.start(name)
            wait_until(
                lambda name=name: list_resolver_programs(nodes, name) == ["/bin/sh"], "the daemon has taken over"
            )
    assert list_containers(nodes) == containers


def test_worker_that_restarts_without_a_manager_keeps_the_names_of_the_last_seconds(nodes: Lab) -> None:
    with expect_no_lost_request(nodes):
        create_database(nodes, "db_new", MANAGER, "back")
        wait_until(lambda: fetch(nodes, WORKER, "db_new") == "db", "the worker knows the new service")
        end_daemon(nodes, WORKER, signal.SIGKILL)  # before it has saved its table
        end_daemon(nodes, MANAGER, signal.SIGKILL)
        assert fetch(nodes, WORKER, "db_new") == "db"
        with pytest.raises(AssertionError, match="running but not ready"):
            nodes.start(WORKER)
        assert "/bin/sh" in list_resolver_programs(nodes, WORKER)
        assert [fetch(nodes, WORKER, "db_new") for _ in range(5)] == ["db"] * 5
        nodes.start(MANAGER)


def test_nothing_is_left_after_stopping_processes_or_leaving(nodes: Lab) -> None:
    end_daemon(nodes, WORKER, None)
    # The interim resolver from before this daemon may still be exiting.
    wait_until(lambda: list_resolver_programs(nodes, WORKER) == [sys.executable], "one interim resolver is left")
    nodes.run("stop", "--processes", node=WORKER)
    assert list_resolver_programs(nodes, WORKER) == []
    nodes.start(WORKER)
    wait_until(lambda: list_resolver_programs(nodes, WORKER) == ["/bin/sh"], "the daemon serves names again")
    nodes.run("leave", "--force", node=WORKER)
    assert list_resolver_programs(nodes, WORKER) == []
