"""Carries out `swarm import compose`, and continues or undoes an import that was interrupted.

    plan, share images -> stop -> copy and adopt -> deploy -> finish
                            \\--------\\----------------\\-> remove the stack -> copy back -> start the project again

Everything that can be checked is checked before the stop. The node's record (`ImportRecord`) changes before each
transition, and decides what a later command does:

    the record says       the next command
    stopping, stopped     starts over, with new copies
    deploying             waits for the stack, and never copies: the volumes may have newer data by now
    deploying, no stack   undoes the import, which copies the newer data back, and then starts over
    undoing               completes the undo, and then starts over
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import TypeAlias

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.losses import fetch_preview
from swarm.commands.common.progress import WaitOptions
from swarm.commands.stacks import releases
from swarm.commands.stacks.inventory import fetch_inventory
from swarm.commands.stacks.stack import remove_stacks
from swarm.commands.takeover.data import DataPlan, DirectoryCopy
from swarm.commands.takeover.images import pin_running_images, spread_shared_images
from swarm.commands.takeover.node import ProjectNode, find_project
from swarm.commands.takeover.planning import ImportOptions, plan_import, show_plan, validate_deploy
from swarm.commands.volumes.directories import wait_for_promotions
from swarm.model.compose_projects import ComposeProject, ImportAction, ImportPhase, ImportRecord, ImportStep
from swarm.model.text.quantities import format_size
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.wire.messages.stacks import DeployResult, DeployStack, ListReleases
from swarm.wire.messages.volumes import DirectoryView, ListVolumeDirectories, ListVolumes, RemoveVolumes, UpdateVolume

PROMOTION_TIMEOUT_S = 300.0
"""Seconds to wait for the node to mark the volumes, which takes a moment unless the node has failed."""

Measurements: TypeAlias = Mapping[str, DirectoryView | None]
"""The size and last write time of each copied volume before the deploy, by the volume's name. They reveal the stack's
writes on an older node, which computes no fingerprints.
"""


def import_project(context: Context, name: str, options: ImportOptions, wait: WaitOptions) -> None:
    """Replace the Compose project `name` with a stack of that name."""
    node = ProjectNode(
        context.copy_with_message("imported from Docker Compose"), find_project(context, name, options.node)
    )
    record = node.project.record
    phase = None if record is None else record.phase
    if options.undo:
        _undo_on_request(node, options)
    elif record is not None and phase is ImportPhase.UNDOING:
        output.note(f"note: an earlier import of {name} was being undone; that is completed first")
        if not options.plan:
            with outlive_terminal():
                _undo(node, record, options)
            import_project(context, name, options, wait)
    elif not (has_stack := _has_stack(context, name)) and phase is ImportPhase.DEPLOYING:
        output.note(f"note: the stack of an earlier import of {name} is gone; that import is undone first")
        _undo_on_request(node, options)
        if not options.plan:
            import_project(context, name, options, wait)
    elif not has_stack:
        _import(node, options, wait)
    elif record is not None and phase is ImportPhase.DEPLOYING:
        _resume_deploy(node, record, options, wait)
    elif phase is ImportPhase.DONE:
        if names := [container.name for container in node.project.containers if container.is_running]:
            exit_with_error(
                f"{name} has already been imported, but Compose runs {', '.join(names)} beside the stack",
                hint=f"run `docker compose -p {name} stop` on {node.project.hostname}",
            )
        context.show([], [], lambda: output.print_lines([f"{name} has already been imported"]))
    else:
        hint = f"if the project is to replace it, run `swarm stack rm {name}`, which keeps its volumes"
        exit_with_error(f"there already is a stack {name}", hint=hint)


def _has_stack(context: Context, name: str) -> bool:
    has_objects = next(fetch_inventory(context).filter_by_stack(name).labels, None) is not None
    history = fetch_preview(context, ListReleases(name))
    return has_objects or bool(history)


# --- importing -----------------------------------------------------------------------------------------------------
def _import(node: ProjectNode, options: ImportOptions, wait: WaitOptions) -> None:
    context, project = node.context, node.project
    if project.record is not None and project.record.is_unfinished:
        output.note(
            f"note: an earlier import has stopped {project.name}; this one starts over, and "
            f"`{_format_command(node)} --undo` would start the project again"
        )
    plan = plan_import(node, options)
    show_plan(node, plan, validate_deploy(node, plan.stack), options)
    if options.plan:
        return
    question = f"Stop {project.name} on {project.hostname} and deploy it as a stack?"
    confirm([], question, is_confirmed=options.is_confirmed, in_script=ScriptPolicy.REFUSE)
    stack = pin_running_images(node, plan.stack)
    _require_valid(validate_deploy(node, stack), context)
    spread_shared_images(context, stack, plan.volumes)
    _require_unchanged(node)
    known = {view.volume.name for view in context.ask(ListVolumes())}
    step = partial(ImportStep, project.name, attempt=SystemEntropy().new())
    stop = step(ImportAction.STOP, volumes=tuple([name for name in plan.volumes if name not in known]))
    measured = None if project.can_copy_back else dict.fromkeys(copy.volume for copy in plan.copies)
    with outlive_terminal(), _undo_on_failure(node, stop.attempt, options, measured):
        node.run_step(stop, f"the stop of {project.name}")
        for copy in plan.copies:
            copying = step(ImportAction.COPY, source=copy.source, target=copy.volume)
            node.run_step(copying, f"the copy of {copy.origin}", partial(_describe_copy, copy))
        for name in plan.adopted:
            context.ask(UpdateVolume(name, (project.node_id,)))
        if plan.volumes:
            wait_for_promotions(
                context, plan.volumes, WaitOptions(False, PROMOTION_TIMEOUT_S, wait.quiet), "the import"
            )
        if measured is not None:
            measured.update({name: _measure_copy(node, name) for name in measured})
        node.run_step(step(ImportAction.BEGIN_DEPLOY), f"node {project.hostname}")
        request = DeployStack(stack.to_declaration(), timeout_s=wait.timeout_s or 0.0, supports_routes=True)
        result = _require_valid(releases.send_deploy(context, request), context)
        releases.wait_for_release(context, project.name, result, (), wait.start_timer())
    with outlive_terminal():
        _finish(node, stop.attempt, plan)
    # A certificate can take long, and is no reason to abandon the data that the stack has written by then.
    releases.wait_for_stack_routes(context, project.name, result, (), wait.start_timer())


@contextmanager
def outlive_terminal() -> Iterator[None]:
    """Go on if the terminal is closed, and treat SIGTERM like Ctrl-C. Either signal would leave the project stopped."""
    is_main = threading.current_thread() is threading.main_thread()  # no other thread may set a handler
    handlers = {signal.SIGHUP: signal.SIG_IGN, signal.SIGTERM: signal.default_int_handler} if is_main else {}
    previous = {number: signal.signal(number, handler) for number, handler in handlers.items()}  # type: ignore[arg-type]
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _describe_copy(copy: DirectoryCopy, progress: str) -> str:
    return f"{copy.origin}: {progress} of {format_size(copy.size_bytes)}"


def _measure_copy(node: ProjectNode, volume: str) -> DirectoryView | None:
    """Return the volume's primary directory on the project's node, including its size and the time of its last write.

    Return None if the directory was not measured, or if a later write could not be detected from the measurement.
    """
    directories = fetch_preview(node.context, ListVolumeDirectories(volume)) or ()
    found = next((it for it in directories if (it.node_id, it.role) == (node.project.node_id, "primary")), None)
    if found is None or found.size_bytes is None:
        return None
    # A modification time in the future would hide later writes.
    return None if (found.written_at or 0) > SystemClock().now() else found


def _require_valid(result: DeployResult | releases.ReleasesUnavailable, context: Context) -> DeployResult:
    if isinstance(result, releases.ReleasesUnavailable):
        exit_with_error(f"cannot deploy the stack: {result.reason}", hint=result.remedy)
    if result.problems:
        releases.show_plan(context, result)  # prints them and exits
    return result


def _require_unchanged(node: ProjectNode) -> None:
    """Exit with an error if the plan was made for other containers. A prompt may have been open for hours."""
    before, now = node.project, node.refresh_project()

    def identify(project: ComposeProject) -> object:
        return [it.id for it in project.containers], project.record and project.record.attempt

    if now is None or identify(now) != identify(before) or _has_stack(node.context, before.name):
        exit_with_error(f"{before.name} has changed since the plan was made", hint="run the command again")


def _resume_deploy(node: ProjectNode, record: ImportRecord, options: ImportOptions, wait: WaitOptions) -> None:
    """Finish an import whose stack was deployed. A failure undoes nothing, because the stack may have served for days."""
    context, name, command = node.context, node.project.name, _format_command(node)
    if names := node.project.list_restarted_containers():
        exit_with_error(
            f"an earlier import has deployed the stack {name}, but {', '.join(names)} has run again since",
            hint=f"run `{command} --undo --no-copy-back` to remove the stack and keep the project, and then import it again",
        )
    output.note(f"note: an earlier import has deployed the stack {name}; it is finished once the stack is running")
    if options.plan:
        return
    history = fetch_preview(context, ListReleases(name)) or ()
    services = tuple([view.service for view in fetch_inventory(context).filter_by_stack(name).services])
    result = DeployResult(release=history[0].release.number if history else 0, unfinished=services)
    try:
        releases.wait_for_release(context, name, result, services, wait.start_timer())
    except SystemExit:
        output.note(f"hint: once a deploy has succeeded, run `{command}` again; or go back with `{command} --undo`")
        raise
    _finish(node, record.attempt, None)


def _finish(node: ProjectNode, attempt: str, plan: DataPlan | None) -> None:
    project = node.project
    name = project.name
    try:
        guards = node.run_step(ImportStep(name, ImportAction.FINISH, attempt), f"node {project.hostname}").split()
    except (SystemExit, KeyboardInterrupt):
        output.note(f"hint: the stack {name} is running; run `{_format_command(node)}` again to finish the import")
        raise
    if names := project.list_unguarded_containers(guards):
        text = f"nothing keeps Compose from starting {', '.join(names)} beside the stack, on the same volumes"
        output.warn([f"{text}; do not run `docker compose up`, `start` or `restart` for {name} again"])
    if node.context.quiet:
        return
    output.note(f"{name} now runs as a stack; update it with `swarm stack deploy {name}`")
    if plan is not None and plan.copies:
        output.note(
            f"note: the originals are kept, but no longer updated: {', '.join(it.origin for it in plan.copies)}"
        )
    output.note(
        f"note: the old containers on {project.hostname} are stopped, and do not restart; remove them with "
        f"`docker compose -p {name} down`, never with -v"
    )
    if guards:
        output.note(f"note: `docker compose up` fails there until you run `docker network rm {' '.join(guards)}`")


# --- undoing -------------------------------------------------------------------------------------------------------
@contextmanager
def _undo_on_failure(
    node: ProjectNode, attempt: str, options: ImportOptions, measured: Measurements | None
) -> Iterator[None]:
    """Start the project again if the block fails. Ctrl-C does so too, unless the stack is already starting."""
    try:
        yield
    except (SystemExit, KeyboardInterrupt, Exception) as error:  # even a bug must not leave the project stopped
        is_interrupted = isinstance(error, KeyboardInterrupt) or isinstance(error.__context__, KeyboardInterrupt)
        with _explain_unfinished_import(node):
            project = node.refresh_project()
            record = None if project is None else project.record
            if record is None or record.attempt != attempt:
                # The stop may be about to begin. The node runs the restart after it, and refuses it if another command
                # has taken over.
                record = ImportRecord(attempt, ImportPhase.STOPPING)
            if is_interrupted and record.phase is ImportPhase.DEPLOYING:
                raise SystemExit(int(ExitCode.NOT_CONVERGED)) from None
            output.note(f"{node.project.name}: undoing the import")
            _undo(node, record, options, measured)
        if isinstance(error, SystemExit):
            raise SystemExit(int(ExitCode.INTERRUPTED if is_interrupted else ExitCode.FAILED)) from None
        raise


@contextmanager
def _explain_unfinished_import(node: ProjectNode) -> Iterator[None]:
    try:
        yield
    except (SystemExit, KeyboardInterrupt):
        command = _format_command(node)
        output.note(
            f"hint: the import of {node.project.name} is unfinished, and the project may be stopped; run `{command}` "
            f"to continue, or `{command} --undo` to start the project again"
        )
        raise


def _undo_on_request(node: ProjectNode, options: ImportOptions) -> None:
    name, record = node.project.name, node.project.record
    if record is None:
        exit_with_error(f"there is no unfinished import of {name} to undo")
    if not record.is_unfinished:
        exit_with_error(
            f"the import of {name} has finished, so its volumes have newer data than the project's directories",
            hint="to return to Compose with that data, see docs/deploying.md#go-back",
        )
    _check_undo(node, record, options)
    effects = [f"The containers of {name} on {node.project.hostname} start again."]
    if record.may_have_deployed:
        fate = "replaces their content, which is kept" if options.copies_back else "stays in their volumes"
        effects.append(f"The stack {name} is removed. What it has written to copied directories {fate}.")
    confirm(
        effects, "Undo the import?", is_confirmed=options.plan or options.is_confirmed, in_script=ScriptPolicy.REFUSE
    )
    if not options.plan:
        with outlive_terminal(), _explain_unfinished_import(node):
            _undo(node, record, options)


def _undo(
    node: ProjectNode, record: ImportRecord, options: ImportOptions, measured: Measurements | None = None
) -> None:
    """Remove the stack, wait until its tasks have ended, copy its writes back, and only then start the project again."""
    context, name = node.context, node.project.name
    step = partial(ImportStep, name, attempt=record.attempt)
    if record.may_have_deployed:
        _check_undo(node, record, options, measured)
        node.run_step(step(ImportAction.BEGIN_UNDO), f"node {node.project.hostname}")
        remove_stacks(context, {name: fetch_inventory(context).filter_by_stack(name)}, WaitOptions(quiet=context.quiet))
        # A volume may have moved or changed meanwhile.
        _check_undo(node, evolve(record, phase=ImportPhase.UNDOING), options, measured)
        if options.copies_back:
            _copy_back(node, record)
    elif _has_stack(context, name):
        hint = f"run `swarm stack rm {name}` first, which keeps its volumes"
        exit_with_error(f"the stack {name} was deployed by another command, and may use the project's data", hint=hint)
    unused = [view.volume.name for view in context.ask(ListVolumes()) if not view.services]
    if added := tuple([volume for volume in unused if volume in record.volumes]):
        context.ask(RemoveVolumes(added))  # this deletes no files
    node.run_step(step(ImportAction.RESTART), f"the restart of {name}")
    _report_undo(node, record, options)


def _check_undo(
    node: ProjectNode, record: ImportRecord, options: ImportOptions, measured: Measurements | None = None
) -> None:
    """Exit with an error if the project could not start on its newest data."""
    project = node.project
    _require_volumes_on_node(node, project.mounted_volumes.intersection(record.volumes))
    if not options.copies_back or not (volumes := _list_deployed_copies(project, record)):
        return
    if measured is not None and all(it and it == _measure_copy(node, name) for name, it in measured.items()):
        return  # there is nothing to copy back
    with _explain_failed_copy_back(node):
        if record.copies is None:
            exit_with_error(
                f"the stack may have written to {', '.join(volumes)}, which cannot be copied back, because "
                f"{project.hostname} or the leader has run an older version of swarm during the import",
                hint="to copy the data yourself, see docs/deploying.md#go-back",
            )
        _require_volumes_on_node(node, volumes)
        if record.phase is ImportPhase.DEPLOYING:
            step = ImportStep(project.name, ImportAction.CHECK_COPY_BACK, record.attempt)
            node.run_step(step, f"node {project.hostname}")


def _list_deployed_copies(project: ComposeProject, record: ImportRecord) -> list[str]:
    """Return the names of the volumes that are copies of the project's directories, if the stack may have used them."""
    if not record.may_have_deployed:
        return []
    if record.copies is None:
        return [volume for volume in record.volumes if volume not in project.mounted_volumes]
    return [copy.volume for copy in record.copies]


