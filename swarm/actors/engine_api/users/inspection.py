"""The allow-list for engine responses about containers and exec instances that go to viewers and deployers. Pure.

A schema maps each visible key to the schema of its value; it applies to every item of a list. Keys that it does not
name are dropped, including those that newer engines add. The cluster's own objects are filtered in
`cluster/visible.py`.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from swarm.actors.control.user_reply_fields import ReplyRecipient, filter_text, is_visible_file
from swarm.model.hidden import HIDDEN_PLACEHOLDER
from swarm.model.plain_fields import index_by_engine_key
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.users import User, owns_name
from swarm.model.volumes.network_shares import CREDENTIALS_OPTION

VisibilitySchema: TypeAlias = "Mapping[str, VisibilitySchema] | Callable[[Any], Any] | None"
"""A description of which parts of a JSON value a user may see. It is either a mapping from each visible key to its
schema, a function that filters the value, or None to show the whole value.
"""


def _build_schema(keys: str, /, **nested: VisibilitySchema) -> dict[str, VisibilitySchema]:
    return {**dict.fromkeys(keys.split()), **nested}


_EXEC_SCHEMA = _build_schema(
    "ID ContainerID Running ExitCode Pid OpenStdin OpenStdout OpenStderr CanRemove DetachKeys",
    ProcessConfig=_build_schema("tty entrypoint arguments privileged user"),
)
_CONFIG_SCHEMA = _build_schema(
    "Domainname AttachStdin AttachStdout AttachStderr ExposedPorts StdinOnce Env Cmd Healthcheck Image Entrypoint "
    "StopTimeout",
    **dict.fromkeys(index_by_engine_key("")),
)
_HOST_CONFIG_SCHEMA = _build_schema(
    "NetworkMode PortBindings RestartPolicy AutoRemove LogConfig ExtraHosts GroupAdd PidMode PublishAllPorts "
    "SecurityOpt ShmSize Sysctls Isolation CpuShares CpuPeriod CpuQuota NanoCpus Memory MemoryReservation MemorySwap "
    "MemorySwappiness OomKillDisable PidsLimit Ulimits Devices DeviceRequests ConsoleSize",
    **dict.fromkeys(index_by_engine_key("HostConfig")),
    Mounts=_build_schema("Type Source Target ReadOnly BindOptions TmpfsOptions"),
    Binds=lambda binds: None,
)
_MOUNT_SCHEMA = _build_schema("Type Name Source Destination Driver Mode RW Propagation")
_ADDRESS_KEYS = "Gateway IPAddress IPPrefixLen IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen MacAddress EndpointID"
_ENDPOINT_SCHEMA = _build_schema(f"{_ADDRESS_KEYS} NetworkID Aliases DNSNames IPAMConfig")
_NETWORK_SETTINGS_SCHEMA = _build_schema(
    f"{_ADDRESS_KEYS} Ports",
    Networks=lambda networks: {name: _apply_schema(_ENDPOINT_SCHEMA, endpoint) for name, endpoint in networks.items()},
)
_VISIBLE_LABEL_PREFIXES = ("com.docker.swarm.", "org.opencontainers.", "swarm.task.", "swarm.service.")
_VISIBLE_LABELS = frozenset({"swarm.node.id", "swarm.cluster.id", "swarm.stack"})
_SHARE_CREDENTIALS_PATTERN = re.compile(
    r"\b((?:user(?:name)?|pass(?:word)?2?|dom(?:ain)?)=)(?:[^,\n]|,,)+", re.IGNORECASE
)
"""A pattern for the credentials of a network share, which the engine quotes when a mount fails. A doubled comma is part
of the value.
"""


def filter_exec_inspection(instance: dict[str, Any]) -> dict[str, Any]:
    """Return the visible part of an inspected exec instance."""
    visible: dict[str, Any] = _apply_schema(_EXEC_SCHEMA, instance)
    return visible


def filter_container_inspection(user: User, spec: ServiceSpec | None, container: dict[str, Any]) -> dict[str, Any]:
    """Return the visible part of an inspected container. `spec` is its task's unfiltered spec.

    Mounts can leak information: a secret's mount contains the secret's name, which may belong to another stack, and the
    options of a network share contain its password. Only the owner of the service sees the host configuration and the
    mounts that the spec declares.
    """
    runtime = spec.task.runtime if spec is not None and isinstance(spec.task.runtime, ContainerSpec) else None
    hidden_names = _list_hidden_names(user, spec)

    def redact(text: str) -> str:
        text = filter_text(ReplyRecipient(user), _SHARE_CREDENTIALS_PATTERN.sub(rf"\1{HIDDEN_PLACEHOLDER}", text))
        for name in hidden_names:
            text = text.replace(name, HIDDEN_PLACEHOLDER)
        return text

    def filter_labels(labels: dict[str, str]) -> dict[str, str]:
        allowed = _VISIBLE_LABELS.union(runtime.labels if runtime else ())
        return {
            key: value for key, value in labels.items() if key in allowed or key.startswith(_VISIBLE_LABEL_PREFIXES)
        }

    schema = _build_schema(
        "Id Created Path Args Image Name RestartCount Driver Platform AppArmorProfile SizeRw SizeRootFs",
        State=_build_schema(
            "Status Running Paused Restarting OOMKilled Dead Pid ExitCode StartedAt FinishedAt",
            Error=redact,
            Health=_build_schema("Status FailingStreak", Log=_build_schema("Start End ExitCode", Output=redact)),
        ),
        Config={**_CONFIG_SCHEMA, "Labels": filter_labels},
        NetworkSettings=_NETWORK_SETTINGS_SCHEMA,
    )
    visible: dict[str, Any] = _apply_schema(schema, container)
    if spec is None or runtime is None or not owns_name(user, spec.name):
        return visible | {"Mounts": [], "HostConfig": {}}
    declared = {posixpath.normpath(mount.target) for mount in runtime.mounts}
    host = _apply_schema(_HOST_CONFIG_SCHEMA, container.get("HostConfig") or {})
    requested = [mount for mount in host.get("Mounts") or () if posixpath.normpath(mount["Target"]) in declared]
    mounted = [mount for mount in container.get("Mounts") or () if mount["Destination"] in declared]
    return visible | {
        "Mounts": _apply_schema(_MOUNT_SCHEMA, mounted),
        "HostConfig": host | {"Mounts": requested, "Binds": None},
    }


def _list_hidden_names(user: User, spec: ServiceSpec | None) -> list[str]:
    """Return the names of the spec's secrets that the user may not see. The longest names come first, because one name
    may be a substring of another.
    """
    if spec is None:
        return []
    names = {use.name for use in spec.task.files if not is_visible_file(user, use)}
    if isinstance(spec.task.runtime, ContainerSpec):
        logins = [mount.driver_options.get(CREDENTIALS_OPTION) for mount in spec.task.runtime.mounts]
        names.update(name for name in logins if name and not owns_name(user, name))
    return sorted(names, key=len, reverse=True)


def _apply_schema(schema: VisibilitySchema, value: Any) -> Any:
    if schema is None or value is None:
        return value
    if callable(schema):
        return schema(value)
    if isinstance(value, list):
        return [_apply_schema(schema, item) for item in value]
    return {key: _apply_schema(schema[key], item) for key, item in value.items() if key in schema}
