"""Inspects a Compose project in the local engine, and carries out the steps of its import.

The record of an import is written before the change that it describes, and every step may be repeated. A container's
restart policy is off from before its stop until an undo, so that a reboot cannot bring back a second writer.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote

import cattrs
import trio
from attrs import evolve

from swarm.http.docker_client import EngineError, EngineUnavailable
from swarm.model.compose_projects import (
    PHASES_BEFORE_ACTION,
    ComposeProject,
    HostPath,
    HostPathKind,
    ImportAction,
    ImportPhase,
    ImportRecord,
    ImportStep,
    ProjectContainer,
    RecordedCopy,
    SavedContainer,
    StepStatus,
)
from swarm.model.labels import STACK_LABEL
from swarm.model.text.quantities import format_size
from swarm.ports.storage import disk
from swarm.ports.volumes.free_space import read_free_bytes
from swarm.ports.volumes.storage import (
    VolumeError,
)
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.transfer import messages as api
from swarm.transfer.compose import descriptions
from swarm.transfer.messages import Failure, FailureKind
from swarm.transfer.service import OnProgress

HEALTH_WAIT_S = 120.0
"""Seconds that a restart waits for a container's first successful health check, before it starts the dependents anyway."""
HEALTH_POLL_INTERVAL_S = 0.5
START_ATTEMPTS_MAX = 20
"""The number of attempts to start a container with ports, which the node releases only after the stack's removal."""
START_RETRY_DELAY_S = 1.0
GUARD_TEXT = "this project was imported into swarm: use swarm stack deploy"
"""The network label of a guard, which explains it to whoever inspects it."""


class ProjectEngine(Protocol):
    """The calls of `LocalEngine` that an import needs."""

    async def get_root_directory(self) -> str: ...
    async def list_containers(self) -> list[dict[str, Any]]: ...
    async def inspect_container(self, container: str) -> dict[str, Any] | None: ...
    async def inspect_image(self, image: str) -> dict[str, Any] | None: ...
    async def list_volumes(self) -> list[dict[str, Any]]: ...
    async def list_networks(self) -> list[dict[str, Any]]: ...
    async def set_restart_policy(self, container: str, name: str, attempts_max: int) -> None: ...
    async def stop(self, container: str) -> None: ...
    async def start(self, container: str) -> None: ...
    async def replace_network_with_placeholder(self, name: str, labels: dict[str, str]) -> None: ...


class ProjectFiles(Protocol):
    """The node's files. Methods raise `OSError` or `TreeCopyError`."""

    async def inspect(self, path: str, wants_files: bool) -> HostPath:
        """Measure a path, or read its files."""
        ...

    async def read_room(self, directory: Path) -> int | None:
        """Return the bytes that new volumes in this directory may take, if known. Raises `PermissionError` if this
        process cannot write there.
        """
        ...

    async def stage_copy(self, step: ImportStep, on_progress: OnProgress) -> None:
        """Copy a directory next to a volume's data, ready for a promotion, unless this step has done so."""
        ...

    async def compute_fingerprint(self, volume: str) -> str:
        """Return a digest that changes with a volume's data. Raises `VolumeError` unless this node has the primary."""
        ...

    async def compute_source_fingerprint(self, source: str) -> str:
        """Return a digest that changes with a directory's content."""
        ...

    async def check_copy_back(self, copies: Sequence[RecordedCopy]) -> None:
        """Raise `VolumeError` if a directory has changes of its own, or cannot take its volume's data."""
        ...

    async def copy_back(self, copy: RecordedCopy, fingerprint: str, on_progress: OnProgress) -> None:
        """Set a directory's content aside, and replace it with the volume's data, which has this fingerprint."""
        ...

    async def find_former_content(self, copy: RecordedCopy, fingerprint: str) -> str:
        """Return the path to which `copy_back` set the former content aside for this fingerprint, or an empty string."""
        ...

    async def is_copy_back_unfinished(self, copy: RecordedCopy) -> bool:
        """Return whether a `copy_back` was interrupted."""
        ...

    async def finish_copy_back(self, copy: RecordedCopy) -> None:
        """Leave a directory with all of its former content, or with all of the new content."""
        ...


