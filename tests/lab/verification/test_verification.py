"""Verifies good and bad backups of a real PostgreSQL server, with each restic and with SeaweedFS as the S3 server."""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.testing.daemons import wait_until
from tests.careless.databases import POSTGRES
from tests.lab.careless.commands import erase_node, log, run_swarm
from tests.lab.careless.images import load_database
from tests.lab.cluster import Cluster
from tests.ports.backups.s3 import S3Server, run_s3_server

pytestmark = [pytest.mark.lab, pytest.mark.needs("seaweedfs", "curl")]

RESTIC_PROGRAMS = (
    pytest.param("restic-0.18", marks=pytest.mark.needs("restic-0.18")),
    pytest.param("restic", marks=[pytest.mark.needs("restic"), pytest.mark.soak]),
)
DATA = POSTGRES.directory
HOST_DATA = "/var/lib/docker/volumes/shop_data/_data"
ROWS = 5000
STACK = """
services:
  db:
    image: postgres:1
    volumes: ["data:%(target)s", "/srv/canary:/canary"]
    ports: ["5432:5432"]
    healthcheck: {test: [CMD, pg_isready, -h, /tmp], interval: 1s, retries: 3, start_period: 20s}
    stop_signal: SIGINT
volumes:
  data:
    x-backup: {to: offsite, schedule: none, keep: all%(settings)s}
"""
IDLE_COMMAND = "command: [sleep, infinity]\n    stop_grace_period: 1s"
IS_ISOLATED = 'cd /sys/class/net && test "$(echo eth*)" = "eth*" && test ! -e /canary/file && getent hosts db'


