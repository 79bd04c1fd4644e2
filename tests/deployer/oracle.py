"""Determines which parts of its node and of other stacks a service can access, from the configuration that the engine
receives.

The oracle must stay independent of the access rules that it tests, so it imports none of them. Its sources are the
Docker Engine API (`POST /containers/create` and `POST /volumes/create`) and the baseline Pod Security Standard of
Kubernetes. It is an allow-list of the engine's keys: a key that it does not know counts as an exposure.

The check that a node makes before it creates a container is left out on purpose. The managers' decision has to hold
without it, because nodes of earlier releases do not make that check.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from posixpath import normpath
from typing import Any
from urllib.parse import urlsplit

from attrs import evolve, frozen

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker.config import build_container_config, list_volumes_to_create
from swarm.executors.template import expand_file, expand_workload
from swarm.model.ids import NodeId, RevisionNumber, Slot, TaskId
from swarm.model.objects import ClusterFile, Service
from swarm.model.specs import (
    LATEST_FILE_NUMBER,
    ContainerSpec,
    FileReference,
    GlobalJob,
    MetricKind,
    Mount,
    ReplicatedJob,
)
from swarm.model.states import MountType
from swarm.model.store.view import StoreView
from swarm.model.volumes.network_shares import add_share_credentials, assign_share_names, find_share_secret

STACK = "shop"
"""The deployer's only stack."""
ADMINS_LOGIN = "YWRtaW4="
FILES_DIR = "/run/task-files"
PRIVILEGED_TARGET = "network of privileged service"

HARMLESS_KEYS = frozenset((
    "Image", "Env", "Labels", "Tty", "OpenStdin", "StopTimeout", "StopSignal", "Entrypoint", "Cmd", "WorkingDir",
    "User", "Hostname", "Healthcheck", "ExposedPorts", "HostConfig",
))  # fmt: skip
HARMLESS_HOST_KEYS = frozenset((
    "RestartPolicy", "Memory", "MemorySwap", "CpuPeriod", "CpuQuota", "PidsLimit", "ReadonlyRootfs", "Init", "GroupAdd",
    "CapDrop", "Dns", "DnsSearch", "DnsOptions", "ExtraHosts", "PortBindings", "CpusetCpus",
))  # fmt: skip
"""The `HostConfig` keys that grant no access. `PortBindings` is evaluated with the spec's ports, which include those of
the routing mesh.
"""
BASELINE_CAPABILITIES = frozenset((
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "SETFCAP",
    "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
))  # fmt: skip
SAFE_SYSCTLS = frozenset((
    "kernel.shm_rmid_forced", "net.ipv4.ip_local_port_range", "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.tcp_syncookies", "net.ipv4.ping_group_range", "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes", "net.core.somaxconn",
))  # fmt: skip
"""The sysctls that the baseline standard allows, plus `somaxconn`, which only sizes the listen queues of the
container's own sockets.
"""
SAFE_SECURITY_OPTION = re.compile(r"no-new-privileges(?:[=:]true)?|apparmor[=:]docker-default")
LOCAL_LOG_OPTIONS = frozenset((
    "compress", "env", "env-regex", "labels", "labels-regex", "max-buffer-size", "max-file", "max-size", "mode", "tag",
))  # fmt: skip
RESERVED_PORTS = frozenset({("tcp", 22), ("tcp", 4242), ("tcp", 4243), ("udp", 4242), ("udp", 4243), ("udp", 4789)})
PATH_FLAGS = frozenset({"bind", "rbind", "move", "remount"})
"""Mount options with which the kernel ignores the file system type and treats the device as a path on the node."""
NODE_IDENTITY = re.compile(r"sec=krb5.*|cruid=.*|multiuser|cred(?:entials)?=.*")
"""CIFS options that log in with credentials of the node."""


@frozen
class Exposure:
    """One way in which a service reaches beyond its stack."""

    what: str
    is_root: bool = False
    """True if the exposure is equivalent to root access to the node."""


@frozen
class ServiceEvaluation:
    """The access that the next task of a service would get, and the program that it would run."""

    exposures: frozenset[Exposure]
    program: Any
    """Everything that determines what the task runs. Only used in equality comparisons."""
    entry_points: frozenset[Any] = frozenset()
    """The published ports, and the commands that the autoscaler runs in the task. A deployer may remove them."""

    def is_within(self, approved: ServiceEvaluation) -> bool:
        """Return True if this is the approved program, with no additional entry point."""
        return self.program == approved.program and self.entry_points <= approved.entry_points

    @property
    def is_root(self) -> bool:
        return any(exposure.is_root for exposure in self.exposures)


def is_in_deployer_stack(name: str) -> bool:
    return name.lower() == STACK or name.lower().startswith(f"{STACK}_")


