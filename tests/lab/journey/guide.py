"""The base of the pages' stories. A story does what the reader does by hand, and checks what the prose claims.

Each public method of a story runs at the anchor of its name (see `page.py`), which its page must have exactly once,
unless `occurs` says otherwise. So an edit of the page cannot drop a check unnoticed.
"""

from __future__ import annotations

import inspect
import itertools
import ssl
from collections.abc import Callable
from contextlib import ExitStack, closing

from swarm.testing.daemons import wait_until
from tests.lab.journey.page import Step, check_anchors, drop_section, parse_steps, read_page
from tests.lab.journey.reader import HOST, PATIENCE_S, JourneyError, Reader
from tests.lab.ledger import Ledger
from tests.lab.traffic import Browser, run_traffic

SHOP_LABS = (
    ("deploying", "docker-swarm", "access", "cluster"),
    ("monitoring", "services", "networking", "troubleshooting", "volumes", "backups", "recovery"),
)
"""The guides that share a lab with the tutorial's shop, in the order in which they run there. Each also runs alone.

Nothing can follow `cluster`, which upgrades the servers, or `recovery`, which replaces them.
"""
GUIDES = ("install", "high-availability", *itertools.chain(*SHOP_LABS))
CHORES_SECTION = "Database chores"
"""The section of `volumes` that replaces the shop's database. The later guides need that, so `test_chores.py` runs it."""

Action = Callable[..., str | None]


def occurs(times: int) -> Callable[[Action], Action]:
    """Declare how many anchors of the page name the decorated method."""

    def mark(action: Action) -> Action:
        action.times = times
        return action

    return mark


class Guide:
    def __init__(self, reader: Reader) -> None:
        self.reader, self.ledger = reader, Ledger()
        self._traffic = ExitStack()

    @classmethod
    def read_steps(cls, page: str) -> list[Step]:
        """Return the steps of the named page. Raise `PageError` if its anchors do not match this story."""
        steps, methods = parse_steps(cls._read_text(page)), filter(inspect.isfunction, vars(cls).values())
        counts = {method.__name__: getattr(method, "times", 1) for method in methods}
        check_anchors(steps, {name: count for name, count in counts.items() if not name.startswith("_")})
        return steps

    @staticmethod
    def _read_text(page: str) -> str:
        return drop_section(read_page(page), CHORES_SECTION)

    def follow(self, page: str) -> None:
        self.reader.report(f"{page}.md")
        with self._traffic:
            self.reader.follow(self.read_steps(page), self)
        self.reader.check_no_daemon_raised()

    def start_orders(self) -> None:
        """Keep placing orders, each on a new, verified HTTPS connection to the next of the shop's DNS records."""
        tls, turns = ssl.create_default_context(cadata=self.reader.internet.roots), itertools.count()

        def place_order(item: str) -> None:
            addresses = self.reader.records[HOST]
            with closing(Browser(HOST, addresses[next(turns) % len(addresses)], tls)) as browser:
                browser.fetch("/orders", {"item": item})

        self._traffic.enter_context(run_traffic(self.reader.lab.network, self.ledger, place_order))

    def stop_orders(self) -> None:
        self._traffic.close()

    def wait_for_message(self, *parts: str) -> str:
        """Wait until a message in the chat has all the parts, and return all messages."""
        chat = self.reader.internet.chat
        wait_until(lambda: any(all(it in text for it in parts) for text in chat), f"the chat shows {parts}", PATIENCE_S)
        return "\n".join(chat)

    def run(self, commands: str) -> str:
        """Run commands on the workstation, and return their output. They must succeed."""
        done = self.reader.type_in(commands)
        if done.returncode:
            raise JourneyError(f"{commands}: exit code {done.returncode}\n{done.stdout}")
        return done.stdout.strip()

    def expect(self, commands: str, text: str) -> None:
        self.reader.wait_for_output(commands, text)
