"""Writes the services of a stack as a Compose file, which `docker stack deploy` and `swarm stack deploy` read. Pure.

Secrets and configs are external: their contents stay where they are. So are networks that the stack does not own.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import yaml

from swarm.commands.compose.scaling import written
from swarm.model.canonical_form import host_entries, ulimits
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network, network_key
from swarm.model.specs import (
    ANYWHERE,
    CREATED,
    EXTERNAL,
    NO_ENTRYPOINT,
    NONRECURSIVE,
    ContainerSpec,
    Dependency,
    FileUse,
    Global,
    GlobalJob,
    HealthCheck,
    Mount,
    Port,
    Replicated,
    ReplicatedJob,
    Resources,
    Schedule,
    ServiceSpec,
    StartCondition,
    UpdateConfig,
)
from swarm.model.states import FileKind, MountType, NetworkMode, PidMode
from swarm.model.volumes.mounts import group_of, is_on_one_node
from swarm.model.volumes.replicas import CopyRule

Tree = dict[str, Any]


STACK_IMAGE = "com.docker.stack.image"
"""A label that `docker stack deploy` sets itself."""


class _Octal(int):
    """A file's mode, which YAML writes with a leading zero."""


class _Dumper(yaml.SafeDumper):
    """Writes a value again where it is used again."""

    def ignore_aliases(self, data: object) -> bool:
        """References are hard to read."""
        return True


_Dumper.add_representer(_Octal, lambda dumper, mode: dumper.represent_scalar("tag:yaml.org,2002:int", f"0{mode:o}"))


def to_text(tree: Tree) -> str:
    return yaml.dump(tree, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=100)


def compose_file(
    stack: str,
    services: Sequence[ServiceSpec],
    networks: Iterable[Network],
    rules: Mapping[str, CopyRule] | None = None,
) -> Tree:
    """Return the whole file. `rules` has the replication rules of volumes, by name.

    Raises `ValueError` for a service that no Compose file can describe.
    """
    known = {network.id: network for network in networks}
    used = {network_key(use.name): use.name for spec in services for use in spec.task.networks}
    tree: Tree = {
        "services": {_short(stack, spec.name): _service(stack, spec) for spec in services},
        "networks": {_short(stack, name): _network(stack, name, known.get(key)) for key, name in used.items()},
        "volumes": {
            mount.source: _volume(mount, (rules or {}).get(mount.source))
            for spec in services
            for mount in _named_volumes(spec)
        },
    }
    for kind in FileKind:
        names = sorted({use.name for spec in services for use in spec.task.files if use.kind is kind})
        tree[f"{kind}s"] = {name: {"external": True} for name in names}
    found: Tree = _escaped(_said(tree))
    return found


def _short(stack: str, name: str) -> str:
    return name.removeprefix(f"{stack}_")


def _own(labels: Mapping[str, str]) -> Tree:
    """Without the label that a deploy adds."""
    return {key: value for key, value in labels.items() if key != STACK_LABEL}


def _said(tree: Mapping[str, Any]) -> Tree:
    """Without keys that say nothing. False and 0 stay where they were put on purpose."""
    return {key: value for key, value in tree.items() if value is not None and value not in ("", [], {}, ())}