class ComposeProjects:
    """The handler of the `ComposeRequest`s. `directory` holds the records."""

    def __init__(self, engine: ProjectEngine, files: ProjectFiles, directory: Path) -> None:
        self._engine = engine
        self._files = files
        self._directory = directory

    async def handle(self, request: api.ComposeRequest, on_progress: OnProgress) -> object:
        """Run a request, and return its result or a `Failure`, which is temporary only if the engine did not answer."""
        try:
            match request:
                case api.InspectProject():
                    return api.FoundProjects(tuple(filter(None, [await self._find_project(request.name)])))
                case api.InspectHostPath():
                    return await self._files.inspect(request.path, request.wants_files)
                case api.ChangeProject() if request.step.action is ImportAction.CHECK_PATH:
                    return StepStatus(True, await self._check_path(request.step.source))
                case api.ChangeProject() if request.step.action is ImportAction.COPY_PATH:
                    await self._copy_path(request.step, on_progress)
                    return StepStatus(True)
                case api.ChangeProject():
                    return StepStatus(True, await self._run_step(request.step, on_progress))
        except EngineUnavailable as error:
            return Failure.from_error(FailureKind.TEMPORARY, error)
        except (EngineError, TreeCopyError, OSError) as error:
            return Failure.from_error(FailureKind.ENGINE_REFUSED, error)

    # --- inspecting ------------------------------------------------------------------------------------------------
    async def _find_project(self, name: str) -> ComposeProject | None:
        project = await self._inspect_project(name)
        if not project.containers and not (project.record and project.record.is_unfinished):
            return None
        names = [str(volume["Name"]) for volume in await self._engine.list_volumes()]
        free_bytes = None
        with suppress(OSError):
            free_bytes = read_free_bytes(Path(await self._engine.get_root_directory(), "volumes"))
        volumes = tuple(sorted(it for it in names if not descriptions.is_anonymous_name(it)))
        return evolve(project, volumes=volumes, free_bytes=free_bytes, can_copy_back=True)

    async def _inspect_project(self, name: str) -> ComposeProject:
        project, containers, others = ComposeProject(name, (), record=self._read_record(name)), [], []
        for listed in sorted(await self._engine.list_containers(), key=lambda it: it["Created"]):
            if not descriptions.is_service_container(listed, name):
                others += [descriptions.parse_other_container(listed)] if _is_running(listed) else []
            elif found := await self._engine.inspect_container(listed["Id"]):
                image = await self._engine.inspect_image(found["Image"]) or {}
                containers.append(descriptions.parse_container(found, image))
                # The newest container has the files of the latest `docker compose up`.
                directory, files, env_files = descriptions.parse_project_files(found)
                project = evolve(project, directory=directory, files=files, env_files=env_files)
        networks = [
            descriptions.parse_network(network)
            for network in await self._engine.list_networks()
            if (network.get("Labels") or {}).get(descriptions.PROJECT_LABEL) == name
        ]
        containers.sort(key=lambda it: it.name)
        return evolve(project, containers=tuple(containers), others=tuple(others), networks=tuple(networks))

    # --- a stack's bind mounts -------------------------------------------------------------------------------------
    async def _check_path(self, source: str) -> str:
        """Return why a directory can never be copied, or an empty string. Raises an error if it cannot be copied now."""
        try:
            room_bytes = await self._files.read_room(Path(await self._engine.get_root_directory(), "volumes"))
        except PermissionError:
            return "the daemon does not run as root on the engine's host"
        found = await self._files.inspect(source, wants_files=False)
        if found.kind is not HostPathKind.DIRECTORY:
            return "it is not a directory"
        if room_bytes is not None and found.size_bytes > room_bytes:
            raise VolumeError(f"it needs {format_size(found.size_bytes)}, but only {format_size(room_bytes)} are free")
        await self._require_no_writer(source, ignores_tasks=True)
        return ""

    async def _copy_path(self, step: ImportStep, on_progress: OnProgress) -> None:
        await self._require_no_writer(step.source)
        await self._files.stage_copy(step, on_progress)
        await self._require_no_writer(step.source)

    async def _require_no_writer(self, source: str, *, ignores_tasks: bool = False) -> None:
        for other in map(descriptions.parse_other_container, filter(_is_running, await self._engine.list_containers())):
            is_writer = any(it.is_writable and Path(it.path).is_relative_to(source) for it in other.mounts)
            if is_writer and not (ignores_tasks and other.is_task):
                raise VolumeError(f"container {other.name} writes to it")

    # --- steps -----------------------------------------------------------------------------------------------------
    async def _run_step(self, step: ImportStep, on_progress: OnProgress) -> str:
        project = await self._inspect_project(step.project)
        if step.action is ImportAction.STOP:
            await self._stop_project(project, step, on_progress)
            return ""
        record = project.record
        if record is None and step.action is ImportAction.RESTART:
            return ""  # an earlier reply was lost
        if record is None or record.attempt != step.attempt or record.phase not in PHASES_BEFORE_ACTION[step.action]:
            raise VolumeError("another command has taken over the import")
        if step.action is ImportAction.RESTART:
            await self._restart_project(project, record, on_progress)
        elif step.action is ImportAction.BEGIN_UNDO:
            self._write_record(project.name, evolve(record, phase=ImportPhase.UNDOING))
        elif step.action is ImportAction.CHECK_COPY_BACK:
            changed = [it for it in record.copies or () if await self._has_changed(it)]
            await self._check_copy_back(project, changed)
        elif step.action is ImportAction.COPY_BACK:
            return await self._copy_back(project, record, step.target, on_progress)
        elif names := project.list_restarted_containers():
            raise VolumeError(f"{', '.join(names)} ran again during the import, so a copy of its data may be outdated")
        elif step.action is ImportAction.COPY:
            self._write_record(project.name, _add_copy(record, RecordedCopy(step.copy_id, step.source, step.target)))
            await self._files.stage_copy(step, on_progress)
        elif step.action is ImportAction.BEGIN_DEPLOY:
            await self._begin_deploy(project, record)
        else:
            self._write_record(project.name, evolve(record, phase=ImportPhase.DONE))
            return " ".join(await self._guard_against_compose(project))
        return ""

    async def _stop_project(self, project: ComposeProject, step: ImportStep, on_progress: OnProgress) -> None:
        earlier = project.record if project.record and project.record.is_unfinished else None
        if earlier is not None and earlier.attempt != step.attempt:
            await self._require_no_tasks(project.name)
        # After an interrupted attempt, only its record has the original restart policies.
        known = {saved.id: saved for saved in earlier.containers} if earlier else {}
        containers = [
            evolve(known.get(it.id) or _save_container(it), was_running=project.was_running(it))
            for it in project.containers
        ]
        volumes = tuple(sorted({*step.volumes, *(earlier.volumes if earlier else ())}))
        record = ImportRecord(step.attempt, ImportPhase.STOPPING, tuple(containers), volumes, copies=())
        self._write_record(project.name, record)
        await self._stop_containers(project.containers, on_progress)
        starts = {it.id: it.started_at for it in (await self._inspect_project(project.name)).containers}
        containers = [evolve(saved, started_at=starts.get(saved.id, "")) for saved in containers]
        self._write_record(project.name, evolve(record, phase=ImportPhase.STOPPED, containers=tuple(containers)))

    async def _stop_containers(self, containers: Sequence[ProjectContainer], on_progress: OnProgress) -> None:
        errors: list[EngineError] = []

        async def stop(container: ProjectContainer) -> None:
            try:
                await self._engine.stop(container.id)
            except EngineError as error:
                errors.append(error)

        for container in containers:
            await self._engine.set_restart_policy(container.id, "no", 0)
        for group in reversed(descriptions.group_by_start_order(containers)):
            if running := [container.name for container in group if container.is_running]:
                on_progress(f"stopping {', '.join(running)}")
            async with trio.open_nursery() as nursery:
                for container in group:
                    nursery.start_soon(stop, container)
            if errors:
                raise errors[0]

    async def _begin_deploy(self, project: ComposeProject, record: ImportRecord) -> None:
        # A repeated step keeps the fingerprints, because the stack may have written since.
        for copy in [it for it in record.copies or () if not it.fingerprint]:
            fingerprint = await self._files.compute_fingerprint(copy.volume)
            source_fingerprint = await self._files.compute_source_fingerprint(copy.source)
            record = _add_copy(record, evolve(copy, fingerprint=fingerprint, source_fingerprint=source_fingerprint))
        self._write_record(project.name, evolve(record, phase=ImportPhase.DEPLOYING))

    async def _restart_project(self, project: ComposeProject, record: ImportRecord, on_progress: OnProgress) -> None:
        await self._require_no_tasks(project.name)
        await self._finish_interrupted_copies(project, record)
        saved = {it.id: it for it in record.containers}
        containers = [container for container in project.containers if container.id in saved]
        wanted = [container for container in containers if saved[container.id].was_running]
        if record.phase is ImportPhase.STOPPING:
            # The engine completes a stop whose caller has died, and would stop a container that seems to be running.
            with suppress(EngineError):
                await self._stop_containers(wanted, on_progress)
        for it in containers:
            await self._engine.set_restart_policy(it.id, saved[it.id].restart_policy, saved[it.id].restart_attempts_max)
        errors = []
        for group in descriptions.group_by_start_order(wanted):
            on_progress(f"starting {', '.join(container.name for container in group)}")
            for container in group:
                try:
                    await self._start_container(container)
                except EngineError as error:
                    errors.append(f"cannot start {container.name}: {error}")
            await self._wait_for_health([it for it in group if any(it.service in on.dependencies for on in wanted)])
        if errors:
            raise VolumeError("; ".join(errors))
        disk.remove_tree(self._locate_record(project.name))
        disk.sync_directory(str(self._directory))

    async def _start_container(self, container: ProjectContainer) -> None:
        for _ in range(START_ATTEMPTS_MAX - 1 if container.ports else 0):
            with suppress(EngineError):
                return await self._engine.start(container.id)
            await trio.sleep(START_RETRY_DELAY_S)
        return await self._engine.start(container.id)

    async def _wait_for_health(self, containers: Sequence[ProjectContainer]) -> None:
        with trio.move_on_after(HEALTH_WAIT_S):
            for container in containers:
                while _is_starting(await self._engine.inspect_container(container.id)):  # noqa: ASYNC110  # no event
                    await trio.sleep(HEALTH_POLL_INTERVAL_S)

    async def _require_no_tasks(self, stack: str) -> None:
        for listed in filter(_is_running, await self._engine.list_containers()):
            labels = listed.get("Labels") or {}
            if labels.get(STACK_LABEL) == stack and not descriptions.is_service_container(listed, stack):
                name = descriptions.parse_other_container(listed).name
                raise VolumeError(f"container {name} of the stack {stack} is running")

    async def _guard_against_compose(self, project: ComposeProject) -> list[str]:
        """Replace the project's networks with placeholders, and return the names of those that were replaced.

        The old containers cannot start without their network, and new ones cannot join a placeholder. A habitual
        `docker compose up` therefore fails, instead of starting a second server on the stack's volumes.
        """
        others = [
            listed
            for listed in await self._engine.list_containers()
            if _is_running(listed) or not descriptions.is_compose_container(listed, project.name)
        ]
        shared = {name for listed in others for name in descriptions.list_networks(listed)}
        guards = []
        for name in sorted({network.name for network in project.networks} - shared):
            with suppress(EngineError):  # the import has succeeded, and the command says that there is no guard
                await self._engine.replace_network_with_placeholder(name, {descriptions.NETWORK_LABEL: GUARD_TEXT})
                guards.append(name)
        return guards

    # --- copying back ----------------------------------------------------------------------------------------------
    async def _copy_back(
        self, project: ComposeProject, record: ImportRecord, volume: str, on_progress: OnProgress
    ) -> str:
        copy = next((it for it in record.copies or () if it.volume == volume), None)
        if copy is None:
            raise VolumeError(f"the import has copied no directory into volume {volume}")
        await self._require_no_tasks(project.name)
        await self._finish_interrupted_copies(project, record)
        fingerprint = await self._files.compute_fingerprint(volume)
        if fingerprint == copy.fingerprint:
            return ""
        # After an interrupted undo, the project may already have written to the data that it got back.
        if not await self._files.find_former_content(copy, fingerprint):
            await self._check_copy_back(project, [copy])
            await self._files.copy_back(copy, fingerprint, on_progress)
        return await self._files.find_former_content(copy, fingerprint)

    async def _has_changed(self, copy: RecordedCopy) -> bool:
        return await self._files.compute_fingerprint(copy.volume) != copy.fingerprint

    async def _check_copy_back(self, project: ComposeProject, copies: Sequence[RecordedCopy]) -> None:
        for copy in copies:
            _require_no_writers(project, copy, f"volume {copy.volume} has changed")
        await self._files.check_copy_back(copies)

    async def _finish_interrupted_copies(self, project: ComposeProject, record: ImportRecord) -> None:
        for copy in record.copies or ():
            if await self._files.is_copy_back_unfinished(copy):
                _require_no_writers(project, copy, "an interrupted copy has left the data incomplete")
                await self._files.finish_copy_back(copy)

    # --- records ---------------------------------------------------------------------------------------------------
    def _locate_record(self, project: str) -> str:
        return str(self._directory / f"{quote(project, safe='')}.json")

    def _read_record(self, project: str) -> ImportRecord | None:
        try:
            return cattrs.structure(json.loads(disk.read_bytes(self._locate_record(project))), ImportRecord)
        except FileNotFoundError:
            return None
        except (ValueError, cattrs.BaseValidationError):
            raise VolumeError(f"{self._locate_record(project)}, the record of an import, is damaged") from None

    def _write_record(self, project: str, record: ImportRecord) -> None:
        disk.make_directory(str(self._directory))
        disk.sync_parent_directory(str(self._directory))
        disk.replace_bytes(self._locate_record(project), json.dumps(cattrs.unstructure(record)).encode())


