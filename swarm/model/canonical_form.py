"""Brings a spec into one spelling, so that two ways to write the same thing never replace a task. Pure.

`CAP_NET_ADMIN` is `NET_ADMIN`, `nofile=5` is `nofile=5:5`, a secret without a target has its own name, and Docker's client
sorts variables, networks and ports. `canonical` returns the same spec for all of them. It serves for comparison only: the
cluster stores what the author wrote, so that programs find what they sent.

Each field of a spec is either named here or means exactly what it says.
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

from swarm.model.image import familiar_name
from swarm.model.objects import network_key
from swarm.model.placement.constraints import ENGINE_LABEL_PREFIX, NODE_LABEL_PREFIX, ConstraintError, parse
from swarm.model.specs import (
    ANYWHERE,
    EXTERNAL,
    STOP_GRACE_S,
    ContainerSpec,
    Dependency,
    FileUse,
    GenericSpec,
    HealthCheck,
    LogDriver,
    Mount,
    NetworkUse,
    Placement,
    Platform,
    Port,
    ProcessSpec,
    RestartPolicy,
    RuntimeSpec,
    Schedule,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import FileKind

T = TypeVar("T")

ARCHITECTURES = {
    "x86_64": "amd64",
    "aarch64": "arm64",
    **dict.fromkeys(("armv5tel", "armv6l", "armv7l", "armv8l"), "arm"),
    **dict.fromkeys(("i386", "i486", "i586", "i686"), "386"),
}
"""Maps the kernel's names, which engines report, to those in images."""
_BLANKS = re.compile(r"\s+")
_REAL_TIME = {"RTMIN+": (34, 1), "RTMAX-": (64, -1)}
"""Linux's first and last signal without a name, as the C library counts."""


CACHED_SPECS = 256
"""Specs of which the canonical form is kept: those that a rolling update compares for each of its tasks."""


# --- comparing -----------------------------------------------------------------------------------------------------
@lru_cache(maxsize=CACHED_SPECS)
def canonical(spec: ServiceSpec) -> ServiceSpec:
    """The spec that stands for all that mean the same. Equal to itself in every spelling and order."""
    return evolve(
        spec,
        task=canonical_task(spec.task),
        update=_update(spec.update),
        rollback=_update(spec.rollback),
        ports=_set(
            map(_port, spec.ports), lambda port: (port.published, port.target, port.protocol, port.address, port.name)
        ),
        replace_after_s=None if spec.replace_after_s is None else _seconds(spec.replace_after_s),
        after=_set(map(_dependency, spec.after), lambda one: (one.service, one.condition)),
        schedule=_schedule(spec.schedule),
        confinement=None,  # the leader sets it, so it is not part of what a user asks for
        autoscale=spec.autoscale
        and evolve(
            spec.autoscale,
            metrics=_set(spec.autoscale.metrics, lambda each: (each.measure, each.source, each.target)),
        ),
    )


def as_stored(wanted: ServiceSpec, stored: ServiceSpec) -> ServiceSpec:
    """The wanted spec, with the stored spelling of each part that means the same."""
    if wanted == stored:
        return stored
    after, before = canonical(wanted), canonical(stored)
    same = [field.name for field in fields(ServiceSpec) if getattr(after, field.name) == getattr(before, field.name)]
    return evolve(wanted, **{name: getattr(stored, name) for name in same})


