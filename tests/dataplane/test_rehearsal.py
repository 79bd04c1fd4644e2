"""Rehearses the recovery of an application whose worker and job call a server outside the cluster."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import CLIENT, READY_S, Lab, lab
from tests.ports.backups.repositories import PASSWORD, create_repository

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine", "restic")]

RECORDER = """
import select, socket
tcp, udp = socket.create_server(("", 8000)), socket.socket(type=socket.SOCK_DGRAM)
udp.bind((__import__("sys").argv[1], 53))
print("ready", flush=True)
while True:
    for ready in select.select([tcp, udp], [], [])[0]:
        print(*(("tcp", tcp.accept()[1][0]) if ready is tcp else ("dns", udp.recvfrom(999)[1][0])), flush=True)
"""
CALL = f"timeout 1 wget -qO- http://{CLIENT}:8000/bill"
WORKER = f"while :; do {CALL}; timeout 1 nslookup billing.example.com; echo tried; sleep 0.2; done"


@contextmanager
def record_contacts(inside: tuple[str, ...], address: str, log: Path) -> Iterator[None]:
    """Log the sender of each connection to port 8000, and of each DNS query."""
    with (
        log.open("a") as output,
        subprocess.Popen([*inside, sys.executable, "-c", RECORDER, address], stdout=output) as process,
    ):
        try:
            wait_until(log.read_text, "the recorder listens")
            yield
        finally:
            process.kill()


def create(nodes: Lab, name: str, *options: str, script: str, node: str = "a") -> None:
    common = ("--image", TEST_IMAGE, "--no-resolve-image", "--stop-grace-period", "0s", "--dns", CLIENT)
    nodes.run("svc", "create", "--name", name, *common, *options, "--", "sh", "-c", script, node=node)


def wait_for_attempts(nodes: Lab) -> None:
    """Wait until both workers have tried to reach the server again."""

    def count_attempts(name: str) -> int:
        return nodes.cluster.attempt("svc", "logs", name, node="x").stdout.count("tried")

    for name, before in [(name, count_attempts(name)) for name in ("worker", "loner")]:
        wait_until(lambda name=name, before=before: count_attempts(name) > before + 1, f"{name} has tried", READY_S)


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_rehearsal_has_the_data_and_reaches_nothing(tmp_path: Path) -> None:
    bucket, contacts, secret = tmp_path / "bucket", tmp_path / "contacts", {"SWARM_BACKUP_PASSWORD": PASSWORD}
    create_repository(bucket)
    with (
        lab(build_busybox, "docker", names=("a",), spares=("x",)) as nodes,
        record_contacts(nodes.client.inside, CLIENT, contacts),
        record_contacts(nodes.on["x"].inside, "127.0.0.1", tmp_path / "host"),
    ):
        original, spare, state = nodes.on["a"], nodes.on["x"], nodes.cluster.directory / "x"
        nodes.cluster.run("backup-target", "add", "offsite", str(bucket), node="a", env=secret)
        nodes.run("alert", "add", f"http://{CLIENT}:8000/hook")
        nodes.run("network", "create", "app")
        serve = "echo real >/data/new; mv -n /data/new /data/index.html; exec httpd -f -p 80 -h /data"
        create(
            nodes,
            "web",
            "--network",
            "app",
            "--publish",
            "8080:80",
            "--mount",
            "source=data,target=/data",
            script=serve,
        )
        create(nodes, "worker", "--network", "app", "--detach", script=WORKER)
        create(nodes, "loner", "--detach", script=WORKER)
        create(nodes, "agent", "--network", "host", "--detach", script=WORKER)
        create(nodes, "bill", "--schedule", "* * * * *", "--detach", script=CALL)
        nodes.run("volume", "update", "data", "--backup", "offsite")
        nodes.run("volume", "backup", "data")
        nodes.run("backup-target", "backup", "offsite")
        assert {f"tcp {original.address}", f"dns {original.address}"} <= {*contacts.read_text().splitlines()}
        nodes.run("stop")
        files = read_files(bucket)

        recover = ("recover", str(bucket), "--state-dir", str(state), "--listen", f"{spare.address}:4242")
        with pytest.raises(AssertionError, match="cannot rehearse here"):
            nodes.run_on_host("a", *recover, "--rehearse", environment=secret)
        spare.start()
        build_busybox(spare.engine.api)
        nodes.cluster.names.append("x")
        assert "service agent is held back" in nodes.run_on_host("x", *recover, "--rehearse", environment=secret)
        wait_for_attempts(nodes)

        def run_in_worker(script: str) -> str:
            return nodes.cluster.attempt("exec", "worker", "--", "sh", "-c", script, node="x").stdout

        wait_until(lambda: run_in_worker("wget -qO- http://web") == "real\n", "the services reach each other")
        fetch = ("busybox", "timeout", "2", "busybox", "wget", "-qO-", f"http://{spare.address}:8080")
        wait_until(
            lambda: not subprocess.run([*spare.inside, *fetch], capture_output=True).returncode, "the port is open"
        )
        assert subprocess.run([*nodes.client.inside, *fetch], capture_output=True).returncode
        run_in_worker(f"timeout 1 wget -qO- http://{spare.address}:8000")
        assert "Rehearsal" in nodes.run("status", node="x")
        assert "is a rehearsal" in nodes.cluster.attempt("doctor", node="x").stdout
        docker = ("docker", "-H", f"unix://{state}/docker.sock", "run", TEST_IMAGE, "sh", "-c", CALL)
        assert "is a rehearsal" in subprocess.run(docker, capture_output=True, text=True).stderr
        for mount in ("type=bind,source=/run,target=/host,readonly", "source=share,target=/share"):
            spare.docker("volume", "create", "-o", "type=none", "-o", "o=bind", "-o", f"device={tmp_path}", "share")
            create(nodes, "late", "--mount", mount, "--detach", script="true", node="x")
            wait_until(lambda: "could reach beyond" in nodes.run("svc", "why", "late", node="x"), "the task is refused")
            nodes.run("svc", "rm", "late", node="x")
        token = {"SWARM_TOKEN": nodes.run("token", "worker", "-q", node="x").strip()}
        with pytest.raises(AssertionError, match="cannot add nodes"):
            nodes.run_on_host(
                "a", "join", f"{spare.address}:4242", "--state-dir", str(tmp_path / "n"), environment=token
            )

        # A reboot ends the containers and removes the firewall.
        nodes.run("stop", node="x")
        spare.docker("kill", *spare.docker("ps", "--quiet").split())
        spare.run("nft", "delete", "table", "inet", "swarm-rehearsal")
        nodes.start("x")
        wait_for_attempts(nodes)
        assert spare.address not in contacts.read_text() and (tmp_path / "host").read_text() == "ready\n"
        assert read_files(bucket) == files

        # A real recovery on the same machine uses the backup, not what the rehearsal has left.
        nodes.run("exec", "web", "--", "sh", "-c", "echo rehearsed >/data/index.html", node="x")
        nodes.run("leave", "--force", node="x")
        wait_until(lambda: "swarm-rehearsal" not in spare.run("nft", "list", "tables"), "the firewall is removed")
        wait_until(lambda: not (state / "node.json").exists() and not (state / "swarm.sock").exists(), "it has left")
        nodes.run_on_host("x", *recover, environment=secret)
        wait_until(lambda: run_in_worker("wget -qO- http://web"), "the application runs", READY_S)
        assert run_in_worker("wget -qO- http://web") == "real\n"
        wait_until(lambda: f"tcp {spare.address}" in contacts.read_text(), "the worker reaches the server")
