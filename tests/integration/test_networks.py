"""Tests service discovery across hosts, using real daemons that each have an engine in a separate network namespace."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from swarm.testing.daemons import LocalCluster, local_cluster, wait_until
from tests.lab.engines import WHO, WORLD, Machine, machines

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine")]

IMAGE = "swarm-test-busybox:latest"
SERVER = f"mkdir -p /www/cgi-bin; echo '{WHO}' >/www/cgi-bin/who; chmod 755 /www/cgi-bin/who; exec httpd -f -p 0.0.0.0:80 -h /www"
WAIT = "trap exit TERM; while :; do sleep 1 & wait; done"


class MultiHostCluster:
    """A cluster in which each node runs on its own simulated host."""

    def __init__(self, cluster: LocalCluster, on: dict[str, Machine]) -> None:
        self.cluster = cluster
        self.on = on

    def start(self, name: str, *arguments: str, token: str = "") -> None:
        """Start the node on its host and wait until it is ready."""
        machine = self.on[name]
        options = ["--state-dir", str(self.cluster.directory / name), "--detach"]
        if name not in self.cluster.names:
            options += ["--listen", f"{machine.address}:4242", "--hostname", name, "--executor", "docker"]
            self.cluster.names.append(name)
        environment = {**os.environ, "DOCKER_HOST": machine.engine.address, "SWARM_TOKEN": token}
        command = [*machine.inside, *self.cluster.build_command(*arguments, *options)]
        subprocess.run(command, env=environment, check=True, capture_output=True, timeout=180)

    def run(self, *arguments: str) -> str:
        """Run a `swarm` command on the manager and return its output."""
        return self.cluster.run(*arguments, node="m", env={"DOCKER_HOST": self.on["m"].engine.address})

    def inside(self, name: str, service: str, *command: str) -> str:
        """Run a command in the service's container on node `name` and return its output."""
        container = self.on[name].docker("ps", "--quiet", "--filter", f"label=swarm.service.name={service}").split()[0]
        return self.on[name].docker("exec", container, *command)

    def addresses(self, name: str, asked: str) -> set[str]:
        """Return the addresses that the DNS name `asked` resolves to in the client container on node `name`."""
        try:
            found = self.inside(name, "client", "nslookup", asked).partition("Name:")[2]
        except RuntimeError:
            return set()
        return {line.split()[1] for line in found.splitlines() if line.startswith("Address")}

    def does_engine_refuse_to_forward(self, name: str, service: str) -> bool:
        """Return whether the engine's name server refuses a plain container that has the gateway as its `--dns`.

        Some engines forward no query from an internal network (moby/moby#47822), among them Debian 12's.
        """
        docker = self.on[name].docker
        container = docker("ps", "--quiet", "--filter", f"label=swarm.service.name={service}").split()[0]
        (network,) = json.loads(docker("inspect", "--format", "{{json .NetworkSettings.Networks}}", container))
        gateway = docker("network", "inspect", "--format", "{{(index .IPAM.Config 0).Gateway}}", network).strip()
        script = (
            f"nslookup -type=a {service} {gateway} >/dev/null && {{ nslookup -type=a {service} 127.0.0.11; true; }}"
        )
        return "SERVFAIL" in docker("run", "--rm", "--network", network, "--dns", gateway, IMAGE, "sh", "-c", script)

    def wait_for(self, name: str, count: int) -> None:
        """Wait until the client on node `name` resolves `db` to `count` tasks."""
        wait_until(lambda: len(self.addresses(name, "db")) == count, f"{count} tasks of db are found on {name}")


