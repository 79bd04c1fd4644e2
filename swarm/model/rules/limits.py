"""Limits for the length of each list in a service. Part of the rules in `validate.py`, and checked first.

The managers handle every entry of a service on a single thread. A spec beyond these limits is a mistake or the output
of a faulty program, and is refused before any other check.
"""

from __future__ import annotations

from collections.abc import Iterator, Sized

from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec

PREFERENCES_MAX = 16
"""Levels to spread over, one within the other (region, zone, rack, ...). The scheduler walks them for each task."""
CONSTRAINTS_MAX = 256
"""Each is checked against every node."""
MOUNTS_MAX = 1_000
"""Each becomes a kernel mount in every container."""
PORTS_MAX = 5_000
"""Each published port is a process or a firewall rule on its node. Media servers publish thousands."""
ENTRIES_MAX = 10_000
"""Most entries of any other list.

The kernel accepts 2 MiB of arguments and environment together, and nothing reads so many labels.
"""
PLACEHOLDERS_MAX = 1_000
"""Placeholders such as `{{.Task.Slot}}`.

Each takes some 15 us when the service is written, and at each start of a task.
"""


def length_problems(spec: ServiceSpec) -> Iterator[str]:
    """All lists of the spec that are too long."""
    for what, found, most in _lists(spec):
        if len(found) > most:
            yield f"the service has {len(found)} {what}; {most} are allowed"
    if (placeholders := sum(text.count("{{") for text in _texts(spec))) > PLACEHOLDERS_MAX:
        yield f"the service has {placeholders} placeholders; {PLACEHOLDERS_MAX} are allowed"


def _texts(spec: ServiceSpec) -> Iterator[str]:
    """The texts that may contain placeholders."""
    match spec.task.runtime:
        case ProcessSpec() as process:
            yield from (*process.command, *process.env, process.dir)
        case ContainerSpec() as container:
            yield from (*container.command, *container.args, *container.env, container.hostname)
            for mount in container.mounts:
                yield from (mount.source, mount.target, *mount.labels.values(), *mount.driver_options.values())


def _lists(spec: ServiceSpec) -> Iterator[tuple[str, Sized, int]]:
    task, placement = spec.task, spec.task.placement
    yield "placement preferences", placement.preferences, PREFERENCES_MAX
    yield "constraints", placement.constraints, CONSTRAINTS_MAX
    yield "platforms", placement.platforms, CONSTRAINTS_MAX
    yield "generic resources", task.resources.reservations.generic, CONSTRAINTS_MAX
    yield "ports", spec.ports, PORTS_MAX
    yield "labels", spec.labels, ENTRIES_MAX
    if task.log_driver is not None:
        yield "log options", task.log_driver.options, ENTRIES_MAX
    match task.runtime:
        case ProcessSpec() as process:
            yield "arguments", process.command, ENTRIES_MAX
            yield "environment variables", process.env, ENTRIES_MAX
        case ContainerSpec() as container:
            yield "mounts", container.mounts, MOUNTS_MAX
            yield "arguments", (*container.command, *container.args), ENTRIES_MAX
            for what, found in (
                ("environment variables", container.env),
                ("labels of the container", container.labels),
                ("groups", container.groups),
                ("hosts", container.hosts),
                ("capabilities", (*container.cap_add, *container.cap_drop)),
                ("kernel settings", container.sysctls),
                ("resource limits", container.ulimits),
                ("security options", container.security_opt),
                ("search domains", container.dns_search),
                ("resolver options", container.dns_options),
                ("devices", container.devices),
            ):
                yield what, found, ENTRIES_MAX
