"""The story of docs/high-availability.md. A customer orders from before the move until the backup, and loses no order."""

from __future__ import annotations

import time

from swarm.testing.daemons import wait_until
from tests.lab.images import Image, build_postgres, build_postgres_ha_base, build_python
from tests.lab.internet import ADDRESS
from tests.lab.journey.guide import Guide, occurs
from tests.lab.journey.reader import PATIENCE_S, read_shop_files
from tests.lab.ledger import find_lost, find_repeated
from tests.ports.backups.s3 import S3_PORT

OUTAGE_S_MAX = 60
S3_URL = f"http://{ADDRESS}:{S3_PORT}"
"""Containers do not trust the lab's certificate authority."""
IN_MEMBER = "docker exec $(docker ps --quiet --filter name=^shop_pg)"


def build_images() -> list[Image]:
    requirements = read_shop_files()["requirements.txt"].text.splitlines()[1:]
    return [build_python(*requirements, "boto3~=1.40"), build_postgres(), build_postgres_ha_base()]


class Story(Guide):
    @occurs(3)
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    def add_balancer(self) -> None:
        self.reader.set_balancer()

    def start_customer(self) -> None:
        self.start_orders()
        self._wait_for_order()

    def stop_customer(self) -> None:
        self.stop_orders()

    @occurs(2)
    def check_orders(self) -> None:
        self._wait_for_order()
        self._wait_for_members("m1", "m2")

    def check_old_volume(self) -> None:
        self.expect("swarm volume ls", "shop_pgdata")

    def create_bucket(self) -> None:
        s3, self.reader.placeholders["YOUR-S3-URL"] = self.reader.internet.s3, S3_URL
        signature = f"--aws-sigv4 aws:amz:us-east-1:s3 --user '{s3.access_key}:{s3.secret_key}'"
        self.run(f"curl -fsS {signature} -X PUT {S3_URL}/shop-uploads")

    def put_primary_on_m3(self) -> None:
        """Choose the worst case."""
        m3 = self.reader.machines["m3"]
        self.expect("swarm svc ls | grep shop_pg", "3/3")
        if self._query("m3", "select pg_is_in_recovery()") != ["f"]:
            m3.run(f"{IN_MEMBER} sh -c 'patronictl switchover --force --candidate $(uname -n)'")
        standbys = "select count(*) from pg_stat_replication where sync_state = 'quorum'"
        wait_until(lambda: self._query("m3", standbys) == ["2"], "m3 has the primary, with two standbys", PATIENCE_S)
        self.expect("swarm svc ls | grep shop_pg", "3/3")
        self._wait_for_order()

    def power_off(self) -> None:
        self.reader.lab.power_off("m3")
        lost_at = time.time()
        self._wait_for_order()
        outage_s = time.time() - lost_at
        self.reader.report(f"    an order was confirmed after {outage_s:.0f} s")
        assert outage_s < OUTAGE_S_MAX

    def wait_for_node_alert(self) -> None:
        self.wait_for_message("FIRING node m3")

    def add_server(self) -> None:
        self.reader.add_server("m4")

    def update_balancer(self) -> None:
        self.reader.set_balancer(["m1", "m2", "m4"])

    def check_members(self) -> None:
        self._wait_for_order()
        self._wait_for_members("m1", "m2", "m4")

    def check_restored_members(self) -> None:
        self._wait_for_members("m1", "m2", "m4")
        self.expect("curl -fsS https://shop.example.com/orders -d item=pears", '"id"')

    def _wait_for_order(self) -> None:
        since = time.time()
        wait_until(lambda: self.ledger.list_confirmed(since), "an order is confirmed", PATIENCE_S)

    def _wait_for_members(self, *servers: str) -> None:
        """Wait until the member on each server has every order that is confirmed by now, once."""
        confirmed = self.ledger.list_confirmed()

        def has_all_orders(server: str) -> bool:
            stored = self._query(server, "select item from orders")
            return not find_lost(confirmed, stored) and not find_repeated(stored)

        wait_until(lambda: all(map(has_all_orders, servers)), f"the members on {servers} have all orders", PATIENCE_S)
        self.reader.report(f"    orders: {len(confirmed)} confirmed, {len(self.ledger.list_failed())} failed, 0 lost")

    def _query(self, server: str, statement: str) -> list[str]:
        return self.reader.machines[server].attempt(f'{IN_MEMBER} psql -Atc "{statement}" shop').stdout.splitlines()