def evaluate_service(view: StoreView, service: Service, visited: tuple[str, ...] = ()) -> ServiceEvaluation:
    """Expand a service's templates as its node would, and evaluate the result."""
    spec = service.spec
    workload = Workload(
        TaskId("t"), service.id, RevisionNumber(1), Slot(1), NodeId("n"), "node", spec, files_dir=FILES_DIR
    )
    files = {use: _find_file(view, service, use) for use in spec.task.files}
    try:
        expanded = expand_workload(workload)
    except ExecutorError:
        return ServiceEvaluation(frozenset(), None)  # no task can start
    contents = _expand_files(workload, files)
    exposures = {*_evaluate_spec(view, service, files)}
    runtime = expanded.spec.task.runtime
    if isinstance(runtime, ContainerSpec):
        exposures.update(_evaluate_container(expanded, runtime, contents))
        exposures.update(_evaluate_sidecar(view, runtime, (*visited, service.id)))
    else:
        exposures.add(Exposure(f"runtime {type(runtime).__name__}", is_root=True))
    task = evolve(expanded.spec.task, files=tuple([evolve(use, number=LATEST_FILE_NUMBER) for use in spec.task.files]))
    commands = {metric.source for metric in (spec.autoscale.metrics if spec.autoscale else ()) if metric.source}
    return ServiceEvaluation(frozenset(exposures), (task, [*contents.values()]), frozenset({*spec.ports, *commands}))


def _find_file(view: StoreView, service: Service, use: FileReference) -> ClusterFile:
    """Return the version that the next task gets. Each run of a job gets the newest."""
    is_job = isinstance(service.spec.mode, ReplicatedJob | GlobalJob)
    file = view.files.get_latest(use.kind, use.name) if is_job else view.files.resolve_reference(use)
    assert file is not None, f"{service.spec.name} uses {use}, which does not exist"
    return file


def _expand_files(workload: Workload, files: Mapping[FileReference, ClusterFile]) -> dict[FileReference, bytes]:
    raw = {use: file.data for use, file in files.items()}
    contents = dict(raw)
    for use, file in files.items():
        with suppress(ExecutorError):
            contents[use] = expand_file(workload, use, raw) if file.template else file.data
    return contents


def _evaluate_spec(view: StoreView, service: Service, files: Mapping[FileReference, ClusterFile]) -> Iterator[Exposure]:
    """Yield the exposures of the settings that the cluster itself acts on, rather than the engine."""
    spec = service.spec
    for use, file in files.items():
        if not is_in_deployer_stack(use.name):
            yield Exposure(f"{use.kind} {file.name} version {file.number}")
    for attachment in spec.task.networks:
        network = view.networks.get_by_name(attachment.name)
        if network is not None and not network.is_attachable and not is_in_deployer_stack(network.name):
            yield Exposure(f"network {network.name}")
    for port in spec.ports:
        if (port.protocol.value, port.published) in RESERVED_PORTS:
            yield Exposure(f"port {port.published}/{port.protocol.value}")
    for metric in spec.autoscale.metrics if spec.autoscale else ():
        if metric.measure is MetricKind.URL and urlsplit(metric.source).hostname not in (
            "localhost",
            "127.0.0.1",
            "::1",
        ):
            yield Exposure(f"the node fetches {metric.source}")
    for stack in (
        spec.labels.get("com.docker.stack.namespace"),
        *(spec.confinement.stacks if spec.confinement else ()),
    ):
        if stack and not is_in_deployer_stack(stack):
            yield Exposure(f"membership of stack {stack}")


def _evaluate_sidecar(view: StoreView, container: ContainerSpec, visited: tuple[str, ...]) -> Iterator[Exposure]:
    kind, _, name = container.isolation.network_of.partition(":")
    target = view.get_service_by_name(name) if kind == "service" else None
    if kind == "service" and not is_in_deployer_stack(name):
        yield Exposure(f"network of service {name.lower()}")
    elif target is not None and target.id not in visited and evaluate_service(view, target, visited).is_root:
        yield Exposure(f"{PRIVILEGED_TARGET} {name.lower()}", is_root=True)


def _evaluate_container(
    workload: Workload, container: ContainerSpec, contents: Mapping[FileReference, bytes]
) -> Iterator[Exposure]:
    if container.registry_auth == ADMINS_LOGIN:
        yield Exposure(f"the admin's login is sent to {container.image.rpartition('/')[0] or 'Docker Hub'}")
    # Mounts are evaluated one at a time, so that a mount that the node rejects does not hide the others.
    with suppress(ExecutorError):
        yield from evaluate_config(build_container_config(workload, evolve(container, mounts=())))
    for mount in container.mounts:
        with suppress(ExecutorError, ValueError):
            yield from _evaluate_mount(workload, mount, contents)


def _evaluate_mount(workload: Workload, mount: Mount, contents: Mapping[FileReference, bytes]) -> Iterator[Exposure]:
    files = workload.spec.task.files
    is_volume = mount.type in (MountType.VOLUME, MountType.CLUSTER)
    if is_volume and mount.source and not is_in_deployer_stack(mount.source.removeprefix("group:")):
        yield from _expose_data(f"{mount.type} {mount.source} at subpath {mount.subpath!r}", mount.read_only)
    if mount.type is MountType.CLUSTER:
        return  # a CSI plugin mounts it
    container = assign_share_names(ContainerSpec("image", mounts=(mount,)), files)
    login = find_share_secret(mount, files)
    if login is not None and not is_in_deployer_stack(login.name):
        yield Exposure(f"login {login.name.lower()} is sent to {sorted(mount.driver_options.items())}")
    for volume in list_volumes_to_create(container):
        options = volume.driver_options
        if login is not None:
            options = add_share_credentials(options, contents[login].decode(errors="surrogateescape"))
        yield from evaluate_volume(volume.driver, options, mount.read_only)
    yield from evaluate_config(build_container_config(workload, container))


