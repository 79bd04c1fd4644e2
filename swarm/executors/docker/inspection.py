"""Interprets the engine's inspect results, system information, and error messages. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from pathlib import PurePosixPath
from typing import Any

from swarm.executors.base import OUT_OF_MEMORY, Exit
from swarm.model.health import FailedProbe, ProbeStage, format_probe_output
from swarm.model.objects import PortStatus
from swarm.model.specs import Mount

CREATED_STATE = "created"
SIGKILL_EXIT_CODE = 137
"""The exit code of a process that was killed by SIGKILL."""
EXITED_STATES = frozenset({"exited", "dead", "stopped"})
"""The states of a container that has exited. Podman reports `stopped` until it has cleaned up."""
NOT_RUNNING_STATES = EXITED_STATES | {CREATED_STATE, "removing"}
DEFAULT_HEALTH_RETRIES = 3
"""The engine's default number of health check retries, used if neither the spec nor the image sets one."""
DEFAULT_HEALTH_INTERVAL_NS = 30 * 10**9
"""The engine's default interval between health probes."""
DEFAULT_HEALTH_TIMEOUT_NS = 30 * 10**9
"""The engine's default time limit for one health probe."""
PROBE_OVERRUN_S_MAX = 3.0
"""Seconds that a responsive engine may need, beyond a probe's timeout, to start and to kill the probe."""
_NO_PROBE_RESULT = -1
"""The exit code that the engine records for a probe that timed out or could not be run."""
_PROBE_NOT_STARTED_TEXT = "timed out starting health check"
_PORT_USED_BY_PROGRAM_TEXT, _PORT_USED_BY_CONTAINER_TEXT = "address already in use", "port is already allocated"
"""The phrases in the engine's errors that mean that a port is in use."""
_ENDPOINT_ERROR_PREFIX_PATTERN = re.compile(
    r"(failed to set up container networking: )?"
    r"driver failed programming external connectivity on endpoint \S+( \([0-9a-f]+\))?: "
)


def get_container_root_ids(info: Mapping[str, Any]) -> tuple[int, int]:
    """Return the host UID and GID that a container's root user and group map to.

    An engine that remaps users (`userns-remap`) keeps its files in a directory named after these two numbers.
    """
    user, _, group = str(info.get("DockerRootDir") or "").rpartition("/")[2].partition(".")
    is_mapped = any("name=userns" in option for option in info.get("SecurityOptions") or ())
    return (int(user), int(group)) if is_mapped and user.isdecimal() and group.isdecimal() else (0, 0)


def get_custom_hostname(found: Mapping[str, Any]) -> str:
    """Return the hostname of an inspected container, or an empty string if it is the default, a prefix of the container ID."""
    hostname = str(found["Config"].get("Hostname") or "")
    return "" if found["Id"].startswith(hostname) else hostname


def list_image_volumes(found: Mapping[str, Any], declared: Iterable[Mount]) -> tuple[str, ...]:
    """Return the mount points of the volumes that an inspected container's image declares, excluding the mounts in
    `declared`.
    """
    targets = {PurePosixPath(mount.target) for mount in declared}
    volumes = [mount["Destination"] for mount in found.get("Mounts") or () if mount["Type"] == "volume"]
    return tuple(sorted(target for target in volumes if PurePosixPath(target) not in targets))


def is_running(found: dict[str, Any]) -> bool:
    return found["State"]["Status"] not in NOT_RUNNING_STATES


def get_stop_signal(found: Mapping[str, Any]) -> str:
    """Return the name or number of an inspected container's stop signal."""
    return found["Config"].get("StopSignal") or "SIGTERM"


def parse_exit_status(state: dict[str, Any]) -> Exit:
    code = int(state["ExitCode"])
    if state.get("OOMKilled") and code == SIGKILL_EXIT_CODE:  # OOMKilled is set if any of its processes was ever killed
        return Exit(code, OUT_OF_MEMORY, is_out_of_memory=True)
    return Exit(code, state.get("Error") or "")


def has_health_check(found: dict[str, Any]) -> bool:
    """Return True if an inspected container has a health check other than NONE, from either its spec or its image."""
    test = (found["Config"].get("Healthcheck") or {}).get("Test") or []
    return bool(test) and test[0] != "NONE"


