"""Implements the `swarm svc` commands, which create, update, monitor and explain services."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from attrs import evolve

from swarm.commands.common import listing, output
from swarm.commands.common.backup_coverage import fetch_covered_volumes, report_ended_backups
from swarm.commands.common.confirmation import confirm, is_interactive
from swarm.commands.common.context import (
    DAEMON_REQUEST_TIMEOUT_S,
    Context,
    exit_with_usage_error,
    parse_name_argument,
    read_secret,
    report_usage_errors,
)
from swarm.commands.common.input import PAYLOAD_BYTES_MAX, describe_read_error, read_at_most
from swarm.commands.common.losses import fetch_effects, list_effects, omit_shown
from swarm.commands.common.progress import WaitOptions, wait_for_service, wait_for_services
from swarm.commands.compose.source.env_files import parse_raw_env_file
from swarm.commands.ingress.waiting import wait_for_routes
from swarm.commands.services.cron import format_schedule
from swarm.commands.services.cron_runs import wait_for_run_result
from swarm.commands.services.fields import build_spec_fields
from swarm.commands.services.scaling import format_scale_step
from swarm.commands.services.spec import build_new_spec, build_scaled_spec, build_updated_spec
from swarm.commands.services.tasks import attach_usage, print_tasks
from swarm.commands.tables import format_mode, format_replicas, format_status, format_workload
from swarm.model.ids import RevisionNumber
from swarm.model.objects import Revision, Service
from swarm.model.rules.spec_changes import describe_route_changes
from swarm.model.specs import Replicated, ReplicatedJob, Route, ServiceSpec
from swarm.model.states import Availability, NodeState, UpdateState
from swarm.model.store.node_names import build_node_names, format_revision_author
from swarm.plan.ingress.reports import RouteStatus
from swarm.wire.messages.control import (
    CreateService,
    ExplainService,
    GetService,
    ListNodes,
    ListRevisions,
    ListServices,
    ListTasks,
    RemoveService,
    RollbackService,
    ServiceView,
    ServiceWriteResult,
    UpdateService,
)
from swarm.wire.messages.losses import (
    PreviewServiceRemoval,
    PreviewServiceRollback,
)

PLAN_KEEP_VERB = "keep"
"""The verb shown in a plan for a task that is left unchanged."""
UNCONFIRMED_TASKS_PER_NODE_MAX = 1_000
"""The maximum number of new tasks per node that a command starts without asking for confirmation. A higher number is
rarely intended and can exhaust a host's memory.
"""


# --- writing -------------------------------------------------------------------------------------------------------
def create(context: Context, flags: dict[str, Any], command: Sequence[str], plan_only: bool, wait: WaitOptions) -> None:
    """Create a service and wait for it to converge."""
    from swarm.commands.services.image_digests import (  # only `create` and `update` pay for it
        add_registry_credentials,
        resolve_image,
    )

    with report_usage_errors():
        spec = build_new_spec(load_file_flags(flags), command)
    if not plan_only:
        confirm_large_scale_up(context, None, spec)
    if flags.get("with_registry_auth"):
        spec = add_registry_credentials(spec)
    if not flags.get("no_resolve_image"):
        spec = resolve_image(context, spec, set(), flags.get("image_from", ""), plan_only=plan_only)
    written = context.ask(CreateService(spec, plan_only=plan_only))
    when = (
        f"tasks would start on the service's schedule: {format_schedule(spec.schedule)}"
        if spec.schedule
        else "no task would start"
    )
    if plan_only:
        _print_route_changes(context, (), spec.routes)
    _report_and_wait(context, written, plan_only, wait, f"{spec.name} would be created; {when}")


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
    from swarm.commands.services.image_digests import add_registry_credentials, resolve_image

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

    def change_spec(spec: ServiceSpec) -> ServiceSpec:
        nonlocal had_routes
        had_routes = bool(spec.routes)
        new = build_updated_spec(spec, flags, command)
        new_routes[:] = new.routes
        if not (plan_only or is_confirmed):
            confirm_large_scale_up(context, spec, new)
        if flags.get("with_registry_auth"):
            new = add_registry_credentials(new)
        if not should_resolve:
            return new
        return resolve_image(context, new, silent, flags.get("image_from", ""), plan_only=plan_only)

    def review(service: Service, request: UpdateService) -> None:
        old, new = (getattr(spec.task.runtime, "mounts", ()) for spec in (service.spec, request.spec))
        if old != new and not (plan_only or is_confirmed) and is_interactive():
            plan = context.ask_or_raise(evolve(request, plan_only=True), DAEMON_REQUEST_TIMEOUT_S)
            effects = omit_shown(list_effects(plan.losses), shown)  # a retry does not repeat the question
            confirm(effects, f"Update {service.spec.name} anyway?")
            shown.extend(effects)

    written = update_service_spec(context, name_or_id, change_spec, plan_only, review)
    written = evolve(written, warnings=omit_shown(written.warnings, shown))
    if plan_only and _print_route_changes(context, written.service.spec.routes, new_routes):
        _report_and_wait(context, written, plan_only, wait, "no task would change")
        return
    job = written.service
    # A scheduled job has always converged, so a forced update waits for the run that it has started instead.
    awaits_run = bool(flags.get("force")) and job.spec.schedule is not None and not (plan_only or wait.detach)
    _report_and_wait(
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
    had_routes = not wait.detach and bool(context.ask(GetService(name_or_id)).service.spec.routes)
    effects = fetch_effects(context, PreviewServiceRollback(name_or_id, revision))
    confirm(effects, f"Roll back {name_or_id} anyway?", is_confirmed=is_confirmed)
    written = context.ask(RollbackService(name_or_id, to_revision=revision))
    written = evolve(written, warnings=omit_shown(written.warnings, effects))
    _report_and_wait(context, written, False, wait, had_routes=had_routes)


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
    review: Callable[[Service, UpdateService], None] = lambda service, request: None,
) -> ServiceWriteResult:
    """Apply `change_spec` to a service's spec and write the result back, retrying if another client modified the
    service concurrently. `review` sees each request before it is sent.
    """

    def build_request() -> UpdateService:
        service = context.ask(GetService(name_or_id)).service
        with report_usage_errors():
            request = UpdateService(
                service.id, service.version, change_spec(service.spec), plan_only=plan_only, supports_routes=True
            )
        review(service, request)
        return request

    return context.update_with_retry(build_request)


def confirm_large_scale_up(context: Context, old_spec: ServiceSpec | None, new_spec: ServiceSpec) -> None:
    """Ask for confirmation before starting a very large number of tasks, and exit if the user declines. Scripts are
    never prompted.
    """
    new = _count_concurrent_tasks(new_spec) - (_count_concurrent_tasks(old_spec) if old_spec is not None else 0)
    if new <= UNCONFIRMED_TASKS_PER_NODE_MAX or not (is_interactive() and sys.stdout.isatty()):
        return
    nodes = sum(
        view.node.status.state is NodeState.READY and view.node.spec.availability is Availability.ACTIVE
        for view in context.ask(ListNodes())
    )
    where = "1 node" if nodes == 1 else f"{nodes:,} nodes"
    if new > UNCONFIRMED_TASKS_PER_NODE_MAX * nodes:
        confirm([f"this starts {new:,} tasks on {where}"], "Continue?")


def _count_concurrent_tasks(spec: ServiceSpec) -> int:
    """Return the number of tasks that run at the same time, or 0 for a global service."""
    match spec.mode:
        case Replicated(replicas=number):
            return number
        case ReplicatedJob(max_concurrent=number, total_completions=total):
            return min(number, total)
    return 0


def _report_and_wait(
    context: Context,
    result: ServiceWriteResult,
    plan_only: bool,
    wait: WaitOptions,
    empty_plan_message: str = "nothing would change",
    *,
    had_routes: bool = False,
) -> None:
    output.warn(result.warnings)
    if plan_only:
        _print_plan(context, result, empty_plan_message)
        return
    context.show(result.service, [result.service.id])
    output.flush_stdout()  # Show the result before waiting.
    wait = wait.start_timer()
    if not wait.detach:
        wait_for_service(context, result.service, wait)
    if result.service.spec.routes or had_routes:
        wait_for_routes(context, [result.service], wait)


def _print_route_changes(context: Context, old_routes: Sequence[Route], new_routes: Sequence[Route]) -> bool:
    """Print the route changes for `--plan`, even if no task would be replaced. Return True if any route changes."""
    changes = describe_route_changes(old_routes, new_routes)
    if not context.json:
        output.print_lines(changes)
    return bool(changes)


def _print_plan(context: Context, result: ServiceWriteResult, empty_plan_message: str) -> None:
    """Print the plan. Unchanged tasks are only counted, so that the changes to a large service stand out."""
    if context.json:
        losses = {"losses": result.losses} if result.losses else {}
        output.print_json([output.to_json(line) | losses for line in result.plan])
        return
    doing = [line for line in result.plan if line.verb != PLAN_KEEP_VERB]
    staying = len(result.plan) - len(doing) + result.left_out.get(PLAN_KEEP_VERB, 0)
    if doing:
        rows = [(line.verb, str(line.slot), line.node_name or "-", line.text) for line in doing]
        output.print_table(("ACTION", "SLOT", "NODE", "WHY"), rows)
    else:
        output.print_lines([empty_plan_message])
    for verb, count in sorted(result.left_out.items()):
        if verb != PLAN_KEEP_VERB:
            output.note(f"{count} more to {verb}")
    if staying:
        output.note(f"{staying} task{'s stay as they are' if staying > 1 else ' stays as it is'}")


def load_file_flags(flags: dict[str, Any]) -> dict[str, Any]:
    """Return `flags` with each reference to a file, a variable or standard input replaced by its content."""
    loaded = dict(flags)
    if "registry_auth" in flags:
        loaded["registry_auth"] = read_secret(flags["registry_auth"], "", "--registry-auth")
    for key in flags.keys() & {"env", "env_add"}:
        loaded[key] = _resolve_bare_variables(flags[key])
    if "env_file" in flags:
        read = {name: value for path in loaded.pop("env_file") for name, value in _read_env_file(path).items()}
        typed = loaded.get("env", [])
        names = {entry.partition("=")[0] for entry in typed}
        loaded["env"] = [*(f"{name}={value}" for name, value in read.items() if name not in names), *typed]
    if "payload" in flags:
        loaded["payload"] = _read_payload(flags["payload"])
    return loaded


def _resolve_bare_variables(entries: Sequence[str]) -> list[str]:
    """Give each bare `NAME` its value from this command's environment, like `docker run -e NAME`. Omit it if unset."""
    resolved = []
    for entry in entries:
        if "=" in entry or not entry:
            resolved.append(entry)
        elif entry in os.environ:
            resolved.append(f"{entry}={os.environ[entry]}")
        else:
            output.warn([f"variable {entry} is not set in your environment, so it is not passed to the service"])
    return resolved


