"""Drives one container through an engine: prepare, start, wait, stop, remove. Every method may be called again.

The container is found by its name, which is the task's, and inspected again before a decision, unless nothing has
changed since the last time. To miss no change, `_observe` first takes the event of the next change, then inspects the
container. So a new one costs three calls (create, start, inspect) besides a list that the service's new tasks share.
One that runs costs two to stop (kill, inspect), and then one to remove.

Once the container may run, the engine's refusal to inspect, stop or remove it is not final: the call is repeated.

The engine's messages may quote the login of a share, so every public coroutine is wrapped in `_redacting`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

import trio
from attrs import evolve, frozen

from swarm.executors.base import ExecutorError, Exit, LogOptions, Running, TaskExited, TemporaryError, Workload
from swarm.executors.docker.api_socket import links_archive, with_api_socket
from swarm.executors.docker.archives import file_stat, open_archive
from swarm.executors.docker.cluster_networks.config import addresses_of, reached_at
from swarm.executors.docker.config import (
    LABEL_CLUSTER_ID,
    host_ports,
    stack_network_name,
    stop_grace_s,
)
from swarm.executors.docker.connection.engine import EngineRefused
from swarm.executors.docker.creation import OwnContainer, Services
from swarm.executors.docker.foreign_writers import refuse_second_writer
from swarm.executors.docker.inspection import (
    CREATED,
    ENDED,
    bound_ports,
    decisive_health_output,
    exit_of,
    has_health_check,
    health_of,
    hostname_of,
    image_volumes_of,
    is_marked_unhealthy,
    is_running,
    is_unhealthy,
    start_refusal,
)
from swarm.executors.docker.inspection import first_ids as first_ids  # released here
from swarm.executors.docker.inspection import health_retries as health_retries  # released here
from swarm.executors.docker.output import ContainerOutput, Pump
from swarm.executors.docker.redaction import redact_logins
from swarm.executors.docker.removal import insisting, remove_container
from swarm.executors.docker.sidecars import companion_of
from swarm.executors.exec import Copy, FileStat, Program, RunningProgram
from swarm.executors.race import first_of
from swarm.model.objects import PortStatus
from swarm.model.specs import ContainerSpec
from swarm.model.states import NetworkMode
from swarm.model.volumes.network_shares import named_shares
from swarm.runtime.errors import flatten_errors

P = ParamSpec("P")
R = TypeVar("R")

HEALTH_POLL_S = 2.0
"""Seconds between inspections of a container from its pause until its next successful probe."""
KILL_WAIT_S_MAX = 30.0
"""Seconds that the engine may take to notice the end of a container that it killed."""


@frozen
class Observation:
    """A container at one moment."""

    changed: trio.Event
    """Set at the next change after that moment."""
    found: dict[str, Any] | None
    """What the engine says about it; None when it is gone."""


Look = Observation  # the released name


def _redacting(
    method: Callable[Concatenate[DockerController, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[DockerController, P], Coroutine[Any, Any, R]]:
    """Remove the logins of shares from the errors that a method of the controller raises."""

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
    """The controller of one task; see `executors.base.Controller`."""

    def __init__(self, services: Services, workload: Workload, spec: ContainerSpec) -> None:
        self._services = services
        self._engine = services.engine
        self._workload = workload
        directory, _, self._socket = services.api_socket.rpartition("/")
        spec, self._links = with_api_socket(spec, directory, self._socket)
        self._spec = named_shares(spec, workload.spec.task.files)
        self._companion = companion_of(self._engine, services.changes, workload, self._spec)
        self._own = OwnContainer(services, workload, self._spec, self._companion)
        self._name = self._own.name
        self._last: Observation | None = None
        """It holds until its `changed` is set, or this controller creates or starts the container."""

    # --- starting --------------------------------------------------------------------------------------------------
    @_redacting
    async def prepare(self) -> None:
        """Create the container, after pulling its image if necessary, and connect it to its networks."""
        self._last = None
        await self._own.prepare()

    @_redacting
    async def start(self) -> Running:
        """Start the container. Returns once it runs, and is healthy if it has a health check."""
        made, self._own.made = self._own.made, ""
        if not made:
            found = await self._inspect()
            if found is None:
                raise self._gone()
            if found["State"]["Status"] == CREATED:
                await self._own.hand_over_files()  # after a boot they are new
                made = found["Id"]
        if made:
            await self._services.networks.get_ready(self._workload.networks, self._spec.dns_options)
            await self._services.stack_bridges.ensure(stack_network_name(self._workload))
            await self._start(made)
        seen = await self._observe()
        if seen.found is not None and has_health_check(seen.found):
            await self._healthy()
            seen = await self._observe()
        return self._running(seen.found)

    async def _start(self, container: str) -> None:
        cluster = self._services.labels.get(LABEL_CLUSTER_ID, "")
        await refuse_second_writer(self._engine, self._workload, self._spec, container, cluster)
        if self._links:
            archive = links_archive(self._links, self._socket)
            await self._engine.call(lambda api: api.put_archive(container, "/", archive))
        self._last = None
        try:
            await self._engine.call(lambda api: api.start(container), failing_is_final=True)
        except EngineRefused as error:
            if error.is_missing and self._workload.networks:  # removed just now by another node of this machine
                raise TemporaryError(str(error)) from None
            refused = await self._inspect()
            if refused is None:
                raise self._gone() from None
            if not is_running(refused):  # a proxy before an engine may lose its answer
                ports = [port.published for port in host_ports(self._workload)]
                listed = await self._engine.call(lambda api: api.containers(), is_read=True) if ports else ()
                raise ExecutorError(start_refusal(str(error), ports, self._workload.hostname, listed)) from None

    @_redacting
    async def wait(self) -> Exit:
        """How the container ended. Raises `TaskExited` if it was stopped because it had become unhealthy, or because its network
        had gone with another container."""
        found = (await self._known()).found
        if self._companion is None or not self._companion.is_task or found is None:
            return await self._end(is_judged=True)
        first = await first_of(partial(self._end, is_judged=True), partial(self._companion.ended, found))
        if isinstance(first, Exit):
            return first
        raise TaskExited(f"its network has gone with {first}", await self.shutdown())

    async def _end(self, *, is_judged: bool = False) -> Exit:
        """How the container ended. With `is_judged`, an unhealthy container is stopped, and has failed whatever its exit
        code."""
        while True:
            seen = await self._known()
            found = seen.found
            if found is None:
                return Exit(None, "its container was removed from outside swarm")
            if is_judged:
                await self._refuse_unhealthy(found)
            if found["State"]["Status"] in (*ENDED, CREATED):
                return self._exit_of(found)
            await (self._wait_for_health_change(seen) if is_judged else seen.changed.wait())

    # --- stopping --------------------------------------------------------------------------------------------------
    @_redacting
    async def shutdown(self) -> Exit:
        """Send the stop signal, wait for the grace period, then kill the container."""
        found = (await self._known()).found
        if found is None or not is_running(found):
            return await self._end()
        await self._kill(found["Id"], found["Config"].get("StopSignal") or "SIGTERM")
        with trio.move_on_after(stop_grace_s(self._spec)):
            return await self._end()
        await self.terminate()
        return await self._end()

    @_redacting
    async def terminate(self) -> None:
        """Kill the container, and return once the engine has noticed its end."""
        found = (await self._observe()).found
        if found is None or not is_running(found):
            return
        await self._kill(found["Id"], "SIGKILL")
        with trio.move_on_after(KILL_WAIT_S_MAX) as waiting:
            await self._end()
        if waiting.cancelled_caught:
            raise TemporaryError(f"container {self._name} was killed and still runs; its processes may wait for a disk")

    @_redacting
    async def remove(self) -> None:
        """Kill and remove the container with its anonymous volumes. Named volumes stay."""
        self._services.warnings.pop(self._workload.task_id, None)
        found = (await self._known()).found
        if found is not None:
            await remove_container(self._engine, found["Id"], found["Config"]["Labels"])
        self._services.changes.notify(self._workload.task_id)
        await self._services.stack_bridges.release(stack_network_name(self._workload))

    def logs(self, options: LogOptions) -> ContainerOutput:
        """The container's output. Following waits for its start, and ends with it."""
        return ContainerOutput(partial(self._start_reading, options), is_joined=options.joined)

    # --- what users do inside ----------------------------------------------------------------------------------------
    @_redacting
    async def run_program(self, program: Program) -> RunningProgram:
        return await self._services.programs.run(self._name, program)

    @_redacting
    async def copy(self, copy: Copy) -> RunningProgram:
        return await open_archive(self._services.programs.engine, self._name, copy)

    @_redacting
    async def file_stat(self, path: str) -> FileStat | None:
        return await file_stat(self._services.programs.engine, self._name, path)

    # --- helpers ---------------------------------------------------------------------------------------------------
    def _redact(self, text: str) -> str:
        return redact_logins(text, self._workload, self._spec.mounts)

    def _exit_of(self, found: dict[str, Any]) -> Exit:
        """Return how an inspected container ended. The engine keeps the error of a failed start, even across restarts."""
        state = found["State"]
        exit = (
            Exit(None, state.get("Error") or "it was never started") if state["Status"] == CREATED else exit_of(state)
        )
        return evolve(exit, detail=self._redact(exit.detail))

    def _gone(self) -> ExecutorError:
        return ExecutorError(f"container {self._name} is gone: it was removed from outside swarm")

    async def _known(self) -> Observation:
        """The last observation, or a new one if the container has changed since."""
        return await self._observe() if self._last is None or self._last.changed.is_set() else self._last

    async def _observe(self) -> Observation:
        changed = self._services.changes.next(self._workload.task_id)
        self._last = Observation(changed, await self._inspect())
        return self._last

    async def _inspect(self) -> dict[str, Any] | None:
        """Like `OwnContainer.inspect`, for a container that may run: only the engine's own statement that it does not exist
        counts."""
        with insisting():
            return await self._own.inspect()

    async def _healthy(self) -> None:
        """Wait until the container is healthy, or has succeeded before that. An unhealthy one is stopped."""
        while True:
            seen = await self._observe()
            found = seen.found
            if found is None:
                raise ExecutorError(f"container {self._name} was removed from outside swarm before it was healthy")
            await self._refuse_unhealthy(found, is_starting=True)
            if found["State"]["Status"] in ENDED:
                exit = self._exit_of(found)
                if exit.code == 0:
                    return  # a job may be done before its first probe
                raise TaskExited(f"it ended with exit code {exit.code} before it was healthy", exit)
            if health_of(found).get("Status") == "healthy":
                return
            await self._wait_for_health_change(seen)

    async def _wait_for_health_change(self, seen: Observation) -> None:
        """Wait until the observation is outdated. After a pause, failing probes cause no event, so this polls."""
        is_polling = seen.found is not None and is_marked_unhealthy(seen.found)
        with trio.move_on_after(HEALTH_POLL_S if is_polling else math.inf):
            await seen.changed.wait()
            return
        self._last = None

    async def _refuse_unhealthy(self, found: dict[str, Any], *, is_starting: bool = False) -> None:
        """Stop an inspected container that is unhealthy, and raise `TaskExited` with the probe's output."""
        if is_unhealthy(found, is_starting=is_starting):
            exit = await self.shutdown()
            raise TaskExited(f"its health check failed: {decisive_health_output(found)}", exit)

    def _running(self, found: dict[str, Any] | None) -> Running:
        if found is None:
            raise self._gone()
        if self._spec.network is NetworkMode.HOST:
            ports = [PortStatus(port.target, port.target, port.protocol) for port in host_ports(self._workload)]
        else:
            ports = bound_ports(found)
        addresses = addresses_of(found, self._workload.networks)
        note = self._services.warnings.pop(self._workload.task_id, "")
        place = reached_at(found, self._workload.networks)
        volumes = image_volumes_of(found, self._spec.mounts)
        return Running(
            int(found["State"]["Pid"]), found["Id"], tuple(ports), addresses, note, place, hostname_of(found), volumes
        )

    async def _kill(self, container: str, signal: str) -> None:
        """Signal the container's first process. Succeeds if it has ended."""
        with insisting():
            try:
                await self._engine.call(lambda api: api.kill(container, signal))
            except EngineRefused as error:
                if not (error.is_missing or error.is_conflict):
                    raise
                self._last = None  # its end was not reported yet

    async def _start_reading(self, options: LogOptions, pump: Pump) -> bool:
        while True:
            changed = self._services.changes.next(self._workload.task_id)
            found = await self._own.inspect()
            if found is None:
                return False
            if found["State"]["Status"] != CREATED:
                break
            if not options.follow or found["State"].get("Error"):
                return False
            await changed.wait()
        await self._services.read(pump, found["Id"], options, bool(found["Config"]["Tty"]))
        return True