def asks_the_same(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Whether both specs ask the same of their tasks."""
    if spec.at_most_one is not other.at_most_one:
        return False
    if spec.task == other.task and spec.ports == other.ports:
        return True
    spec, other = asked_of_tasks(spec), asked_of_tasks(other)
    return spec.task == other.task and spec.ports == other.ports


@lru_cache(maxsize=CACHED_SPECS)
def asked_of_tasks(spec: ServiceSpec) -> ServiceSpec:
    """The canonical spec without what changes nothing for a task that runs: who makes its volumes, and whether the next task
    follows them."""
    found = canonical(spec)
    runtime = found.task.runtime
    if not isinstance(runtime, ContainerSpec) or not runtime.mounts:
        return found
    mounts = tuple(
        evolve(mount, options=tuple(option for option in mount.options if option not in (EXTERNAL, ANYWHERE)))
        for mount in runtime.mounts
    )
    return evolve(found, task=evolve(found.task, runtime=evolve(runtime, mounts=mounts)))


# --- tasks ---------------------------------------------------------------------------------------------------------
def canonical_task(task: TaskSpec) -> TaskSpec:
    """The same for the part that tasks are made from."""
    reserved = task.resources.reservations
    return evolve(
        task,
        runtime=_runtime(task.runtime),
        resources=evolve(
            task.resources,
            reservations=evolve(
                reserved, generic=_set(reserved.generic, lambda each: (each.kind, each.amount, each.items))
            ),
        ),
        restart=_restart(task.restart),
        placement=_placement(task.placement),
        log_driver=None if task.log_driver == LogDriver() else task.log_driver,
        files=_set(map(partial(canonical_use, runtime=task.runtime), task.files), _place),
        networks=_set(map(_network, task.networks), lambda use: use.name),
    )


def canonical_use(use: FileUse, runtime: RuntimeSpec) -> FileUse:
    """The use of a secret or config with its defaults, and with the path that a container finds it at."""
    use = evolve(use, name=use.name.casefold(), target=use.target or use.name)
    if not isinstance(runtime, ContainerSpec):
        return evolve(use, mode=0o400 if use.mode is None else use.mode)
    mode = 0o444 if use.mode is None else use.mode
    return evolve(use, target=use.container_path, uid=use.uid or 0, gid=use.gid or 0, mode=mode)


def _place(use: FileUse) -> tuple[FileKind, str, str]:
    return use.kind, use.target, use.name


def _network(use: NetworkUse) -> NetworkUse:
    return NetworkUse(network_key(use.name), _texts(map(str.casefold, use.aliases)))


def _restart(restart: RestartPolicy) -> RestartPolicy:
    return evolve(restart, delay_s=_seconds(restart.delay_s), window_s=_seconds(restart.window_s))


def _placement(placement: Placement) -> Placement:
    return evolve(
        placement,
        constraints=_texts(map(_constraint, placement.constraints)),
        preferences=tuple(filter(None, map(spread_label, placement.preferences))),
        platforms=_set(map(_platform, placement.platforms), lambda platform: (platform.os, platform.architecture)),
    )


def spread_label(text: str) -> str:
    """The label that tasks are spread over. Empty for anything else: tasks are spread over nodes anyway."""
    for prefix in (NODE_LABEL_PREFIX, ENGINE_LABEL_PREFIX):
        if text.lower().startswith(prefix):
            return prefix + text[len(prefix) :]
    return ""


def _constraint(text: str) -> str:
    """The expression without superfluous blanks. Values and keys ignore case, names of labels do not."""
    try:
        found = parse(text)
    except ConstraintError:
        return text
    key = spread_label(found.key) or found.key.lower()
    return evolve(found, key=key, value=found.value.casefold()).text


def _platform(platform: Platform) -> Platform:
    return Platform(folded_architecture(platform.architecture), platform.os.lower())


def folded_architecture(architecture: str) -> str:
    """An architecture's name in images."""
    lowered = architecture.lower()
    return ARCHITECTURES.get(lowered, lowered)


# --- what runs -----------------------------------------------------------------------------------------------------
def _runtime(runtime: RuntimeSpec) -> RuntimeSpec:
    if isinstance(runtime, GenericSpec):
        return evolve(runtime, kind=runtime.kind.lower())
    common: dict[str, Any] = {
        "env": _variables(runtime.env),
        "dir": path_of(runtime.dir),
        "stop_signal": _signal(runtime.stop_signal),
        "stop_grace_s": STOP_GRACE_S if runtime.stop_grace_s is None else _seconds(runtime.stop_grace_s),
        "health": _health(runtime.health),
    }
    if isinstance(runtime, ProcessSpec):
        return evolve(runtime, **common)
    return evolve(
        runtime,
        **common,
        image=familiar_name(runtime.image),
        groups=_texts(runtime.groups),
        mounts=_set(map(_mount, runtime.mounts), lambda mount: (mount.target, mount.source)),
        hosts=_hosts(runtime.hosts),
        cap_add=_texts(map(capability, runtime.cap_add)),
        cap_drop=_texts(map(capability, runtime.cap_drop)),
        ulimits=_texts(map(_ulimit, runtime.ulimits)),
        security_opt=_texts(option for option in runtime.security_opt if option != "no-new-privileges=false"),
        dns=tuple(map(_address, runtime.dns)),
        dns_options=_texts(runtime.dns_options),
        devices=_texts(map(_device, runtime.devices)),
    )


def _variables(env: Iterable[str]) -> tuple[str, ...]:
    """The variables by name. Of two values of a variable, the later one counts."""
    return tuple(entry for _, entry in sorted({entry.partition("=")[0]: entry for entry in env}.items()))


def _health(health: HealthCheck | None) -> HealthCheck | None:
    if health is None:
        return None
    found = evolve(
        health,
        interval_s=_seconds(health.interval_s),
        timeout_s=_seconds(health.timeout_s),
        start_period_s=_seconds(health.start_period_s),
        start_interval_s=_seconds(health.start_interval_s),
    )
    return None if found == HealthCheck() else found


def _mount(mount: Mount) -> Mount:
    has_driver = mount.driver not in ("", "local")
    return evolve(
        mount,
        target=path_of(mount.target),
        source=path_of(mount.source),
        driver=mount.driver if has_driver else "",
        options=_texts(option for option in mount.options if option != "rprivate"),
        subpath=mount.subpath if mount.subpath.startswith("/") else path_of(f"/{mount.subpath}")[1:],
    )


def host_entries(text: str) -> list[str]:
    """The `NAME:IP` entries of a line of hosts, which may also have the form `IP NAME...`."""
    address, *names = _BLANKS.split(text.strip())
    return [f"{name}:{address}" for name in names] or [text]


def _hosts(lines: Iterable[str]) -> tuple[str, ...]:
    """The entries by name. Those of one name keep their order, since the first address counts."""
    entries = [entry.partition(":") for line in lines for entry in host_entries(line)]
    found = dict.fromkeys((name.casefold(), _address(address)) for name, _, address in entries)
    return tuple(f"{name}:{address}" for name, address in sorted(found, key=lambda entry: entry[0]))


def capability(text: str) -> str:
    """The kernel's name of a capability, without `CAP_`."""
    return text.upper().removeprefix("CAP_")


def ulimit(text: str) -> tuple[str, int, int]:
    """The name, soft and hard limit in `NAME=SOFT[:HARD]`; -1 means none. Raises `ValueError`."""
    name, _, limits = text.partition("=")
    soft, colon, hard = limits.partition(":")
    if not all(re.fullmatch(r"-?[0-9]{1,19}", part) for part in (soft, hard if colon else soft)):
        raise ValueError(f"{text!r} is not NAME=SOFT or NAME=SOFT:HARD with numbers")
    return name, int(soft), int(hard if colon else soft)


def ulimits(texts: Iterable[str]) -> list[tuple[str, int, int]]:
    """The same for all limits of a container. Those that no engine could set, which earlier versions stored, are left
    out."""
    found = []
    for text in texts:
        with suppress(ValueError):
            found.append(ulimit(text))
    return found


def _ulimit(text: str) -> str:
    try:
        name, soft, hard = ulimit(text)
    except ValueError:  # of an earlier version, which did not look
        return text
    return f"{name}={soft}:{hard}"


def _device(text: str) -> str:
    path, colon, permissions = text.rpartition(":")
    return f"{path}{colon}{''.join(sorted(set(permissions)))}" if colon else text


# --- values --------------------------------------------------------------------------------------------------------
def _port(port: Port) -> Port:
    if not port.address and not port.is_assigned:  # the usual case, and a service may have thousands of ports
        return port
    return evolve(port, address=_address(port.address), is_assigned=False)


def _dependency(dependency: Dependency) -> Dependency:
    return evolve(dependency, service=dependency.service.casefold())


def _schedule(schedule: Schedule | None) -> Schedule | None:
    return schedule and evolve(
        schedule,
        times=" ".join(schedule.times.split()).lower(),
        deadline_s=None if schedule.deadline_s is None else _seconds(schedule.deadline_s),
    )


def _update(config: UpdateConfig | None) -> UpdateConfig | None:
    if config is None:
        return None
    found = evolve(config, delay_s=_seconds(config.delay_s), monitor_s=_seconds(config.monitor_s))
    return None if found == UpdateConfig() else found


def _seconds(seconds: float) -> float:
    """A duration in whole nanoseconds, which is what Docker's clients send."""
    return round(seconds, 9)


def _signal(text: str) -> str:
    name = text.upper().removeprefix("SIG")
    for beginning, (first, step) in _REAL_TIME.items():
        if name.startswith(beginning) and name[len(beginning) :].isdecimal():
            return str(first + step * int(name[len(beginning) :]))
    number = Signals.__members__.get(f"SIG{name}")
    return name if number is None else str(int(number))


def _address(text: str) -> str:
    """An IP address in its shortest form; anything else as it is."""
    try:
        return str(ip_address(text))
    except ValueError:
        return text


def path_of(path: str) -> str:
    """An absolute path without superfluous slashes. Names of volumes and placeholders stay."""
    if not path.startswith("/"):
        return path
    return "/" + "/".join(part for part in path.split("/") if part not in ("", "."))


def _texts(texts: Iterable[str]) -> tuple[str, ...]:
    return _set(texts, lambda text: text)


def _set(items: Iterable[T], order: Callable[[T], Any]) -> tuple[T, ...]:
    """The items of a list whose order means nothing, each once."""
    return tuple(sorted(dict.fromkeys(items), key=order))
