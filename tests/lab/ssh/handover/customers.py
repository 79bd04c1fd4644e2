"""The visits that place orders through each entrance of the shop. A request's path names the kind of its visit."""

from __future__ import annotations

import ssl
import time
from collections import deque
from collections.abc import Sequence
from contextlib import closing
from itertools import cycle

from tests.lab.traffic import Browser

PUBLISHED_PORT = 8080
EARLY_CONNECTION_S_MIN, EARLY_CONNECTION_S_MAX = 3, 8
"""The age at which a connection that was opened in advance is used, and the age at which it is discarded."""


class Customers:
    """Three kinds of visit, each of which goes to the servers in turn. Two visits of one kind must not overlap."""

    def __init__(self, host: str, addresses: Sequence[str], tls: ssl.SSLContext) -> None:
        self._host, self._tls = host, tls
        self._port_addresses, self._early_addresses = cycle(addresses), cycle(addresses)
        self._kept = deque(Browser(host, address, tls) for address in addresses)
        self._unused: deque[tuple[float, Browser]] = deque()

    def order_through_port(self, item: str) -> None:
        with closing(Browser(self._host, next(self._port_addresses), None, PUBLISHED_PORT)) as browser:
            browser.fetch("/port", {"item": item})

    def order_on_kept_connection(self, item: str) -> None:
        """Keep one HTTPS connection to each server, until the server closes it or asks for a new one."""
        self._kept.rotate()
        self._kept[0].close_if_dropped()
        self._kept[0].fetch("/kept", {"item": item})

    def order_on_early_connection(self, item: str) -> None:
        """Use each HTTPS connection once, and open it some seconds in advance, as a browser may."""
        address = next(self._early_addresses)
        self._unused.append((time.monotonic(), self._connect(address)))
        while self._unused and self._get_oldest_age_s() > EARLY_CONNECTION_S_MAX:
            self._unused.popleft()[1].close()
        is_due = self._unused and self._get_oldest_age_s() >= EARLY_CONNECTION_S_MIN
        with closing(self._unused.popleft()[1] if is_due else self._connect(address)) as browser:
            browser.fetch("/early", {"item": item})

    def close(self) -> None:
        for browser in (*self._kept, *(unused for _, unused in self._unused)):
            browser.close()

    def _connect(self, address: str) -> Browser:
        browser = Browser(self._host, address, self._tls)
        browser.connect()
        return browser

    def _get_oldest_age_s(self) -> float:
        return time.monotonic() - self._unused[0][0]
