"""Manages one container's lifecycle on an engine: prepare, start, wait, stop, and remove. Every method is idempotent.

The container is looked up by its name, which is the task's name, and is reinspected before each decision unless nothing
has changed since the last inspection. To avoid missing a change, `_observe_container` subscribes to the next change before it
inspects the container. Starting a container costs four calls (create, inspect, start, inspect) plus a listing that the
service's new tasks share. Stopping one costs two calls (kill, inspect), and removing it costs one.
An exit that the controller did not cause may cost a query of the engine's events; see `exit_causes.py`.

Once the container may be running, the engine's refusal to inspect, stop, or remove it is treated as temporary, and the
call is retried.

Engine messages may quote the credentials of a share, so every public coroutine is wrapped in `_redact_errors`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine, Sequence
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

import trio
from attrs import evolve

from swarm.classes import frozen
from swarm.executors.attach import AttachedStreams
from swarm.executors.base import (
    CommandError,
    ExecutorError,
    Exit,
    LogOptions,
    Running,
    TaskExited,
    TemporaryError,
    Workload,
)
from swarm.executors.database_guard import DatabaseGuard
from swarm.executors.docker.api_socket import build_symlink_archive, substitute_api_socket
from swarm.executors.docker.archives import open_archive, resolve_visible_path, stat_container_path
from swarm.executors.docker.cluster_networks.config import find_reachable_address, list_container_addresses
from swarm.executors.docker.cluster_networks.former_addresses import request_former_addresses
from swarm.executors.docker.config import (
    get_stack_network_name,
    get_stop_grace_s,
    list_host_ports,
)
from swarm.executors.docker.connection.engine import EngineRefused
from swarm.executors.docker.container_attach import attach_container
from swarm.executors.docker.creation import ControllerDependencies, TaskContainer
from swarm.executors.docker.exit_causes import REMOVED_DETAIL, explain_exit, explain_removal
from swarm.executors.docker.extra_probes import PassedProbe, get_start_interval_s, has_open_port, run_extra_probe
from swarm.executors.docker.guarded_start import StartedContainer
from swarm.executors.docker.hidden_mounts import parse_container_mounts
from swarm.executors.docker.inspection import (
    CREATED_STATE,
    EXITED_STATES,
    assess_start,
    describe_failed_probe,
    describe_start_failure,
    get_custom_hostname,
    get_health_interval_s,
    get_health_state,
    get_stop_signal,
    has_health_check,
    has_start_period,
    is_marked_unhealthy,
    is_running,
    is_unhealthy,
    list_image_volumes,
    parse_bound_ports,
    parse_exit_status,
)
from swarm.executors.docker.inspection import get_container_root_ids as get_container_root_ids  # released here
from swarm.executors.docker.inspection import get_health_retries as get_health_retries  # released here
from swarm.executors.docker.output import ContainerOutput, LogBuffer
from swarm.executors.docker.port_forward import connect_to_container
from swarm.executors.docker.redaction import redact_share_credentials
from swarm.executors.docker.removal import remove_container as remove_container  # released here
from swarm.executors.docker.removal import treat_refusals_as_temporary
from swarm.executors.docker.shipped_mounts import prepare_shipped_mounts
from swarm.executors.docker.sidecars import make_sidecar_target
from swarm.executors.docker.written_directories import DirectoryReader
from swarm.executors.exec import ExecProcess, ExecSpec, FileCopySpec, FileStat
from swarm.executors.health import AddressListener, HealthCheckFailed, HealthMonitor, ProbeListener
from swarm.executors.race import race
from swarm.executors.restart import check_machine_stays_up
from swarm.model.backups.verification import VolumeSurvey
from swarm.model.health import (
    FailedProbe,
    ProbeStage,
    describe_failed_start,
)
from swarm.model.objects import PortStatus, TaskAddress
from swarm.model.one_off import EXEC_FAILURE_EXIT_CODES
from swarm.model.specs import ContainerSpec
from swarm.model.states import NetworkMode
from swarm.model.volumes.network_shares import assign_share_names
from swarm.model.volumes.served import list_served_databases
from swarm.model.volumes.server_state import ServerObservation
from swarm.plan.nodes.served_databases import list_held_databases
from swarm.ports.clock import SystemClock
from swarm.runtime.errors import flatten_errors

P = ParamSpec("P")
R = TypeVar("R")

HEALTH_POLL_INTERVAL_S = 2.0
"""Seconds between inspections of a container that is not healthy yet, or that the engine reports as unhealthy. Failed
probes emit no events, and a container that was paused stays unhealthy until a probe succeeds.
"""
KILL_WAIT_TIMEOUT_S = 30.0
"""Seconds to wait for the engine to report the exit of a killed container."""
LAST_OBSERVATION_TIMEOUT_S = 1.0
"""The maximum number of seconds by which the final observation of a container's databases may delay its stop."""


