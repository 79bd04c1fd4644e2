"""Executes the manual's database chores with PostgreSQL 17 and 18, while a client keeps writing.

To be quick, one machine is both the cluster and the workstation. The stack is the tutorial's, with `psql` in place of the
web application.
"""

from __future__ import annotations

import re
import subprocess
from typing import Any

import pytest
import yaml
from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.lab.careless.commands import log
from tests.lab.images import build_postgres, build_postgres_18
from tests.lab.journey.guide import CHORES_SECTION
from tests.lab.journey.page import Step, find_mismatch, keep_sections, merge_yaml, parse_steps, read_page
from tests.lab.journey.reader import TIMEOUT_S, read_shop_files
from tests.lab.machines import Node

pytestmark = [pytest.mark.lab, pytest.mark.needs("micromamba")]

PSQL = "PGPASSWORD=$$(cat /run/secrets/db-password) psql -h db -U shop -qAt -c"
WRITER = f"""
    trap exit TERM
    while sleep 0.2; do {PSQL} "insert into orders (item) values (random()) returning item" >>/confirmed/orders; done
"""
MIGRATION = f"{PSQL} 'create table if not exists orders (id serial primary key, item text not null)'"
UNRESTORABLE_TABLE = "create table old (n int check (n = current_setting('server_version_num')::int / 10000))"
NO_REGISTRY_WARNING = re.compile(r"^warning: this machine's image postgres:.* the registry lookup failed;.*\n", re.M)
"""The containerd store does not say where an image came from, and this lab has no registry to ask."""


def read_steps() -> list[Step]:
    return parse_steps(keep_sections(read_page("volumes"), [CHORES_SECTION]))


def build_compose_file(stack: str) -> str:
    shop: dict[str, Any] = yaml.safe_load(read_shop_files()["compose.yaml"].text)
    for name, script in (("web", WRITER), ("migrate", MIGRATION)):
        kept = {key: shop["services"][name][key] for key in ("secrets", "depends_on")}
        shop["services"][name] = {**kept, "image": "postgres:17", "entrypoint": ["sh", "-c", script]}
    shop["services"]["web"]["volumes"] = [f"/srv/{stack}/confirmed:/confirmed"]
    if stack == "staging":
        shop["volumes"]["pgdata"] = {}
    return yaml.safe_dump(shop)


@frozen
class Stack:
    """A copy of the shop, and a shell in the directory of its Compose file."""

    node: Node
    name: str

    def attempt(self, commands: str) -> subprocess.CompletedProcess[str]:
        """Run commands as a terminal would, which goes on after a failure."""
        command = self.node.inside("bash", "-c", f"exec 2>&1; cd /srv/{self.name}\n{commands}")
        log(f"$ {commands}")
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S)
        log(f"exit code {done.returncode}\n{done.stdout}")
        done.stdout = NO_REGISTRY_WARNING.sub("", done.stdout)
        return done

    def run(self, commands: str) -> str:
        done = self.attempt(commands)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def follow(self, step: Step) -> None:
        assert find_mismatch(step.sample, self.run(step.text)) is None

    def query(self, sql: str, database: str = "shop") -> str:
        words = ("swarm", "exec", f"{self.name}_db", "--", "psql", "-U", "shop", "-d", database, "-qAt", "-c", sql)
        return self.node.run(*words)

    def write_file(self, text: str) -> None:
        self.node.run(f"cat >/srv/{self.name}/compose.yaml", stdin=text.encode())

    def add_to_file(self, addition: str) -> None:
        self.write_file(merge_yaml(build_compose_file(self.name), addition))

    def list_confirmed_orders(self) -> set[str]:
        return set(self.node.run(f"cat /srv/{self.name}/confirmed/*").split())

    def check_orders(self, version: int) -> None:
        """Check that this major version takes new orders, and has all that were ever confirmed."""
        before = self.list_confirmed_orders()
        wait_until(lambda: self.list_confirmed_orders() > before, "the shop takes orders", 60)
        confirmed = self.list_confirmed_orders()
        number, *items = self.query("show server_version_num; select item from orders").split()
        assert int(number) // 10000 == version and confirmed <= set(items)