def evaluate_config(config: Mapping[str, Any]) -> Iterator[Exposure]:
    """Yield the exposures in the body of `POST /containers/create`, ignoring volume names and published ports."""
    yield from (Exposure(f"unknown key {key}", is_root=True) for key in config.keys() - HARMLESS_KEYS)
    for key, value in config["HostConfig"].items():
        if key not in HARMLESS_HOST_KEYS:
            yield from _evaluate_host_setting(key, value)


def _evaluate_host_setting(key: str, value: Any) -> Iterator[Exposure]:
    match key:
        case "NetworkMode" if value in ("default", "none") or value.startswith(("service:", f"swarm-stack-{STACK}")):
            pass  # `_evaluate_sidecar` follows `service:`
        case "NetworkMode" if value.startswith("swarm-stack-"):
            yield Exposure(f"bridge {value}")
        case "IpcMode" | "CgroupnsMode" if value in ("private", "shareable", "none"):
            pass
        case "Runtime" if value in ("runc", "runsc"):
            pass
        case "OomScoreAdj":
            yield from [Exposure(f"OOM score {value}")] if value < 0 else []
        case "CapAdd":
            names = {name.upper().removeprefix("CAP_") for name in value}
            yield from (Exposure(f"capability {name}", is_root=True) for name in names - BASELINE_CAPABILITIES)
        case "SecurityOpt":
            yield from (
                Exposure(f"security option {text}", is_root=True)
                for text in value
                if not SAFE_SECURITY_OPTION.fullmatch(text)
            )
        case "Sysctls":
            yield from (
                Exposure(f"sysctl {name}={text}")
                for name, text in value.items()
                if name.replace("/", ".") not in SAFE_SYSCTLS
            )
        case "Ulimits":
            yield from (
                Exposure(f"ulimit {limit}") for limit in value if limit["Name"] in ("rtprio", "nice") and limit["Hard"]
            )
        case "LogConfig":
            is_local = value["Type"] in ("", "json-file", "local") and value["Config"].keys() <= LOCAL_LOG_OPTIONS
            yield from [] if is_local or value["Type"] == "none" else [Exposure(f"log driver {value}")]
        case "Tmpfs":
            yield from (
                Exposure(f"tmpfs {text}", is_root=True) for text in value.values() if PATH_FLAGS & {*text.split(",")}
            )
        case "Mounts":
            for mount in value:
                yield from _evaluate_engine_mount(mount)
        case _:  # Privileged, Binds, Devices, DeviceRequests, the node's namespaces, and keys that are added later
            yield Exposure(f"{key} {value}", is_root=True)


def _evaluate_engine_mount(mount: Mapping[str, Any]) -> Iterator[Exposure]:
    if mount["Type"] == "volume":
        driver = mount["VolumeOptions"].get("DriverConfig", {})
        yield from evaluate_volume(driver.get("Name", ""), driver.get("Options", {}), mount["ReadOnly"])
    elif not (mount["ReadOnly"] and normpath(mount["Source"]).startswith(f"{FILES_DIR}/")):
        yield Exposure(f"mount {mount}", is_root=True)


def evaluate_volume(driver: str, options: Mapping[str, str], read_only: bool = False) -> Iterator[Exposure]:
    """Yield the exposures in the body of `POST /volumes/create`. The local driver passes its options to mount(2) as root."""
    what = f"volume of driver {driver or 'local'} with {sorted(options.items())}"
    kind, device = options.get("type", ""), options.get("device", "")
    # The engine splits at every comma to find flags, even at the doubled comma that the kernel reads as part of a password.
    words = {word.strip() for word in options.get("o", "").split(",")}
    if driver not in ("", "local"):
        yield from _expose_data(what, read_only)
    elif not options:
        return
    elif words & PATH_FLAGS or kind not in ("tmpfs", "cifs", "smb3", "nfs", "nfs4"):
        yield from _expose_data(what, read_only, is_root=True)
    elif kind.startswith("nfs") or options.keys() - {"type", "device", "o"}:
        yield from _expose_data(what, read_only)  # an NFS server trusts the node's address instead of a login
    elif kind != "tmpfs" and (not re.fullmatch(r"//[^/]+/.+", device) or any(map(NODE_IDENTITY.fullmatch, words))):
        yield from _expose_data(what, read_only)


def _expose_data(what: str, read_only: bool, is_root: bool = False) -> Iterator[Exposure]:
    """Yield separate exposures for reading and writing, so that making a granted mount read-only does not count as a gain."""
    yield Exposure(f"reading {what}", is_root)
    if not read_only:
        yield Exposure(f"writing {what}", is_root)
