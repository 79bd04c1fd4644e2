"""Implements `swarm import docker`, which imports the services of a Docker Swarm with their networks and configs.

Existing objects are left unchanged, so the command can be run again after the user has fixed what it reported.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import Context, ExitCode, exit_on_error, fail
from swarm.commands.common.progress import WaitOptions
from swarm.commands.docker.source_swarm import ENGINE_TIMEOUT_S, SourceSwarm
from swarm.commands.services.waiting import wait_for_service
from swarm.docker_api.swarm_import import (
    ImportableService,
    UnimportableService,
    convert_services,
    describe_held_resources,
    format_stop_command,
    get_stop_grace_s,
    list_import_notes,
    pin_to_volume_node,
)
from swarm.model.cron.swarm_cronjob import convert_cronjob_service
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ServiceSpec
from swarm.model.states import FileKind
from swarm.ports.network.engine_net import get_engine_address, strip_own_docker_host
from swarm.ports.storage.paths import DOCKER_SOCKET_NAME
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService, ListNodes, ListServices, RemoveService
from swarm.wire.messages.networks import CreateNetwork, ListNetworks
from swarm.wire.messages.secrets import CreateFile, ListFiles

STALL_GRACE_S = 5.0
"""Seconds that a migrated service may stay stalled before it is moved back to the Docker Swarm. The service is not
running in either cluster during that time.
"""


@frozen
class ImportResult:
    """The outcome of importing one object, or the planned outcome with `--plan`."""

    kind: str
    name: str
    result: str
    """One of `created`, `moved`, `exists`, `missing` or `refused`; with `--plan`, `to create` or `to move`."""
    text: str = ""

    @property
    def needs_user_action(self) -> bool:
        """True if the user has to do something before the object can be imported."""
        return self.result in ("missing", "refused")


def import_docker(
    context: Context, names: Sequence[str], host: str | None, *, plan_only: bool, move_services: bool = False
) -> None:
    """Import the named services from a Docker Swarm, or all services if no name is given. If `move_services` is set,
    also stop each imported service in the Docker Swarm.
    """
    old = SourceSwarm(host or _find_source_engine(context.socket))
    with exit_on_error():
        services = convert_services(old.read())
    by_name = {
        service.spec.name if isinstance(service, ImportableService) else service.name: service for service in services
    }
    unknown = [name for name in names if name not in by_name]
    if unknown:
        fail(SwarmError(ErrorCode.NOT_FOUND, f"there is no service {unknown[0]} in the source Docker Swarm"))
    steps = [*_Importer(context, old, plan_only, move_services).run([by_name[name] for name in names or by_name])]
    rows = [(step.kind, step.name, step.result, step.text) for step in steps]
    context.show(
        steps, [step.name for step in steps], lambda: output.print_table(("KIND", "NAME", "RESULT", "NOTE"), rows)
    )
    if any(step.needs_user_action for step in steps):
        raise SystemExit(int(ExitCode.FAILED))


def _find_source_engine(socket: str) -> str:
    """Return the address of the real engine behind `DOCKER_HOST`, which may point to this node's own Docker API socket."""
    return get_engine_address(strip_own_docker_host(os.environ, [str(Path(socket).parent / DOCKER_SOCKET_NAME)]))