def get_health_state(found: dict[str, Any]) -> dict[str, Any]:
    """Return the health state of an inspected container, or an empty dict if it has no health check."""
    return found["State"].get("Health") or {}


def is_unhealthy(found: dict[str, Any], *, is_starting: bool = False) -> bool:
    """Return whether too many of an inspected container's probes have failed in a row.

    The engine's status is not enough. It becomes "unhealthy" whenever the engine stops probing, which it does when a container
    ends or is paused, and after a pause it stays so until a probe succeeds. A probe that a pause interrupts is discarded, so
    the failing streak is reliable (moby: `CloseMonitorChannel`, and `handleProbeResult` in daemon/health.go).

    A probe that failed because the engine was slow does not count. The engine's log keeps only five probes, so a container
    whose probes always look like that is still stopped eventually.

    `is_starting` says that the container has not been healthy yet. The engine only honors the start period while the status is
    "starting", so after a pause its streak includes failures that must not count.
    """
    health = get_health_state(found)
    if not is_marked_unhealthy(found) or not health["FailingStreak"]:
        return False
    failed = (health.get("Log") or [])[-health["FailingStreak"] :]
    if health["FailingStreak"] - sum(_is_delayed_by_engine(found, probe) for probe in failed) < get_health_retries(
        found
    ):
        return False
    return not (is_starting and _failed_in_start_period(found))


def _is_delayed_by_engine(found: dict[str, Any], probe: Mapping[str, Any]) -> bool:
    """Return True if a probe has no result, and the engine was too slow to start it or to enforce its timeout."""
    if probe.get("ExitCode") != _NO_PROBE_RESULT:
        return False
    if str(probe.get("Output")).startswith(_PROBE_NOT_STARTED_TEXT):
        return True
    timeout_s = ((found["Config"].get("Healthcheck") or {}).get("Timeout") or DEFAULT_HEALTH_TIMEOUT_NS) / 1e9
    duration = datetime.fromisoformat(probe["End"]) - datetime.fromisoformat(probe["Start"])
    return duration.total_seconds() > timeout_s + PROBE_OVERRUN_S_MAX


def is_marked_unhealthy(found: dict[str, Any]) -> bool:
    """Return True if the engine reports the container's health status as "unhealthy". In that state, further failed
    probes emit no event.
    """
    return get_health_state(found).get("Status") == "unhealthy"


def _failed_in_start_period(container_info: dict[str, Any]) -> bool:
    """Return True if the streak of failed probes that exhausted the retries began during the health check's start period."""
    check, retries = container_info["Config"].get("Healthcheck") or {}, get_health_retries(container_info)
    probes = (get_health_state(container_info).get("Log") or [])[-retries:]
    if not check.get("StartPeriod") or not probes:
        return False
    first_probe_delay = datetime.fromisoformat(probes[0]["Start"]) - datetime.fromisoformat(
        container_info["State"]["StartedAt"]
    )
    # The engine's log keeps five probes. Each older one began at least one interval before the next.
    earlier_ns = (retries - len(probes)) * (check.get("Interval") or DEFAULT_HEALTH_INTERVAL_NS)
    return bool(first_probe_delay.total_seconds() * 1e9 - earlier_ns < check["StartPeriod"])


def get_health_retries(found: dict[str, Any]) -> int:
    """Return the number of consecutive failed probes after which an inspected container is unhealthy."""
    return (found["Config"].get("Healthcheck") or {}).get("Retries") or DEFAULT_HEALTH_RETRIES


def get_health_interval_s(found: dict[str, Any]) -> float:
    """Return the seconds between the engine's probes of an inspected container."""
    return ((found["Config"].get("Healthcheck") or {}).get("Interval") or DEFAULT_HEALTH_INTERVAL_NS) / 1e9


def describe_failed_probe(found: dict[str, Any]) -> str:
    """Return the exit code and output of the probe that made an inspected container unhealthy.

    Later probes may have run while the container was being stopped, so they say nothing about its health.
    """
    health = get_health_state(found)
    log = health.get("Log") or []
    if not log:
        return "no output"
    later = max(0, health["FailingStreak"] - get_health_retries(found))
    return _describe_probe(log[max(0, len(log) - 1 - later)])


