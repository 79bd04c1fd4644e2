"""Reads a project's files, and builds and shows the plan of its import. Nothing here changes the project or the cluster."""

from __future__ import annotations

import tempfile
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import ExitCode, exit_with_error
from swarm.commands.common.input import describe_read_error
from swarm.commands.compose.differences import add_difference_notes
from swarm.commands.compose.path_report import PathReport
from swarm.commands.compose.project_paths import ProjectPath
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError, decode_compose_file
from swarm.commands.compose.stack import Stack, read_stack
from swarm.commands.stacks import releases, sources
from swarm.commands.stacks.paths import ResolvedStack, resolve_paths
from swarm.commands.takeover import drift
from swarm.commands.takeover.data import (
    DataPlan,
    describe_undo_obstacles,
    find_unmet_constraints,
    list_paths_to_survey,
    plan_data,
)
from swarm.commands.takeover.images import find_running_images
from swarm.commands.takeover.mirrors import Mirror, fetch_tree, hide_private_on_node, make_mirror
from swarm.commands.takeover.node import ProjectNode
from swarm.commands.takeover.path_kinds import choose_kinds, describe_shipped_paths, is_data_directory, locate_paths
from swarm.model.compose_projects import ComposeProject
from swarm.model.reports.blockers import BlockerPolicy
from swarm.model.specs.services import get_image
from swarm.model.text.quantities import format_size
from swarm.ports.storage.local_sources import LocalSource, SourceKind, examine_source
from swarm.runtime.errors import ErrorCode
from swarm.wire.messages.control import ListNodes
from swarm.wire.messages.stacks import DeployResult, DeployStack, StackProblem
from swarm.wire.messages.volumes import ListVolumes

_SHIPPABLE_KINDS = (SourceKind.FILE, SourceKind.DIRECTORY)


@frozen
class ImportOptions:
    node: str = ""
    files: tuple[str, ...] = ()
    env_files: tuple[str, ...] = ()
    accepts_changes: bool = False
    plan: bool = False
    undo: bool = False
    is_confirmed: bool = False
    copies_back: bool = True
    """Whether an undo copies the stack's writes from the volumes back to the project's directories."""


@frozen
class PlanRow:
    """One action of an import, with the keys of a deploy's steps."""

    verb: str
    kind: str
    name: str
    text: str = ""


def plan_import(node: ProjectNode, options: ImportOptions) -> DataPlan:
    """Return the plan, with the problems that this command can find by itself. Its images are not pinned yet."""
    project, (stack, directory) = node.project, _load_stack(node, options)
    remarks = list(drift.list_remarks(stack, project))
    with tempfile.TemporaryDirectory(prefix="swarm-import-") as mirrors:
        resolved = _resolve_paths(node, stack, directory, None if options.files else Path(mirrors), remarks)
    stack = resolved.stack
    found = {path: node.survey(path) for path in sorted(list_paths_to_survey(stack, project))}
    volumes = node.context.ask(ListVolumes())
    plan = plan_data(stack, project, found, volumes)
    for view in node.context.ask(ListNodes()):
        plan.problems += find_unmet_constraints(plan, view.node) if view.node.id == project.node_id else ()
    plan.changes[:0] = drift.find_changes(stack, project)
    plan.remarks[:0] = remarks
    plan.remarks += describe_undo_obstacles(plan, project) if options.copies_back else ()
    # The rest of the report assumes that new volumes start empty.
    plan.report = PathReport(shipped=resolved.report.shipped, warnings=resolved.report.warnings)
    return plan


def _load_stack(node: ProjectNode, options: ImportOptions) -> tuple[Stack, str]:
    """Read the files that the containers' labels name on the node, or with -f, those on this machine. Return the
    stack and the directory of its files.
    """
    project = node.project
    environment = sources.load_environment(options.env_files) if options.env_files else None
    if options.files:
        files = sources.load_compose_files(options.files, environment)
        return sources.load_stack(project.name, files, environment), files[0].directory
    files = [_read_compose_file(node, path) for path in project.files or [""]]
    if environment is None and project.env_files:
        environment = sources.load_environment(project.env_files, node.read_file)
    variables = {**(environment or sources.read_process_environment()), "PWD": project.directory}
    try:
        stack = read_stack(project.name, files, variables, node.read_file, reads_dotenv=environment is None)
    except ComposeError as error:
        sources.exit_with_compose_errors(error)
    output.warn(stack.warnings)
    return stack, project.directory


def _read_compose_file(node: ProjectNode, path: str) -> ComposeFile:
    hint = "name a copy of the project's Compose file with -f FILE"
    if not path:
        exit_with_error(f"the containers of {node.project.name} do not say which files they come from", hint=hint)
    try:
        return ComposeFile(path, decode_compose_file(node.read_file(path)), node.project.directory)
    except (OSError, ValueError) as error:
        exit_with_error(f"cannot read {path}: {describe_read_error(error)}", hint=hint)


