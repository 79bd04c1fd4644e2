"""`swarm svc ...`: create, change, watch and explain services."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

import typer

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, checking_usage, read_secret, stop, typed_name, usage
from swarm.commands.common.input import PAYLOAD_BYTES_MAX, read_at_most, why_unreadable
from swarm.commands.common.progress import Wait, wait_for_service, wait_for_services
from swarm.commands.compose.source.env_files import raw_variables
from swarm.commands.services.cron import schedule_text
from swarm.commands.services.fields import spec_fields
from swarm.commands.services.scaling import step_text
from swarm.commands.services.spec import changed_spec, new_spec, scaled_spec
from swarm.commands.services.tasks import print_tasks, with_usage
from swarm.commands.tables import mode_name, replicas_text, runs_text
from swarm.model.ids import RevisionNumber
from swarm.model.objects import Revision
from swarm.model.specs import Replicated, ReplicatedJob, ServiceSpec
from swarm.model.states import Availability, NodeState, UpdateState
from swarm.model.store.node_names import author_in, names_of
from swarm.wire.messages.control import (
    CreateService,
    ExplainService,
    GetService,
    ListNodes,
    ListRevisions,
    ListTasks,
    RemoveService,
    RollbackService,
    ServiceView,
    ServiceWritten,
    UpdateService,
)

KEEP = "keep"
"""The verb in a plan's line for a task that stays as it is."""
PER_NODE = 1_000
"""More new tasks than this for each node are rarely meant, and can leave a machine without memory."""


# --- writing -------------------------------------------------------------------------------------------------------
def create(context: Context, flags: dict[str, Any], command: Sequence[str], plan: bool, wait: Wait) -> None:
    """Create a service and wait for it."""
    from swarm.commands.services.image_digests import (  # only `create` and `update` pay for it
        resolved,
        with_credentials,
    )

    with checking_usage():
        spec = new_spec(with_contents(flags), command)
    if not plan:
        confirm_many(context, None, spec)
    if flags.get("with_registry_auth"):
        spec = with_credentials(spec)
    if not flags.get("no_resolve_image"):
        spec = resolved(context, spec, set(), flags.get("image_from", ""), plan=plan)
    written = context.ask(CreateService(spec, plan_only=plan))
    when = (
        f"its tasks would start by its schedule: {schedule_text(spec.schedule)}"
        if spec.schedule
        else "no task would start"
    )
    _after_write(context, written, plan, wait, f"{spec.name} would be created; {when}")


def update(context: Context, who: str, flags: dict[str, Any], command: Sequence[str], plan: bool, wait: Wait) -> None:
    """Apply the given changes to the newest version of a service."""
    from swarm.commands.services.image_digests import resolved, with_credentials

    if not flags and not command:
        usage(
            "nothing to change: swarm svc update --help lists what can be set; --force replaces all tasks as they are"
        )
    flags = with_contents(flags)
    is_asked = "image" in flags and not flags.get("no_resolve_image")
    silent: set[str] = set()

    def changed(spec: ServiceSpec) -> ServiceSpec:
        new = changed_spec(spec, flags, command)
        if not plan:
            confirm_many(context, spec, new)
        if flags.get("with_registry_auth"):
            new = with_credentials(new)
        if not is_asked:
            return new
        return resolved(context, new, silent, flags.get("image_from", ""), plan=plan)

    written = change(context, who, changed, plan)
    _after_write(context, written, plan, wait)


def scale(context: Context, targets: Sequence[str], wait: Wait) -> None:
    """Set the number of replicas of services, each given as NAME=N. Nothing is changed if one of them is invalid."""
    wanted: dict[str, int] = {}
    for target in targets:
        name, _, number = target.partition("=")
        if not name or not number.isdigit():
            usage(f"{target!r} is not NAME=N: write swarm svc scale web=5")
        service = context.ask(GetService(name)).service
        if service.id in wanted:
            usage(f"{service.spec.name} is named twice")
        with checking_usage():
            confirm_many(context, service.spec, scaled_spec(service.spec, int(number)))
        wanted[service.id] = int(number)
    written = [change(context, id, partial(scaled_spec, replicas=replicas), False) for id, replicas in wanted.items()]
    for one in written:
        output.warn(one.warnings)
    services = [one.service for one in written]
    context.show(services, [service.id for service in services])
    if not wait.detach:
        wait_for_services(context, services, wait)


