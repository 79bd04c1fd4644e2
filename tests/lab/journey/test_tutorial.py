"""Executes the tutorial as it is written, on three empty servers, and checks the claims that it makes in prose.

A customer places orders from the first order to the end. A confirmed order may be missing only where the page says so:
after the failover to a copy, and after the restore of a backup.
"""

from __future__ import annotations

import json
import time

import pytest

from swarm.testing.daemons import wait_until
from tests.lab.journey.guide import Guide, occurs
from tests.lab.journey.page import Commands
from tests.lab.journey.reader import HOST, PATIENCE_S, SERVERS, JourneyError, Reader, needs_reader, open_reader
from tests.lab.ledger import find_lost, find_repeated
from tests.lab.trees import Tree

COPY_INTERVAL_S = 60.0
CLOCK_MARGIN_S = 1.0


class Story(Guide):
    def __init__(self, reader: Reader) -> None:
        super().__init__(reader)
        self._loss_windows: list[tuple[float, float]] = []
        """The periods whose orders the page allows to be lost."""
        self._powered_off_at = 0.0
        self._backup_began_at = 0.0
        self._boot_ids: set[str] = set()

    def add_balancer(self) -> None:
        self.reader.set_balancer()

    @occurs(3)
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    def check_managers(self) -> None:
        if (nodes := self.reader.machines["m1"].run("swarm node ls")).count(" Reachable") != len(SERVERS) - 1:
            raise JourneyError(f"not all servers are managers:\n{nodes}")

    def check_test_message(self) -> None:
        self.wait_for_message("Alerts reach webhook chat")

    def start_customer(self) -> None:
        self.start_orders()
        self.check_no_order_failed()

    @occurs(3)
    def check_no_order_failed(self) -> None:
        self._check_stored_orders()
        if failed := self.ledger.list_failed():
            raise JourneyError(f"{len(failed)} orders failed: {failed[:5]}")

    def check_tunnels(self) -> None:
        def count_peers() -> int:
            handshakes = self.reader.machines["m1"].run("wg show all latest-handshakes").splitlines()
            return sum(not line.endswith("\t0") for line in handshakes)

        wait_until(lambda: count_peers() >= len(SERVERS) - 1, "m1 has a tunnel to each server", PATIENCE_S)

    def check_migration(self) -> None:
        self._query("select placed_at from orders limit 1")

    def wait_for_release_alert(self) -> str:
        return self.wait_for_message("FIRING release 3 of stack shop failed")

    @occurs(3)
    def check_no_order_lost(self) -> None:
        self._check_stored_orders()

    def note_boots(self) -> None:
        self._boot_ids = self._read_boot_ids()

    def check_reboots(self) -> None:
        if self._boot_ids & self._read_boot_ids():
            raise JourneyError("a server was not rebooted")
        if "shop_db" not in self.reader.machines["m3"].run("docker", "ps", "--format", "{{.Names}}"):
            raise JourneyError("the database is not on m3")

    def wait_for_copy(self) -> None:
        wait_until(lambda: time.time() - self._fetch_copy_time() < COPY_INTERVAL_S, "the copy is recent", PATIENCE_S)

    def power_off(self) -> None:
        self.reader.lab.power_off("m3")
        self._powered_off_at = time.time()

    def check_home_page(self) -> None:
        self.expect(f"curl -fsS --fail-early --max-time 3 'https://{HOST}/?[1-9]'", "Welcome")

    def wait_for_node_alert(self) -> str:
        return self.wait_for_message("FIRING node m3")

    def allow_loss_since_copy(self) -> None:
        if confirmed := self.ledger.list_confirmed(since=self._powered_off_at):
            raise JourneyError(f"the database took orders before m3 was fenced: {confirmed[:5]}")
        self._loss_windows.append((self._fetch_copy_time() - CLOCK_MARGIN_S, self._powered_off_at))

    def power_on(self) -> None:
        self._check_stored_orders()
        self.reader.lab.power_on("m3")

    def check_outdated_data(self) -> None:
        m3 = self.reader.machines["m3"]
        wait_until(lambda: "shop_pgdata.lost-" in m3.attempt("docker volume ls").stdout, "m3 is back", PATIENCE_S)
        self._wait_for_orders()

    def note_backup_time(self) -> None:
        self._backup_began_at = time.time()

    def allow_loss_since_backup(self) -> None:
        self._loss_windows.append((self._backup_began_at, time.time()))

    def check_daemon_logs(self) -> None:
        self.stop_orders()
        self.reader.check_daemon_logs()

    def _read_boot_ids(self) -> set[str]:
        return {self.reader.machines[name].run("cat /proc/sys/kernel/random/boot_id") for name in SERVERS}

    def _wait_for_orders(self) -> None:
        """Wait until as many new orders in a row are confirmed as there are servers, which get them in turn."""
        count, began_at = len(SERVERS), time.time()

        def has_all_confirmed() -> bool:
            latest = self.ledger.orders[-count:]
            return len(latest) == count and all(order.sent_at > began_at and not order.error for order in latest)

        wait_until(has_all_confirmed, "every server confirms an order", PATIENCE_S)

    def _check_stored_orders(self) -> None:
        self._wait_for_orders()
        confirmed = self.ledger.list_confirmed()
        stored = self._query("select item from orders").split()
        assert not find_repeated(stored)
        if lost := find_lost(confirmed, stored, self._loss_windows):
            raise JourneyError(f"{len(lost)} confirmed orders are lost: {lost[:5]}")
        missing = len(find_lost(confirmed, stored))
        failed = len(self.ledger.list_failed())
        self.reader.report(f"    orders: {len(confirmed)} confirmed, {failed} failed, {missing} lost as the page says")

    def _fetch_copy_time(self) -> float:
        (volume,) = json.loads(self.reader.machines["m1"].run("swarm volume inspect shop_pgdata --format json"))
        replicas = (directory for directory in volume["directories"] if directory["role"] == "replica")
        return max((replica["snapshot_at"] for replica in replicas), default=0.0)

    def _query(self, sql: str) -> str:
        return self.reader.machines["m1"].run("swarm", "exec", "shop_db", "--", "psql", "-U", "shop", "-Atc", sql)


def test_tutorial_can_be_executed_and_begins_with_setup() -> None:
    setup = next(step for step in Story.read_steps("tutorial") if isinstance(step, Commands))
    assert [line.split()[:2] for line in setup.text.splitlines()] == [["pipx", "install"], ["swarm", "setup"]]


@pytest.mark.lab
@needs_reader
def test_tutorial() -> None:
    with open_reader("tutorial", Tree.EMPTY) as reader:
        Story(reader).follow("tutorial")