@pytest.fixture(scope="module")
def node(start_cluster) -> Node:
    (node,) = start_cluster(images=[build_postgres(), build_postgres_18()]).nodes
    node.run("swarm backup-target add offsite /srv/backups && printf secret | swarm secret create shop_db-password -")
    for name in ("shop", "staging"):
        node.run(f"mkdir -p /srv/{name}/confirmed && touch /srv/{name}/confirmed/orders")
        Stack(node, name).write_file(build_compose_file(name))
    return node


@pytest.fixture
def staging(node: Node) -> Stack:
    stack = Stack(node, "staging")
    stack.run("swarm stack deploy staging")
    return stack


def test_chores_lose_no_order(node: Node, staging: Stack) -> None:
    dump, refresh, upgrade, addition, deploy = read_steps()
    shop = Stack(node, "shop")
    shop.run("swarm stack deploy shop")
    shop.query("create role reporter")
    shop.query("create database reports owner reporter")
    shop.query("create table totals as select 7 n", "reports")
    shop.check_orders(17)
    confirmed = shop.list_confirmed_orders()

    shop.follow(dump)
    assert shop.attempt(dump.text.replace("-U shop", "-U nobody")).returncode
    shop.follow(refresh)
    assert confirmed <= set(staging.query("select item from orders").split())
    staging.run(": >confirmed/orders")  # the refresh has replaced those

    shop.follow(upgrade)
    shop.add_to_file(addition.text)
    shop.follow(deploy)
    shop.check_orders(18)
    assert shop.query("table totals", "reports") == "7"
    shop.run("swarm stack rm shop --yes --detach")


def test_failed_upgrade_is_noticed_and_the_unchanged_file_undoes_it(staging: Stack) -> None:
    upgrade = re.sub(r"shop_(web|db|pgdata)", r"staging_\1", read_steps()[2].text)
    staging.query(f"{UNRESTORABLE_TABLE}; insert into old values (17)")
    staging.check_orders(17)

    failed = staging.attempt(upgrade.replace("pg_dumpall -U shop", "pg_dumpall -U nobody"))
    assert failed.returncode and "restored" not in failed.stdout
    assert staging.query("show server_version").startswith("17")
    staging.run("rm upgrade.sql")
    failed = staging.attempt(upgrade)
    assert failed.returncode and "violates check constraint" in failed.stdout and "restored" not in failed.stdout
    assert "cannot overwrite" in staging.attempt(upgrade).stdout

    staging.run("rm upgrade.sql; swarm stack deploy staging")
    staging.check_orders(17)
    staging.query("drop table old")


def test_new_image_on_the_old_volume_is_refused_and_the_hint_loses_no_order(staging: Stack) -> None:
    staging.check_orders(17)
    started_at = staging.query("select pg_postmaster_start_time()")

    staging.add_to_file("services: {db: {image: 'postgres:18'}}")
    refused = staging.attempt("swarm stack deploy staging")
    assert refused.returncode and staging.query("select pg_postmaster_start_time()") == started_at
    staging.check_orders(17)

    staging.run("swarm svc scale staging_web=0")
    for command in re.findall(r"`([^`]*swarm [^`]*)`", refused.stdout):
        staging.run(command)
    ((volume, target),) = set(re.findall(r"source=(\w+),target=([\w/]+)", refused.stdout))
    database = {"image": "postgres:18", "volumes": [f"pgdata:{target}"]}
    staging.add_to_file(yaml.safe_dump({"services": {"db": database}, "volumes": {"pgdata": {"name": volume}}}))
    assert "warning:" not in staging.run("swarm stack deploy staging")
    staging.check_orders(18)
