"""Defines when a routed task is ready, and how long a stopping one may finish its requests.

A task is *running* once its program has started and passed its health check. A routed task is *ready* while, in
addition, each routed port accepts connections at the address that the proxies use, and has answered one request: servers such as
gunicorn open their port before they load the application. Its node checks that for as long as
the task runs (`plan/nodes/readiness.py`), and everything else reads the result from the task's status.
"""

from __future__ import annotations

from ipaddress import ip_address

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant
from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec, UpdateConfig
from swarm.model.visibility import Shown

TRIAL_S_MAX = 5.0
"""The maximum length, in seconds, of each of the two periods in which a new version proves itself beside the old one:
first without requests, and then with a share of them.
"""
REQUEST_DRAIN_S = 30.0
"""Seconds for which a stopping task may finish its open requests, unless its stop grace period is longer."""


@frozen(weakref_slot=False)
class Listener:
    """An address on which a task accepts TCP connections."""

    address: Shown[str]
    port: Shown[int]

    @property
    def is_loopback(self) -> bool:
        return ip_address(self.address).is_loopback

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


@frozen(weakref_slot=False)
class Readiness:
    """The result of a node's checks of a task's routed ports. The times are those of the node's clock."""

    since: Shown[Instant] = NEVER
    """The time at which the task started, or last became ready or unready."""
    closed_ports: Shown[tuple[int, ...]] = ()
    """The routed ports that accept no connections, or have not answered their first request."""
    trial_since: Shown[Instant] = NEVER
    """The time since which the ports have been open, if the task still gets no requests because it is on trial."""
    is_overdue: Shown[bool] = False
    """Whether the ports have been closed for longer than a slow start explains."""
    listeners: Shown[tuple[Listener, ...]] = ()
    """A few of the addresses on which the task listens instead."""
    was_ready: Shown[bool] = False
    """Whether the task is ready, or has been at some time."""

    @property
    def is_ready(self) -> bool:
        return not self.closed_ports and not self.trial_since

    def describe(self) -> str:
        """Return why the task is not ready, as a predicate such as `does not respond at port 80 yet`, or an empty
        string if it is ready.
        """
        if not self.closed_ports:
            return "gets requests once it has stayed up for a few seconds" if self.trial_since else ""
        port = self.closed_ports[0]
        text = f"does not respond at port {port}"
        if self.was_ready:
            return f"{text} anymore"
        if not self.is_overdue:
            return f"{text} yet"
        same_port = [it for it in self.listeners if it.port == port]
        if any(it.address in ("0.0.0.0", "::") for it in same_port):
            return f"{text}, although it listens there; if it needs longer to start, add a health check with a start period"
        if same_port:
            return f"{text}: it listens only on {same_port[0]}; make the program listen on 0.0.0.0"
        if self.listeners:
            return f"{text}: it listens on {', '.join(map(str, self.listeners))}; check the route's port"
        return (
            f"{text}: check the route's port, and that the program listens on 0.0.0.0; "
            "if it needs longer to start, add a health check with a start period"
        )


def list_routed_ports(spec: ServiceSpec) -> tuple[int, ...]:
    """Return the ports on which the service's tasks must listen for its routes, in ascending order."""
    return tuple(sorted({route.port for route in spec.routes if route.port})) if spec.routes else ()


def compute_trial_s(spec: ServiceSpec) -> float:
    """Return the length of each trial period of a new version, in seconds. A shorter monitor period shortens it."""
    return min(TRIAL_S_MAX, (spec.update or UpdateConfig()).monitor_s)


def compute_request_drain_s(spec: ServiceSpec) -> float:
    """Return the maximum number of seconds that a task's stop signal waits for its open requests."""
    runtime = spec.task.runtime
    grace_s = runtime.stop_grace_s if isinstance(runtime, ContainerSpec | ProcessSpec) else None
    return max(REQUEST_DRAIN_S, grace_s or 0.0) if list_routed_ports(spec) else 0.0