def _read_env_file(path: str) -> dict[str, str]:
    """Read variables like `docker run --env-file`: a bare name takes its value from this command's environment, if set."""
    try:
        return parse_raw_env_file(read_at_most(path, PAYLOAD_BYTES_MAX).decode(), path, os.environ)
    except (OSError, ValueError) as error:
        exit_with_usage_error(f"--env-file {path}: {describe_read_error(error)}")


def _read_payload(text: str) -> bytes:
    if text != "-" and not text.startswith("@"):
        return text.encode()
    try:
        return read_at_most(text.removeprefix("@"), PAYLOAD_BYTES_MAX)
    except (OSError, ValueError) as error:
        exit_with_usage_error(f"--payload {text}: {describe_read_error(error)}")


# --- reading -------------------------------------------------------------------------------------------------------
def list_service_tasks(context: Context, names: Sequence[str], all: bool, now: float) -> None:
    """List the tasks of services, newest first in each slot."""
    requests = [ListTasks(service=parse_name_argument("NAME", name), all=all) for name in names]
    views = [view for request in requests for view in context.ask(request)]
    print_tasks(context, attach_usage(context, views), now)


def inspect(context: Context, names: Sequence[str]) -> None:
    views = [context.ask(GetService(name)) for name in names]
    context.show(
        views,
        (view.service.id for view in views),
        lambda: output.print_sections(_build_service_fields(view) for view in views),
    )


