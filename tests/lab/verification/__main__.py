"""Verifies good and bad backups of a real PostgreSQL server, with each restic and with SeaweedFS as the S3 server.

Requires root, debootstrap, iproute2, curl, `weed`, and the restic programs that are named as arguments. SWARM_LAB names
the directory that caches the machine's tree.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.careless.build import build_database_tree
from tests.careless.databases import POSTGRES
from tests.careless.lab import RESET, LabCluster, _create_images
from tests.lab.machines import Lab, Node, wait_until
from tests.ports.backups.s3 import S3Server, run_s3_server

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
IS_ISOLATED = 'test "$(ls /sys/class/net | grep -c ^eth)" = 0 && test ! -e /canary/file && getent hosts db'


class Shop:
    """A cluster of one machine, whose stack `shop` is backed up to a new bucket."""

    def __init__(self, node: Node, server: S3Server, outside: str, bucket: str) -> None:
        self.node, self.outside, self.bucket = node, outside, bucket
        self._cluster = LabCluster([node])
        node.run("swarm", "up", "--advertise", f"{node.address}:4242", "--detach")
        environment = "".join(f"{name}={value}\n" for name, value in server.environment.items())
        node.run("mkdir -p /srv/canary && touch /srv/canary/file && cat >/s3.env", stdin=environment.encode())
        node.run("swarm", "backup-target", "add", "offsite", server.build_url(bucket), "--env-file", "/s3.env")

    def run(self, *arguments: str, code: int = 0, stdin: str = "") -> str:
        output = self._cluster.run_command(arguments, stdin, 300)
        print(f"$ swarm {' '.join(arguments)}\n{output.text}", end="", flush=True)
        assert output.code == code, f"the exit code is {output.code}, not {code}"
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
        return json.loads(self.node.run("swarm", "volume", "inspect", "shop_data", "--format", "json"))[0]["backups"][0]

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
            command = ["ip", "netns", "exec", self.outside, "curl", "-sSf", "--noproxy", "*", *options, url]
            return subprocess.run(command, input=data, capture_output=True, check=True).stdout

        def list_files(path: str) -> list[tuple[int, str]]:
            entries = json.loads(call(f"{path}/?limit=1000", "-H", "Accept: application/json"))["Entries"] or ()
            return [
                file
                for it in entries
                for file in (list_files(it["FullPath"]) if it["Mode"] >> 31 else [(it["FileSize"], it["FullPath"])])
            ]

        size, path = max(list_files(f"/buckets/{self.bucket}"))
        call(path, "-X", "PUT", "-H", "Content-Type:", "--data-binary", "@-", data=call(path)[: size // 2])


def check_good_backup(shop: Shop) -> None:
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


def check_damaged_files(shop: Shop) -> None:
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
        print(f"# {name}")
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


def check_wrong_directory(shop: Shop) -> None:
    shop.deploy("/srv/data", is_idle=True)  # the cluster refuses a backup once it knows of the database
    shop.run("exec", "shop_db", "--", "sh", "-c", "echo x >/srv/data/notes")
    shop.back_up()
    shop.deploy("/srv/data")
    shop.verify(error=f"at {DATA}")
    shop.run("svc", "scale", "shop_db=0")
    shop.verify(error="initialized a PostgreSQL database")


def check_schedule(shop: Shop) -> None:
    shop.deploy(settings=", verify: '* * * * *'")
    shop.back_up()
    deadline = time.monotonic() + 180
    while not shop.inspect()["verifications"]["started"]:
        assert time.monotonic() < deadline, "no verification has passed"
        time.sleep(2)
    assert "Last verified" in shop.run("volume", "inspect", "shop_data")


CHECKS: dict[str, Callable[[Shop], None]] = {
    "good": check_good_backup,
    "damaged": check_damaged_files,
    "wrong-directory": check_wrong_directory,
    "schedule": check_schedule,
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.lab.verification", description=__doc__)
    parser.add_argument("restic", nargs="*", default=["restic", "restic-0.18"], help="the programs (default: both)")
    parser.add_argument("--only", choices=CHECKS, action="append", help="run only this check")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("the lab machine needs root")
    programs = [Path(shutil.which(name) or sys.exit(f"{name} is not in the PATH")) for name in arguments.restic]
    cache = Path(os.environ.get("SWARM_LAB", ".lab")).absolute() / "careless"
    tree, name = build_database_tree(cache), f"verify{os.getpid()}"
    lab = Lab(cache / name, outside=name)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machine is removed
    try:
        lab.create_network()
        inside = ("ip", "netns", "exec", lab.outside)
        subprocess.run([*inside, "ip", "link", "set", "lo", "up"], check=True)
        with run_s3_server(lab.folder / "s3", inside, f"{lab.prefix}254") as server:
            node = lab.add_machine(name, tree)
            node.wait_for_engine()
            _create_images(node, [POSTGRES])
            for number, program in enumerate(programs):
                node.run("install", "/dev/stdin", "/usr/local/bin/restic", stdin=program.read_bytes())
                for check in arguments.only or CHECKS:
                    CHECKS[check](Shop(node, server, lab.outside, f"{check}-{number}"))
                    print(f"ok {check}, {node.run('restic version')}", flush=True)
                    node.run(RESET)
    finally:
        lab.down()
        shutil.rmtree(lab.folder, ignore_errors=True)


if __name__ == "__main__":
    main()