class Shop:
    """A cluster of one machine, whose stack `shop` is backed up to a new bucket."""

    def __init__(self, cluster: Cluster, server: S3Server) -> None:
        self.node, self._cluster, self._bucket = cluster.nodes[0], cluster, f"shop-{secrets.token_hex(4)}"
        cluster.form()
        environment = "".join(f"{name}={value}\n" for name, value in server.environment.items())
        self.node.run("mkdir -p /srv/canary && touch /srv/canary/file && cat >/s3.env", stdin=environment.encode())
        self.node.run(
            "swarm", "backup-target", "add", "offsite", server.build_url(self._bucket), "--env-file", "/s3.env"
        )

    def run(self, *arguments: str, code: int = 0, stdin: str = "") -> str:
        output = run_swarm(self.node, arguments, stdin, 300)
        log(f"$ swarm {' '.join(arguments)}\n{output.text}")
        assert output.code == code, output.text
        return output.text

    def deploy(self, target: str = DATA, settings: str = "", *, is_idle: bool = False) -> None:
        text = STACK % {"target": target, "settings": settings}
        if is_idle:
            text = text.replace("pg_isready, -h, /tmp", "'true'").replace("stop_signal: SIGINT", IDLE_COMMAND)
        self.run("stack", "deploy", "shop", "-f", "-", "--resolve-image", "never", stdin=text)

    def query(self, sql: str) -> str:
        return self.run("exec", "shop_db", "--", *POSTGRES.client, "-c", sql).strip()

    def fill(self) -> str:
        """Create a table, and return the path of its file in the data directory."""
        self.query(f"create table orders as select generate_series(1, {ROWS}) n")
        self.query("vacuum orders")
        self.query("checkpoint")
        return self.query("select pg_relation_filepath('orders')")

    def back_up(self) -> str:
        return self.run("volume", "backup", "shop_data", "-q").split()[0]

    def inspect(self) -> dict[str, Any]:
        return self._cluster.read_json("volume", "inspect", "shop_data")[0]["backups"][0]

    def verify(self, *options: str, error: str = "") -> str:
        """Check that a verification passes, or fails with `error`, and that it leaves nothing behind."""
        before = self._list_engine_objects()
        text = self.run("volume", "verify", "shop_data", *options, code=1 if error else 0)
        assert ("failed verification" if error else "is good") in text and error in text, "the verdict is wrong"
        assert "has yet to delete" in text or not any(".verify-" in name for name in self._list_engine_objects())
        wait_until(lambda: self._list_engine_objects() <= before, "the task's container and volumes are gone", 60)
        return text

    def _list_engine_objects(self) -> set[str]:
        return set(self.node.run("docker volume ls --quiet; docker ps --all --quiet").split())

    def truncate_largest_pack(self) -> None:
        def call(path: str, *options: str, data: bytes = b"") -> bytes:
            url = f"http://127.0.0.1:8888{path}"  # the server's own file API
            command = [*self.node.network.hub.inside, "curl", "-sSf", "--noproxy", "*", *options, url]
            return subprocess.run(command, input=data, capture_output=True, check=True).stdout

        def list_files(path: str) -> list[tuple[int, str]]:
            entries = json.loads(call(f"{path}/?limit=1000", "-H", "Accept: application/json"))["Entries"] or ()
            return [
                file
                for it in entries
                for file in (list_files(it["FullPath"]) if it["Mode"] >> 31 else [(it["FileSize"], it["FullPath"])])
            ]

        size, path = max(list_files(f"/buckets/{self._bucket}"))
        call(path, "-X", "PUT", "-H", "Content-Type:", "--data-binary", "@-", data=call(path)[: size // 2])


@pytest.fixture(scope="module")
def cluster(start_cluster) -> Cluster:
    cluster = start_cluster(form=False)
    load_database(cluster.nodes[0], POSTGRES)
    return cluster


@pytest.fixture(scope="module")
def s3_server(cluster: Cluster) -> Iterator[S3Server]:
    network = cluster.lab.network
    with run_s3_server(cluster.lab.folder / "s3", network.hub.inside, network.gateway) as server:
        yield server


@pytest.fixture(params=RESTIC_PROGRAMS)
def shop(request: pytest.FixtureRequest, cluster: Cluster, s3_server: S3Server) -> Iterator[Shop]:
    node, program = cluster.nodes[0], Path(shutil.which(request.param))
    node.run("install", "/dev/stdin", "/usr/local/bin/restic", stdin=program.read_bytes())
    try:
        yield Shop(cluster, s3_server)
    finally:
        erase_node(node)


def test_good_backup_passes_in_isolation_until_the_bucket_is_damaged(shop: Shop) -> None:
    shop.deploy()
    shop.fill()
    shop.back_up()
    started = shop.query("select pg_postmaster_start_time()")
    shop.verify()
    assert f"\n{ROWS}\n" in shop.verify("--", *POSTGRES.client, "-c", "delete from orders returning n")
    shop.verify("--", "sh", "-c", IS_ISOLATED)
    shop.verify("--", *POSTGRES.client, "-c", "table missing", error="does not exist")
    assert shop.query("select count(*), pg_postmaster_start_time() from orders") == f"{ROWS}|{started}"
    assert "verified" in shop.run("volume", "ls") and not shop.inspect()["problems"]
    shop.query("delete from orders")
    shop.run("volume", "restore", "shop_data", "--yes")
    assert shop.query("select count(*) from orders") == str(ROWS)
    shop.run("volume", "restore", "shop_data", "--undo", "--yes")
    assert shop.query("select count(*) from orders") == "0"
    shop.truncate_largest_pack()
    shop.verify(error="cannot be restored")


def test_verdict_and_check_command_wait_for_a_slow_recovery(shop: Shop) -> None:
    def set_recovery(ending: str) -> None:
        """Make the server of each later backup run a command at the end of its recovery, before it gets ready."""
        shop.query("alter system set restore_command = 'false'")
        shop.query("alter system set hot_standby = off")
        shop.query(f"alter system set recovery_end_command = '{ending}'")
        shop.node.run("touch", f"{HOST_DATA}/recovery.signal")
        shop.back_up()

    text = "".join(line for line in STACK.splitlines(keepends=True) if "healthcheck" not in line)
    text %= {"target": DATA, "settings": ""}
    shop.run("stack", "deploy", "shop", "-f", "-", "--resolve-image", "never", stdin=text)
    wait_until(
        lambda: not run_swarm(shop.node, ["exec", "shop_db", "--", "pg_isready", "-h", "/tmp"]).code, "it is ready", 60
    )
    shop.fill()
    set_recovery("sleep 15")
    assert f"{ROWS}\n" in shop.verify("--", *POSTGRES.client, "-c", "select count(*) from orders")
    set_recovery("sleep 15; exit 127")
    shop.verify(error="did not start on the backup")


@pytest.mark.soak
def test_backups_of_damaged_files_fail(shop: Shop) -> None:
    shop.deploy()
    table = shop.fill()
    shop.run("svc", "scale", "shop_db=0")
    shop.node.run(f"rm -rf /good && cp -a {HOST_DATA} /good")
    backups = {}
    for name, damage, error in (
        ("half a page", f"truncate -s -4000 {table}", "in the middle of a page"),
        ("empty table", f"truncate -s 0 {table}", f"{table} is empty"),
        ("empty", "find . -mindepth 1 -delete", "the backup is empty"),
        ("other files", "find . -mindepth 1 -delete && echo x >notes", "failed verification"),
        ("control file", "truncate -s 100 global/pg_control", "did not start on the backup"),
        ("log", "truncate -s 9000 pg_wal/0*", "did not start on the backup"),
    ):
        log(f"# {name}")
        shop.node.run(f"cd {HOST_DATA} && {damage}")
        backups[name] = shop.back_up()
        shop.node.run(f"find {HOST_DATA} -mindepth 1 -delete && cp -a /good/. {HOST_DATA}")
        shop.verify(error=error)
        assert "verify-failed" in shop.inspect()["problem_kinds"]
    shop.back_up()
    shop.verify()
    assert "verify-failed" not in shop.inspect()["problem_kinds"]
    shop.run("svc", "scale", "shop_db=1")
    shop.verify("--backup", backups["empty"], error="the backup is empty")
    assert "--undo" in shop.run("volume", "restore", "shop_data", "--backup", backups["log"], "--yes", code=1)
    shop.run("volume", "restore", "shop_data", "--undo", "--yes")
    assert shop.query("select count(*) from orders") == str(ROWS)


def test_backup_of_the_wrong_directory_fails(shop: Shop) -> None:
    shop.deploy("/srv/data", is_idle=True)  # the cluster refuses a backup once it knows of the database
    shop.run("exec", "shop_db", "--", "sh", "-c", "echo x >/srv/data/notes")
    shop.back_up()
    shop.deploy("/srv/data")
    shop.verify(error=f"at {DATA}")
    shop.run("svc", "scale", "shop_db=0")
    shop.verify(error="initialized a PostgreSQL database")


@pytest.mark.soak
def test_scheduled_verification_passes(shop: Shop) -> None:
    shop.deploy(settings=", verify: '* * * * *'")
    shop.back_up()
    wait_until(lambda: shop.inspect()["verifications"]["started"], "a verification has passed", 180)
    assert "Last verified" in shop.run("volume", "inspect", "shop_data")


MEMBERS_STACK = """
services:
  db:
    image: postgres:1
    hostname: "db-{{.Task.Slot}}"
    volumes: ["data:%(target)s", "/srv/canary:/canary:ro"]
    healthcheck: {test: "pg_isready -h /tmp && test ! -e /canary/$$HOSTNAME", interval: 1s, retries: 3, start_period: 5m}
    stop_signal: SIGINT
    deploy: {replicas: 3}
    x-members: {verify: %(verify)s}
volumes:
  data:
    name: "shop_data-{{.Task.Slot}}"
    x-backup: {to: offsite, schedule: none}
"""


def test_backup_of_one_member_is_verified_and_restored_into_slot_1_and_undone(shop: Shop) -> None:
    """The servers do not replicate, so each one's table shows which data it was started on."""

    def query(slot: int, sql: str) -> str:
        return shop.run("exec", f"shop_db.{slot}", "--", *POSTGRES.client, "-c", sql).strip()

    def list_tables() -> list[str]:
        return [query(slot, "select tablename from pg_tables where schemaname = 'public'") for slot in (1, 2, 3)]

    def start_backup_elsewhere() -> bool:
        shop.run("volume", "backup", "shop_data-3")
        return "from shop_data-2" in shop.run("volume", "backups", "shop_data-1")

    (image,) = json.loads(shop.node.run("docker", "image", "inspect", "postgres:1"))
    command = [*(image["Config"]["Entrypoint"] or ()), *image["Config"]["Cmd"]]
    text = MEMBERS_STACK % {"target": DATA, "verify": json.dumps(command)}
    shop.run("stack", "deploy", "shop", "-f", "-", "--resolve-image", "never", stdin=text)
    for slot in (1, 2, 3):
        query(slot, f"create table slot_{slot} ()")
    shop.node.run("touch /srv/canary/db-1")
    wait_until(start_backup_elsewhere, "the unhealthy member is passed over", 60)
    shop.node.run("rm /srv/canary/db-1")
    assert "is good" in shop.run("volume", "verify", "shop_data-3", "--", *POSTGRES.client, "-c", "table slot_2")
    assert "ALL members stop" in shop.run("volume", "restore", "shop_data-3", "--yes")
    assert list_tables() == ["slot_2", "", ""]
    shop.run("volume", "restore", "shop_data-2", "--undo", "--yes")
    assert list_tables() == ["slot_1", "slot_2", "slot_3"]
