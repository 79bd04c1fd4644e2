"""Converts a spec to canonical form, so that two ways of writing the same thing never cause a task to be replaced.

For example, `CAP_NET_ADMIN` equals `NET_ADMIN`, `nofile=5` equals `nofile=5:5`, a secret without a target uses its own
name, and the Docker client sorts variables, networks and ports. `canonicalize_spec` returns the same spec for all such
variants. The result is used only for comparison: the cluster stores what the author wrote, so that clients read back
what they sent.

Any spec field that this module does not mention is compared literally.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache, partial
from ipaddress import ip_address
from signal import Signals
from typing import Any, TypeVar

from attrs import evolve, fields

from swarm.model.image import to_familiar_name
from swarm.model.objects import make_network_key
from swarm.model.placement.constraints import ENGINE_LABEL_PREFIX, NODE_LABEL_PREFIX, ConstraintError, parse
from swarm.model.plain_fields import PLAIN_FIELDS
from swarm.model.published_ports import list_hidden_ports
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    EXTERNAL_VOLUME_OPTION,
    STOP_GRACE_S,
    ContainerSpec,
    CronSchedule,
    Dependency,
    FileReference,
    GenericSpec,
    HealthCheck,
    LogDriver,
    Mount,
    NetworkAttachment,
    Placement,
    Platform,
    Port,
    ProcessSpec,
    RestartPolicy,
    Route,
    RuntimeSpec,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.specs.services import get_ready_command
from swarm.model.states import FileKind

T = TypeVar("T")

ARCHITECTURE_ALIASES = {
    **dict.fromkeys(("x86_64", "x86-64"), "amd64"),
    "aarch64": "arm64",
    "loongarch64": "loong64",
    **dict.fromkeys(("armv5tel", "armv6l", "armv7l", "armv8l", "armel", "armhf"), "arm"),
    **dict.fromkeys(("i386", "i486", "i586", "i686"), "386"),
}
"""A map from the kernel's architecture names, which engines report, to the names that images use."""
_WHITESPACE_PATTERN = re.compile(r"\s+")
_REAL_TIME_SIGNALS = {"RTMIN+": (34, 1), "RTMAX-": (64, -1)}
"""The base signal number and counting direction (+1 or -1) for the real-time signal prefixes `RTMIN+` and `RTMAX-`. The
numbers are those of the C library on Linux.
"""


CACHE_ENTRIES_MAX = 256
"""The maximum number of cached canonical specs. A rolling update compares the same specs for each of its tasks."""


# --- comparing -----------------------------------------------------------------------------------------------------
@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def canonicalize_spec(spec: ServiceSpec) -> ServiceSpec:
    """Return the canonical form of a spec. Specs that differ only in notation or order have equal canonical forms."""
    return evolve(
        spec,
        task=canonicalize_task(spec.task),
        update=_canonicalize_update_config(spec.update),
        rollback=_canonicalize_update_config(spec.rollback),
        ports=_sort_unique(
            map(_canonicalize_port, spec.ports),
            lambda port: (port.published, port.target, port.protocol, port.address, port.name),
        ),
        replace_after_s=None if spec.replace_after_s is None else _round_duration(spec.replace_after_s),
        after=_sort_unique(
            map(_canonicalize_dependency, spec.after), lambda dependency: (dependency.service, dependency.condition)
        ),
        time_limit_s=None if spec.time_limit_s is None else _round_duration(spec.time_limit_s),
        schedule=_canonicalize_schedule(spec.schedule),
        routes=_sort_unique(map(canonicalize_route, spec.routes), lambda route: (route.host, route.path)),
        confinement=None,  # set by the leader, so not part of what the user specifies
        image_platforms=None,  # follows from the image
        may_complete=spec.may_complete or None,
        autoscale=spec.autoscale
        and evolve(
            spec.autoscale,
            metrics=_sort_unique(spec.autoscale.metrics, lambda metric: (metric.measure, metric.source, metric.target)),
        ),
    )