@pytest.fixture(scope="module")
def spread(image_builder: Callable[[Any], str]) -> Iterator[MultiHostCluster]:
    with machines(2, image_builder) as (one, other), local_cluster() as cluster:
        found = MultiHostCluster(cluster, {"m": one, "w": other})
        found.start("m", "up")
        found.start("w", "join", f"{one.address}:4242", token=found.run("token", "worker", "-q").strip())
        found.run("network", "create", "backend")
        common = (
            "--network",
            "backend",
            "--endpoint-mode",
            "dnsrr",
            "--no-resolve-image",
            "--image",
            IMAGE,
            "--",
            "sh",
            "-c",
        )
        found.run("svc", "create", "--name", "db", "--replicas", "2", *common, SERVER)
        found.run("svc", "create", "--name", "client", "--mode", "global", *common, WAIT)
        yield found


def test_services_find_each_other_on_all_nodes(spread: MultiHostCluster) -> None:
    for name, own in (("m", "10.64.1."), ("w", "10.64.2.")):
        spread.wait_for(name, 2)
        both = spread.addresses(name, "db")
        assert {address.rpartition(".")[0] for address in both} == {"10.64.1", "10.64.2"}
        assert spread.addresses(name, "db.1") | spread.addresses(name, "db.2") == both
        for asked in (*both, "db", "db.1", "tasks.db"):
            assert spread.inside(name, "client", "wget", "-O-", f"http://{asked}/cgi-bin/who").startswith(own)
        way_out = spread.inside(name, "client", "wget", "-O-", f"http://{WORLD}/cgi-bin/who").strip()
        assert way_out == spread.on[name].address


@pytest.mark.parametrize(
    "options",
    [
        "--network backend",
        "--network closed",
        "--network closed --network backend --dns 127.0.0.11 --dns 127.0.0.2 --dns-option ndots:2",
    ],
)
def test_engines_name_server_finds_services(
    spread: MultiHostCluster, request: pytest.FixtureRequest, options: str
) -> None:
    """nginx asks this server if it is configured with `resolver 127.0.0.11`."""
    if "closed" not in spread.run("network", "ls"):
        spread.run("network", "create", "--internal", "closed")
    name = f"front{secrets.token_hex(2)}"
    common = ("--constraint", "node.hostname==w", "--no-resolve-image", "--image", IMAGE, "--", "sh", "-c", WAIT)
    spread.run("svc", "create", "--name", name, *options.split(), *common)
    request.addfinalizer(lambda: spread.run("svc", "rm", name))

    def look_up(*server: str) -> set[str]:
        asked = "db" if "backend" in options else name
        found = spread.inside("w", name, "sh", "-c", 'nslookup -type=a "$@" || true', "sh", asked, *server)
        return {line for line in found.partition("Name:")[2].splitlines() if line.startswith("Address")}

    wait_until(look_up, "the gateway knows the service")
    is_refused = "backend" not in options and spread.does_engine_refuse_to_forward("w", name)
    assert look_up("127.0.0.11") == (set() if is_refused else look_up())


def test_dns_records_follow_the_tasks_and_survive_manager_loss(spread: MultiHostCluster) -> None:
    spread.run("svc", "scale", "db=1")
    for name in ("m", "w"):
        spread.wait_for(name, 1)
    left = spread.addresses("w", "db")
    spread.cluster.kill("m")
    assert spread.addresses("w", "db") == left
    spread.start("m", "up")
    spread.run("svc", "scale", "db=0")
    spread.wait_for("w", 0)
    spread.inside("w", "client", "nslookup", "db")  # fails when there is no such name
    spread.run("svc", "scale", "db=2")
    spread.wait_for("w", 2)


