"""Places orders in the tutorial's shop over HTTPS, and keeps track of which ones the shop has confirmed."""

from __future__ import annotations

import itertools
import socket
import ssl
import threading
import time
from collections.abc import Collection, Sequence
from http.client import HTTPConnection, HTTPException

from attrs import frozen

INTERVAL_S = 0.25
TIMEOUT_S = 30.0


@frozen
class Order:
    """One request. Its times are those of the wall clock, which the lab's machines share with the host."""

    item: str
    sent_at: float
    answered_at: float
    error: str
    """Why the order was not confirmed, or empty if it was. An order that failed may be in the database all the same."""


class Customer:
    """A thread that sends each order to the next of the host's addresses, verifies the certificate, and never retries."""

    def __init__(self, host: str, roots: str) -> None:
        self.addresses: Sequence[str] = ()
        """The host's current DNS records."""
        self.orders: list[Order] = []
        self._host = host
        self._context = ssl.create_default_context(cadata=roots)
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._place_orders)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        if self._thread.is_alive():
            self._thread.join()

    def list_confirmed(self, since: float = 0.0) -> list[Order]:
        return [order for order in self.orders[:] if not order.error and order.sent_at >= since]

    def list_failed(self, since: float = 0.0) -> list[Order]:
        return [order for order in self.orders[:] if order.error and order.sent_at >= since]

    def _place_orders(self) -> None:
        for number in itertools.count():
            addresses, item, sent_at = self.addresses, f"item-{number}", time.time()
            address = addresses[number % len(addresses)]
            try:
                status = self._post(address, item)
                error = "" if status == 200 else f"{address}: status {status}"
            except (OSError, HTTPException) as failure:
                error = f"{address}: {failure!r}"
            self.orders.append(Order(item, sent_at, time.time(), error))
            if self._stopped.wait(INTERVAL_S):
                return

    def _post(self, address: str, item: str) -> int:
        with (
            socket.create_connection((address, 443), TIMEOUT_S) as plain,
            self._context.wrap_socket(plain, server_hostname=self._host) as secure,
        ):
            connection = HTTPConnection(self._host)
            connection.sock = secure
            connection.request("POST", "/orders", f"item={item}", {"Content-Type": "application/x-www-form-urlencoded"})
            with connection.getresponse() as response:
                response.read()
                return response.status


def find_lost(
    confirmed: Sequence[Order], stored: Collection[str], windows: Sequence[tuple[float, float]]
) -> list[Order]:
    """Return the confirmed orders that are not stored, except those that overlap a time window in which loss is allowed."""
    return [
        order
        for order in confirmed
        if order.item not in stored
        and not any(start <= order.answered_at and order.sent_at <= end for start, end in windows)
    ]
