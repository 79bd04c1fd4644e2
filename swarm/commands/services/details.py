"""Implements `swarm svc ps`, `inspect`, `history` and `why`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, parse_name_argument
from swarm.commands.common.steps import find_servers
from swarm.commands.services.fields import build_spec_fields
from swarm.commands.services.scaling import format_scale_step
from swarm.commands.services.tasks import attach_usage, print_tasks
from swarm.commands.tables import format_mode, format_replicas, format_status, format_workload
from swarm.model.objects import Revision
from swarm.model.reports.conditions import Condition, SubjectType
from swarm.model.reports.incidents import format_details, group_by_cause
from swarm.model.reports.routes import RouteStatus
from swarm.model.states import UpdateState
from swarm.model.store.node_names import build_node_names, format_revision_author
from swarm.wire.messages.control import ExplainService, GetService, ListNodes, ListRevisions, ListTasks, ServiceView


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


def _format_incidents(context: Context, conditions: Sequence[Condition]) -> Iterator[str]:
    """Yield each cause once, with its effects and its steps."""
    incidents = group_by_cause(conditions)
    servers = find_servers(context, (step for it in incidents for step in it.cause.steps))
    for incident in incidents:
        yield from (
            f"  {output.direct_commands(line)}"
            for line in (incident.cause.text, *format_details(incident.effects, incident.cause.steps, servers))
        )


def explain_service(context: Context, name_or_id: str) -> None:
    """Explain why each task runs where it does, and what would let the pending tasks be scheduled."""
    answer = context.ask(ExplainService(name_or_id))
    if context.json:
        output.print_json(answer)
        return
    spec = answer.view.service.spec
    lines = [f"{spec.name}: {format_status(answer.view)}, {format_mode(spec.mode)}"]
    lines += _format_incidents(context, answer.conditions)
    stated = {it.text for it in answer.conditions}
    lines += [f"  {note}" for note in (*answer.notes, *map(format_scale_step, answer.scaled)) if note not in stated]
    lines += _format_routes(answer.routes)
    # The steps for a lost node replace the advice for the tasks that wait for its volumes.
    is_node_at_fault = any(it.effect and it.effect.noun == SubjectType.NODE for it in answer.conditions)
    explained: dict[tuple[tuple[str, ...], str], str] = {}
    for slot in answer.slots:
        name = slot.task.name
        state = slot.task.task.status.state.name.lower()
        where = f"{state} on {slot.task.node_name}" if slot.task.node_name else "not placed"
        if is_node_at_fault and slot.is_volume_lost:
            lines.append(
                f"  {name}  last seen {where}" if slot.placed else f"  {name}  {where}: waiting for its volume"
            )
            continue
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