def _describe_probe(probe: Mapping[str, Any]) -> str:
    output = format_probe_output(str(probe.get("Output", "")))
    return f"exit code {probe.get('ExitCode')}" + (f", {output}" if output else "")


def has_start_period(found: dict[str, Any]) -> bool:
    """Return True if an inspected container's health check has a start period, from either its spec or its image."""
    return bool((found["Config"].get("Healthcheck") or {}).get("StartPeriod"))


def assess_start(found: dict[str, Any], default_period_s: float, extended_s: float = 0.0) -> FailedProbe | None:
    """Return the latest failed probe of an inspected container that has not been healthy yet, or None if there is none.

    `default_period_s` applies if neither the spec nor the image sets a start period. `extended_s` is a minimum period
    that always applies. All times are the engine's, so the result survives a restart of the daemon.
    """
    health = get_health_state(found)
    started_at = datetime.fromisoformat(found["State"]["StartedAt"])
    # The log of a restarted container begins with the probes of its previous run.
    log = [probe for probe in health.get("Log") or () if datetime.fromisoformat(probe["Start"]) >= started_at]
    if not log or log[-1].get("ExitCode") == 0:
        return None
    has_own_period = has_start_period(found)
    period_s = max(extended_s, 0.0 if has_own_period else default_period_s)
    if not is_unhealthy(found, is_starting=True):
        stage = ProbeStage.OVERDUE if has_own_period and health["FailingStreak"] else ProbeStage.EARLY
    elif not period_s:
        return FailedProbe(describe_failed_probe(found), ProbeStage.FAILED)
    else:
        is_over = (datetime.fromisoformat(log[-1]["Start"]) - started_at).total_seconds() >= period_s
        stage = ProbeStage.TIMED_OUT if is_over else ProbeStage.OVERDUE
    return FailedProbe(_describe_probe(log[-1]), stage, period_s)


def parse_bound_ports(found: dict[str, Any]) -> list[PortStatus]:
    """Return the host ports that an inspected container has actually bound, without duplicates for different address
    families.
    """
    ports: dict[PortStatus, None] = {}
    for key, bindings in (found["NetworkSettings"].get("Ports") or {}).items():
        target, _, protocol = key.partition("/")
        for binding in bindings or []:
            ports[PortStatus(int(target), int(binding["HostPort"]), protocol)] = None
    return sorted(ports, key=lambda port: (port.target, port.protocol, port.published))


def describe_start_failure(
    text: str, published: Iterable[int], hostname: str, listed: Iterable[Mapping[str, Any]] = ()
) -> str:
    """Return a message that explains why a container could not be started.

    `published` are the ports that it requests on the node `hostname`, and `listed` are the containers that run there.
    The message is the same on every attempt. The engine's own message includes the container or endpoint ID, which
    would make the same failure look new for every task.
    """
    if _PORT_USED_BY_PROGRAM_TEXT not in text and _PORT_USED_BY_CONTAINER_TEXT not in text:
        return f"cannot start the container: {_ENDPOINT_ERROR_PREFIX_PATTERN.sub('', text)}"
    ports, node_name = frozenset(map(str, published)), hostname or "this node"
    # The host port appears first in the engine's message.
    busy_port = next((port for port in re.findall(r":(\d+)\b", text) if port in ports), None)
    if busy_port is None:
        owner_kind = "container" if _PORT_USED_BY_CONTAINER_TEXT in text else "program"
        return f"a published port is in use on {node_name} by another {owner_kind}"
    for container in listed:
        if any(binding.get("PublicPort") == int(busy_port) for binding in container.get("Ports") or ()):
            return f"port {busy_port} is in use on {node_name} by container {container['Names'][0].lstrip('/')}"
    if _PORT_USED_BY_CONTAINER_TEXT in text:
        return f"port {busy_port} is in use on {node_name} by another container"
    return (
        f"port {busy_port} is in use on {node_name} by another program; "
        f"run `ss -tulnp sport = :{busy_port}` on that node to identify the program"
    )
