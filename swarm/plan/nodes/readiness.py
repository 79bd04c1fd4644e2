"""Turns the results of a node's probes into a routed task's `Readiness`, and schedules the probes. Pure.

    closed -> on trial -> ready        closed -> ready, if no other version is serving
      ^----------'----------'

The node only reports; it never stops a task for a closed port. The program may be migrating its data before it listens,
and it may still serve its other ports.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve

from swarm.classes import frozen
from swarm.model.addresses.subnets import ENGINE_DNS_ADDRESS
from swarm.model.ids import Instant
from swarm.model.readiness import Listener, Readiness, compute_trial_s
from swarm.model.specs import ServiceSpec, UpdateConfig

LISTEN_TIMEOUT_S = 120.0
"""Seconds after which a closed port is overdue, unless the service's monitor period is longer. Until then, a wrong port
cannot be distinguished from a slow start.
"""
LOOPBACK_TIMEOUT_S = 15.0
"""The same limit for a program that has opened the port, but only on loopback. Some do that briefly while they initialize."""
DIAGNOSIS_DELAY_S = 3.0
"""Seconds for which a port must be closed before the node looks up where the task listens."""
LISTENERS_MAX = 3
PROBE_INTERVAL_S_MIN = 0.05
UNREADY_PROBE_INTERVAL_S_MAX, READY_PROBE_INTERVAL_S_MAX = 1.0, 5.0


@frozen
class ProbeResult:
    """One examination of a task's routed ports."""

    at: Instant
    closed_ports: tuple[int, ...] = ()
    listeners: tuple[Listener, ...] = ()
    is_other_version_serving: bool = False
    """Whether ready tasks of other revisions, and only those, receive the routes' requests."""


def advance_readiness(spec: ServiceSpec, current: Readiness | None, probe: ProbeResult) -> Readiness | None:
    """Return the task's readiness after a probe. None stands for a task that an earlier release started, which is ready."""
    now = probe.at
    # A ready task stays so, or has closed a port.
    if current is None or current.is_ready:
        return Readiness(now, probe.closed_ports, was_ready=True) if probe.closed_ports else current
    unready = Readiness(min(current.since, now), probe.closed_ports, was_ready=current.was_ready)  # clocks go back, too
    # The ports are open.
    if not probe.closed_ports:
        trial_since = min(current.trial_since or now, now)
        is_on_trial = probe.is_other_version_serving and now - trial_since < compute_trial_s(spec)
        return evolve(unready, trial_since=trial_since) if is_on_trial else Readiness(now, was_ready=True)
    # A port is still closed.
    if current.is_overdue:
        return evolve(current, closed_ports=probe.closed_ports)
    same_port = [it for it in probe.listeners if it.port in probe.closed_ports]
    is_loopback = bool(same_port) and all(it.is_loopback for it in same_port)
    timeout_s = max(LOOPBACK_TIMEOUT_S if is_loopback else LISTEN_TIMEOUT_S, (spec.update or UpdateConfig()).monitor_s)
    if now - unready.since < timeout_s:
        return unready
    return evolve(unready, is_overdue=True, listeners=_choose_listeners(probe.listeners, probe.closed_ports))


def needs_diagnosis(current: Readiness | None, now: Instant) -> bool:
    """Return True if the next `ProbeResult` with a closed port should include the task's listeners."""
    return (
        current is not None
        and bool(current.closed_ports)
        and not current.is_overdue
        and now - current.since >= DIAGNOSIS_DELAY_S
    )


def compute_probe_interval_s(current: Readiness | None, now: Instant) -> float:
    """Return the number of seconds until the next probe. Probes are frequent after a change, and then become rarer."""
    if current is None:
        return READY_PROBE_INTERVAL_S_MAX
    if current.is_ready:
        return min(max(UNREADY_PROBE_INTERVAL_S_MAX, (now - current.since) / 4), READY_PROBE_INTERVAL_S_MAX)
    return min(max(PROBE_INTERVAL_S_MIN, (now - current.since) / 8), UNREADY_PROBE_INTERVAL_S_MAX)


def _choose_listeners(listeners: Iterable[Listener], closed_ports: tuple[int, ...]) -> tuple[Listener, ...]:
    own = {it for it in listeners if it.address != ENGINE_DNS_ADDRESS}
    return tuple(sorted(own, key=lambda it: (it.port not in closed_ports, it.port, it.address))[:LISTENERS_MAX])
