"""Asks the engine whether it would create a container, without creating one.

The engine may see another file system than this process: it can be remote, rootless, a snap, or in a virtual machine.
Only the engine knows which paths it can mount. Docker validates a container's settings before it looks up the image, so
a request for an image that cannot exist fails with 404 if the settings are valid, and with their error otherwise.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import methodcaller
from typing import Any

import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.capabilities import ClusterImages
from swarm.executors.docker.config import JsonObject, build_container_config
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.foreign_writers import describe_foreign_container, find_writable_paths, is_foreign_container
from swarm.executors.docker.image_pulls import is_auth_error, parse_auth
from swarm.executors.docker.inspection import get_container_root_ids
from swarm.executors.docker.registry_credentials import EngineAuthConfig, load_registry_credentials
from swarm.executors.docker.task_volumes import check_subpath_support
from swarm.model.host_paths import ENGINE_SOCKET_PATHS
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.reports.host_checks import (
    CREATION_TIMEOUT_S,
    FindingKind,
    HostFinding,
    NewDirectory,
    PathFacts,
    TaskCheck,
    compute_paths_timeout_s,
)
from swarm.model.specs import ContainerSpec, Port, ServiceSpec
from swarm.model.volumes.postgresql_images import read_image_version
from swarm.ports import threads
from swarm.ports.published_ports.port_probe import is_port_taken
from swarm.ports.volumes import bind_sources, directory_probe

ABSENT_IMAGE = f"sha256:{'0' * 64}"
"""An image ID that no engine has."""
ABSENT_PATH = "/proc/swarm-absent-path"
"""A path that no host has, because nobody can create files in /proc."""
MISSING_SOURCE_MESSAGE = "bind source path does not exist"
"""Docker's error text for a missing source."""
TASKS_TIMEOUT_S = 5.0
"""Seconds after which the remaining checks of tasks are given up, as when a registry does not respond."""


