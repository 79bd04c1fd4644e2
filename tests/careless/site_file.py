"""Defines the versions of a web application, good and bad, and the Compose file that routes to it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from enum import StrEnum
from typing import Any

from attrs import frozen

PORT, OTHER_PORT = 8000, 8001
SLOW_START_S = 15.0
"""Longer than a proxy holds a request for a service without tasks."""
BRIEF_LIFE_S = 1.0


class Behavior(StrEnum):
    """What a version does when it is deployed."""

    GOOD = "good"
    SLOW = "slow"
    """Listens only after `SLOW_START_S`, and is good from then on."""
    CRASH = "crash"
    BRIEF = "brief"
    """Serves requests for `BRIEF_LIFE_S`, and then crashes."""
    UNHEALTHY = "unhealthy"
    HANG = "hang"
    """Never listens."""
    DEADLOCK = "deadlock"
    """Listens, but never responds."""
    LOOPBACK = "loopback"
    WRONG_PORT = "wrong-port"
    """Listens on `OTHER_PORT`."""
    WRONG_ROUTE = "wrong-route"
    """Is good, but its route has `OTHER_PORT`."""
    NO_IMAGE = "no-image"

    @property
    def is_good(self) -> bool:
        return self in (Behavior.GOOD, Behavior.SLOW)

    @property
    def is_silent(self) -> bool:
        """Whether the version looks like a slow one until a timeout expires."""
        return self in (Behavior.HANG, Behavior.DEADLOCK, Behavior.WRONG_PORT, Behavior.WRONG_ROUTE)


HELD_BEHAVIORS = (Behavior.GOOD, Behavior.SLOW, Behavior.CRASH, Behavior.UNHEALTHY, Behavior.NO_IMAGE)
"""The versions that cost no request even if the old task stops first: each serves or fails while requests are held."""


@frozen
class SiteFile:
    """One version of the application and its Compose file, with the name of the stack that it is deployed as."""

    stack: str
    service: str = "web"
    version: int = 1
    behavior: Behavior = Behavior.GOOD
    has_health_check: bool = False
    """Whether the version has a check that connects to its port on loopback. An unhealthy version always has a check."""
    replicas: int | None = None
    has_uploads: bool = False
    """Whether the service writes to a volume, so that each release stops the old task first."""

    @property
    def host(self) -> str:
        return f"{self.stack}.lab.test"

    @property
    def service_name(self) -> str:
        return f"{self.stack}_{self.service}"

    def render(self, source: Mapping[str, Any]) -> str:
        """Return the text of the file. `source` has the service's keys that say where its program comes from."""
        port = OTHER_PORT if self.behavior is Behavior.WRONG_ROUTE else PORT
        service = {**source, "x-routes": [f"{self.host}:{port}"]}
        if self.replicas is not None:
            service["deploy"] = {"replicas": self.replicas}
        if self.has_uploads:
            service["volumes"] = ["uploads:/uploads"]
        return json.dumps(
            {"services": {self.service: service}, **({"volumes": {"uploads": {}}} if self.has_uploads else {})}
        )