def test_virtual_ip_drops_no_request_while_tasks_are_replaced(
    spread: MultiHostCluster, request: pytest.FixtureRequest
) -> None:
    """The client resolves the name only once and opens a new connection for each request."""
    quick = ("--update-delay", "1s", "--update-monitor", "300ms", "--stop-grace-period", "2s", "--restart-delay", "0s")
    common = ("--network", "backend", "--no-resolve-image", "--image", IMAGE)
    # Without a health check, a new task may get a connection before it listens.
    check = ("--health-cmd", "wget -qO- http://127.0.0.1/cgi-bin/who", "--health-interval", "1s")
    spread.run("svc", "create", "--name", "web", "--replicas", "3", *quick, *check, *common, "--", "sh", "-c", SERVER)
    request.addfinalizer(lambda: spread.run("svc", "rm", "web"))
    (shown,) = json.loads(spread.run("svc", "inspect", "web", "--format", "json"))
    address = shown["addresses"][0]["address"]
    for name in ("m", "w"):
        wait_until(lambda name=name: spread.addresses(name, "web") == {address}, f"web has its address on {name}")
        assert len(spread.addresses(name, "tasks.web")) == 3
    asks = f"trap 'exit' TERM; while :; do timeout 5 wget -O- http://{address}/cgi-bin/who 2>/dev/null || echo failed; done"
    with ThreadPoolExecutor() as threads:
        until = f"({asks}) & sleep 25; kill $!"
        asking = [threads.submit(spread.inside, name, "client", "sh", "-c", until) for name in ("m", "w")]
        spread.run(
            "svc", "update", "web", "--env-add", "NEW=1", "--update-order", "start-first", "--update-parallelism", "1"
        )
        spread.run("svc", "scale", "web=2")
        for name, answers in zip(("m", "w"), asking, strict=True):
            said = answers.result().split()
            assert len(said) > 100 and "failed" not in said, f"{said.count('failed')} of {len(said)} failed on {name}"


def test_standalone_container_can_join_attachable_network_on_any_node(spread: MultiHostCluster) -> None:
    spread.run("network", "create", "open", "--attachable")
    options = ("--constraint", "node.hostname==m", "--network", "open", "--no-resolve-image", "--image", IMAGE)
    spread.run("svc", "create", "--name", "page", *options, "--", "sh", "-c", SERVER)
    (shown,) = json.loads(spread.run("network", "inspect", "open", "--format", "json"))
    number = shown["network"]["number"]
    ranges = {node["name"]: node["range"] for node in shown["nodes"]}
    assert ranges == {"m": f"10.{63 + number}.1.0/24", "w": f"10.{63 + number}.2.0/24"}
    own = ("run", "--rm", "--network", f"swarm-{number}", "--dns", f"10.{63 + number}.2.1", IMAGE)
    wait_until(lambda: f"swarm-{number}" in spread.on["w"].docker("network", "ls"), "the network is on w")
    wait_until(
        lambda: fetch_own_source_address(spread.on["w"], *own).startswith(f"10.{63 + number}.2."),
        "the page is found from w",
    )
    others = ("--network", f"swarm-{number}", "--network-alias", "shell", IMAGE, "sleep", "600")
    debug = spread.on["w"].docker("run", "--rm", "--detach", "--name", "debug", *others).strip()
    for name in ("debug", "shell", debug[:12], "debug.open"):
        wait_until(lambda name=name: can_ping(spread, "page", name), f"{name} is found from m")
    spread.on["w"].docker("rm", "--force", "debug")
    wait_until(lambda: not can_ping(spread, "page", "debug"), "its name is gone")
    spread.run("svc", "rm", "page")


def can_ping(spread: MultiHostCluster, service: str, name: str) -> bool:
    """Return True if a task of `service` on node m can ping the container called `name`."""
    try:
        return "1 packets received" in spread.inside("m", service, "ping", "-c", "1", "-W", "2", name)
    except RuntimeError:
        return False


def fetch_own_source_address(machine: Machine, *own: str) -> str:
    """Return the source address that the service `page` sees for a standalone container, or an empty string on failure."""
    try:
        return machine.docker(*own, "timeout", "5", "wget", "-O-", "http://page/cgi-bin/who")
    except RuntimeError:
        return ""


def test_leaving_node_removes_its_network_devices(spread: MultiHostCluster) -> None:
    spread.cluster.run("leave", node="w")
    assert "swarm" not in spread.on["w"].run("ip", "-brief", "link")