def _build_service_fields(view: ServiceView) -> Iterable[tuple[str, str]]:
    service = view.service
    spec = service.spec
    yield "ID", service.id
    yield "Name", spec.name
    yield "Labels", ", ".join(listing.format_labels(spec.labels))
    yield "Mode", format_mode(spec.mode)
    yield "Replicas", format_replicas(view)
    yield "Note", view.set_aside
    yield "Revision", str(service.revision)
    yield "Created", output.format_time(service.created_at)
    yield "Updated", output.format_time(service.updated_at)
    if service.update_status is not None:
        state = service.update_status.state
        words = state.name.lower().replace("_", " ") if state is not UpdateState.UNKNOWN else ""
        message = service.update_status.message
        yield "Update", message if words in message else f"{words}: {message}".strip(": ")
    yield "Address", ", ".join(f"{' and '.join(vip.addresses)} on {vip.network}" for vip in view.addresses)
    yield from build_spec_fields(spec)


def show_history(context: Context, name_or_id: str) -> None:
    """List a service's retained revisions, newest first."""
    revisions = context.ask(ListRevisions(name_or_id))
    context.show(
        revisions, (str(revision.number) for revision in revisions), lambda: _print_history(context, revisions)
    )


def _print_history(context: Context, revisions: Iterable[Revision]) -> None:
    names = build_node_names(view.node for view in context.ask(ListNodes()))
    rows = [
        (
            str(r.number),
            output.format_time(r.created_at),
            format_revision_author(names, r.author),
            r.note,
            format_workload(r.spec),
        )
        for r in revisions
    ]
    output.print_table(("REVISION", "CREATED", "BY", "CHANGE", "RUNS"), rows)