def _resolve_paths(
    node: ProjectNode, stack: Stack, directory: str, mirrors: Path | None, remarks: list[str]
) -> ResolvedStack:
    """Return the stack with its project paths turned into volumes, shipped files and bind mounts.

    The files to ship are fetched from the node into `mirrors`. If that is None, they are in this machine's
    `directory`.
    """
    on_node, local = locate_paths(stack, node.project), {path.key: path.path for path in stack.paths}
    found = {key: node.survey(path) for key, path in on_node.items()}
    trees = {
        path.key: fetch_tree(node, on_node[path.key], found[path.key], has_checkout=mirrors is None)
        for path in stack.paths
        if not is_data_directory(path, found[path.key])
    }
    fetched = {key: make_mirror(tree, on_node[key], mirrors) for key, tree in trees.items() if mirrors is not None}

    def examine(path: ProjectPath, left_out: Collection[str] = ()) -> LocalSource:
        if mirrors is None:
            source = examine_source(local[path.key], directory, left_out=left_out)
        else:
            source = fetched.get(path.key, Mirror()).examine(left_out)
        return hide_private_on_node(source, trees.get(path.key, found[path.key]), on_node[path.key], path.key)

    shippable = frozenset(path.key for path in stack.paths if examine(path).kind in _SHIPPABLE_KINDS)
    choices = choose_kinds(stack, node.project, found, shippable)
    remarks += filter(None, (choice.remark for choice in choices.values()))
    remarks += filter(None, [describe_shipped_paths(stack, node.project, found, choices)])
    paths = tuple([evolve(path, kind=choices[path.key].kind, path=on_node[path.key]) for path in stack.paths])
    resolved = resolve_paths(node.context, evolve(stack, paths=paths), directory, examine)
    return evolve(resolved, stack=evolve(resolved.stack, paths=paths))


def validate_deploy(node: ProjectNode, stack: Stack) -> DeployResult:
    """Have the leader validate the stack, without deploying it. A blocker that would fail the deploy becomes a problem."""
    running = find_running_images(node.project, stack)
    request = DeployStack(
        stack.to_declaration(),
        plan_only=True,
        supports_routes=True,
        on_blockers=BlockerPolicy.REPORT_FOR_IMPORT,
        resolved_images=tuple(sorted({get_image(spec) for spec in stack.services if spec.name in running})),
    )
    result = releases.send_deploy(node.context, request)
    if isinstance(result, releases.ReleasesUnavailable):
        exit_with_error(f"cannot import a project: {result.reason}", hint=result.remedy)
    problems = [StackProblem(ErrorCode.PRECONDITION, it.text, it.remedy) for it in result.blockers if it.stops_deploy]
    warnings = ["; ".join(filter(None, (it.text, it.remedy))) for it in result.blockers if not it.stops_deploy]
    return evolve(result, problems=(*result.problems, *problems), warnings=(*warnings, *result.warnings), blockers=())


def show_plan(node: ProjectNode, plan: DataPlan, deploy: DeployResult, options: ImportOptions) -> None:
    """Print the plan. If it has problems, print all of them instead, and exit."""
    refused = [] if options.accepts_changes else list(dict.fromkeys(plan.changes))
    problems = [*dict.fromkeys(plan.problems), *refused, *(problem.text for problem in deploy.problems)]
    if problems:
        _exit_with_problems(problems, [*_list_hints(refused), *(problem.hint for problem in deploy.problems)])
    deploy = plan.report.add_to(add_difference_notes(deploy, plan.stack.services))
    rows = list(_list_rows(node, plan, deploy))
    table = [(row.verb, row.kind, row.name, row.text) for row in rows]
    node.context.show(
        rows,
        [row.name for row in rows],
        lambda: output.print_table(("ACTION", "KIND", "NAME", "CHANGE"), table, no_truncate=True),
    )
    output.flush_stdout()
    output.warn(dict.fromkeys((*plan.changes, *deploy.warnings)))
    for remark in dict.fromkeys((*plan.remarks, *deploy.notes)):
        output.note(f"note: {remark}")


def _list_hints(changes: Sequence[str]) -> Iterator[str]:
    if changes:
        yield (
            "if these changes are intended, add --accept-changes; if the file differs, set the variables that "
            "`docker compose up` had, or name its files with -f and --env-file"
        )


def _exit_with_problems(problems: Sequence[str], hints: Sequence[str]) -> None:
    for problem in problems:
        output.note(f"error: {problem}")
    for hint in dict.fromkeys(filter(None, hints)):
        output.note(f"hint: {hint}")
    output.note("note: nothing was changed")
    raise SystemExit(int(ExitCode.FAILED))


def _list_rows(node: ProjectNode, plan: DataPlan, deploy: DeployResult) -> Iterator[PlanRow]:
    project = node.project
    for container in filter(project.was_running, project.containers):
        yield PlanRow("stop", "container", container.name, f"on {project.hostname}")
    for name in plan.adopted:
        yield PlanRow("adopt", "volume", name, f"on {project.hostname}")
    for copy in plan.copies:
        yield PlanRow("copy", "volume", copy.volume, f"from {copy.origin} ({format_size(copy.size_bytes)})")
    for step in deploy.steps:
        yield PlanRow(step.verb.value, step.kind, step.name, step.text)
    for name in _list_retired_networks(project):
        yield PlanRow("retire", "network", name, "of Compose, so that `docker compose up` starts no second copy")


def _list_retired_networks(project: ComposeProject) -> list[str]:
    return [it.name for it in project.networks if not any(it.name in other.networks for other in project.others)]