def _save_container(container: ProjectContainer) -> SavedContainer:
    return SavedContainer(container.id, container.is_running, container.restart_policy, container.restart_attempts_max)


def _add_copy(record: ImportRecord, copy: RecordedCopy) -> ImportRecord:
    """Return the record with `copy` added, replacing any entry for the same volume.

    A record that an earlier release wrote has no list of copies, and is returned unchanged.
    """
    if record.copies is None:
        return record
    return evolve(record, copies=(*(it for it in record.copies if it.volume != copy.volume), copy))


def _require_no_writers(project: ComposeProject, copy: RecordedCopy, problem: str) -> None:
    """Raise `VolumeError` if a running container that is not a task can write to a copied directory."""
    running = [(it.name, it.mounts) for it in project.containers if it.is_running]
    running += [(it.name, it.mounts) for it in project.others if not it.is_task]
    for name, mounts in running:
        if any(it.is_writable and f"{it.path}/".startswith(f"{copy.source}/") for it in mounts):
            raise VolumeError(f"{problem}, and container {name} uses {copy.source}; stop it with `docker stop {name}`")


def _is_running(listed: descriptions.Description) -> bool:
    return listed.get("State") in ("running", "restarting", "paused")


def _is_starting(found: descriptions.Description | None) -> bool:
    state = (found or {}).get("State") or {}
    return bool(state.get("Running")) and (state.get("Health") or {}).get("Status") == "starting"
