"""Checks that a bad release never takes the site down, from what the site's visitors and its application see.

    1. Every request gets the application's response.
    2. The application handles no POST twice.

This is a test oracle. It knows nothing of the cluster's state or design, and must never be loosened to fit them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from threading import RLock

from attrs import frozen

REQUEST_S_MAX = 20.0
PATIENCE_S = 40.0
"""Seconds after which a visitor gives up on a request."""


@frozen
class Request:
    """A visitor's request, for which the application needs `duration_s`."""

    id: int
    method: str
    duration_s: float


class Visits:
    """The record of all requests to one site. Safe to call from any thread."""

    def __init__(self, log: Callable[[str], None], request_s_max: float = REQUEST_S_MAX) -> None:
        self._request_s_max = request_s_max
        self.violations: list[str] = []
        self.sent = self.lost = self.repeated = 0
        self._versions: dict[int, int] = {}
        """The version that responded to each request."""
        self._runs: Counter[int] = Counter()
        self._log = log
        self._lock = RLock()

    def draw_request(self, draw: Random, method: str) -> Request:
        """Return the next request. Most take no time, and some take up to `request_s_max`."""
        (limit_s,) = draw.choices((0.0, 3.0, self._request_s_max), (75, 20, 5))
        with self._lock:
            self.sent += 1
            return Request(self.sent, method, round(draw.uniform(0, limit_s), 1))

    def record_post(self, request_id: int) -> None:
        """Record that the application has begun to handle a POST."""
        with self._lock:
            self._runs[request_id] += 1
            if self._runs[request_id] == 2:
                self.repeated += 1
                self.fail(f"repeated: POST {request_id} ran twice")

    def record_response(self, request: Request, version: int) -> None:
        with self._lock:
            self._versions[request.id] = version
            if request.method == "POST" and not self._runs[request.id]:
                self.fail(f"broken test: POST {request.id} got a response, but the application did not report it")

    def record_loss(self, request: Request, reason: str) -> None:
        with self._lock:
            self.lost += 1
            self.fail(f"lost: {request.method} {request.id} of {request.duration_s:g} s {reason}")

    def list_versions(self, after_id: int) -> list[int]:
        """Return the version of each response so far to the requests that followed request `after_id`."""
        with self._lock:
            return [self._versions[id] for id in range(after_id + 1, self.sent + 1) if id in self._versions]

    def fail(self, text: str) -> None:
        with self._lock:
            self.violations.append(text)
            self._log(f"VIOLATION {text}")