def keep_stored_notation(desired: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """Return the `desired` spec, with each field replaced by its `stored` version if the two are equivalent."""
    if desired == stored:
        return stored
    after, before = canonicalize_spec(desired), canonicalize_spec(stored)
    same = [field.name for field in fields(ServiceSpec) if getattr(after, field.name) == getattr(before, field.name)]
    # The platforms change only with the image. A service that was stored without them must not look changed either.
    if getattr(desired.task.runtime, "image", "") != getattr(stored.task.runtime, "image", ""):
        same.remove("image_platforms")
    return evolve(desired, **{name: getattr(stored, name) for name in same})


def has_equivalent_tasks(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Return True if the two specs differ in nothing that affects a running task, so that existing tasks need not be
    replaced.
    """
    if spec.at_most_one is not other.at_most_one or get_ready_command(spec) != get_ready_command(other):
        return False
    if list_hidden_ports(spec) != list_hidden_ports(other):
        return False
    if spec.task == other.task and spec.ports == other.ports:
        return True
    spec, other = canonicalize_for_running_tasks(spec), canonicalize_for_running_tasks(other)
    return spec.task == other.task and spec.ports == other.ports


def can_keep_tasks(old_spec: ServiceSpec, new_spec: ServiceSpec) -> bool:
    """Return True if tasks of `old_spec` need not be replaced for `new_spec`.

    Unlike `has_equivalent_tasks`, this also returns True if the old tasks serve additional hidden ports (the routing
    mesh ports of routes) that `new_spec` no longer needs, or are members no longer.
    """
    if new_spec.members is None and old_spec.members is not None:  # nothing would pace their replacement
        old_spec = evolve(old_spec, members=None)
    if old_spec.routes == new_spec.routes:
        return has_equivalent_tasks(old_spec, new_spec)
    serves_all_routes = set(list_hidden_ports(new_spec)).issubset(list_hidden_ports(old_spec))
    return serves_all_routes and has_equivalent_tasks(evolve(old_spec, routes=new_spec.routes), new_spec)


def is_only_forced(old_spec: ServiceSpec, new_spec: ServiceSpec) -> bool:
    """Return True if the specs differ in their force counter, and in no setting."""
    unforced = evolve(new_spec, task=evolve(new_spec.task, force_update=old_spec.task.force_update))
    return unforced != new_spec and canonicalize_spec(unforced) == canonicalize_spec(old_spec)


@lru_cache(maxsize=CACHE_ENTRIES_MAX)
def canonicalize_for_running_tasks(spec: ServiceSpec) -> ServiceSpec:
    """Return the canonical spec without the mount options that do not affect a running task.

    These options only control who creates a volume, and whether later tasks follow it.
    """
    canonical = canonicalize_spec(spec)
    runtime = canonical.task.runtime
    if not isinstance(runtime, ContainerSpec) or not runtime.mounts:
        return canonical
    mounts = tuple(
        evolve(
            mount,
            options=tuple(
                option for option in mount.options if option not in (EXTERNAL_VOLUME_OPTION, ANYWHERE_VOLUME_OPTION)
            ),
        )
        for mount in runtime.mounts
    )
    return evolve(canonical, task=evolve(canonical.task, runtime=evolve(runtime, mounts=mounts)))


# --- tasks ---------------------------------------------------------------------------------------------------------
def canonicalize_task(task: TaskSpec) -> TaskSpec:
    """Return the canonical form of a task spec."""
    reserved = task.resources.reservations
    return evolve(
        task,
        runtime=_canonicalize_runtime(task.runtime),
        resources=evolve(
            task.resources,
            reservations=evolve(
                reserved,
                generic=_sort_unique(
                    reserved.generic, lambda resource: (resource.kind, resource.amount, resource.items)
                ),
            ),
        ),
        restart=_canonicalize_restart(task.restart),
        placement=_canonicalize_placement(task.placement),
        log_driver=None if task.log_driver == LogDriver() else task.log_driver,
        files=_sort_unique(
            map(partial(canonicalize_file_reference, runtime=task.runtime), task.files), _get_file_sort_key
        ),
        networks=_sort_unique(map(_canonicalize_network, task.networks), lambda use: use.name),
    )


def canonicalize_file_reference(reference: FileReference, runtime: RuntimeSpec) -> FileReference:
    """Return a secret or config reference with its defaults filled in and, for a container, an absolute target path."""
    reference = evolve(reference, name=reference.name.casefold(), target=reference.target or reference.name)
    if not isinstance(runtime, ContainerSpec):
        return evolve(reference, mode=0o400 if reference.mode is None else reference.mode)
    if reference.part:  # the same content from a checkout with another owner is not a change
        return evolve(reference, target=reference.container_path, uid=0, gid=0, mode=0)
    mode = 0o444 if reference.mode is None else reference.mode
    return evolve(reference, target=reference.container_path, uid=reference.uid or 0, gid=reference.gid or 0, mode=mode)


def _get_file_sort_key(reference: FileReference) -> tuple[FileKind, str, str]:
    return reference.kind, reference.target, reference.name


def _canonicalize_network(attachment: NetworkAttachment) -> NetworkAttachment:
    return NetworkAttachment(
        make_network_key(attachment.name), _sort_unique_strings(map(str.casefold, attachment.aliases))
    )


def _canonicalize_restart(restart: RestartPolicy) -> RestartPolicy:
    return evolve(restart, delay_s=_round_duration(restart.delay_s), window_s=_round_duration(restart.window_s))


def _canonicalize_placement(placement: Placement) -> Placement:
    return evolve(
        placement,
        constraints=_sort_unique_strings(map(_canonicalize_constraint, placement.constraints)),
        preferences=tuple(filter(None, map(normalize_spread_label, placement.preferences))),
        platforms=_sort_unique(
            map(_canonicalize_platform, placement.platforms), lambda platform: (platform.os, platform.architecture)
        ),
    )


def normalize_spread_label(text: str) -> str:
    """Normalize a spread preference such as `node.labels.zone` by lowercasing its prefix. Return an empty string if the
    text does not refer to a label.

    Any other spread preference has no effect, because tasks are spread over nodes anyway.
    """
    for prefix in (NODE_LABEL_PREFIX, ENGINE_LABEL_PREFIX):
        if text.lower().startswith(prefix):
            return prefix + text[len(prefix) :]
    return ""


def _canonicalize_constraint(text: str) -> str:
    """Return the constraint with normalized whitespace and case. Keys and values are case-insensitive, but label names
    are not.
    """
    try:
        constraint = parse(text)
    except ConstraintError:
        return text
    key = normalize_spread_label(constraint.key) or constraint.key.lower()
    return evolve(constraint, key=key, value=constraint.value.casefold()).text


def _canonicalize_platform(platform: Platform) -> Platform:
    return Platform(normalize_architecture(platform.architecture), platform.os.lower())


def normalize_architecture(architecture: str) -> str:
    """Return the name that images use for an architecture, such as `amd64` for `x86_64`."""
    lowered = architecture.lower()
    return ARCHITECTURE_ALIASES.get(lowered, lowered)


# --- runtimes ------------------------------------------------------------------------------------------------------
_UNORDERED_LISTS = [field.path for field in PLAIN_FIELDS if field.is_unordered]


def _canonicalize_runtime(runtime: RuntimeSpec) -> RuntimeSpec:
    if isinstance(runtime, GenericSpec):
        return evolve(runtime, kind=runtime.kind.lower())
    common: dict[str, Any] = {
        "env": _canonicalize_env(runtime.env),
        "dir": normalize_path(runtime.dir),
        "stop_signal": _canonicalize_signal(runtime.stop_signal),
        "stop_grace_s": STOP_GRACE_S if runtime.stop_grace_s is None else _round_duration(runtime.stop_grace_s),
        "health": _canonicalize_health(runtime.health),
    }
    if isinstance(runtime, ProcessSpec):
        return evolve(runtime, **common)
    unordered: dict[str, Any] = {name: _sort_unique_strings(getattr(runtime, name)) for name in _UNORDERED_LISTS}
    return evolve(
        runtime,
        **common,
        **unordered,
        image=to_familiar_name(runtime.image),
        mounts=_sort_unique(map(_canonicalize_mount, runtime.mounts), lambda mount: (mount.target, mount.source)),
        hosts=_canonicalize_hosts(runtime.hosts),
        cap_add=_sort_unique_strings(map(normalize_capability, runtime.cap_add)),
        cap_drop=_sort_unique_strings(map(normalize_capability, runtime.cap_drop)),
        ulimits=_sort_unique_strings(map(_canonicalize_ulimit, runtime.ulimits)),
        security_opt=_sort_unique_strings(
            option for option in runtime.security_opt if option != "no-new-privileges=false"
        ),
        dns=tuple(map(_canonicalize_address, runtime.dns)),
        devices=_sort_unique_strings(map(_canonicalize_device, runtime.devices)),
    )


def _canonicalize_env(env: Iterable[str]) -> tuple[str, ...]:
    """Return the environment variables sorted by name. If a variable is set twice, the later value wins."""
    return tuple(entry for _, entry in sorted({entry.partition("=")[0]: entry for entry in env}.items()))


def _canonicalize_health(health: HealthCheck | None) -> HealthCheck | None:
    if health is None:
        return None
    canonical = evolve(
        health,
        interval_s=_round_duration(health.interval_s),
        timeout_s=_round_duration(health.timeout_s),
        start_period_s=_round_duration(health.start_period_s),
        start_interval_s=_round_duration(health.start_interval_s),
    )
    return None if canonical == HealthCheck() else canonical


def _canonicalize_mount(mount: Mount) -> Mount:
    has_driver = mount.driver not in ("", "local")
    return evolve(
        mount,
        target=normalize_path(mount.target),
        source=normalize_path(mount.source),
        driver=mount.driver if has_driver else "",
        options=_sort_unique_strings(option for option in mount.options if option != "rprivate"),
        subpath=mount.subpath if mount.subpath.startswith("/") else normalize_path(f"/{mount.subpath}")[1:],
    )


def parse_host_entries(text: str) -> list[str]:
    """Return the `NAME:IP` entries in one `hosts` item, which may also have the /etc/hosts form `IP NAME...`."""
    address, *names = _WHITESPACE_PATTERN.split(text.strip())
    return [f"{name}:{address}" for name in names] or [text]


def _canonicalize_hosts(lines: Iterable[str]) -> tuple[str, ...]:
    """Return the host entries sorted by name. Entries for the same name keep their order, because the first address wins."""
    entries = [entry.partition(":") for line in lines for entry in parse_host_entries(line.strip())]
    hosts = dict.fromkeys((name.casefold(), _canonicalize_address(address)) for name, _, address in entries)
    return tuple(f"{name}:{address}" for name, address in sorted(hosts, key=lambda entry: entry[0]))


def normalize_capability(text: str) -> str:
    """Return the kernel's name for a capability, without the `CAP_` prefix."""
    return text.upper().removeprefix("CAP_")


def parse_ulimit(text: str) -> tuple[str, int, int]:
    """Parse `NAME=SOFT[:HARD]` into the name, soft limit and hard limit, where -1 means unlimited. Raises `ValueError`."""
    name, _, limits = text.partition("=")
    soft, colon, hard = limits.partition(":")
    if not all(re.fullmatch(r"-?[0-9]{1,19}", part) for part in (soft, hard if colon else soft)):
        raise ValueError(f"invalid ulimit {text!r}: expected NAME=SOFT or NAME=SOFT:HARD with integer limits")
    return name, int(soft), int(hard if colon else soft)


def parse_ulimits(texts: Iterable[str]) -> list[tuple[str, int, int]]:
    """Parse all ulimits of a container. Malformed entries are skipped, because an earlier release may have stored some."""
    ulimits = []
    for text in texts:
        with suppress(ValueError):
            ulimits.append(parse_ulimit(text))
    return ulimits


def _canonicalize_ulimit(text: str) -> str:
    try:
        name, soft, hard = parse_ulimit(text)
    except ValueError:  # stored by an earlier version, which did not validate it
        return text
    return f"{name}={soft}:{hard}"


def _canonicalize_device(text: str) -> str:
    if not text.startswith("/"):  # a CDI name, whose colon does not introduce permissions
        return text
    path, colon, permissions = text.rpartition(":")
    return f"{path}{colon}{''.join(sorted(set(permissions)))}" if colon else text


# --- values --------------------------------------------------------------------------------------------------------
def _canonicalize_port(port: Port) -> Port:
    if not port.address and not port.is_assigned:  # the usual case, and a service may have thousands of ports
        return port
    return evolve(port, address=_canonicalize_address(port.address), is_assigned=False)


def canonicalize_route(route: Route) -> Route:
    """Return the canonical form of a route, which omits the hidden port that the leader assigns.

    The version number of the `auth` secret is kept, as it is for a mounted secret, because the leader resolves that
    number before it compares specs.
    """
    if not (route.hidden_port or route.auth or route.allow):
        return route
    return evolve(route, hidden_port=0, auth=route.auth.casefold(), allow=_sort_unique_strings(route.allow))


def _canonicalize_dependency(dependency: Dependency) -> Dependency:
    return evolve(dependency, service=dependency.service.casefold())


def _canonicalize_schedule(schedule: CronSchedule | None) -> CronSchedule | None:
    return schedule and evolve(
        schedule,
        times=" ".join(schedule.times.split()).lower(),
        deadline_s=None if schedule.deadline_s is None else _round_duration(schedule.deadline_s),
    )


def _canonicalize_update_config(config: UpdateConfig | None) -> UpdateConfig | None:
    if config is None:
        return None
    canonical = evolve(config, delay_s=_round_duration(config.delay_s), monitor_s=_round_duration(config.monitor_s))
    return None if canonical == UpdateConfig() else canonical


def _round_duration(seconds: float) -> float:
    """Round a duration in seconds to whole nanoseconds, the precision that Docker clients send."""
    return round(seconds, 9)


def _canonicalize_signal(text: str) -> str:
    name = text.upper().removeprefix("SIG")
    for prefix, (first, step) in _REAL_TIME_SIGNALS.items():
        if name.startswith(prefix) and name[len(prefix) :].isdecimal():
            return str(first + step * int(name[len(prefix) :]))
    number = Signals.__members__.get(f"SIG{name}")
    return name if number is None else str(int(number))


def _canonicalize_address(text: str) -> str:
    """Return an IP address in its shortest form. Any other text is returned unchanged."""
    try:
        return str(ip_address(text))
    except ValueError:
        return text


def normalize_path(path: str) -> str:
    """Return an absolute path without redundant slashes. Volume names and placeholders are returned unchanged."""
    if not path.startswith("/"):
        return path
    return "/" + "/".join(part for part in path.split("/") if part not in ("", "."))


def _sort_unique_strings(texts: Iterable[str]) -> tuple[str, ...]:
    return _sort_unique(texts, lambda text: text)


def _sort_unique(items: Iterable[T], sort_key: Callable[[T], Any]) -> tuple[T, ...]:
    """Sort and deduplicate the items of a list whose order has no meaning."""
    return tuple(sorted(dict.fromkeys(items), key=sort_key))