@frozen
class ContainerObservation:
    """A snapshot of a container's state."""

    changed: trio.Event
    """An event that is set the first time that the container changes after this observation."""
    found: dict[str, Any] | None
    """The engine's inspect result, or None if the container does not exist."""


Look = ContainerObservation  # the released name


def _redact_errors(
    method: Callable[Concatenate[DockerController, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[DockerController, P], Coroutine[Any, Any, R]]:
    """Wrap a controller method so that share credentials are removed from the errors that it raises."""

    @wraps(method)
    async def call(self: DockerController, /, *args: P.args, **options: P.kwargs) -> R:
        try:
            return await method(self, *args, **options)
        except (ExecutorError, ExceptionGroup) as raised:
            for error in flatten_errors(raised):
                if isinstance(error, ExecutorError):
                    # In place, because callers depend on the error's class and attributes.
                    error.args = (self._redact(str(error)),)
            raise

    return call


class DockerController:
    """Manages the container of one task. Implements `executors.base.Controller`."""

    def __init__(self, services: ControllerDependencies, workload: Workload, spec: ContainerSpec) -> None:
        self._services = services
        self._engine = services.engine
        self._workload = workload
        directory, _, self._api_socket_name = services.api_socket.rpartition("/")
        spec, self._socket_symlinks = substitute_api_socket(spec, directory, self._api_socket_name)
        self._spec = assign_share_names(spec, workload.spec.task.files)
        self._sidecar_target = make_sidecar_target(self._engine, services.changes, workload, self._spec)
        self._own = TaskContainer(services, workload, self._spec, self._sidecar_target)
        self._name = self._own.name
        self._last_observation: ContainerObservation | None = None
        """The cached observation. It is valid until its `changed` event is set, or until this controller creates or
        starts the container.
        """
        self._signaled_run = ""
        """The start time of the container's run to which this controller has sent a signal, if there is one."""
        self._address_listener: AddressListener | None = None
        self._probe_listener: ProbeListener | None = None
        self._passed_probe: PassedProbe | None = None
        """The latest successful extra probe (`extra_probes.py`). It is cleared once the engine also finds the container
        healthy.
        """
        self._listening_since = math.inf
        """The Trio time since which the starting container has had an open port."""
        self._directories = DirectoryReader(self._engine)
        self._is_database = False
        self._was_ready = False
        self._started_after = 0.0
        """The Unix time just before this controller first started the container, or 0 if an earlier daemon did."""
        self.health_monitor = HealthMonitor(workload, self._has_database)

    # --- starting --------------------------------------------------------------------------------------------------
    @_redact_errors
    async def prepare(self) -> None:
        """Create the container, after pulling its image if necessary, and connect it to its networks."""
        self._last_observation = None
        await self._own.prepare()

    @_redact_errors
    async def start(self) -> Running:
        """Start the container, and return once it is running and, if it has a health check, healthy."""
        if await self._own.renew_image_volumes():
            self._last_observation = None
        container_to_start, self._own.made = self._own.made, ""
        # `prepare` did not just create the container, so it may already have been started.
        if not container_to_start:
            container_info = await self._inspect()
            if container_info is None:
                raise self._make_container_removed_error()
            if container_info["State"]["Status"] == CREATED_STATE:
                await self._own.set_file_permissions()  # the files are recreated after a reboot
                container_to_start = container_info["Id"]
        if container_to_start:
            await self._services.inventory.check_disks(self._workload)
            await prepare_shipped_mounts(self._engine, self._workload)
            await self._services.networks.prepare_for_container(self._workload.networks, self._spec.dns_options)
            await self._services.stack_bridges.ensure(get_stack_network_name(self._workload))
            async with self._services.writer_gate.admit(self._workload, self._spec, container_to_start) as created:
                if created is not None:
                    await self._services.inventory.fingerprint_new_volumes(created, self._workload)
                await self._start_container(container_to_start)
            await self._services.networks.align_mtus(self._workload.networks)
        running = await self._wait_until_started()
        if self._last_observation is not None and self._last_observation.found is not None:
            self._own.check_for_outdated_files(self._last_observation.found)
        return running

    def report_addresses_to(self, listener: AddressListener) -> None:
        """See `ReportsAddresses`."""
        self._address_listener = listener

    def report_probes_to(self, listener: ProbeListener) -> None:
        """See `ReportsProbes`."""
        self._probe_listener = listener

    @_redact_errors
    async def is_running(self) -> bool:
        """Return whether the container is running now. See `SupportsRestart`."""
        container_info = await self._inspect_cached()
        return container_info is not None and is_running(container_info)

    @_redact_errors
    async def restart(self, addresses: Sequence[TaskAddress]) -> Running:
        """Start the exited container again at its former addresses. See `SupportsRestart`."""
        self.health_monitor.record_restart()
        with self._services.changes.expect_restart(self._workload.task_id):
            await self._start_again(addresses)
            return await self._wait_until_started()

    async def _start_again(self, addresses: Sequence[TaskAddress]) -> None:
        container_info = await self._inspect()
        if container_info is None:  # its data may be gone too, which only the leader can judge
            raise TemporaryError(str(self._make_container_removed_error()))
        if not is_running(container_info):
            await check_machine_stays_up()
            container_id = container_info["Id"]
            await self._services.networks.prepare_for_container(self._workload.networks, self._spec.dns_options)
            await self._services.stack_bridges.ensure(get_stack_network_name(self._workload))
            # The engine refuses if an address or a port is taken, or a sidecar's target is not running yet.
            with treat_refusals_as_temporary():
                await request_former_addresses(self._engine, container_info, self._workload.networks, addresses)
                if self._services.rehearsal is not None:
                    await self._services.rehearsal.enclose(self._workload, container_id)
                async with self._services.writer_gate.admit(self._workload, self._spec, container_id):
                    self._last_observation = None
                    self._services.history.record(self._workload, container_id)
                    await self._engine.call(lambda api: api.start(container_id))

    async def _wait_until_started(self) -> Running:
        if (found := (await self._observe_container()).found) is None:
            raise self._make_container_removed_error()
        observer, is_checked = self._services.inventory.databases, has_health_check(found)
        task = None if self._workload.data_check is None else observer.describe(found, self._workload)
        is_guarded = task is not None and bool(list_held_databases(task))
        if (is_checked or is_guarded) and self._address_listener is not None and is_running(found):
            addresses = list_container_addresses(found, self._workload.networks)
            await self._address_listener(addresses, get_custom_hostname(found))
        wait_for_health_check = partial(self._wait_for_health_check, found)
        if task is None or not is_guarded:
            return await wait_for_health_check()
        container = StartedContainer(
            self._workload.task_id, observer, self._inspect_cached, self._read_explained_exit, self.terminate
        )
        return await DatabaseGuard(task, container, has_health_check=is_checked).hold(wait_for_health_check)

    async def _wait_for_health_check(self, found: dict[str, Any]) -> Running:
        if not has_health_check(found):
            return self._build_running_status(found)
        self._passed_probe, self._listening_since = None, math.inf
        probe = await race(self._wait_until_healthy, partial(self._probe_until_passed, found))
        if probe is not None:
            raise HealthCheckFailed(describe_failed_start(probe, self._workload.spec), await self.shutdown(), probe)
        self.health_monitor.record_start()
        return self._build_running_status((await self._observe_container()).found)

    async def _start_container(self, container: str) -> None:
        if self._socket_symlinks:
            archive = build_symlink_archive(self._socket_symlinks, self._api_socket_name)
            await self._engine.call(lambda api: api.put_archive(container, "/", archive))
        self._last_observation = None
        self._services.history.record(self._workload, container)
        self._started_after = self._started_after or self._services.inventory.clock.now()
        try:
            await self._own.start(container)
        except EngineRefused as error:
            if error.is_missing and self._workload.networks:  # another node on this host has just removed the network
                raise TemporaryError(str(error)) from None
            refused = await self._inspect()
            if refused is None:
                raise self._make_container_removed_error() from None
            if not is_running(refused):  # a proxy in front of the engine may have lost a successful response
                ports = [port.published for port in list_host_ports(self._workload)]
                listed = await self._engine.call(lambda api: api.containers(), is_read=True) if ports else ()
                text = describe_start_failure(str(error), ports, self._workload.hostname, listed)
                if (code := refused["State"].get("ExitCode")) in EXEC_FAILURE_EXIT_CODES:
                    raise CommandError(text, code) from None
                raise ExecutorError(text) from None

    @_redact_errors
    async def wait(self) -> Exit:
        """Wait for the container to exit and return its exit status.

        Raises `TaskExited` if the container had to be stopped. This happens when it stays unhealthy, or when the
        container whose network it shares exits.
        """
        container_info = await self._inspect_cached()
        if container_info is not None and is_running(container_info):
            self._services.inventory.databases.watch(container_info, self._workload)
        if self._sidecar_target is None or not self._sidecar_target.is_task or container_info is None:
            return await self._wait_for_explained_exit()
        outcome = await race(self._wait_for_explained_exit, partial(self._sidecar_target.wait_for_exit, container_info))
        if isinstance(outcome, Exit):
            return outcome
        target_name, exit = outcome, await self.shutdown()
        if exit.had_exited:  # both may have been stopped with their engine
            exit = await self._wait_for_explained_exit()
        raise TaskExited(f"the task lost its network because {target_name} exited", exit)

    async def _wait_for_explained_exit(self) -> Exit:
        await self.health_monitor.watch(self._wait_until_unhealthy, self._probe_again, self.shutdown)
        return self.health_monitor.check_exit(await self._read_explained_exit())

    async def _read_explained_exit(self) -> Exit:
        exit = await self._wait_for_exit()
        assert self._last_observation is not None, "the exit must have been observed"
        return await self._explain_exit(exit, self._last_observation.found)

    async def _explain_exit(self, exit: Exit, container_info: dict[str, Any] | None) -> Exit:
        """Return the exit status with its cause, which shows whether the container was stopped from outside."""
        history, task_id = self._services.history, self._workload.task_id
        if container_info is None:
            return explain_removal(history.read_recorded(task_id))
        if container_info["State"]["Status"] == CREATED_STATE or self._has_signaled(container_info):
            return exit
        events = await history.fetch_last_run(task_id, container_info)
        return explain_exit(exit, container_info, events, has_lease=self._workload.spec.at_most_one)

    def _has_signaled(self, container_info: dict[str, Any] | None) -> bool:
        return container_info is not None and container_info["State"]["StartedAt"] == self._signaled_run

    async def _wait_for_exit(self) -> Exit:
        """Wait for the container to exit and return its exit status."""
        while True:
            seen = await self._observe_container_cached()
            container_info = seen.found
            if container_info is None:
                return Exit(None, REMOVED_DETAIL)
            if container_info["State"]["Status"] in (*EXITED_STATES, CREATED_STATE):
                return self._get_exit_status(container_info)
            await seen.changed.wait()

    @_redact_errors
    async def has_written_database(self) -> bool | None:
        """See `ReportsDatabaseWrites`."""
        if (found := await self._inspect_cached()) is None:
            return None
        if found["State"]["Status"] == CREATED_STATE:
            return False
        task = self._services.inventory.databases.describe(found, self._workload)
        known = list_served_databases(task.records) if task else []
        return await self._directories.has_changed_database(found, self._started_after, known)

    def record_readiness(self) -> None:
        """See `RecordsReadiness`."""
        self._was_ready = True
        self._services.inventory.mark_proven(self._workload.task_id)

    # --- stopping --------------------------------------------------------------------------------------------------
    @_redact_errors
    async def shutdown(self) -> Exit:
        """Send the stop signal, wait for the grace period, then kill the container."""
        with trio.move_on_after(LAST_OBSERVATION_TIMEOUT_S):  # the successor is checked against the result
            await self._services.inventory.databases.record(self._workload.task_id)
        container_info = await self._inspect_cached()
        if (
            container_info is None
            or not is_running(container_info)
            or not await self._signal_container(container_info, get_stop_signal(container_info))
        ):
            return evolve(await self._wait_for_exit(), had_exited=not self._has_signaled(container_info))
        with trio.move_on_after(get_stop_grace_s(self._spec)):
            return await self._wait_for_exit()
        await self.terminate()
        return await self._wait_for_exit()

    @_redact_errors
    async def terminate(self) -> None:
        """Kill the container, and return once the engine has reported its exit."""
        container_info = (await self._observe_container()).found
        if container_info is None or not is_running(container_info):
            return
        await self._signal_container(container_info, "SIGKILL")
        with trio.move_on_after(KILL_WAIT_TIMEOUT_S) as waiting:
            await self._wait_for_exit()
        if waiting.cancelled_caught:
            raise TemporaryError(
                f"container {self._name} is still running after SIGKILL; its processes may be blocked on disk I/O"
            )

    @_redact_errors
    async def remove(self) -> None:
        """Kill and remove the container. Volumes that hold data are kept."""
        self._services.warnings.pop(self._workload.task_id, None)
        container_info = await self._inspect_cached()
        self._services.history.forget(self._workload.task_id)
        if container_info is not None:
            await self._services.inventory.remove_container(container_info, self._workload)
        self._services.static_addresses.remove_hosts_file(self._workload.task_id)
        self._services.changes.notify(self._workload.task_id)
        await self._services.stack_bridges.release(get_stack_network_name(self._workload))

    def logs(self, options: LogOptions) -> ContainerOutput:
        """Return a stream of the container's output. If `options.follow` is set, the stream waits for the container to
        start, and ends when the container exits.
        """
        return ContainerOutput(partial(self._start_log_reader, options), is_joined=options.joined)

    # --- exec and file copy -- ----------------------------------------------------------------------------------------
    @_redact_errors
    async def run_program(self, program: ExecSpec) -> ExecProcess:
        return await self._services.programs.run(self._name, program)

    @_redact_errors
    async def attach(self) -> AttachedStreams:
        assert self._workload.one_off is not None, "only a one-off task can be attached to"
        return await attach_container(self._services.programs.engine, self._name, self._workload.one_off)

    @_redact_errors
    async def copy(self, copy: FileCopySpec) -> ExecProcess:
        await self._check_copy_path(copy.path, is_written=copy.is_written)
        return await open_archive(self._services.programs.engine, self._name, copy)

    @_redact_errors
    async def file_stat(self, path: str) -> FileStat | None:
        tmpfs_below = await self._check_copy_path(path)
        stat = await stat_container_path(self._services.programs.engine, self._name, path)
        return None if stat is None else evolve(stat, tmpfs_below=tmpfs_below)

    async def _check_copy_path(self, path: str, *, is_written: bool = False) -> tuple[str, ...]:
        """Raise `ExecutorError` if the engine cannot copy to or from a path. Return the tmpfs mount points below it."""
        container_info = await self._inspect()
        if container_info is None:
            return ()  # The archive call reports the missing container.
        mounts = parse_container_mounts(container_info)
        return mounts.list_tmpfs_below(
            await resolve_visible_path(self._services.programs.engine, self._name, mounts, path, is_written=is_written)
        )

    @_redact_errors
    async def connect_to_port(self, port: int) -> trio.SocketStream:
        return await connect_to_container(await self._inspect(), port)

    # --- verifying a backup ------------------------------------------------------------------------------------------
    @_redact_errors
    async def has_health_check(self) -> bool:
        container_info = await self._inspect()
        return container_info is not None and has_health_check(container_info)

    @_redact_errors
    async def survey_volumes(self) -> tuple[VolumeSurvey, ...]:
        container_info = await self._inspect()
        if container_info is None:
            raise self._make_container_removed_error()
        return await self._directories.survey_volumes(container_info)

    @_redact_errors
    async def observe_server(self) -> ServerObservation:
        container_info = await self._inspect()
        if container_info is None:
            raise self._make_container_removed_error()
        return await self._directories.observe_server(container_info)

    # --- helpers ---------------------------------------------------------------------------------------------------
    def _redact(self, text: str) -> str:
        return redact_share_credentials(text, self._workload, self._spec.mounts)

    def _get_exit_status(self, container_info: dict[str, Any]) -> Exit:
        """Return the exit status of an inspected container. If the container failed to start, the status includes the
        start error, which the engine retains even across restarts.
        """
        state = container_info["State"]
        exit = (
            Exit(None, state.get("Error") or "the container was never started")
            if state["Status"] == CREATED_STATE
            else parse_exit_status(state)
        )
        return evolve(exit, detail=self._redact(exit.detail))

    def _make_container_removed_error(self) -> ExecutorError:
        return ExecutorError(f"container {self._name} was removed outside of swarm")

    async def _inspect_cached(self) -> dict[str, Any] | None:
        return (await self._observe_container_cached()).found

    async def _observe_container_cached(self) -> ContainerObservation:
        """Return the cached observation of the container. If the container has changed since it was cached, inspect the
        container again.
        """
        return (
            await self._observe_container()
            if self._last_observation is None or self._last_observation.changed.is_set()
            else self._last_observation
        )

    async def _observe_container(self) -> ContainerObservation:
        changed = self._services.changes.subscribe(self._workload.task_id)
        self._last_observation = ContainerObservation(changed, container_info := await self._inspect())
        # After a change, the container may have exited, and another one may have its addresses.
        if container_info is not None and not changed.is_set():
            self._services.dns_clients.remember(container_info)
        return self._last_observation

    async def _inspect(self) -> dict[str, Any] | None:
        """Inspect a container that may be running. Return None only if the engine confirms that the container does not
        exist. Raise `TemporaryError` if the engine rejects the call for any other reason.
        """
        with treat_refusals_as_temporary():
            container_info = await self._own.inspect()
        if container_info is not None:
            self._services.inventory.observe(container_info, self._workload)
            if self._was_ready:  # after a crash of the daemon, the ledger may only now have learned of the task
                self._services.inventory.mark_proven(self._workload.task_id)
            if is_running(
                container_info
            ):  # it may have been started by an earlier version, or the recorder may have exited
                self._services.history.record(self._workload, container_info["Id"])
        return container_info

    async def _wait_until_healthy(self) -> FailedProbe | None:
        """Return None once the engine reports that the container is healthy or has exited successfully. If the
        container uses up its start period and retries first, return the last failed probe.
        """
        while True:
            seen = await self._observe_container()
            container_info = seen.found
            if container_info is None:
                raise ExecutorError(f"container {self._name} was removed outside of swarm before it was healthy")
            if (probe := await self._check_start(container_info)) is not None:
                return probe
            if container_info["State"]["Status"] in EXITED_STATES:
                exit = await self._explain_exit(self._get_exit_status(container_info), container_info)
                if exit.code == 0 and not exit.is_interrupted:
                    return None  # a job may finish before its first probe
                raise TaskExited(f"the container exited with code {exit.code} before it was healthy", exit)
            if get_health_state(container_info).get("Status") == "healthy":
                return None
            await self._wait_for_health_change(seen, is_starting=True)

    async def _probe_until_passed(self, container_info: dict[str, Any]) -> None:
        """Run extra probes until one passes."""
        while True:
            await trio.sleep(get_start_interval_s(container_info, self._spec))
            if await self._try_extra_probe(container_info):
                return

    async def _try_extra_probe(self, container_info: dict[str, Any]) -> bool:
        """Run an extra probe. If it passes and the container is still running, record that and return True."""
        if not await run_extra_probe(self._services.programs, container_info):
            return False
        passed_at, after = SystemClock().now(), await self._inspect()
        if after is None or not is_running(after):
            return False
        self._passed_probe = PassedProbe(passed_at, get_health_state(after).get("FailingStreak", 0))
        return True

    async def _check_start(self, container_info: dict[str, Any]) -> FailedProbe | None:
        """Return the latest failed probe of a starting container that has used up its start period and retries.

        While the container still has time, return None, and report any failed probe to the listener.
        """
        probe = await self._assess_start(container_info)
        if probe is None:
            return None
        probe = evolve(probe, result=self._redact(probe.result))
        if probe.stage >= ProbeStage.FAILED:
            return probe
        if self._probe_listener is not None and is_running(container_info):
            await self._probe_listener(probe, list_container_addresses(container_info, self._workload.networks))
        return None

    async def _assess_start(self, found: dict[str, Any]) -> FailedProbe | None:
        """Return the latest failed probe of a starting container, or None.

        Before the probe's `stage` says that the task has failed, the start period is extended if the task may be
        migrating or recovering its data.
        """
        now, given_s = trio.current_time(), self._workload.start_period_s
        self._listening_since = min(self._listening_since, now) if has_open_port(found) else math.inf
        probe = assess_start(found, given_s)
        if probe is None or probe.stage < ProbeStage.FAILED or not is_running(found):
            return probe
        extended_s = await self.health_monitor.extend_start_period_s(
            has_own_period=has_start_period(found),
            is_listening=now - self._listening_since >= get_health_retries(found) * get_health_interval_s(found),
        )
        return assess_start(found, given_s, extended_s)

    async def _wait_for_health_change(self, observation: ContainerObservation, *, is_starting: bool = False) -> None:
        """Wait until the container's health may have changed since `observation`. See `HEALTH_POLL_INTERVAL_S`."""
        found, poll_s = observation.found, math.inf
        if is_starting or (found is not None and is_marked_unhealthy(found)):
            poll_s = HEALTH_POLL_INTERVAL_S
        elif found is not None and self._passed_probe is not None:  # the engine may still be in the start period
            poll_s = max(HEALTH_POLL_INTERVAL_S, get_health_interval_s(found))
        with trio.move_on_after(poll_s):
            await observation.changed.wait()
            return
        self._last_observation = None

    async def _wait_until_unhealthy(self) -> str:
        """Wait until the container is unhealthy, and describe the failed probe. Return an empty string if it exits first."""
        found = await self._inspect_cached()
        if found is not None and self._passed_probe is None and is_running(found) and is_unhealthy(found):
            await self._try_extra_probe(found)  # the previous daemon may have seen an extra probe pass
        while (found := (seen := await self._observe_container_cached()).found) is not None:
            if get_health_state(found).get("Status") == "healthy":
                self._passed_probe = None
            if self._passed_probe is not None:
                found = self._passed_probe.correct_health(found)
            if is_unhealthy(found):
                return self._redact(describe_failed_probe(found))
            if not is_running(found):
                break
            await self._wait_for_health_change(seen)
        return ""

    async def _probe_again(self) -> bool | None:
        """Wait for up to one start interval, then return whether the container has recovered, or None if it has exited."""
        seen = await self._observe_container_cached()
        if seen.found is not None and is_running(seen.found):
            with trio.move_on_after(get_start_interval_s(seen.found, self._spec)):
                await seen.changed.wait()
        found = (await self._observe_container()).found
        if found is None or not is_running(found):
            return None
        return get_health_state(found).get("Status") == "healthy" or await self._try_extra_probe(found)

    async def _has_database(self) -> bool:
        if not self._is_database and (found := await self._inspect_cached()) is not None:
            with treat_refusals_as_temporary():
                self._is_database = await self._directories.has_database(found)
        return self._is_database

    def _build_running_status(self, container_info: dict[str, Any] | None) -> Running:
        if container_info is None:
            raise self._make_container_removed_error()
        if self._spec.network is NetworkMode.HOST:
            ports = [PortStatus(port.target, port.target, port.protocol) for port in list_host_ports(self._workload)]
        else:
            ports = parse_bound_ports(container_info)
        addresses = list_container_addresses(container_info, self._workload.networks)
        note = self._services.warnings.pop(self._workload.task_id, "")
        address = find_reachable_address(container_info, self._workload.networks)
        volumes = list_image_volumes(container_info, self._spec.mounts)
        return Running(
            int(container_info["State"]["Pid"]),
            container_info["Id"],
            tuple(ports),
            addresses,
            note,
            address,
            get_custom_hostname(container_info),
            volumes,
        )

    async def _signal_container(self, container_info: dict[str, Any], signal: str) -> bool:
        """Send a signal to the container's main process. Return False if the container has already exited."""
        with treat_refusals_as_temporary():
            try:
                await self._engine.call(lambda api: api.kill(container_info["Id"], signal))
            except EngineRefused as error:
                if not (error.is_missing or error.is_conflict):
                    raise
                self._last_observation = None  # the exit event has not arrived yet
                return False
        self._signaled_run = container_info["State"]["StartedAt"]
        return True

    async def _start_log_reader(self, options: LogOptions, log_buffer: LogBuffer) -> bool:
        while True:
            changed = self._services.changes.subscribe(self._workload.task_id)
            container_info = await self._own.inspect()
            if container_info is None:
                return False
            if container_info["State"]["Status"] != CREATED_STATE:
                break
            if not options.follow or container_info["State"].get("Error"):
                return False
            await changed.wait()
        await self._services.read(log_buffer, container_info["Id"], options, bool(container_info["Config"]["Tty"]))
        return True
