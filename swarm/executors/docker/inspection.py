"""Reads what the engine says about a container, and about itself: its JSON, and its refusals. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import datetime
from pathlib import PurePosixPath
from typing import Any

from swarm.executors.base import OUT_OF_MEMORY, Exit
from swarm.model.objects import PortStatus
from swarm.model.specs import Mount

CREATED = "created"
KILLED = 137
"""The exit code after SIGKILL."""
ENDED = frozenset({"exited", "dead", "stopped"})
"""Podman calls it `stopped` until it has cleaned up."""
WITHOUT_PROCESSES = ENDED | {CREATED, "removing"}
DEFAULT_HEALTH_RETRIES = 3
"""The engine's own default, if neither spec nor image sets one."""
DEFAULT_HEALTH_INTERVAL_NS = 30 * 10**9
"""The engine's default time between two probes."""
_BY_PROGRAM, _BY_CONTAINER = "address already in use", "port is already allocated"
"""The engine's words for a port that is taken."""
_ENDPOINT = re.compile(
    r"(failed to set up container networking: )?"
    r"driver failed programming external connectivity on endpoint \S+( \([0-9a-f]+\))?: "
)


def first_ids(info: Mapping[str, Any]) -> tuple[int, int]:
    """The IDs of a container's user 0 and group 0 on the engine's machine.

    An engine that maps users (`userns-remap`) keeps its files in a directory named by these two numbers.
    """
    user, _, group = str(info.get("DockerRootDir") or "").rpartition("/")[2].partition(".")
    is_mapped = any("name=userns" in option for option in info.get("SecurityOptions") or ())
    return (int(user), int(group)) if is_mapped and user.isdecimal() and group.isdecimal() else (0, 0)


def hostname_of(found: Mapping[str, Any]) -> str:
    """The host name of an inspected container; empty for the usual one, which is the beginning of its id."""
    hostname = str(found["Config"].get("Hostname") or "")
    return "" if found["Id"].startswith(hostname) else hostname


def image_volumes_of(found: Mapping[str, Any], declared: Iterable[Mount]) -> tuple[str, ...]:
    """Return the mount points of an inspected container's volumes that come from its image, not from `declared`."""
    targets = {PurePosixPath(mount.target) for mount in declared}
    volumes = [mount["Destination"] for mount in found.get("Mounts") or () if mount["Type"] == "volume"]
    return tuple(sorted(target for target in volumes if PurePosixPath(target) not in targets))


def is_running(found: dict[str, Any]) -> bool:
    return found["State"]["Status"] not in WITHOUT_PROCESSES


def exit_of(state: dict[str, Any]) -> Exit:
    code = int(state["ExitCode"])
    if state.get("OOMKilled") and code == KILLED:  # set when any of its processes was killed, at any time
        return Exit(code, OUT_OF_MEMORY)
    return Exit(code, state.get("Error") or "")


def has_health_check(found: dict[str, Any]) -> bool:
    """Whether an inspected container has a health check, from its spec or its image, that is not NONE."""
    test = (found["Config"].get("Healthcheck") or {}).get("Test") or []
    return bool(test) and test[0] != "NONE"


def health_of(found: dict[str, Any]) -> dict[str, Any]:
    """The engine's health record of an inspected container; empty without a health check."""
    return found["State"].get("Health") or {}


def is_unhealthy(found: dict[str, Any], *, is_starting: bool = False) -> bool:
    """Return whether too many of an inspected container's probes have failed in a row.

    The engine's status is not enough. It becomes "unhealthy" whenever the engine stops probing, which it does when a container
    ends or is paused, and after a pause it stays so until a probe succeeds. A probe that a pause interrupts is discarded, so
    the failing streak is reliable (moby: `CloseMonitorChannel`, and `handleProbeResult` in daemon/health.go).

    `is_starting` says that the container has not been healthy yet. The engine only honors the start period while the status is
    "starting", so after a pause its streak includes failures that must not count.
    """
    health = health_of(found)
    if not is_marked_unhealthy(found) or health["FailingStreak"] < health_retries(found):
        return False
    return not (is_starting and _failed_in_start_period(found))


def is_marked_unhealthy(found: dict[str, Any]) -> bool:
    """Return whether the engine's status is "unhealthy". While it is, further failed probes cause no event."""
    return health_of(found).get("Status") == "unhealthy"


def _failed_in_start_period(found: dict[str, Any]) -> bool:
    """Return whether the oldest of the failed probes that exhausted the retries began within the start period."""
    check, retries = found["Config"].get("Healthcheck") or {}, health_retries(found)
    probes = (health_of(found).get("Log") or [])[-retries:]
    if not check.get("StartPeriod") or not probes:
        return False
    began = datetime.fromisoformat(probes[0]["Start"]) - datetime.fromisoformat(found["State"]["StartedAt"])
    # The engine's log keeps five probes. Each older one began at least one interval before the next.
    earlier_ns = (retries - len(probes)) * (check.get("Interval") or DEFAULT_HEALTH_INTERVAL_NS)
    return bool(began.total_seconds() * 1e9 - earlier_ns < check["StartPeriod"])


def health_retries(found: dict[str, Any]) -> int:
    """The number of failed probes in a row after which an inspected container is unhealthy."""
    return (found["Config"].get("Healthcheck") or {}).get("Retries") or DEFAULT_HEALTH_RETRIES


def decisive_health_output(found: dict[str, Any]) -> str:
    """The output of the probe that made an inspected container unhealthy.

    Later probes may have met a container that was being stopped, and say nothing about its health.
    """
    health = health_of(found)
    log = health.get("Log") or []
    if not log:
        return "no output"
    later = max(0, health["FailingStreak"] - health_retries(found))
    probe = log[max(0, len(log) - 1 - later)]
    output = str(probe.get("Output", "")).strip()
    return f"exit code {probe.get('ExitCode')}" + (f", {output[:200]}" if output else "")


def bound_ports(found: dict[str, Any]) -> list[PortStatus]:
    """The ports that an inspected container really holds on its node, once each whatever the address family."""
    ports: dict[PortStatus, None] = {}
    for key, bindings in (found["NetworkSettings"].get("Ports") or {}).items():
        target, _, protocol = key.partition("/")
        for binding in bindings or []:
            ports[PortStatus(int(target), int(binding["HostPort"]), protocol)] = None
    return sorted(ports, key=lambda port: (port.target, port.protocol, port.published))


def start_refusal(text: str, published: Iterable[int], hostname: str, listed: Iterable[Mapping[str, Any]] = ()) -> str:
    """Why a container cannot be started. `published` are the ports that it wants on the node `hostname`, and `listed` the
    containers that run there.

    The words stay the same from one attempt to the next. The engine's own include the ID of the container or of its
    endpoint, so the same fault would look new with every task.
    """
    if _BY_PROGRAM not in text and _BY_CONTAINER not in text:
        return f"the container cannot be started: {_ENDPOINT.sub('', text)}"
    wanted, where = frozenset(map(str, published)), hostname or "this node"
    # The node's own port comes first.
    taken = next((port for port in re.findall(r":(\d+)\b", text) if port in wanted), None)
    if taken is None:
        return f"a port is taken on {where} by another {'container' if _BY_CONTAINER in text else 'program'}"
    for one in listed:
        if any(each.get("PublicPort") == int(taken) for each in one.get("Ports") or ()):
            return f"port {taken} is taken on {where} by container {one['Names'][0].lstrip('/')}"
    if _BY_CONTAINER in text:
        return f"port {taken} is taken on {where} by another container"
    return f"port {taken} is taken on {where} by another program, which `ss -tulnp sport = :{taken}` names there"
