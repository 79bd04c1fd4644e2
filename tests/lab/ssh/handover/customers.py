"""Places orders through each entrance of the shop, without ever repeating a request."""

from __future__ import annotations

import time
from collections import deque
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from select import select
from socket import create_connection

from tests.lab.journey.customer import TIMEOUT_S, Customer

PUBLISHED_PORT = 8080
EARLY_CONNECTION_S_MIN, EARLY_CONNECTION_S_MAX = 3, 8
"""The age at which a connection that was opened in advance is used, and the age at which it is discarded."""


class PortCustomer(Customer):
    """A customer who uses the published port."""

    prefix = "port-"

    def _post(self, address: str, item: str) -> int:
        with closing(HTTPConnection(address, PUBLISHED_PORT, TIMEOUT_S)) as connection:
            return _place_order(connection, self.prefix + item)


class _HttpsCustomer(Customer):
    def _connect(self, address: str) -> HTTPConnection:
        connection = HTTPConnection(self._host)
        plain = create_connection((address, 443), TIMEOUT_S)
        connection.sock = self._context.wrap_socket(plain, server_hostname=self._host)
        return connection


class BrowsingCustomer(_HttpsCustomer):
    """A customer who uses each HTTPS connection once, and opens it some seconds in advance, as a browser may."""

    prefix = "early-"

    def __init__(self, host: str, roots: str) -> None:
        super().__init__(host, roots)
        self._unused: deque[tuple[float, HTTPConnection]] = deque()

    def _post(self, address: str, item: str) -> int:
        self._unused.append((time.monotonic(), self._connect(address)))
        while self._unused and self._get_oldest_age_s() > EARLY_CONNECTION_S_MAX:
            self._unused.popleft()[1].close()
        is_due = self._unused and self._get_oldest_age_s() >= EARLY_CONNECTION_S_MIN
        with closing(self._unused.popleft()[1] if is_due else self._connect(address)) as connection:
            return _place_order(connection, self.prefix + item)

    def _get_oldest_age_s(self) -> float:
        return time.monotonic() - self._unused[0][0]


class ReturningCustomer(_HttpsCustomer):
    """A customer who keeps one HTTPS connection to each server, until the server closes it or asks for a new one."""

    prefix = "kept-"

    def __init__(self, host: str, roots: str) -> None:
        super().__init__(host, roots)
        self._connections: dict[str, HTTPConnection] = {}

    def _post(self, address: str, item: str) -> int:
        connection = self._connections.get(address)
        # Like any connection pool, notice that an idle connection has been closed before sending on it.
        if connection is None or connection.sock is None or select([connection.sock], [], [], 0)[0]:
            connection = self._connections[address] = self._connect(address)
        try:
            return _place_order(connection, self.prefix + item)
        except (OSError, HTTPException):
            connection.close()
            raise


CUSTOMER_KINDS = (BrowsingCustomer, ReturningCustomer, PortCustomer)


def _place_order(connection: HTTPConnection, item: str) -> int:
    connection.request("POST", "/orders", f"item={item}")
    with connection.getresponse() as response:
        response.read()
        return response.status