def rollback(context: Context, who: str, to: int | None, wait: Wait) -> None:
    """Return to the previous revision, or to a given one."""
    revision = None if to is None else RevisionNumber(to)
    _after_write(context, context.ask(RollbackService(who, to_revision=revision)), False, wait)


def remove(context: Context, names: Sequence[str], wait: Wait) -> None:
    """Remove services and wait until their tasks are gone. Nothing is removed if one of the names is unknown."""
    found = {service.id: service for service in (context.ask(GetService(name)).service for name in names)}
    removed = [context.ask(RemoveService(id)) for id in found]
    names_removed = [service.spec.name for service in removed]
    context.show(removed, [service.id for service in removed], lambda: output.print_lines(names_removed))
    if not wait.detach:
        wait = wait.begun()
        for service in removed:
            wait_for_service(context, service, wait, removal=True)


def change(context: Context, who: str, changed: Callable[[ServiceSpec], ServiceSpec], plan: bool) -> ServiceWritten:
    """Read the service, change its spec and write it. Repeats this if another client has written in between."""

    def request() -> UpdateService:
        service = context.ask(GetService(who)).service
        with checking_usage():
            return UpdateService(service.id, service.version, changed(service.spec), plan_only=plan)

    return context.change(request)


def confirm_many(context: Context, before: ServiceSpec | None, wanted: ServiceSpec) -> None:
    """Ask the person at the terminal whether so many new tasks are meant; no ends the command. Scripts are not asked."""
    new = _at_once(wanted) - (_at_once(before) if before is not None else 0)
    if new <= PER_NODE or not all(stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr)):
        return
    nodes = sum(
        view.node.status.state is NodeState.READY and view.node.spec.availability is Availability.ACTIVE
        for view in context.ask(ListNodes())
    )
    where = "1 node" if nodes == 1 else f"{nodes:,} nodes"
    if new > PER_NODE * nodes and not typer.confirm(f"This starts {new:,} tasks on {where}. Is that meant?", err=True):
        stop("nothing was changed")


def _at_once(spec: ServiceSpec) -> int:
    """The number of tasks that run at the same time, apart from those of global services."""
    match spec.mode:
        case Replicated(replicas=number):
            return number
        case ReplicatedJob(max_concurrent=number, total_completions=total):
            return min(number, total)
    return 0


def _after_write(
    context: Context, written: ServiceWritten, plan: bool, wait: Wait, empty_plan: str = "nothing would change"
) -> None:
    output.warn(written.warnings)
    if plan:
        _print_plan(context, written, empty_plan)
        return
    context.show(written.service, [written.service.id])
    output.deliver()  # show the result before waiting
    if not wait.detach:
        wait_for_service(context, written.service, wait)


def _print_plan(context: Context, written: ServiceWritten, empty_plan: str) -> None:
    """Show the plan. Tasks that stay are only counted, so that the changes of a large service stand out."""
    if context.json:
        output.print_json(written.plan)
        return
    doing = [line for line in written.plan if line.verb != KEEP]
    staying = len(written.plan) - len(doing) + written.left_out.get(KEEP, 0)
    if doing:
        rows = [(line.verb, str(line.slot), line.node_name or "-", line.text) for line in doing]
        output.print_table(("ACTION", "SLOT", "NODE", "WHY"), rows)
    else:
        output.print_lines([empty_plan])
    for verb, count in sorted(written.left_out.items()):
        if verb != KEEP:
            output.note(f"{count} more to {verb}")
    if staying:
        output.note(f"{staying} task{'s stay as they are' if staying > 1 else ' stays as it is'}")


def with_contents(flags: dict[str, Any]) -> dict[str, Any]:
    """Replace flags that name a file, or standard input, by its content."""
    found = dict(flags)
    if "registry_auth" in flags:
        found["registry_auth"] = read_secret(flags["registry_auth"], "SWARM_REGISTRY_AUTH", "--registry-auth")
    if "env_file" in flags:
        read = {name: value for path in found.pop("env_file") for name, value in _environment(path).items()}
        typed = flags.get("env", [])
        names = {entry.partition("=")[0] for entry in typed}
        found["env"] = [*(f"{name}={value}" for name, value in read.items() if name not in names), *typed]
    if "payload" in flags:
        found["payload"] = _payload(flags["payload"])
    return found