def _format_routes(routes: Iterable[RouteStatus]) -> Iterator[str]:
    """Yield a line for each route, followed by its problems. A problem that several routes share is shown only once."""
    seen: set[str] = set()
    for route in routes:
        yield f"  {route.url}  {route.state}"
        yield from (f"      {problem.text}" for problem in route.problems if problem.text not in seen)
        seen.update(problem.text for problem in route.problems)


def explain_service(context: Context, name_or_id: str) -> None:
    """Explain why each task runs where it does, and what would let the pending tasks be scheduled."""
    answer = context.ask(ExplainService(name_or_id))
    if context.json:
        output.print_json(answer)
        return
    spec = answer.view.service.spec
    lines = [f"{spec.name}: {format_status(answer.view)}, {format_mode(spec.mode)}"]
    lines += [f"  {note}" for note in (*answer.notes, *map(format_scale_step, answer.scaled))]
    lines += _format_routes(answer.routes)
    explained: dict[tuple[tuple[str, ...], str], str] = {}
    for slot in answer.slots:
        name = slot.task.name
        state = slot.task.task.status.state.name.lower()
        where = f"{state} on {slot.task.node_name}" if slot.task.node_name else "not placed"
        lines.append(f"  {name}  {where}: {slot.text}")
        if not slot.nodes and not slot.advice:
            continue
        # Print identical explanations only once; later slots refer to the first.
        same = explained.setdefault((slot.nodes, slot.advice), name)
        if same != name:
            lines.append(f"      as for {same}")
            continue
        lines += [f"      {verdict}" for verdict in slot.nodes]
        if slot.advice:
            lines.append(f"      to place it: {slot.advice}")
    output.print_lines(lines)
