"""Exports the services of a stack as a Compose file that both `docker stack deploy` and `swarm stack deploy` accept.

Secrets and configs are declared as external, so their contents are not exported. Networks that the stack does not own
are external too.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Any

import yaml
from attrs import evolve

from swarm.commands.common.streams import escape_controls
from swarm.commands.compose.backups import BACKUP_KEY, export_backup_policy
from swarm.commands.compose.deploy import UNLIMITED_SWAP_BYTES
from swarm.commands.compose.gpus import export_gpu_request
from swarm.commands.compose.routes import ROUTES_KEY, export_route
from swarm.commands.compose.scaling import export_members, export_scaling_keys
from swarm.commands.compose.stack import MTU_OPTION
from swarm.model.backups.policy import BackupPolicy
from swarm.model.canonical_form import parse_host_entries, parse_ulimits
from swarm.model.dns_names import CONTAINER_NAME_LABEL
from swarm.model.ids import ServiceId, Slot
from swarm.model.labels import STACK_IMAGE_LABEL as STACK_IMAGE_LABEL
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network, make_network_key
from swarm.model.plain_fields import PLAIN_FIELDS, insert_entries
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    EXTERNAL_VOLUME_OPTION,
    NO_ENTRYPOINT,
    ContainerSpec,
    CronSchedule,
    Dependency,
    FileReference,
    Global,
    GlobalJob,
    HealthCheck,
    Mount,
    Port,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ServiceSpec,
    StartCondition,
    UpdateConfig,
)
from swarm.model.specs.csi_volumes import parse_volume_group
from swarm.model.states import EndpointMode, FileKind, MountType, NetworkMode, PidMode
from swarm.model.volumes.mounts import expand_volume_names, is_local_volume
from swarm.model.volumes.replicas import ReplicationPolicy

YamlMapping = dict[str, Any]


class _OctalFileMode(int):
    """A file mode, which is written to YAML in octal with a leading zero."""


_IMPLIED_LABELS = (STACK_LABEL, STACK_IMAGE_LABEL, CONTAINER_NAME_LABEL)
"""The service labels that deploying the file adds."""


class _NoAliasDumper(yaml.SafeDumper):
    """A YAML dumper that repeats values instead of emitting anchors and aliases."""

    def ignore_aliases(self, data: object) -> bool:
        """Disable aliases, which are hard to read."""
        return True


_NoAliasDumper.add_representer(
    _OctalFileMode, lambda dumper, mode: dumper.represent_scalar("tag:yaml.org,2002:int", f"0{mode:o}")
)


def _represent_text(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    """Put text with control characters in double quotes, the only style that has escapes."""
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, None if text.replace("\n", "").isprintable() else '"')


_NoAliasDumper.add_representer(str, _represent_text)


def dump_compose_yaml(tree: YamlMapping) -> str:
    lines = yaml.dump(tree, Dumper=_NoAliasDumper, sort_keys=False, allow_unicode=True, width=100).split("\n")
    # PyYAML leaves some characters unescaped, such as those that reverse the text's direction.
    return "\n".join(map(escape_controls, lines))


def build_compose_file(
    stack: str,
    services: Sequence[ServiceSpec],
    networks: Iterable[Network],
    replication_policies: Mapping[str, ReplicationPolicy] | None = None,
    backup_policies: Mapping[str, BackupPolicy] | None = None,
) -> YamlMapping:
    """Build the Compose file for a stack. The two mappings hold the policies of volumes, by name.

    Raises `ValueError` for a service that no Compose file can describe.
    """
    networks_by_id = {network.id: network for network in networks}
    used = {make_network_key(use.name): use.name for spec in services for use in spec.task.networks}
    # A name with placeholders gets the backup policy of the first slot's volume.
    backups = {
        source: policy
        for spec in services
        for name, source in expand_volume_names(spec, ServiceId(""), Slot(1)).items()
        if (policy := (backup_policies or {}).get(name))
    }
    tree: YamlMapping = {
        "services": {_strip_stack_prefix(stack, spec.name): _export_service(stack, spec) for spec in services},
        "networks": {
            _strip_stack_prefix(stack, name): _export_network(stack, name, networks_by_id.get(key))
            for key, name in used.items()
        },
        "volumes": {
            mount.source: _export_volume(
                mount, (replication_policies or {}).get(mount.source), backups.get(mount.source)
            )
            for spec in services
            for mount in _iter_named_volumes(spec)
        },
    }
    for kind in FileKind:
        names = {use.name for spec in services for use in spec.task.files if use.kind is kind}
        if kind is FileKind.SECRET:
            names |= {route.auth for spec in services for route in spec.routes if route.auth}
        tree[f"{kind}s"] = {name: {"external": True} for name in sorted(names)}
    document: YamlMapping = _escape_dollars(_drop_empty(tree))
    return document


def list_omitted_settings(stack: str, spec: ServiceSpec) -> list[str]:
    """Return a description of each setting of the service that the exported file lacks."""
    task, mode = spec.task, spec.mode
    container = task.runtime if isinstance(task.runtime, ContainerSpec) else ContainerSpec("")
    target = container.isolation.sidecar_target
    is_omitted = {
        # Docker's clients fill in the platforms by themselves, and `docker stack deploy` rejects the key `platform`.
        "its platforms": bool(task.placement.platforms),
        "its registry credentials": bool(container.registry_auth),
        "its delay for replacing tasks on unreachable nodes": spec.replace_after_s is not None,
        "its constant restart delay": task.restart.is_delay_chosen
        and not evolve(task.restart, is_delay_chosen=False).has_explicit_delay,
        "its limit on concurrent tasks": isinstance(mode, ReplicatedJob)
        and mode.max_concurrent < mode.total_completions,
        f"its use of the network of {target}": bool(target) and not target.startswith(f"{stack}_"),
        **{f"its dependency on {it.service}": not it.service.startswith(f"{stack}_") for it in spec.after},
    }
    return [setting for setting, omitted in is_omitted.items() if omitted]


def _strip_stack_prefix(stack: str, name: str) -> str:
    return name.removeprefix(f"{stack}_")


def _strip_stack_label(labels: Mapping[str, str]) -> YamlMapping:
    """Return `labels` without the stack label, which every deploy adds."""
    return {key: value for key, value in labels.items() if key != STACK_LABEL}


def _drop_empty(tree: Mapping[str, Any]) -> YamlMapping:
    """Return `tree` without the keys whose value is None or empty. False and 0 are kept, since they were set on purpose."""
    return {key: value for key, value in tree.items() if value is not None and value not in ("", [], {}, ())}


def _escape_dollars(value: Any) -> Any:
    """Double every dollar sign in `value`, so that it is not interpolated as a variable."""
    if isinstance(value, dict):
        return {key: _escape_dollars(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_escape_dollars(item) for item in value]
    return value.replace("$", "$$") if isinstance(value, str) else value


def _export_network(stack: str, name: str, network: Network | None) -> YamlMapping:
    if network is None or network.labels.get(STACK_LABEL) != stack:
        return {"external": True, "name": name}
    options = {MTU_OPTION: str(network.mtu or ""), "encrypted": "true" if network.is_encrypted else ""}
    # The subnets are left out: a stored network does not record whether the user or the cluster chose them.
    return _drop_empty(
        {
            "driver": "overlay",
            "driver_opts": _drop_empty(options),
            "labels": _strip_stack_label(network.labels),
            "internal": network.is_internal or None,
            "attachable": network.is_attachable or None,
            "enable_ipv6": bool(network.subnet_ipv6) or None,
        }
    )


def _iter_named_volumes(spec: ServiceSpec) -> Iterator[Mount]:
    mounts = spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()
    volumes = [mount for mount in mounts if mount.type in (MountType.VOLUME, MountType.CLUSTER) and mount.source]
    yield from (mount for mount in volumes if not parse_volume_group(mount.source))


def _export_volume(mount: Mount, policy: ReplicationPolicy | None, backup: BackupPolicy | None) -> YamlMapping:
    """Return a volume's declaration for the Compose file. The declaration names the volume explicitly, so that a deploy
    reuses the existing volume and its data.
    """
    if EXTERNAL_VOLUME_OPTION in mount.options or mount.type is MountType.CLUSTER:
        return {"external": True, "name": mount.source}
    return _drop_empty(
        {
            "name": mount.source,
            "driver": mount.driver,
            "driver_opts": mount.driver_options,
            "labels": _strip_stack_label(mount.labels),
            "x-home": "any" if ANYWHERE_VOLUME_OPTION in mount.options else "",
            "x-copies": _export_replication_policy(policy)
            if is_local_volume(mount) and ANYWHERE_VOLUME_OPTION not in mount.options
            else None,
            BACKUP_KEY: export_backup_policy(backup),
        }
    )


def _export_replication_policy(policy: ReplicationPolicy | None) -> YamlMapping | None:
    if policy is None or not policy.count:
        return None
    return _drop_empty(
        {
            "count": policy.count,
            "every": _format_duration(policy.every_s),
            "on_loss": str(policy.on_loss),
            "max_age": _format_duration(policy.max_age_s),
        }
    )


def _export_service(stack: str, spec: ServiceSpec) -> YamlMapping:
    container, task = spec.task.runtime, spec.task
    if not isinstance(container, ContainerSpec):
        raise ValueError(f"service {spec.name} does not run a container, so a Compose file cannot describe it")
    default_alias = _strip_stack_prefix(stack, spec.name)  # Deploying the file adds this alias automatically.
    networks = {
        _strip_stack_prefix(stack, use.name): _drop_empty(
            {"aliases": [alias for alias in use.aliases if alias != default_alias]}
        )
        for use in task.networks
    }
    driver = task.log_driver
    service: YamlMapping = {
        "image": container.image,
        "container_name": spec.labels.get(CONTAINER_NAME_LABEL),
        "entrypoint": [""] if container.command == NO_ENTRYPOINT else container.command,
        "command": container.args,
        "environment": container.env,
        "labels": _strip_stack_label(container.labels),
        "volumes": [_export_mount(mount) for mount in container.mounts],
        "stop_grace_period": _format_duration(container.stop_grace_s),
        "extra_hosts": [entry for host in container.hosts for entry in parse_host_entries(host)],
        "security_opt": container.security_opt,
        "devices": container.devices,
        "sysctls": container.sysctls,
        "ulimits": {name: {"soft": soft, "hard": hard} for name, soft, hard in parse_ulimits(container.ulimits)},
        "healthcheck": _export_healthcheck(container.health),
        "pid": "host" if container.pid is PidMode.HOST else None,
        "memswap_limit": _export_swap_limit(task.resources),
        "logging": None if driver is None else _drop_empty({"driver": driver.name, "options": driver.options}),
        "secrets": [_export_file_reference(use) for use in task.files if use.kind is FileKind.SECRET],
        "configs": [_export_file_reference(use) for use in task.files if use.kind is FileKind.CONFIG],
        "network_mode": _export_network_mode(stack, container) if not networks else None,
        "networks": networks,
        "ports": [_export_port(port) for port in spec.ports],
        ROUTES_KEY: [export_route(route) for route in spec.routes],
        "depends_on": {
            _strip_stack_prefix(stack, needed.service): _export_dependency(needed)
            for needed in spec.after
            if needed.service.startswith(f"{stack}_")
        },
        "x-schedule": _export_schedule(spec.schedule),
        "x-time-limit": _format_duration(spec.time_limit_s),
        "deploy": _export_deploy(spec),
        **export_scaling_keys(spec),
        **export_members(spec),
    }
    return _drop_empty(_add_plain_keys(service, container))


def _add_plain_keys(service: YamlMapping, container: ContainerSpec) -> YamlMapping:
    additions = [
        (field.compose.after, (field.compose.name, field.get_value(container) if field.is_set(container) else None))
        for field in PLAIN_FIELDS
        if field.compose
    ]
    return dict(insert_entries(service.items(), additions, itemgetter(0)))


def _export_network_mode(stack: str, container: ContainerSpec) -> str:
    """Return the `network_mode` of a container that joins no cluster network."""
    if container.network is NetworkMode.HOST:
        return "host"
    if target := container.isolation.sidecar_target:
        return f"service:{_strip_stack_prefix(stack, target)}" if target.startswith(f"{stack}_") else "bridge"
    return container.isolation.network_of or "bridge"


def _export_swap_limit(resources: ResourceRequirements) -> int | None:
    """Return `memswap_limit`, which is memory plus swap, or -1 for unlimited swap."""
    if resources.swap_bytes is None:
        return None
    return -1 if resources.swap_bytes == UNLIMITED_SWAP_BYTES else resources.limits.memory_bytes + resources.swap_bytes


def _format_duration(seconds: float | None) -> str | None:
    return None if seconds is None else f"{seconds * 1000:.0f}ms"


def _export_healthcheck(health: HealthCheck | None) -> YamlMapping | None:
    if health is None:
        return None
    times = {"interval": health.interval_s, "timeout": health.timeout_s, "start_period": health.start_period_s}
    times["start_interval"] = health.start_interval_s
    durations = {key: _format_duration(value) for key, value in times.items() if value}
    return _drop_empty({"test": health.test, **durations, "retries": health.retries or None})


def _export_mount(mount: Mount) -> YamlMapping:
    return _drop_empty(
        {
            "type": str(mount.type),
            "source": mount.source,
            "target": mount.target,
            "read_only": mount.read_only or None,
            "x-writers": str(mount.writers),
            "bind": _export_bind_options(mount.options) if mount.type is MountType.BIND else None,
            "volume": _drop_empty({"nocopy": "nocopy" in mount.options or None, "subpath": mount.subpath}),
            "tmpfs": _drop_empty(
                {"size": mount.tmpfs_size_bytes or None, "mode": _export_file_mode(mount.tmpfs_mode or None)}
            ),
        }
    )


def _export_bind_options(options: Sequence[str]) -> YamlMapping:
    return _drop_empty(
        {
            "propagation": next(
                (option for option in options if option not in (BIND_NONRECURSIVE, BIND_CREATE_SOURCE)), None
            ),
            "recursive": "disabled" if BIND_NONRECURSIVE in options else None,
            "create_host_path": BIND_CREATE_SOURCE in options or None,
        }
    )


def _export_file_reference(reference: FileReference) -> YamlMapping:
    owner = {
        key: None if value is None else str(value) for key, value in (("uid", reference.uid), ("gid", reference.gid))
    }
    return _drop_empty(
        {"source": reference.name, "target": reference.target, **owner, "mode": _export_file_mode(reference.mode)}
    )


def _export_file_mode(mode: int | None) -> int | None:
    return None if mode is None else _OctalFileMode(mode)


def _export_port(port: Port) -> YamlMapping:
    entry = {"target": port.target, "published": port.published or None, "protocol": str(port.protocol)}
    return _drop_empty({**entry, "mode": str(port.mode), "name": port.name, "host_ip": port.address})


def _export_schedule(schedule: CronSchedule | None) -> YamlMapping | None:
    if schedule is None:
        return None
    zone, deadline = schedule.time_zone, _format_duration(schedule.deadline_s)
    entry = {"times": schedule.times, "time_zone": zone, "overlap": str(schedule.overlap), "deadline": deadline}
    return _drop_empty({**entry, "paused": schedule.is_paused or None})


def _export_dependency(dependency: Dependency) -> YamlMapping:
    word = {StartCondition.STARTED: "service_started", StartCondition.HEALTHY: "service_healthy"}
    condition = word.get(dependency.condition, "service_completed_successfully")
    return {
        "condition": condition,
        **_drop_empty({"restart": dependency.is_followed or None}),
        "required": dependency.is_required,
    }


# --- deploy --------------------------------------------------------------------------------------------------------
def _export_deploy(spec: ServiceSpec) -> YamlMapping:
    task, placement = spec.task, spec.task.placement
    mode: YamlMapping = {}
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
    limits = {**_export_resources(task.resources.limits), "pids": task.resources.pids_limit or None}
    gpus = export_gpu_request(task.runtime.isolation) if isinstance(task.runtime, ContainerSpec) else []
    reservations = {**_export_resources(task.resources.reservations), "devices": gpus}
    return _drop_empty(
        {
            **mode,
            "endpoint_mode": None if spec.endpoint_mode is EndpointMode.AUTO else str(spec.endpoint_mode),
            "labels": {key: value for key, value in spec.labels.items() if key not in _IMPLIED_LABELS},
            "placement": _drop_empty(
                {
                    "constraints": placement.constraints,
                    "preferences": [{"spread": label} for label in placement.preferences],
                    "max_replicas_per_node": placement.max_replicas or None,
                }
            ),
            "resources": _drop_empty({"limits": _drop_empty(limits), "reservations": _drop_empty(reservations)}),
            "restart_policy": _drop_empty(
                {
                    "condition": None if spec.may_complete and restart == RestartPolicy() else str(restart.condition),
                    "delay": None if restart.has_backoff else _format_duration(restart.delay_s),
                    "max_attempts": restart.max_attempts or None,
                    "window": _format_duration(restart.window_s or None),
                }
            ),
            "update_config": _export_update_config(spec.update),
            "rollback_config": _export_update_config(spec.rollback),
        }
    )


def _export_resources(resources: Resources) -> YamlMapping:
    generic = [
        {"discrete_resource_spec": {"kind": resource.kind, "value": resource.amount}} for resource in resources.generic
    ]
    return _drop_empty(
        {
            "cpus": f"{resources.nano_cpus / 1e9:.9f}".rstrip("0").rstrip(".") if resources.nano_cpus else None,
            "memory": str(resources.memory_bytes) if resources.memory_bytes else None,
            "generic_resources": generic,
        }
    )


def _export_update_config(config: UpdateConfig | None) -> YamlMapping | None:
    if config is None or config == UpdateConfig(order=config.order, is_order_automatic=True):
        return None
    return {
        "parallelism": config.parallelism,
        "delay": _format_duration(config.delay_s),
        "failure_action": str(config.failure_action),
        "monitor": _format_duration(config.monitor_s),
        "max_failure_ratio": config.max_failure_ratio,
        **({} if config.is_order_automatic else {"order": str(config.order)}),
    }