def _environment(path: str) -> dict[str, str]:
    """The variables in a file, read like `docker run --env-file`: a name without a value takes it from this command's
    environment, if it is set."""
    try:
        return raw_variables(read_at_most(path, PAYLOAD_BYTES_MAX).decode(), path, os.environ)
    except (OSError, ValueError) as error:
        usage(f"--env-file {path}: {why_unreadable(error)}")


def _payload(text: str) -> bytes:
    if text != "-" and not text.startswith("@"):
        return text.encode()
    try:
        return read_at_most(text.removeprefix("@"), PAYLOAD_BYTES_MAX)
    except (OSError, ValueError) as error:
        usage(f"--payload {text}: {why_unreadable(error)}")


# --- reading -------------------------------------------------------------------------------------------------------
def tasks(context: Context, names: Sequence[str], all: bool, now: float) -> None:
    """List the tasks of services, newest first in each slot."""
    asked = [ListTasks(service=typed_name("NAME", name), all=all) for name in names]
    views = [view for request in asked for view in context.ask(request)]
    print_tasks(context, with_usage(context, views), now)


def inspect(context: Context, names: Sequence[str]) -> None:
    views = [context.ask(GetService(name)) for name in names]
    context.show(
        views,
        (view.service.id for view in views),
        lambda: output.print_sections(_service_fields(view) for view in views),
    )


def _service_fields(view: ServiceView) -> Iterable[tuple[str, str]]:
    service = view.service
    spec = service.spec
    yield "ID", service.id
    yield "Name", spec.name
    yield "Labels", ", ".join(listing.labels(spec.labels))
    yield "Mode", mode_name(spec.mode)
    yield "Replicas", replicas_text(view)
    yield "Note", view.set_aside
    yield "Revision", str(service.revision)
    yield "Created", output.time(service.created_at)
    yield "Updated", output.time(service.updated_at)
    if service.update_status is not None:
        state = service.update_status.state
        words = state.name.lower().replace("_", " ") if state is not UpdateState.UNKNOWN else ""
        message = service.update_status.message
        yield "Update", message if words in message else f"{words}: {message}".strip(": ")
    yield "Address", ", ".join(f"{' and '.join(it.addresses)} on {it.network}" for it in view.addresses)
    yield from spec_fields(spec)


def history(context: Context, who: str) -> None:
    """List the kept revisions, newest first."""
    revisions = context.ask(ListRevisions(who))
    context.show(
        revisions, (str(revision.number) for revision in revisions), lambda: _print_history(context, revisions)
    )


def _print_history(context: Context, revisions: Iterable[Revision]) -> None:
    names = names_of(view.node for view in context.ask(ListNodes()))
    rows = [
        (str(r.number), output.time(r.created_at), author_in(names, r.author), r.note, runs_text(r.spec))
        for r in revisions
    ]
    output.print_table(("REVISION", "CREATED", "BY", "CHANGE", "RUNS"), rows)


def why(context: Context, who: str) -> None:
    """Explain why each task runs where it does, and what would help those that wait."""
    answer = context.ask(ExplainService(who))
    if context.json:
        output.print_json(answer)
        return
    spec = answer.view.service.spec
    lines = [f"{spec.name}: {replicas_text(answer.view)} running, {mode_name(spec.mode)}"]
    lines += [f"  {note}" for note in (*answer.notes, *map(step_text, answer.scaled))]
    explained: dict[tuple[tuple[str, ...], str], str] = {}
    for slot in answer.slots:
        name = slot.task.name
        state = slot.task.task.status.state.name.lower()
        where = f"{state} on {slot.task.node_name}" if slot.task.node_name else "not placed"
        lines.append(f"  {name}  {where}: {slot.text}")
        if not slot.nodes and not slot.advice:
            continue
        same = explained.setdefault((slot.nodes, slot.advice), name)
        if same != name:
            lines.append(f"      as for {same}")
            continue
        lines += [f"      {verdict}" for verdict in slot.nodes]
        if slot.advice:
            lines.append(f"      to place it: {slot.advice}")
    output.print_lines(lines)