def _escaped(value: Any) -> Any:
    """With doubled dollar signs, since others begin a variable."""
    if isinstance(value, dict):
        return {key: _escaped(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_escaped(item) for item in value]
    return value.replace("$", "$$") if isinstance(value, str) else value


def _network(stack: str, name: str, network: Network | None) -> Tree:
    if network is None or network.labels.get(STACK_LABEL) != stack:
        return {"external": True, "name": name}
    return {"driver": "overlay", **_said({"labels": _own(network.labels), "internal": network.is_internal or None})}


def _named_volumes(spec: ServiceSpec) -> Iterator[Mount]:
    mounts = spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()
    named = [mount for mount in mounts if mount.type in (MountType.VOLUME, MountType.CLUSTER) and mount.source]
    yield from (mount for mount in named if not group_of(mount.source))


def _volume(mount: Mount, rule: CopyRule | None) -> Tree:
    """The name is that of the volume with its data."""
    if EXTERNAL in mount.options or mount.type is MountType.CLUSTER:
        return {"external": True, "name": mount.source}
    return _said(
        {
            "name": mount.source,
            "driver": mount.driver,
            "driver_opts": mount.driver_options,
            "labels": _own(mount.labels),
            "x-home": "any" if ANYWHERE in mount.options else "",
            "x-copies": _export_rule(rule) if is_on_one_node(mount) and ANYWHERE not in mount.options else None,
        }
    )


def _export_rule(rule: CopyRule | None) -> Tree | None:
    if rule is None or not rule.count:
        return None
    return _said(
        {
            "count": rule.count,
            "every": _time(rule.every_s),
            "on_loss": str(rule.on_loss),
            "max_age": _time(rule.max_age_s),
        }
    )


def _service(stack: str, spec: ServiceSpec) -> Tree:
    container, task = spec.task.runtime, spec.task
    if not isinstance(container, ContainerSpec):
        raise ValueError(f"service {spec.name} runs no container: Compose files have no other services")
    is_on_host = container.network is NetworkMode.HOST
    own = _short(stack, spec.name)  # whoever deploys the file adds this alias
    networks = {
        _short(stack, use.name): _said({"aliases": [alias for alias in use.aliases if alias != own]})
        for use in task.networks
    }
    driver = task.log_driver
    return _said(
        {
            "image": container.image,
            "entrypoint": [""] if container.command == NO_ENTRYPOINT else container.command,
            "command": container.args,
            "environment": container.env,
            "working_dir": container.dir,
            "user": container.user,
            "group_add": container.groups,
            "hostname": container.hostname,
            "labels": _own(container.labels),
            "volumes": [_mount(mount) for mount in container.mounts],
            "stop_signal": container.stop_signal,
            "stop_grace_period": _time(container.stop_grace_s),
            "tty": container.tty or None,
            "stdin_open": container.open_stdin or None,
            "read_only": container.read_only or None,
            "init": container.init,
            "extra_hosts": [entry for host in container.hosts for entry in host_entries(host)],
            "cap_add": container.cap_add,
            "cap_drop": container.cap_drop,
            "security_opt": container.security_opt,
            "devices": container.devices,
            "sysctls": container.sysctls,
            "ulimits": {name: {"soft": soft, "hard": hard} for name, soft, hard in ulimits(container.ulimits)},
            "healthcheck": _health(container.health),
            "dns": container.dns,
            "dns_search": container.dns_search,
            "dns_opt": container.dns_options,
            "pid": "host" if container.pid is PidMode.HOST else None,
            "oom_score_adj": container.oom_score_adj or None,
            "privileged": container.isolation.privileged or None,
            "ipc": container.isolation.ipc,
            "userns_mode": container.isolation.userns,
            "cgroup": container.isolation.cgroupns,
            "uts": container.isolation.uts,
            "runtime": container.isolation.runtime,
            "logging": None if driver is None else _said({"driver": driver.name, "options": driver.options}),
            "secrets": [_file(use) for use in task.files if use.kind is FileKind.SECRET],
            "configs": [_file(use) for use in task.files if use.kind is FileKind.CONFIG],
            "network_mode": ("host" if is_on_host else "bridge") if not networks else None,
            "networks": networks,
            "ports": [_port(port) for port in spec.ports],
            "depends_on": {
                _short(stack, needed.service): _dependency(needed)
                for needed in spec.after
                if needed.service.startswith(f"{stack}_")
            },
            "x-schedule": _schedule(spec.schedule),
            "deploy": _deploy(spec),
            **written(spec),
        }
    )


def _time(seconds: float | None) -> str | None:
    return None if seconds is None else f"{seconds * 1000:.0f}ms"


def _health(health: HealthCheck | None) -> Tree | None:
    if health is None:
        return None
    times = {"interval": health.interval_s, "timeout": health.timeout_s, "start_period": health.start_period_s}
    times["start_interval"] = health.start_interval_s
    shown = {key: _time(value) for key, value in times.items() if value}
    return _said({"test": health.test, **shown, "retries": health.retries or None})


def _mount(mount: Mount) -> Tree:
    return _said(
        {
            "type": str(mount.type),
            "source": mount.source,
            "target": mount.target,
            "read_only": mount.read_only or None,
            "bind": _bind(mount.options) if mount.type is MountType.BIND else None,
            "volume": _said({"nocopy": "nocopy" in mount.options or None, "subpath": mount.subpath}),
            "tmpfs": _said({"size": mount.tmpfs_size_bytes or None, "mode": _mode(mount.tmpfs_mode or None)}),
        }
    )


def _bind(options: Sequence[str]) -> Tree:
    return _said(
        {
            "propagation": next((option for option in options if option not in (NONRECURSIVE, CREATED)), None),
            "recursive": "disabled" if NONRECURSIVE in options else None,
            "create_host_path": CREATED in options or None,
        }
    )


def _file(use: FileUse) -> Tree:
    owner = {key: None if value is None else str(value) for key, value in (("uid", use.uid), ("gid", use.gid))}
    return _said({"source": use.name, "target": use.target, **owner, "mode": _mode(use.mode)})


def _mode(mode: int | None) -> int | None:
    return None if mode is None else _Octal(mode)


def _port(port: Port) -> Tree:
    shown = {"target": port.target, "published": port.published or None, "protocol": str(port.protocol)}
    return _said({**shown, "mode": str(port.mode), "name": port.name, "host_ip": port.address})


def _schedule(schedule: Schedule | None) -> Tree | None:
    if schedule is None:
        return None
    zone, deadline = schedule.time_zone, _time(schedule.deadline_s)
    shown = {"times": schedule.times, "time_zone": zone, "overlap": str(schedule.overlap), "deadline": deadline}
    return _said({**shown, "paused": schedule.is_paused or None})


def _dependency(needed: Dependency) -> Tree:
    word = {StartCondition.STARTED: "service_started", StartCondition.HEALTHY: "service_healthy"}
    condition = word.get(needed.condition, "service_completed_successfully")
    return {"condition": condition, **_said({"restart": needed.is_followed or None}), "required": needed.is_required}


# --- deploy --------------------------------------------------------------------------------------------------------
def _deploy(spec: ServiceSpec) -> Tree:
    task, placement = spec.task, spec.task.placement
    mode: Tree = {}
    match spec.mode:
        case Replicated(replicas=replicas):
            mode = {"replicas": replicas}
        case ReplicatedJob(total_completions=total):
            mode = {"mode": "replicated-job", "replicas": total}
        case Global():
            mode = {"mode": "global"}
        case GlobalJob():
            mode = {"mode": "global-job"}
    restart = task.restart
    limits = {**_resources(task.resources.limits), "pids": task.resources.pids_limit or None}
    return _said(
        {
            **mode,
            "endpoint_mode": str(spec.endpoint_mode),
            "labels": {key: value for key, value in spec.labels.items() if key not in (STACK_LABEL, STACK_IMAGE)},
            "placement": _said(
                {
                    "constraints": placement.constraints,
                    "preferences": [{"spread": label} for label in placement.preferences],
                    "max_replicas_per_node": placement.max_replicas or None,
                }
            ),
            "resources": _said({"limits": _said(limits), "reservations": _resources(task.resources.reservations)}),
            "restart_policy": _said(
                {
                    "condition": str(restart.condition),
                    "delay": None if restart.is_delay_growing else _time(restart.delay_s),
                    "max_attempts": restart.max_attempts or None,
                    "window": _time(restart.window_s or None),
                }
            ),
            "update_config": _update(spec.update),
            "rollback_config": _update(spec.rollback),
        }
    )


def _resources(resources: Resources) -> Tree:
    generic = [{"discrete_resource_spec": {"kind": each.kind, "value": each.amount}} for each in resources.generic]
    return _said(
        {
            "cpus": f"{resources.nano_cpus / 1e9:.9f}".rstrip("0").rstrip(".") if resources.nano_cpus else None,
            "memory": str(resources.memory_bytes) if resources.memory_bytes else None,
            "generic_resources": generic,
        }
    )


def _update(config: UpdateConfig | None) -> Tree | None:
    if config is None:
        return None
    return {
        "parallelism": config.parallelism,
        "delay": _time(config.delay_s),
        "failure_action": str(config.failure_action),
        "monitor": _time(config.monitor_s),
        "max_failure_ratio": config.max_failure_ratio,
        "order": str(config.order),
    }
