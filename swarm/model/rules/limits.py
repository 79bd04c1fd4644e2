"""Size limits for every list and every string of a service spec. They are checked before anything parses the spec.

The managers handle every entry of a service on a single thread. A spec beyond these limits is a mistake or the output
of a faulty program. The check itself only takes lengths, and looks into a list only after its length has passed.

Strings are found by walking the spec's classes, so a new field is limited to `TEXT_LENGTH_MAX` unless it is added to
`_OPAQUE_FIELDS`.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterator, Sized
from functools import cache
from typing import Any

import attrs
from attrs import frozen

from swarm.model.rules.network_rules import NETWORKS_OF_TASK_MAX
from swarm.model.rules.secret_rules import FILES_OF_TASK_MAX
from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec
from swarm.model.text.quote import quoted

TASKS_MAX = 1_000_000
"""The maximum number of tasks of one service. Their records take about 1 GB.

It keeps a mistyped number from filling the managers' memory.
"""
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
DEPENDENCIES_MAX = 1_000
"""The maximum number of `--after` dependencies of one service. All are checked whenever one changes."""
METRICS_MAX = 16
"""The maximum number of autoscaling metrics. Each may run a command in every task, every few seconds."""
STRINGS_MAX = 30_000
"""The maximum number of entries in all of a spec's lists and maps of strings."""
TEXT_LENGTH_MAX = 4_096
"""The maximum length of a name, path, option or any other string that the managers parse."""
TEXTS_LENGTH_MAX = 512 << 10
"""The maximum total length of the strings that the managers parse."""
SPEC_LENGTH_MAX = 3 << 19
"""The maximum total length of a spec's strings, including opaque ones. More would not fit into a Raft entry."""

_OPAQUE_FIELDS = frozenset((
    "args", "command", "driver_options", "env", "labels", "payload", "registry_auth", "security_opt", "test",
    "log driver options",
))  # fmt: skip
"""Fields that are passed on to the task and may hold whole scripts or documents. Only `SPEC_LENGTH_MAX` limits them."""
_FIELD_NAMES = {
    ("LogDriver", "options"): "log driver options",
    ("LogDriver", "name"): "log driver",
    ("Mount", "source"): "mount source",
    ("Mount", "target"): "mount target",
    ("Mount", "options"): "mount options",
    ("Schedule", "times"): "schedule",
    ("Dependency", "service"): "after",
    ("ScaleMetric", "source"): "autoscale metric",
    ("FileUse", "name"): "secret or config",
    ("NetworkUse", "name"): "network",
    ("Port", "name"): "port name",
}
"""The names that error messages use for fields whose own names would be ambiguous."""
_SCALAR_TYPES = frozenset(("int", "float", "bool", "int | None", "float | None", "bool | None"))


@frozen
class _Excess:
    """A limit that a spec exceeds. `subject` identifies it across revisions."""

    subject: Hashable
    size: int
    message: str


def length_problems(spec: ServiceSpec, former: ServiceSpec | None = None) -> Iterator[str]:
    """Yield a message for the first size limit that the spec exceeds, if any. This takes a few milliseconds.

    `former` is the stored spec that `spec` would replace. An earlier release may have accepted more, so whatever `former`
    already exceeds is tolerated unless it grows.
    """
    tolerated: dict[Hashable, int] | None = None
    for excess in _find_excesses(spec):
        if tolerated is None:
            tolerated = {} if former is None else {one.subject: one.size for one in _find_excesses(former)}
        if excess.size > tolerated.get(excess.subject, 0):
            yield excess.message
            return  # the later checks rely on the earlier ones to be cheap


def template_texts(spec: ServiceSpec) -> list[str]:
    """Return the strings of the spec that may be expanded and contain `{{`."""
    texts: list[str] = []
    match spec.task.runtime:
        case ProcessSpec() as process:
            texts += (*process.command, *process.env, process.dir)
        case ContainerSpec() as container:
            texts += (*container.command, *container.args, *container.env, container.hostname)
            for mount in container.mounts:
                texts += (mount.source, mount.target, *mount.labels.values(), *mount.driver_options.values())
    return [text for text in texts if "{{" in text]


