"""Limits the size of every list and string in a service spec. The limits are checked before anything parses the spec.

The managers process every entry of a service on a single thread. A spec that exceeds these limits is a mistake or the
output of a faulty program. The check only measures lengths, and inspects a list only after its length has been
accepted.

Strings are found by walking the spec's classes, so a new field is limited to `TEXT_LENGTH_MAX` unless it is added to
`_OPAQUE_FIELDS`.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterator, Sized
from functools import cache
from typing import Any

import attrs

from swarm.classes import frozen, get_stored_fields
from swarm.model.ingress.validation import ROUTES_PER_SERVICE_MAX
from swarm.model.rules.network_rules import NETWORKS_PER_TASK_MAX
from swarm.model.rules.secret_rules import FILES_PER_TASK_MAX
from swarm.model.rules.template_strings import list_template_strings
from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec
from swarm.model.text.quote import quote_input

TASKS_PER_SERVICE_MAX = 1_000_000
"""The maximum number of tasks of one service. Their records take about 1 GB.

It keeps a mistyped number from filling the managers' memory.
"""
SPREAD_PREFERENCES_MAX = 16
"""The maximum number of nested spread preferences (region, zone, rack, ...). The scheduler walks them for each task."""
CONSTRAINTS_MAX = 256
"""The maximum number of placement constraints. Each is checked against every node."""
MOUNTS_MAX = 1_000
"""The maximum number of mounts. Each becomes a kernel mount in every container."""
PORTS_MAX = 5_000
"""The maximum number of published ports. Each needs a process or firewall rule on its node; media servers publish
thousands.
"""
LIST_ENTRIES_MAX = 10_000
"""The maximum number of entries in any other list.

The kernel accepts only 2 MiB of arguments and environment together, and nothing needs this many labels.
"""
PLACEHOLDERS_MAX = 1_000
"""The maximum number of placeholders such as `{{.Task.Slot}}`.

Each takes about 15 us to process when the service is written, and again whenever a task starts.
"""
DEPENDENCIES_MAX = 1_000
"""The maximum number of `--after` dependencies of one service. All are checked whenever one changes."""
AUTOSCALE_METRICS_MAX = 16
"""The maximum number of autoscaling metrics. Each may run a command in every task, every few seconds."""
SPEC_STRING_ENTRIES_MAX = 30_000
"""The maximum number of entries in all of a spec's lists and maps of strings."""
TEXT_LENGTH_MAX = 4_096
"""The maximum length of a name, path, option or any other string that the managers parse."""
TOTAL_TEXT_LENGTH_MAX = 512 << 10
"""The maximum total length of the strings that the managers parse."""
SPEC_LENGTH_MAX = 3 << 19
"""The maximum total length of a spec's strings, including opaque ones. More would not fit into a Raft entry."""

_OPAQUE_FIELDS = frozenset((
    "args", "command", "driver_options", "env", "labels", "payload", "registry_auth", "security_opt", "test",
    "log driver options",
))  # fmt: skip
"""The fields that are passed through to the task and may hold whole scripts or documents. Only `SPEC_LENGTH_MAX` limits
them.
"""
_FIELD_DISPLAY_NAMES = {
    ("LogDriver", "options"): "log driver options",
    ("LogDriver", "name"): "log driver",
    ("Mount", "source"): "mount source",
    ("Mount", "target"): "mount target",
    ("Mount", "options"): "mount options",
    ("CronSchedule", "times"): "schedule",
    ("Dependency", "service"): "after",
    ("Members", "ready"): "member ready command",
    ("Members", "verify"): "member verify command",
    ("ScaleMetric", "source"): "autoscale metric",
    ("FileReference", "name"): "secret/config",
    ("NetworkAttachment", "name"): "network",
    ("Port", "name"): "port name",
    ("Route", "host"): "route host",
    ("Route", "path"): "route path",
}
"""The names that error messages use for fields whose own names would be ambiguous."""
_SCALAR_TYPES = (int, float, bool, int | None, float | None, bool | None)


@frozen
class _ExceededLimit:
    """A size limit that a spec exceeds. `subject` identifies the limit, so that violations can be compared between
    revisions.
    """

    subject: Hashable
    size: int
    message: str


def find_length_problems(spec: ServiceSpec, previous_spec: ServiceSpec | None = None) -> Iterator[str]:
    """Yield a message for the first size limit that the spec exceeds, if any. This takes a few milliseconds.

    `previous_spec` is the stored spec that `spec` would replace. An earlier release may have had higher limits. If
    `previous_spec` already exceeds a limit, `spec` may therefore exceed it too, but not by more.
    """
    tolerated: dict[Hashable, int] | None = None
    for excess in _find_exceeded_limits(spec):
        if tolerated is None:
            tolerated = (
                {}
                if previous_spec is None
                else {limit.subject: limit.size for limit in _find_exceeded_limits(previous_spec)}
            )
        if excess.size > tolerated.get(excess.subject, 0):
            yield excess.message
            return  # later checks are cheap only if the earlier ones have passed


