"""Does what the tutorial asks the reader to do by hand, and checks the claims that it makes in prose.

Each action is tied to a sentence of the page, and runs when the reader gets there. A customer places orders from the
first order to the end. A confirmed order may be missing only where the page says so: after the failover to a copy, and
after the restore of a backup.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from functools import partial

from swarm.testing.daemons import wait_until
from tests.lab.journey.build import Artifacts
from tests.lab.journey.customer import Customer, find_lost
from tests.lab.journey.page import Step, parse_steps
from tests.lab.journey.reader import PATIENCE_S, SERVERS, JourneyError, Reader, open_reader
from tests.lab.machines import ROOT
from tests.lab.servers import get_public_address

PAGE = ROOT / "docs/tutorial.md"
HOST = "shop.example.com"
COPY_INTERVAL_S = 60.0
CLOCK_MARGIN_S = 1.0

Action = Callable[["Story"], str | None]
ACTIONS: dict[str, Action] = {}


def at(*sentences: str) -> Callable[[Action], Action]:
    """Run the decorated action at each of these sentences of the page."""

    def register(action: Action) -> Action:
        ACTIONS.update(dict.fromkeys(sentences, action))
        return action

    return register


class Story:
    def __init__(self, reader: Reader) -> None:
        self.reader = reader
        self.customer = Customer(HOST, reader.internet.roots)
        self._loss_windows: list[tuple[float, float]] = []
        """The periods whose orders the page allows to be lost."""
        self._powered_off_at = 0.0
        self._backup_began_at = 0.0
        self._boot_ids: set[str] = set()

    @at("three DNS A records")
    def add_dns_records(self) -> None:
        self._set_records(SERVERS)

    @at(
        "Ask why the database is not running",
        "After a few seconds, the shop has its database again",
        "check the whole cluster",
    )
    def wait_for_output(self) -> None:
        self.reader.repeats_next_block = True

    @at("All three are *managers*")
    def check_managers(self) -> None:
        if (nodes := self.reader.machines["m1"].run("swarm node ls")).count(" Reachable") != len(SERVERS) - 1:
            raise JourneyError(f"not all servers are managers:\n{nodes}")

    @at("Create five files")
    def check_test_message(self) -> None:
        self._wait_for_message("Alerts reach webhook chat")

    @at("Every server accepts requests")
    def start_customer(self) -> None:
        self.customer.start()
        self.check_no_order_failed()

    @at("no request failed", "Your customers noticed nothing", "A rollback restores images and settings")
    def check_no_order_failed(self) -> None:
        self._check_stored_orders()
        if failed := self.customer.list_failed():
            raise JourneyError(f"{len(failed)} orders failed: {failed[:5]}")

    @at("through encrypted tunnels")
    def check_tunnels(self) -> None:
        def count_peers() -> int:
            handshakes = self.reader.machines["m1"].run("wg show all latest-handshakes").splitlines()
            return sum(not line.endswith("\t0") for line in handshakes)

        wait_until(lambda: count_peers() >= len(SERVERS) - 1, "m1 has a tunnel to each server", PATIENCE_S)

    @at("The migration ran first")
    def check_migration(self) -> None:
        self._query("select placed_at from orders limit 1")

    @at("an alert about the failed release")
    def wait_for_release_alert(self) -> str:
        return self._wait_for_message("FIRING release 3 of stack shop failed")

    @at("No confirmed order is lost", "Now power off m3 without a shutdown", "Finally,")
    def check_no_order_lost(self) -> None:
        self._check_stored_orders()

    @at("reboot the servers")
    def note_boots(self) -> None:
        self._boot_ids = self._read_boot_ids()

    @at("The database stays on m3")
    def check_reboots(self) -> None:
        if self._boot_ids & self._read_boot_ids():
            raise JourneyError("a server was not rebooted")
        if "shop_db" not in self.reader.machines["m3"].run("docker", "ps", "--format", "{{.Names}}"):
            raise JourneyError("the database is not on m3")

    @at("Wait until that copy is less than a minute old")
    def wait_for_copy(self) -> None:
        wait_until(lambda: time.time() - self._fetch_copy_time() < COPY_INTERVAL_S, "the copy is recent", PATIENCE_S)

    @at("for example in your provider's console")
    def power_off(self) -> None:
        self.reader.lab.power_off("m3")
        self._powered_off_at = time.time()

    @at("Remove its DNS record, because")
    def remove_dns_record(self) -> None:
        self._set_records(SERVERS[:2])

    @at("Within a minute, your chat shows an alert")
    def wait_for_node_alert(self) -> str:
        return self._wait_for_message("FIRING node m3")

    @at("This loses the orders placed since that copy")
    def allow_loss_since_copy(self) -> None:
        if confirmed := self.customer.list_confirmed(since=self._powered_off_at):
            raise JourneyError(f"the database took orders before m3 was fenced: {confirmed[:5]}")
        self._loss_windows.append((self._fetch_copy_time() - CLOCK_MARGIN_S, self._powered_off_at))

    @at("Power m3 on again")
    def power_on(self) -> None:
        self._check_stored_orders()
        self.reader.lab.power_on("m3")

    @at("keeps its outdated data in a separate volume")
    def check_outdated_data(self) -> None:
        m3 = self.reader.machines["m3"]
        wait_until(lambda: "shop_pgdata.lost-" in m3.attempt("docker volume ls").stdout, "m3 is back", PATIENCE_S)

    @at("restore its DNS record")
    def restore_dns_record(self) -> None:
        self._set_records(SERVERS)
        self._wait_for_orders()

    @at("make one now")
    def note_backup_time(self) -> None:
        self._backup_began_at = time.time()

    @at("the order is back")
    def allow_loss_since_backup(self) -> None:
        self._loss_windows.append((self._backup_began_at, time.time()))

    @at("You have a cluster that you know")
    def check_daemon_logs(self) -> None:
        self.customer.stop()
        self.reader.check_daemon_logs()

    def _read_boot_ids(self) -> set[str]:
        return {self.reader.machines[name].run("cat /proc/sys/kernel/random/boot_id") for name in SERVERS}

    def _set_records(self, servers: tuple[str, ...]) -> None:
        self.customer.addresses = [get_public_address(self.reader.machines[name]) for name in servers]
        self.reader.internet.set_records(HOST, self.customer.addresses)

    def _wait_for_message(self, text: str) -> str:
        """Wait until the chat shows a text, and return all its messages."""
        chat = self.reader.internet.chat
        wait_until(lambda: any(text in message for message in chat), f"the chat shows {text}", PATIENCE_S)
        return "\n".join(chat)

    def _wait_for_orders(self) -> None:
        """Wait until every server in DNS has confirmed a new order. The customer tries them in turn."""
        count, began_at = len(self.customer.addresses), time.time()

        def has_all_confirmed() -> bool:
            latest = self.customer.orders[-count:]
            return len(latest) == count and all(order.sent_at > began_at and not order.error for order in latest)

        wait_until(has_all_confirmed, "every server confirms an order", PATIENCE_S)

    def _check_stored_orders(self) -> None:
        self._wait_for_orders()
        confirmed = self.customer.list_confirmed()
        items = self._query("select item from orders").split()
        stored = set(items)
        if len(stored) < len(items):
            raise JourneyError("an order was stored twice")
        if lost := find_lost(confirmed, stored, self._loss_windows):
            raise JourneyError(f"{len(lost)} confirmed orders are lost: {lost[:5]}")
        missing = sum(order.item not in stored for order in confirmed)
        failed = len(self.customer.list_failed())
        self.reader.report(f"    orders: {len(confirmed)} confirmed, {failed} failed, {missing} lost as the page says")

    def _fetch_copy_time(self) -> float:
        (volume,) = json.loads(self.reader.machines["m1"].run("swarm volume inspect shop_pgdata --format json"))
        replicas = (directory for directory in volume["directories"] if directory["role"] == "replica")
        return max((replica["snapshot_at"] for replica in replicas), default=0.0)

    def _query(self, sql: str) -> str:
        return self.reader.machines["m1"].run("swarm", "exec", "shop_db", "--", "psql", "-U", "shop", "-Atc", sql)


def read_steps() -> list[Step]:
    return parse_steps(PAGE.read_text(), ACTIONS)


def follow(artifacts: Artifacts) -> None:
    """Follow the tutorial on four fresh machines."""
    with open_reader(artifacts, "tutorial") as reader:
        story = Story(reader)
        try:
            reader.follow(read_steps(), {sentence: partial(action, story) for sentence, action in ACTIONS.items()})
        finally:
            story.customer.stop()
        reader.report("passed")