def _require_volumes_on_node(node: ProjectNode, names: Collection[str]) -> None:
    """Exit with an error if one of the volumes has moved to another node, because the project would get outdated data."""
    project = node.project
    for view in node.context.ask(ListVolumes()):
        name, nodes = view.volume.name, view.volume.nodes
        if name in names and nodes and project.node_id not in nodes:
            exit_with_error(
                f"volume {name} has moved to {', '.join(view.homes)}, so {project.hostname} lacks its newest data",
                hint=f"run `swarm volume move {name} {project.hostname}` first",
            )


def _copy_back(node: ProjectNode, record: ImportRecord) -> None:
    # Outer directories go first, because their volumes have outdated copies of the inner ones.
    for copy in sorted(record.copies or (), key=lambda copy: copy.source):
        step = ImportStep(node.project.name, ImportAction.COPY_BACK, record.attempt, target=copy.volume)
        with _explain_failed_copy_back(node):
            former = node.run_step(step, f"the copy to {copy.source}", partial("{}: {}".format, copy.source))
        if former:
            output.note(f"note: {copy.source} now has the stack's data; what it held before is kept in {former}")


@contextmanager
def _explain_failed_copy_back(node: ProjectNode) -> Iterator[None]:
    try:
        yield
    except SystemExit:
        command = f"{_format_command(node)} --undo --no-copy-back"
        output.note(f"hint: `{command}` starts the project on its directories as they are, without the stack's writes")
        raise


def _report_undo(node: ProjectNode, record: ImportRecord, options: ImportOptions) -> None:
    name, hostname, now = node.project.name, node.project.hostname, node.refresh_project()
    if not options.copies_back and (copies := _list_deployed_copies(node.project, record)):
        text = "the project's directories may lack what the stack has written since the copy"
        output.warn([f"{text}; that is kept in the Docker volumes {', '.join(copies)}"])
    if len(now.containers if now else ()) < len(record.containers):
        text = f"containers of {name} were removed during the import"
        output.warn([f"{text}; run `docker compose up --detach` on {hostname} to start them"])
    else:
        output.note(f"{name} runs under Docker Compose again")


def _format_command(node: ProjectNode) -> str:
    return f"swarm import compose {node.project.name}"