class _Importer:
    """Performs one run of the import command."""

    def __init__(self, context: Context, source: SourceSwarm, plan_only: bool, move_services: bool) -> None:
        self._context = context
        self._source = source
        self._plan_only = plan_only
        self._is_move = move_services
        self._existing = {
            "network": {view.network.name.casefold() for view in context.ask(ListNetworks())},
            "service": {view.service.spec.name.casefold() for view in context.ask(ListServices())},
            **{kind.value: {view.name.casefold() for view in context.ask(ListFiles(kind))} for kind in FileKind},
        }
        self._nodes = {view.node.description.hostname for view in context.ask(ListNodes())}
        self._listed: set[tuple[str, str]] = set()

    def run(self, services: Sequence[ImportableService | UnimportableService]) -> Iterator[ImportResult]:
        """Import each service after its networks, configs and secrets. Stateful services are imported first, because
        other services depend on them.
        """
        for service in sorted(
            services,
            key=lambda service: isinstance(service, UnimportableService) or not describe_held_resources(service),
        ):
            if isinstance(service, UnimportableService):
                yield ImportResult("service", service.name, "refused", service.why)
                continue
            for new in service.networks:
                yield from self._create_object("network", new.name, CreateNetwork.from_spec(new))
            for config in service.configs:
                yield from self._create_object(
                    "config", config.name, CreateFile(FileKind.CONFIG, config.name, config.data or b"", config.labels)
                )
            missing = [name for name in service.secrets if name.casefold() not in self._existing["secret"]]
            for name in missing:
                if self._is_first_occurrence("secret", name):
                    command = ["swarm", "secret", "create", name, "FILE"]
                    if name in service.secret_stacks:
                        command += ["--label", f"{STACK_LABEL}={service.secret_stacks[name]}"]
                    hint = f"the secret's content cannot be read: run `{shlex.join(command)}`, then repeat this command"
                    yield ImportResult("secret", name, "missing", hint)
            name = service.spec.name
            if missing:
                yield ImportResult("service", name, "missing", f"the service needs secret {', '.join(missing)}")
            else:
                yield from self._import_service(service)

    def _import_service(self, service: ImportableService) -> Iterator[ImportResult]:
        name = service.spec.name
        if name.casefold() in self._existing["service"]:
            yield ImportResult("service", name, "exists")
            return
        try:
            spec = pin_to_volume_node(service, self._nodes)
        except SwarmError as error:
            yield ImportResult("service", name, "refused", error.text)
            return
        spec, scheduled = convert_cronjob_service(spec)
        held_resources, note = (
            describe_held_resources(service),
            "; ".join(filter(None, (*list_import_notes(service, spec), scheduled))),
        )
        if self._is_move and service.runs_on:
            yield self._move_service(service, spec, note)
        elif held_resources:
            advice = (
                f"run `{format_stop_command(spec)}` to stop the service in Docker Swarm, or use --move to perform "
                "all steps in the right order"
            )
            yield ImportResult(
                "service", name, "refused", f"the service runs in Docker Swarm and {held_resources}: {advice}"
            )
        else:
            yield from self._create_object("service", name, CreateService(spec), note)

    def _move_service(self, service: ImportableService, spec: ServiceSpec, import_note: str) -> ImportResult:
        """Start a service in this cluster and stop it in the Docker Swarm.

        If two instances of the service must not run at once, stop it in the Docker Swarm first, and restart it there if
        it fails to run in this cluster.
        """
        name, held_resources = spec.name, describe_held_resources(service)
        if self._plan_only:
            first = f"the service is stopped in Docker Swarm first, since it {held_resources}" if held_resources else ""
            return ImportResult("service", name, "to move", "; ".join(filter(None, (first, import_note))))
        recovery_hint = ""
        """The text to show if the next step fails. It describes the state that the service is left in, and the command
        that fixes it.
        """
        try:
            plan = self._context.ask_or_raise(CreateService(spec, plan_only=True), timeout_s=ENGINE_TIMEOUT_S).plan
            placement_errors = [line.text for line in plan if line.verb == "start" and not line.node_name]
            if placement_errors:
                return ImportResult(
                    "service", name, "refused", f"no node in this cluster can run the service: {placement_errors[0]}"
                )
            start_there = self._stop_in_source(service) if held_resources else None
            failure_reason = self._start_service(CreateService(spec))
            if failure_reason:
                if start_there is not None:
                    recovery_hint = (
                        f"the service is not running anywhere: run `docker service rollback {name}` to start it in "
                        "Docker Swarm"
                    )
                    start_there()
                return ImportResult(
                    "service", name, "refused", f"{failure_reason}; the service runs in Docker Swarm, as before"
                )
            if start_there is None:
                recovery_hint = (
                    f"the service is running in both clusters: run `{format_stop_command(spec)}` to stop it in "
                    "Docker Swarm"
                )
                self._stop_in_source(service)
        except SwarmError as error:
            return ImportResult("service", name, "refused", "; ".join(filter(None, (error.text, recovery_hint))))
        done = f"`docker service rm {name}` removes the stopped service from Docker Swarm"
        return ImportResult("service", name, "moved", "; ".join(filter(None, (import_note, done))))

    def _stop_in_source(self, service: ImportableService) -> Callable[[], None]:
        output.note(f"{service.spec.name}: stopping the service in Docker Swarm")
        return self._source.stop(service.id, get_stop_grace_s(service.spec))

    def _start_service(self, request: CreateService) -> str:
        """Create a service and wait until it runs. Return "" on success; on failure, remove the service and return the
        reason.
        """
        try:
            service = self._context.ask_or_raise(request, timeout_s=ENGINE_TIMEOUT_S).service
        except SwarmError as error:
            return error.text
        try:
            wait_for_service(self._context, service, WaitOptions(quiet=self._context.quiet, patience_s=STALL_GRACE_S))
        except SystemExit as end:
            # After Ctrl-C, the user has been told that the service continues here.
            if end.code == ExitCode.NOT_CONVERGED:
                raise
            output.note(f"{service.spec.name}: moving the service back to Docker Swarm")
            removed = self._context.ask(RemoveService(service.id))
            wait_for_service(self._context, removed, WaitOptions(quiet=self._context.quiet), is_removal=True)
            return "the service failed to run in this cluster"
        return ""

    def _is_first_occurrence(self, kind: str, name: str) -> bool:
        is_new = (kind, name) not in self._listed
        self._listed.add((kind, name))
        return is_new

    def _create_object(self, kind: str, name: str, request: Any, import_note: str = "") -> Iterator[ImportResult]:
        if not self._is_first_occurrence(kind, name):
            return
        if name.casefold() in self._existing[kind]:
            yield ImportResult(kind, name, "exists")
        elif self._plan_only:
            yield ImportResult(kind, name, "to create", import_note)
        else:
            try:
                self._context.ask_or_raise(request, timeout_s=ENGINE_TIMEOUT_S)
            except SwarmError as error:
                yield ImportResult(kind, name, "refused", error.text)
            else:
                yield ImportResult(kind, name, "created", import_note)
