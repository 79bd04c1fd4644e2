"""Implements the `swarm svc` commands that change or remove an existing service."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.backup_coverage import fetch_covered_volumes, report_ended_backups
from swarm.commands.common.confirmation import confirm, should_preview
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, exit_with_usage_error, report_usage_errors
from swarm.commands.common.losses import fetch_effects, fetch_preview, list_effects, omit_shown
from swarm.commands.common.progress import WaitOptions
from swarm.commands.ingress.rollback_warnings import fetch_access_warnings
from swarm.commands.services.changes import confirm_large_scale_up, print_route_changes, report_and_wait
from swarm.commands.services.cron_runs import wait_for_run_result
from swarm.commands.services.file_flags import load_file_flags
from swarm.commands.services.spec import build_scaled_spec, build_updated_spec
from swarm.commands.services.waiting import wait_for_service, wait_for_services
from swarm.model.ids import RevisionNumber
from swarm.model.objects import Service
from swarm.model.specs import Route, ServiceSpec
from swarm.wire.messages.control import (
    GetService,
    ListServices,
    RemoveService,
    RollbackService,
    ServiceWriteResult,
    UpdateService,
)
from swarm.wire.messages.losses import PreviewServiceRemoval, PreviewServiceRollback


def update(
    context: Context,
    name_or_id: str,
    flags: dict[str, Any],
    command: Sequence[str],
    plan_only: bool,
    wait: WaitOptions,
    *,
    is_confirmed: bool = False,
) -> None:
    """Apply the given changes to the latest version of a service."""
    from swarm.commands.services.image_digests import add_registry_credentials, resolve_updated_image

    if not flags and not command:
        exit_with_usage_error(
            "nothing to change: run `swarm svc update --help` to list the options, or use --force to replace "
            "all tasks anyway"
        )
    flags = load_file_flags(flags)
    should_resolve = "image" in flags and not flags.get("no_resolve_image")
    silent: set[str] = set()
    had_routes = False

    new_routes: list[Route] = []
    shown: list[str] = []
    is_reviewed = should_preview(is_confirmed=is_confirmed, is_plan=plan_only)

    def change_spec(spec: ServiceSpec) -> ServiceSpec:
        nonlocal had_routes
        had_routes = bool(spec.routes)
        new = build_updated_spec(spec, flags, command)
        new_routes[:] = new.routes
        if is_reviewed:
            confirm_large_scale_up(context, spec, new)
        if flags.get("with_registry_auth"):
            new = add_registry_credentials(new)
        if not should_resolve:
            return new
        return resolve_updated_image(context, spec, new, silent, flags.get("image_from", ""), plan_only=plan_only)

    def review(service: Service, request: UpdateService) -> UpdateService:
        request = evolve(request, allows_any_data=is_confirmed)
        if is_reviewed and (service.spec.task, service.spec.labels) != (request.spec.task, request.spec.labels):
            plan = context.ask_or_raise(evolve(request, plan_only=True), DAEMON_REQUEST_TIMEOUT_S)
            effects = omit_shown(list_effects(plan.losses), shown)  # a retry does not repeat the question
            confirm(effects, f"Update {service.spec.name} anyway?")
            shown.extend(effects)
        return request

    written = update_service_spec(context, name_or_id, change_spec, plan_only, review)
    written = evolve(written, warnings=omit_shown(written.warnings, shown))
    if plan_only and print_route_changes(context, written.service.spec.routes, new_routes):
        report_and_wait(context, written, plan_only, wait, "no task would change")
        return
    job = written.service
    # A scheduled job has always converged, so a forced update waits for the run that it has started instead.
    awaits_run = bool(flags.get("force")) and job.spec.schedule is not None and not (plan_only or wait.detach)
    report_and_wait(
        context, written, plan_only, evolve(wait, detach=True) if awaits_run else wait, had_routes=had_routes
    )
    if awaits_run:
        wait_for_run_result(context, job, job.job_iteration + 1, wait)


def scale(context: Context, targets: Sequence[str], wait: WaitOptions) -> None:
    """Set the replica counts of services. Each target has the form NAME=N. Nothing is changed if any target is invalid."""
    counts: dict[str, int] = {}
    for target in targets:
        name, _, number = target.partition("=")
        if not name or not number.isdigit():
            exit_with_usage_error(f"{target!r} is not NAME=N: write `swarm svc scale web=5`")
        service = context.ask(GetService(name)).service
        if service.id in counts:
            exit_with_usage_error(f"{service.spec.name} is specified twice")
        with report_usage_errors():
            confirm_large_scale_up(context, service.spec, build_scaled_spec(service.spec, int(number)))
        counts[service.id] = int(number)
    written = [
        update_service_spec(context, id, partial(build_scaled_spec, replicas=replicas), False)
        for id, replicas in counts.items()
    ]
    for result in written:
        output.warn(result.warnings)
    services = [result.service for result in written]
    context.show(services, [service.id for service in services])
    if not wait.detach:
        wait_for_services(context, services, wait)


def rollback(
    context: Context, name_or_id: str, to_revision: int | None, wait: WaitOptions, *, is_confirmed: bool = False
) -> None:
    """Roll a service back to its previous revision, or to the given one."""
    revision = None if to_revision is None else RevisionNumber(to_revision)
    spec = context.ask(GetService(name_or_id)).service.spec
    had_routes = not wait.detach and bool(spec.routes)
    previewed = fetch_preview(context, PreviewServiceRollback(name_or_id, revision)) or ()
    # Do not ask about the losses if the rollback will be refused anyway. The request below reports the refusal.
    losses = [] if any(loss.is_refused for loss in previewed) and not is_confirmed else list_effects(previewed)
    effects = [*losses, *fetch_access_warnings(context, [spec])]
    confirm(effects, f"Roll back {name_or_id} anyway?", is_confirmed=is_confirmed)
    written = context.ask(RollbackService(name_or_id, to_revision=revision, allows_any_data=is_confirmed))
    written = evolve(written, warnings=omit_shown(written.warnings, effects))
    report_and_wait(context, written, False, wait, had_routes=had_routes)


def remove(context: Context, names: Sequence[str], wait: WaitOptions, *, is_confirmed: bool = False) -> None:
    """Remove services and wait until their tasks are gone. Nothing is removed if one of the names is unknown."""
    services = {service.id: service for service in (context.ask(GetService(name)).service for name in names)}
    preview = PreviewServiceRemoval(tuple([service.spec.name for service in services.values()]))
    confirm(fetch_effects(context, preview), "Remove anyway?", is_confirmed=is_confirmed)
    covered = fetch_covered_volumes(context, services.values())
    removed = [context.ask(RemoveService(id)) for id in services]
    names_removed = [service.spec.name for service in removed]
    context.show(removed, [service.id for service in removed], lambda: output.print_lines(names_removed))
    report_ended_backups(context, covered)
    _note_protected_hosts(context, [route for service in removed for route in service.spec.routes])
    if not wait.detach:
        wait = wait.start_timer()
        for service in removed:
            wait_for_service(context, service, wait, is_removal=True)


def _note_protected_hosts(context: Context, removed_routes: Sequence[Route]) -> None:
    """Print a note for each remaining service that still has `auth` or `allow` rules for a host that one of
    `removed_routes` protected.
    """
    hosts = {route.host for route in removed_routes if route.auth or route.allow}
    for view in context.ask(ListServices()) if hosts else ():
        spec = view.service.spec
        if kept := sorted({it.host for it in spec.routes if it.host in hosts and (it.auth or it.allow)}):
            output.note(f"note: service {spec.name} keeps the `auth` and `allow` rules of {', '.join(kept)}")


def update_service_spec(
    context: Context,
    name_or_id: str,
    change_spec: Callable[[ServiceSpec], ServiceSpec],
    plan_only: bool,
    review: Callable[[Service, UpdateService], UpdateService] = lambda service, request: request,
) -> ServiceWriteResult:
    """Apply `change_spec` to a service's spec and write the result back, retrying if another client modified the
    service concurrently. `review` sees each request, and returns the one to send.
    """

    def build_request() -> UpdateService:
        service = context.ask(GetService(name_or_id)).service
        with report_usage_errors():
            request = UpdateService(
                service.id,
                service.version,
                change_spec(service.spec),
                plan_only=plan_only,
                supports_routes=True,
                supports_route_options=True,
            )
        return review(service, request)

    return context.update_with_retry(build_request)
