"""Destroys all three machines of a running application, and recovers it on new machines from an S3 bucket alone."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarm.testing.daemons import wait_until
from tests.conftest import TEST_IMAGE, build_busybox
from tests.dataplane.lab import CLIENT, NODES, Lab, lab
from tests.ports.backups.s3 import run_s3_server

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine", "wireguard", "restic", "seaweedfs")]

PASSWORD = "correct-horse-battery-staple-0123456789"
PROGRAM = """\
trap exit TERM
touch /rows/table /index/table
count=$(wc -l </rows/table)
echo "started with $count rows"
while :; do
    count=$((count + 1))
    echo "$count $(cat /run/secrets/owner)" >>/rows/table
    echo $count >>/index/table
    sleep 0.05
done
"""
"""Appends each row to one volume and then its number to another, so a consistent snapshot has at most one row more."""
COMPOSE = """\
services:
  db:
    build: .
    secrets: [owner]
    volumes: ["rows:/rows", "index:/index"]
    deploy: {placement: {constraints: [node.hostname != a]}}
volumes:
  rows:
    x-backup: {to: offsite, schedule: H 3 * * *, keep: 7d,4w,6m}
  index:
secrets:
  owner: {file: ./owner}
"""


def write_project(directory: Path) -> Path:
    directory.mkdir()
    (directory / "Dockerfile").write_text(f'FROM {TEST_IMAGE}\nCOPY db.sh /\nCMD ["sh", "/db.sh"]\n')
    (directory / "db.sh").write_text(PROGRAM)
    (directory / "owner").write_text("shop")
    (directory / "compose.yml").write_text(COMPOSE)
    return directory / "compose.yml"


def read_lines(nodes: Lab, manager: str, path: str) -> list[str]:
    return nodes.run("exec", "shop_db", "--", "cat", path, node=manager).splitlines()


def is_cluster_backup_newest(nodes: Lab) -> bool:
    [target] = nodes.json("backup-target", "inspect", "offsite")
    times = {view["repository"]["path"]: view["latest"]["at"] for view in target["repositories"] if view["latest"]}
    return "images" in times and max(times, key=times.__getitem__) == "cluster"


def test_application_is_recovered_from_the_bucket_alone(tmp_path: Path) -> None:
    with (
        lab(build_busybox, "docker", spares=("x", "y")) as nodes,
        run_s3_server(tmp_path / "s3", nodes.client.inside, CLIENT) as s3,
    ):
        (tmp_path / "s3.env").write_text("".join(f"{name}={value}\n" for name, value in s3.environment.items()))
        (tmp_path / "password").write_text(PASSWORD)
        target = (s3.build_url("shop"), "--env-file", str(tmp_path / "s3.env"), "--password", f"@{tmp_path}/password")
        nodes.run("backup-target", "add", "offsite", *target)
        compose_file = write_project(tmp_path / "shop")
        nodes.on["a"].docker("build", "--tag", "shop-db", str(compose_file.parent))
        nodes.run("stack", "deploy", "shop", "-c", str(compose_file))
        wait_until(lambda: len(read_lines(nodes, "a", "/rows/table")) > 20, "the application has written rows")
        acknowledged = read_lines(nodes, "a", "/rows/table")
        nodes.run("volume", "backup", "shop_rows")
        wait_until(lambda: is_cluster_backup_newest(nodes), "the image and then the cluster's state are backed up")
        logs = [nodes.cluster.log(name) for name in NODES]

        nodes.destroy(*NODES)

        def build_node_options(name: str) -> tuple[str, ...]:
            state, address = nodes.cluster.directory / name, f"{nodes.on[name].address}:4242"
            return ("--state-dir", str(state), "--listen", address, "--hostname", name, "--executor", "docker")

        nodes.on["x"].start()
        logs.append(nodes.run_on_host("x", "recover", *target, *build_node_options("x"), environment={}))

        def read_starts() -> list[str]:
            lines = nodes.cluster.attempt("svc", "logs", "shop_db", node="x").stdout.splitlines()
            return [line.partition("started with ")[2] for line in lines if "started with " in line]

        wait_until(read_starts, "the application has started")
        [start] = read_starts()
        restored_count = int(start.split()[0])
        assert restored_count >= len(acknowledged)
        rows, index = read_lines(nodes, "x", "/rows/table"), read_lines(nodes, "x", "/index/table")
        assert rows[: len(acknowledged)] == acknowledged
        assert rows == [f"{number} shop" for number in range(1, len(rows) + 1)]
        assert index[: restored_count - 1] == [str(number) for number in range(1, restored_count)]

        # The recovered cluster accepts new machines, moves the application there, and continues the same repository.
        nodes.on["y"].start()
        token = {"SWARM_TOKEN": nodes.run("token", "worker", "-q", node="x").strip()}
        join = ("join", f"{nodes.on['x'].address}:4242", "--detach", *build_node_options("y"))
        nodes.run_on_host("y", *join, environment=token)
        nodes.run("node", "drain", "x", "--quiet", node="x")
        nodes.run("volume", "backup", "shop_rows", node="x")
        assert len(nodes.json("volume", "backups", "shop_rows", node="x")) >= 2
        assert [volume["homes"] for volume in nodes.json("volume", "ls", node="x")] == [["y"], ["y"]]

        logs += [nodes.cluster.log("x"), nodes.cluster.log("y"), json.dumps(nodes.json("audit", node="x"))]
        assert not [secret for secret in (PASSWORD, s3.secret_key) for log in logs if secret in log]
