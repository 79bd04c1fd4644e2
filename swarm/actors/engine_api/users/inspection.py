"""The allow-list for an engine's answers about containers and exec instances, for viewers and deployers. Pure.

A schema maps each visible key to the schema of its value; it applies to every item of a list. Keys that it does not
name are dropped, including those that newer engines add. The cluster's own objects are filtered in `cluster/visible.py`.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from swarm.actors.control.user_reply_fields import Reader, filter_text, is_visible_file
from swarm.model.hidden import HIDDEN
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.users import Person, owns
from swarm.model.volumes.network_shares import LOGIN

Schema: TypeAlias = "Mapping[str, Schema] | Callable[[Any], Any] | None"
"""The visible keys of an object, a function that filters the value, or None to show all of it."""


def _allow(keys: str, /, **nested: Schema) -> dict[str, Schema]:
    return {**dict.fromkeys(keys.split()), **nested}


_EXEC = _allow(
    "ID ContainerID Running ExitCode Pid OpenStdin OpenStdout OpenStderr CanRemove DetachKeys",
    ProcessConfig=_allow("tty entrypoint arguments privileged user"),
)
_CONFIG = _allow(
    "Hostname Domainname User AttachStdin AttachStdout AttachStderr ExposedPorts Tty OpenStdin StdinOnce Env Cmd "
    "Healthcheck Image WorkingDir Entrypoint StopSignal StopTimeout"
)
_HOST_CONFIG = _allow(
    "NetworkMode PortBindings RestartPolicy AutoRemove LogConfig CapAdd CapDrop CgroupnsMode Dns DnsOptions DnsSearch "
    "ExtraHosts GroupAdd IpcMode OomScoreAdj PidMode Privileged PublishAllPorts ReadonlyRootfs SecurityOpt UTSMode "
    "UsernsMode ShmSize Sysctls Runtime Isolation CpuShares CpuPeriod CpuQuota CpusetCpus NanoCpus Memory "
    "MemoryReservation MemorySwap MemorySwappiness OomKillDisable PidsLimit Ulimits Devices DeviceRequests Init "
    "ConsoleSize",
    Mounts=_allow("Type Source Target ReadOnly BindOptions TmpfsOptions"),
    Binds=lambda binds: None,
)
_MOUNT = _allow("Type Name Source Destination Driver Mode RW Propagation")
_ADDRESSES = "Gateway IPAddress IPPrefixLen IPv6Gateway GlobalIPv6Address GlobalIPv6PrefixLen MacAddress EndpointID"
_ENDPOINT = _allow(f"{_ADDRESSES} NetworkID Aliases DNSNames IPAMConfig")
_NETWORK_SETTINGS = _allow(
    f"{_ADDRESSES} Ports",
    Networks=lambda networks: {name: _select(_ENDPOINT, endpoint) for name, endpoint in networks.items()},
)
_LABEL_PREFIXES = ("com.docker.swarm.", "org.opencontainers.", "swarm.task.", "swarm.service.")
_LABELS = frozenset({"swarm.node.id", "swarm.cluster.id", "swarm.stack"})
_SHARE_LOGIN = re.compile(r"\b((?:user(?:name)?|pass(?:word)?2?|dom(?:ain)?)=)(?:[^,\n]|,,)+", re.IGNORECASE)
"""The parts of a share's login, which the engine quotes when a mount fails. A doubled comma is part of the value."""


def filter_exec(instance: dict[str, Any]) -> dict[str, Any]:
    """Return the visible part of an inspected exec instance."""
    visible: dict[str, Any] = _select(_EXEC, instance)
    return visible


def filter_container(person: Person, spec: ServiceSpec | None, container: dict[str, Any]) -> dict[str, Any]:
    """Return the visible part of an inspected container. `spec` is its task's unfiltered spec.

    A secret's mount contains its name, and an admin may have granted one of another stack. The options of a share contain
    its password. Only the owner of the service sees the mounts that its spec declares, and the host configuration.
    """
    runtime = spec.task.runtime if spec is not None and isinstance(spec.task.runtime, ContainerSpec) else None
    hidden_names = _list_hidden_names(person, spec)

    def redact(text: str) -> str:
        text = filter_text(Reader(person), _SHARE_LOGIN.sub(rf"\1{HIDDEN}", text))
        for name in hidden_names:
            text = text.replace(name, HIDDEN)
        return text

    def filter_labels(labels: dict[str, str]) -> dict[str, str]:
        allowed = _LABELS.union(runtime.labels if runtime else ())
        return {key: value for key, value in labels.items() if key in allowed or key.startswith(_LABEL_PREFIXES)}

    schema = _allow(
        "Id Created Path Args Image Name RestartCount Driver Platform AppArmorProfile SizeRw SizeRootFs",
        State=_allow(
            "Status Running Paused Restarting OOMKilled Dead Pid ExitCode StartedAt FinishedAt",
            Error=redact,
            Health=_allow("Status FailingStreak", Log=_allow("Start End ExitCode", Output=redact)),
        ),
        Config={**_CONFIG, "Labels": filter_labels},
        NetworkSettings=_NETWORK_SETTINGS,
    )
    visible: dict[str, Any] = _select(schema, container)
    if spec is None or runtime is None or not owns(person, spec.name):
        return visible | {"Mounts": [], "HostConfig": {}}
    declared = {posixpath.normpath(mount.target) for mount in runtime.mounts}
    host = _select(_HOST_CONFIG, container.get("HostConfig") or {})
    requested = [mount for mount in host.get("Mounts") or () if posixpath.normpath(mount["Target"]) in declared]
    mounted = [mount for mount in container.get("Mounts") or () if mount["Destination"] in declared]
    return visible | {"Mounts": _select(_MOUNT, mounted), "HostConfig": host | {"Mounts": requested, "Binds": None}}


def _list_hidden_names(person: Person, spec: ServiceSpec | None) -> list[str]:
    """Return the names of the spec's secrets that the user may not see, longest first because one may contain another."""
    if spec is None:
        return []
    names = {use.name for use in spec.task.files if not is_visible_file(person, use)}
    if isinstance(spec.task.runtime, ContainerSpec):
        logins = [mount.driver_options.get(LOGIN) for mount in spec.task.runtime.mounts]
        names.update(name for name in logins if name and not owns(person, name))
    return sorted(names, key=len, reverse=True)


def _select(schema: Schema, value: Any) -> Any:
    if schema is None or value is None:
        return value
    if callable(schema):
        return schema(value)
    if isinstance(value, list):
        return [_select(schema, item) for item in value]
    return {key: _select(schema[key], item) for key, item in value.items() if key in schema}
