"""Runs a container's health check between the engine's own probes, so that a task gets traffic soon after it is ready.

The engine's first probe comes after a whole interval, by default 30 s. Its `StartInterval` setting needs Docker 25 and
a start period, and a shorter `Interval` would last for the container's life. **An extra probe can make a task healthy,
but never unhealthy.** Failures are counted by the engine alone, so extra probes use up no retries, and an engine that
refuses them only delays the start.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from itertools import takewhile
from typing import Any

import trio

from swarm.classes import frozen
from swarm.executors.base import ExecutorError
from swarm.executors.docker.container_exec import ContainerExecRunner
from swarm.executors.docker.inspection import DEFAULT_HEALTH_TIMEOUT_NS, get_health_state
from swarm.executors.exec import ExecSpec
from swarm.model.addresses.subnets import ENGINE_DNS_ADDRESS
from swarm.model.health import DEFAULT_START_INTERVAL_S
from swarm.model.readiness import Listener
from swarm.model.specs import ContainerSpec
from swarm.ports.published_ports.listeners import read_listeners
from swarm.ports.system.processes import read_cgroup_paths
from swarm.runtime.scope import run_shielded

DEFAULT_SHELL = ("/bin/sh", "-c")


@frozen
class PassedProbe:
    """A successful extra probe. The engine's health state does not reflect it."""

    at: float
    """The Unix time at which the probe ended."""
    failing_streak: int
    """The engine's count of failed probes at that time."""

    def correct_health(self, found: dict[str, Any]) -> dict[str, Any]:
        """Return a copy of an inspected container with the health state that it would have if the engine had run this
        probe.

        A successful probe resets the count of consecutive failures and ends the start period. The copy therefore counts
        all of the engine's probes that have failed since this one, and no earlier ones.
        """
        health = get_health_state(found)
        logged = sum(1 for _ in takewhile(self._is_later_failure, reversed(health.get("Log") or ())))
        # The log keeps only five probes, so also use the growth of the engine's count. Subtract one for a probe that
        # may have been under way when this one passed.
        streak = max(logged, health.get("FailingStreak", 0) - self.failing_streak - 1)
        corrected = {**health, "FailingStreak": streak, "Status": "unhealthy" if streak else "healthy"}
        return {**found, "State": {**found["State"], "Health": corrected}}

    def _is_later_failure(self, probe: dict[str, Any]) -> bool:
        return probe.get("ExitCode") != 0 and datetime.fromisoformat(probe["Start"]).timestamp() > self.at


def get_start_interval_s(found: dict[str, Any], spec: ContainerSpec) -> float:
    """Return the seconds between extra probes. The spec is needed because engines before version 25 drop the setting."""
    declared_s = spec.health.start_interval_s if spec.health is not None else 0.0
    return declared_s or (found["Config"]["Healthcheck"].get("StartInterval") or 0) / 1e9 or DEFAULT_START_INTERVAL_S


def build_probe_command(found: dict[str, Any]) -> tuple[str, ...]:
    """Return the command line of an inspected container's health check, which may come from its image."""
    kind, *words = found["Config"]["Healthcheck"]["Test"]
    return (*(found["Config"].get("Shell") or DEFAULT_SHELL), *words) if kind == "CMD-SHELL" else tuple(words)


async def run_extra_probe(programs: ContainerExecRunner, found: dict[str, Any]) -> bool:
    """Run an inspected container's health check once, and return True if it passes within its timeout."""
    if _may_be_initializing(found):
        return False
    timeout_s = (found["Config"]["Healthcheck"].get("Timeout") or DEFAULT_HEALTH_TIMEOUT_NS) / 1e9
    with suppress(ExecutorError):
        process = await programs.create(found["Id"], ExecSpec(build_probe_command(found)))
        try:
            await process.start()
            await process.check_not_paused()
            with trio.move_on_after(timeout_s):
                return await process.run(_discard_output) == 0
            await run_shielded(process.aclose)
        finally:
            # On cancellation, let the probe finish instead of killing it. PostgreSQL, running as process 1, would
            # mistake a killed orphan process for a crashed backend.
            await run_shielded(process.disconnect)
    return False


def _may_be_initializing(found: dict[str, Any]) -> bool:
    """Return True if an inspected container exposes a TCP port, and is not seen to accept connections from outside.

    The images of PostgreSQL, MySQL and MongoDB initialize their data with a temporary server on a Unix socket or on
    loopback. Common health checks pass against that server, and work only because it is usually gone before the
    engine's first probe.
    """
    is_server = any(port.partition("/")[2] in ("", "tcp") for port in found["Config"].get("ExposedPorts") or ())
    return is_server and all(listener.is_loopback for listener in _list_listeners(found))


def has_open_port(found: dict[str, Any]) -> bool:
    """Return True if an inspected container is seen to listen on a TCP port."""
    return bool(read_open_ports(found))


def read_open_ports(found: dict[str, Any]) -> frozenset[int] | None:
    """Return the TCP ports on which an inspected container listens, or None if it shares another's network namespace."""
    ports = (listener.port for listener in _list_listeners(found) if listener.address != ENGINE_DNS_ADDRESS)
    return None if _shares_network(found) else frozenset(ports)


def _shares_network(found: dict[str, Any]) -> bool:
    mode = found["HostConfig"].get("NetworkMode") or ""
    return mode == "host" or mode.startswith("container:")


def _list_listeners(found: dict[str, Any]) -> list[Listener]:
    """Return an inspected container's TCP listeners. The list is empty if they cannot be seen, as when the container
    shares the network namespace of the host or of another container.
    """
    pid = found["State"]["Pid"]
    # The PID may belong to another host or namespace.
    if _shares_network(found) or found["Id"] not in read_cgroup_paths(pid):
        return []
    return read_listeners(pid)


async def _discard_output(data: bytes, is_error: bool) -> None:
    """Discard a probe's output. Users see only the output of the engine's own probes."""
