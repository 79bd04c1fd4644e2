"""Defines when a routed task or a member is ready, and how long a stopping one may finish its requests.

A task is *running* once its program has started and passed its health check. A routed task is *ready* while, in
addition, each routed port accepts connections at the address that the proxies use, and has answered one request: servers such as
gunicorn open their port before they load the application. Its node checks that for as long as
the task runs (`plan/nodes/readiness.py`), and everything else reads the result from the task's status.

A member is *ready* while its `ready` command passes, so that the service can do without another one. The node only reports:
a member that is not ready keeps running, and keeps its names and its traffic.
"""

from __future__ import annotations

from ipaddress import ip_address

from swarm.classes import frozen
from swarm.model.health import FailedProbe
from swarm.model.ids import NEVER, Instant
from swarm.model.specs import ContainerSpec, HealthCheck, ProcessSpec, ServiceSpec, UpdateConfig
from swarm.model.visibility import Redacted, Shown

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


PROBE_INTERVAL_S, PROBE_TIMEOUT_S = 5.0, 30.0
"""The defaults for a service whose health check sets none."""
UNREADY_PROBE_INTERVAL_S_MIN = 1.0
ELECTION_S_MAX = 60.0
"""Seconds for which a ready member's command may fail only because the members are electing a leader."""
OUTPUT_REPORT_INTERVAL_S = 30.0
"""The minimum time between two reports that differ only in the command's output. Each is a write to the Raft log."""


@frozen(weakref_slot=False)
class MemberStatus:
    """The result of a member's `ready` command. The times are those of its node's clock."""

    since: Shown[Instant] = NEVER
    """The time at which the task started, or last became ready or unready."""
    is_ready: Shown[bool] = False
    was_ready: Shown[bool] = False
    """Whether the member is ready, or has been at some time."""
    is_overdue: Shown[bool] = False
    """Whether the member has been unready for longer than an election explains."""
    failure: Shown[FailedProbe | None] = None
    failed_at: Shown[Instant] = NEVER

    def describe(self) -> str:
        """Return why the member is not ready, as a phrase that follows its name, or an empty string."""
        if self.is_ready:
            return ""
        text = "is no longer ready" if self.was_ready else "is not ready yet"
        return text if self.failure is None else f"{text}; the ready command failed: {self.failure.result}"


@frozen
class MemberObstacle:
    """The reason why a service with members cannot do without a node now."""

    service: Shown[str]
    text: Redacted[str]
    is_lasting: Shown[bool] = False
    """Whether waiting does not help."""


def advance_member_status(current: MemberStatus, failure: FailedProbe | None, now: Instant) -> MemberStatus:
    """Return the status after a run of the command. `failure` is None if it has passed."""
    if failure is None:
        return current if current.is_ready else MemberStatus(now, is_ready=True, was_ready=True)
    since = now if current.is_ready else min(current.since, now)  # clocks go back, too
    is_overdue = current.is_overdue or now - since >= ELECTION_S_MAX
    is_repeated = failure == current.failure or abs(now - current.failed_at) < OUTPUT_REPORT_INTERVAL_S
    if current.failure is not None and is_repeated and is_overdue == current.is_overdue:
        return current
    return MemberStatus(since, False, current.was_ready, is_overdue, failure, now)


def compute_member_probe_interval_s(health: HealthCheck | None, current: MemberStatus, now: Instant) -> float:
    """Return the seconds until the next run. A member that has just become unready is asked more often."""
    interval_s = (health and health.interval_s) or PROBE_INTERVAL_S
    if current.is_ready:
        return interval_s
    return min(interval_s, max(UNREADY_PROBE_INTERVAL_S_MIN, (now - current.since) / 8))