def _find_excesses(spec: ServiceSpec) -> Iterator[_Excess]:
    """Yield the exceeded limits lazily, ordered so that each check is cheap if the earlier ones have passed."""
    for what, found, most in _lists(spec):
        yield from _check_count(what, len(found), most)
    yield from _check_count("secrets and configs", len(spec.task.files), FILES_OF_TASK_MAX, "a task gets")
    yield from _check_count("networks", len(spec.task.networks), NETWORKS_OF_TASK_MAX, "a task is on")

    single, collections = _collect_strings(spec)
    yield from _check_count("list entries in total", sum(len(texts) for _, texts in collections), STRINGS_MAX)
    total = parsed_total = 0
    for field, texts in (*single.items(), *collections):
        length = sum(map(len, texts))
        total += length
        if field not in _OPAQUE_FIELDS:
            parsed_total += length
            if length > TEXT_LENGTH_MAX:
                yield from _check_lengths(field, texts)
        if isinstance(texts, dict):
            # That was the keys. Keys of opaque maps are names all the same, and all values count as well.
            if field in _OPAQUE_FIELDS:
                yield from _check_lengths(field, texts)
            else:
                yield from _check_lengths(field, texts.values())
            total += sum(map(len, texts.values()))
    yield from _check_count("characters in names, paths and options", parsed_total, TEXTS_LENGTH_MAX)
    if total > SPEC_LENGTH_MAX:
        yield _Excess(
            "size", total, f"the service is too large: it has {total} characters; {SPEC_LENGTH_MAX} are allowed"
        )

    if isinstance(spec.task.runtime, ContainerSpec):
        # A line in the format of /etc/hosts has an address and any number of names.
        names = sum(max(1, len(line.split()) - 1) for line in spec.task.runtime.hosts)
        yield from _check_count("host names", names, ENTRIES_MAX)
    yield from _check_count("placeholders", sum(text.count("{{") for text in template_texts(spec)), PLACEHOLDERS_MAX)


def _check_count(what: str, count: int, most: int, prefix: str = "the service has") -> Iterator[_Excess]:
    if count > most:
        yield _Excess(what, count, f"{prefix} {count} {what}; {most} are allowed")


def _check_lengths(field: str, texts: Collection[str]) -> Iterator[_Excess]:
    for text in texts:
        if len(text) > TEXT_LENGTH_MAX:
            problem = f"{field.replace('_', ' ')} {quoted(text)} has {len(text)} characters"
            yield _Excess((field, text), len(text), f"{problem}; no name, path or option may exceed {TEXT_LENGTH_MAX}")


def _collect_strings(spec: ServiceSpec) -> tuple[dict[str, list[Any]], list[tuple[str, Collection[Any]]]]:
    """Return the spec's single strings by field, and its tuples and maps of strings, each with its field."""
    single: dict[str, list[Any]] = {}
    collections: list[tuple[str, Collection[Any]]] = []
    objects: list[Any] = [spec]
    while objects:
        owner = objects.pop()
        for attribute, field in _list_fields(owner.__class__):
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
def _list_fields(cls: type) -> list[tuple[str, str]]:
    """Return the attributes of a spec class that may hold strings, each with its name in messages."""
    fields = attrs.fields(cls) if attrs.has(cls) else ()
    names = [field.name for field in fields if field.type not in _SCALAR_TYPES]
    return [(name, _FIELD_NAMES.get((cls.__name__, name), name)) for name in names]


def _lists(spec: ServiceSpec) -> Iterator[tuple[str, Sized, int]]:
    task, placement = spec.task, spec.task.placement
    yield "placement preferences", placement.preferences, PREFERENCES_MAX
    yield "constraints", placement.constraints, CONSTRAINTS_MAX
    yield "platforms", placement.platforms, CONSTRAINTS_MAX
    yield "generic resources", task.resources.reservations.generic, CONSTRAINTS_MAX
    yield "generic resource limits", task.resources.limits.generic, CONSTRAINTS_MAX
    yield "dependencies", spec.after, DEPENDENCIES_MAX
    if spec.autoscale is not None:
        yield "autoscale metrics", spec.autoscale.metrics, METRICS_MAX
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