def _find_exceeded_limits(spec: ServiceSpec) -> Iterator[_ExceededLimit]:
    """Lazily yield the limits that the spec exceeds. The checks are ordered so that each is cheap once the earlier
    checks have passed.
    """
    for item_name, items, limit in _iter_limited_lists(spec):
        yield from _check_item_count(item_name, len(items), limit)
    yield from _check_item_count("secrets and configs", len(spec.task.files), FILES_PER_TASK_MAX, "a task has")
    yield from _check_item_count("networks", len(spec.task.networks), NETWORKS_PER_TASK_MAX, "a task is attached to")

    single, collections = _collect_strings(spec)
    yield from _check_item_count(
        "list entries in total", sum(len(texts) for _, texts in collections), SPEC_STRING_ENTRIES_MAX
    )
    total = parsed_total = 0
    for field, texts in (*single.items(), *collections):
        length = sum(map(len, texts))
        total += length
        if field not in _OPAQUE_FIELDS:
            parsed_total += length
            if length > TEXT_LENGTH_MAX:
                yield from _check_string_lengths(field, texts)
        if isinstance(texts, dict):
            # The code above measured the keys. Keys are names even in an opaque map, and the values count too.
            if field in _OPAQUE_FIELDS:
                yield from _check_string_lengths(field, texts)
            else:
                yield from _check_string_lengths(field, texts.values())
            total += sum(map(len, texts.values()))
    yield from _check_item_count("characters in names, paths and options", parsed_total, TOTAL_TEXT_LENGTH_MAX)
    if total > SPEC_LENGTH_MAX:
        yield _ExceededLimit(
            "size", total, f"the service is too large: it has {total} characters; at most {SPEC_LENGTH_MAX} are allowed"
        )

    if isinstance(spec.task.runtime, ContainerSpec):
        # A line in the format of /etc/hosts has an address and any number of names.
        names = sum(max(1, len(line.split()) - 1) for line in spec.task.runtime.hosts)
        yield from _check_item_count("host names", names, LIST_ENTRIES_MAX)
    yield from _check_item_count(
        "placeholders", sum(text.count("{{") for text in list_template_strings(spec)), PLACEHOLDERS_MAX
    )


def _check_item_count(
    item_name: str, count: int, limit: int, prefix: str = "the service has"
) -> Iterator[_ExceededLimit]:
    if count > limit:
        yield _ExceededLimit(item_name, count, f"{prefix} {count} {item_name}; at most {limit} are allowed")


def _check_string_lengths(field: str, texts: Collection[str]) -> Iterator[_ExceededLimit]:
    for text in texts:
        if len(text) > TEXT_LENGTH_MAX:
            problem = f"{field.replace('_', ' ')} {quote_input(text)} has {len(text)} characters"
            yield _ExceededLimit(
                (field, text), len(text), f"{problem}; no name, path or option may exceed {TEXT_LENGTH_MAX} characters"
            )


def _collect_strings(spec: ServiceSpec) -> tuple[dict[str, list[Any]], list[tuple[str, Collection[Any]]]]:
    """Collect the strings in a spec. Return a dict of the plain string values by field name, and a list of (field name,
    collection) pairs for the tuples and maps of strings.
    """
    single: dict[str, list[Any]] = {}
    collections: list[tuple[str, Collection[Any]]] = []
    objects: list[Any] = [spec]
    while objects:
        owner = objects.pop()
        for attribute, field in _list_string_fields(owner.__class__):
            value = getattr(owner, attribute)
            if not value:
                continue
            kind = type(value)
            if kind is str or kind is bytes:
                single.setdefault(field, []).append(value)
            elif kind is dict or (kind is tuple and isinstance(value[0], str)):
                collections.append((field, value))
            elif kind is tuple:
                objects += value
            elif hasattr(kind, "__attrs_attrs__"):
                objects.append(value)
    return single, collections


@cache
def _list_string_fields(cls: type) -> list[tuple[str, str]]:
    """Return (attribute name, name in error messages) for each attribute of a spec class that may hold strings."""
    fields = get_stored_fields(cls) if attrs.has(cls) else ()
    names = [field.name for field in fields if field.type not in _SCALAR_TYPES]
    return [(name, _FIELD_DISPLAY_NAMES.get((cls.__name__, name), name)) for name in names]


def _iter_limited_lists(spec: ServiceSpec) -> Iterator[tuple[str, Sized, int]]:
    task, placement = spec.task, spec.task.placement
    yield "placement preferences", placement.preferences, SPREAD_PREFERENCES_MAX
    yield "constraints", placement.constraints, CONSTRAINTS_MAX
    yield "platforms", placement.platforms, CONSTRAINTS_MAX
    if spec.image_platforms is not None:
        yield "image platforms", spec.image_platforms.platforms, CONSTRAINTS_MAX
    yield "generic resources", task.resources.reservations.generic, CONSTRAINTS_MAX
    yield "generic resource limits", task.resources.limits.generic, CONSTRAINTS_MAX
    yield "dependencies", spec.after, DEPENDENCIES_MAX
    if spec.autoscale is not None:
        yield "autoscale metrics", spec.autoscale.metrics, AUTOSCALE_METRICS_MAX
    if spec.members is not None:
        yield "words in the member commands", (*spec.members.ready, *spec.members.verify), LIST_ENTRIES_MAX
    yield "ports", spec.ports, PORTS_MAX
    yield "routes", spec.routes, ROUTES_PER_SERVICE_MAX
    yield "labels", spec.labels, LIST_ENTRIES_MAX
    if task.log_driver is not None:
        yield "log options", task.log_driver.options, LIST_ENTRIES_MAX
    match task.runtime:
        case ProcessSpec() as process:
            yield "arguments", process.command, LIST_ENTRIES_MAX
            yield "environment variables", process.env, LIST_ENTRIES_MAX
        case ContainerSpec() as container:
            yield "mounts", container.mounts, MOUNTS_MAX
            yield "arguments", (*container.command, *container.args), LIST_ENTRIES_MAX
            for item_name, items in (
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
                yield item_name, items, LIST_ENTRIES_MAX
