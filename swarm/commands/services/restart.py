"""Implements `swarm svc restart`, which is a rolling update to the same spec."""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.confirmation import confirm
from swarm.commands.common.context import Context, exit_with_error
from swarm.commands.common.progress import WaitOptions
from swarm.commands.ingress.waiting import wait_for_routes
from swarm.commands.services.services import update_service_spec
from swarm.commands.services.waiting import wait_for_service
from swarm.model.canonical_form import is_only_forced
from swarm.model.image import is_immutable_reference
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, Replicated, ServiceSpec
from swarm.model.specs.services import is_job
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES
from swarm.wire.messages.control import GetService, ListRevisions, UpdateService


def restart(context: Context, names: Sequence[str], wait: WaitOptions, *, is_confirmed: bool = False) -> None:
    """Restart services one after another, and stop at the first failure. If any service is refused, none is restarted."""
    services = list({it.id: it for it in (context.ask(GetService(name)).service for name in names)}.values())
    for service in services:
        _check_service(context, service)
    for service in (it for it in services if it.spec.mode == Replicated(0)):
        name = service.spec.name
        output.note(f"note: {name} has no tasks to restart; start it with `swarm svc scale {name}=1`")
    services = [service for service in services if service.spec.mode != Replicated(0)]
    confirm(filter(None, map(_describe_unpinned_image, services)), "Restart anyway?", is_confirmed=is_confirmed)

    def review(service: Service, request: UpdateService) -> UpdateService:
        _check_service(context, service)  # Somebody may have deployed while an earlier service was restarting.
        return evolve(request, is_restart=True)

    wait, restarted = wait.start_timer(), list[Service]()
    try:
        for service in services:
            written = update_service_spec(context, service.id, _force_update, False, review)
            restarted.append(written.service)
            output.warn(written.warnings)
            if not wait.detach:
                wait_for_service(context, written.service, wait)
            if written.service.spec.routes and not wait.detach:
                wait_for_routes(context, [written.service], wait)
    finally:
        if rest := [service.spec.name for service in services[len(restarted) :]]:
            output.note(f"note: not restarted: {', '.join(rest)}")
    context.show(restarted, [service.id for service in restarted])


def _force_update(spec: ServiceSpec) -> ServiceSpec:
    return evolve(spec, task=evolve(spec.task, force_update=spec.task.force_update + 1))


def _check_service(context: Context, service: Service) -> None:
    """Exit with an error if replacing the service's tasks would do more than restart them."""
    name, status = service.spec.name, service.update_status
    if is_job(service.spec):
        hint = f"run it now with `swarm svc run {name}`, or replace a run that hangs with `swarm svc update {name} --force`"
        exit_with_error(f"cannot restart {name}: it is a job, and has no tasks that keep running", hint=hint)
    if status is None or status.state not in (*ACTIVE_UPDATE_STATES, *PAUSED_UPDATE_STATES):
        return
    before = next((it for it in context.ask(ListRevisions(service.id)) if it.number == service.previous), None)
    if before is not None and is_only_forced(evolve(before.spec, mode=service.spec.mode), service.spec):
        return  # An earlier restart has not finished.
    if status.state in ACTIVE_UPDATE_STATES:
        hint = f"wait until `swarm svc ps {name}` shows that it has finished"
        exit_with_error(f"cannot restart {name}: an update is replacing its tasks", hint=hint)
    undo = "" if before is None else f"undo the update with `swarm svc rollback {name}`, or "
    text = f"cannot restart {name}: its last update has failed, and a restart would give that version to every task"
    exit_with_error(text, hint=f"{undo}try it again with `swarm svc update {name} --force`")


def _describe_unpinned_image(service: Service) -> str:
    runtime = service.spec.task.runtime
    if not isinstance(runtime, ContainerSpec) or is_immutable_reference(runtime.image):
        return ""
    return f"{service.spec.name} has no image digest, so its new tasks run whatever {runtime.image} refers to now"