class HostChecker:
    """Checks the host of one engine. Implements `ChecksHost` and `CreatesDirectories`."""

    def __init__(
        self,
        engine: Engine,
        cluster_id: str = "",
        get_images: Callable[[], ClusterImages | None] = lambda: None,
        *,
        replaces_socket: bool = False,
    ) -> None:
        """Create a checker. With `replaces_socket`, containers get the node's API socket in place of the engine's."""
        self._engine = engine
        self._cluster_id = cluster_id
        self._get_images = get_images
        self._registry_limiter = trio.CapacityLimiter(8)
        self._provided_paths = ENGINE_SOCKET_PATHS if replaces_socket else ()
        # A path on a share whose server is down blocks its thread, and must not take the threads that tasks need.
        self._limiter = trio.CapacityLimiter(2)

    async def check_paths(self, paths: Sequence[str]) -> PathFacts:
        """See `ChecksHost`."""
        found: dict[str, bool | None] = {}
        with trio.move_on_after(compute_paths_timeout_s(len(paths))):
            control = await self._ask_engine_for_path(ABSENT_PATH)
            for path in paths:
                if path in self._provided_paths:
                    found[path] = True
                elif control is False:
                    found[path] = await self._ask_engine_for_path(path)
                elif control:  # Podman looks up the image first
                    found[path] = await self._look_up_local_path(path)
                else:  # the engine is down, so a path that this process lacks proves nothing
                    found[path] = await self._look_up_local_path(path) or None
        return PathFacts(
            tuple([path for path, exists in found.items() if exists]),
            tuple([path for path, exists in found.items() if exists is False]),
        )

    async def check_tasks(self, checks: Sequence[TaskCheck]) -> tuple[HostFinding, ...]:
        """See `ChecksHost`."""
        findings: list[HostFinding] = []

        async def collect(found: AsyncIterator[HostFinding]) -> None:
            with suppress(ExecutorError):  # the engine has given no clear answer
                async for finding in found:
                    findings.append(finding)  # a timeout keeps the earlier findings

        by_image: dict[tuple[str, str], list[str]] = {}
        with trio.move_on_after(TASKS_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for check in checks:
                    if isinstance(container := check.spec.task.runtime, ContainerSpec):
                        nursery.start_soon(collect, self._check_host(check, container))
                        if check.checks_image:
                            by_image.setdefault((container.image, container.registry_auth), []).append(check.spec.name)
                for (image, auth), services in by_image.items():
                    nursery.start_soon(collect, self._check_image(image, auth, services))
        return tuple(sorted(findings, key=lambda finding: (finding.service, finding.kind, finding.subject)))

    async def create_directories(self, directories: Sequence[NewDirectory], *, is_dry_run: bool) -> tuple[str, ...]:
        """See `CreatesDirectories`."""
        if not self._engine.address.startswith("unix://"):
            return ("the node's engine is on another host",) * len(directories)
        reasons = ["the node's engine or disk does not respond"] * len(directories)
        with trio.move_on_after(CREATION_TIMEOUT_S), suppress(ExecutorError):
            owner = get_container_root_ids(await self._engine.call(methodcaller("info"), is_read=True))
            # Create inner directories first. A new parent would be empty, and be mistaken for a mount point.
            for index, directory in sorted(enumerate(directories), key=lambda it: it[1].path, reverse=True):
                create = partial(bind_sources.create_source, directory, owner, is_dry_run=is_dry_run)
                reason = await threads.run_sync(create, abandon_on_cancel=True, limiter=self._limiter)
                if not (reason or is_dry_run) and await self._ask_engine_for_path(directory.path) is False:
                    reason = "the engine sees another file system than the daemon"
                reasons[index] = reason
        return tuple(reasons)

    async def _check_host(self, check: TaskCheck, container: ContainerSpec) -> AsyncIterator[HostFinding]:
        name = check.spec.name
        if check.reads_version and (version := await self._read_postgresql_version(container.image)):
            yield HostFinding(name, FindingKind.POSTGRESQL_VERSION, version)
        for volume in check.volumes:
            if await self._engine.find("volume", volume) is None:
                yield HostFinding(name, FindingKind.VOLUME, volume)
        for port in check.ports:
            if finding := await self._check_port(check.spec, port):
                yield finding
        for listed in await self._engine.call(methodcaller("containers"), is_read=True) if check.written else ():
            if is_foreign_container(listed.get("Labels") or {}, self._cluster_id):
                for source in sorted(find_writable_paths(listed, {}).keys() & check.written):
                    yield HostFinding(name, FindingKind.WRITER, source, *describe_foreign_container(listed))
        if refusal := await self._check_settings(check.spec, container):
            yield HostFinding(name, FindingKind.SETTINGS, text=refusal)

    async def _read_postgresql_version(self, image: str) -> str:
        # A locally built image is pinned to its ID, under which alone the engine knows it.
        for reference in filter(None, [image, image.partition("@")[2]]):
            if (found := await self._engine.find("image", reference)) is not None:
                return read_image_version(found.get("Config") or {})
        return ""

    async def _check_port(self, spec: ServiceSpec, port: Port) -> HostFinding | None:
        finding = HostFinding(spec.name, FindingKind.PORT, f"{port.published}/{port.protocol}")
        for listed in await self._engine.call(methodcaller("containers"), is_read=True):
            if not any(_does_binding_clash(binding, port) for binding in listed.get("Ports") or ()):
                continue
            labels = listed.get("Labels") or {}
            if not is_foreign_container(labels, self._cluster_id):
                return None  # the scheduler waits for the cluster's own tasks
            project = labels.get("com.docker.compose.project")
            is_predecessor = project == spec.labels.get(STACK_LABEL, "").lower()
            name, command = describe_foreign_container(listed)
            kind = FindingKind.PROJECT_PORT if is_predecessor else FindingKind.PORT
            return evolve(finding, kind=kind, text=name, command=command)
        return finding if self._engine.address.startswith("unix://") and is_port_taken(port) else None

    async def _check_settings(self, spec: ServiceSpec, container: ContainerSpec) -> str:
        """Return the objection to a container's settings, apart from those that the node fills in for each task."""
        isolation = evolve(container.isolation, gpus="", gpu_driver="", gpu_capabilities=(), network_of="")
        bare = evolve(container, mounts=(), devices=(), isolation=isolation)
        service = evolve(spec, task=evolve(spec.task, runtime=bare, networks=(), files=()), confinement=None)
        workload = Workload(TaskId(""), ServiceId(""), RevisionNumber(0), Slot(1), NodeId(""), "", service)
        try:
            await check_subpath_support(self._engine, container)
            host_config = build_container_config(workload, bare)["HostConfig"]
        except TemporaryError:
            raise
        except ExecutorError as error:
            return str(error)
        assert isinstance(host_config, dict), "the container configuration must have a HostConfig object"
        refusal = await self._find_refusal(host_config)
        # A proxy or an authorization plugin may refuse every request for this image.
        return refusal if refusal and not await self._find_refusal({}) else ""

    async def _check_image(self, image: str, auth: str, services: Sequence[str]) -> AsyncIterator[HostFinding]:
        """Look for an image in the places, and with the logins, that a pull uses."""
        cluster = self._get_images()
        if await self._engine.find("image", image) is not None or (cluster and await cluster.is_held(image)):
            return
        if await self._ask_engine_for_path(ABSENT_PATH) is not False:
            return  # only Docker can query a registry without pulling
        logins = [*filter(None, [parse_auth(auth)])]
        if cluster is not None and (login := await cluster.login(image)) is not None:
            logins.append({"username": login.username, "password": login.password})
        logins.append(await threads.run_sync(load_registry_credentials, image, abandon_on_cancel=True))
        errors: list[EngineRefused] = []
        for credentials in logins:
            if (error := await self._query_registry(image, credentials)) is None:
                return
            errors.append(error)
        is_final = all(error.is_missing or is_auth_error(str(error)) for error in errors)
        for name in services:
            yield HostFinding(name, FindingKind.IMAGE, image, str(errors[0]), may_clear=not is_final)

    async def _query_registry(self, image: str, login: EngineAuthConfig) -> EngineRefused | None:
        ask = partial(self._engine.ask, methodcaller("inspect_distribution", image, login), failing_is_final=True)
        try:
            await threads.run_sync(ask, abandon_on_cancel=True, limiter=self._registry_limiter)
        except EngineRefused as error:
            return error
        return None

    async def _ask_engine_for_path(self, path: str) -> bool | None:
        """Return whether the engine accepts the path as a bind source, or None if it gives no clear answer."""
        try:
            refusal = await self._find_refusal({"Mounts": [{"Type": "bind", "Source": path, "Target": "/source"}]})
        except ExecutorError:
            return None
        return False if MISSING_SOURCE_MESSAGE in refusal else None if refusal else True

    async def _look_up_local_path(self, path: str) -> bool | None:
        if self._engine.address.startswith("unix://"):
            with suppress(OSError, ValueError):
                return not await threads.run_sync(
                    directory_probe.is_missing, path, abandon_on_cancel=True, limiter=self._limiter
                )
        return None

    async def _find_refusal(self, host_config: JsonObject) -> str:
        """Return the engine's objection to a container's settings, or an empty string. Raises `TemporaryError`."""
        request = methodcaller("create_container_from_config", {"Image": ABSENT_IMAGE, "HostConfig": host_config})

        def create() -> None:
            # `Engine.ask` would connect again after each refusal, in case the API version is its cause.
            with self._engine.translate_errors():
                request(self._engine.api)

        try:
            await threads.run_sync(create, abandon_on_cancel=True, limiter=self._limiter)
        except EngineRefused as error:
            return "" if error.is_missing else str(error)
        return ""


def _does_binding_clash(binding: Mapping[str, Any], port: Port) -> bool:
    """Return whether a port in the engine's list of containers has the number, protocol and address of `port`."""
    addresses = {binding.get("IP") or "", port.address}
    overlaps = len(addresses) == 1 or not addresses.isdisjoint(("", "0.0.0.0"))
    return overlaps and (binding.get("PublicPort"), binding.get("Type")) == (port.published, port.protocol.value)
