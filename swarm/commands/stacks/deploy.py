"""Implements `swarm stack deploy`. It has its own module so that it loads only what it needs."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.confirmation import ScriptPolicy, confirm, should_preview
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.losses import omit_shown
from swarm.commands.common.progress import WaitOptions
from swarm.commands.compose.blame import ServiceLocator
from swarm.commands.services.image_lookups import forget_lookups, remember_lookups
from swarm.commands.stacks import blockers, releases
from swarm.commands.stacks.images import (
    ResolveImagePolicy,
    build_images,
    find_build_platform,
    pin_images,
    prepare_pinning,
    should_build,
)
from swarm.commands.stacks.sources import Project, are_files_named, load_project
from swarm.commands.stacks.unresolved_tags import require_resolved_tags
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ServiceSpec
from swarm.model.stacks import FailurePolicy, StackDeclaration, StackFile
from swarm.model.states import FileKind
from swarm.model.volumes.project_paths import PATH_LABEL
from swarm.wire.client import reuse_connections
from swarm.wire.messages.control import ListServices
from swarm.wire.messages.secrets import ListFiles
from swarm.wire.messages.stacks import DeployResult, DeployStack

if TYPE_CHECKING:
    from swarm.commands.compose.path_report import PathReport
    from swarm.commands.compose.stack import Stack
    from swarm.commands.stacks.partial import PartialDeploy


@frozen
class DeployOptions:
    prune: bool = False
    plan: bool = False
    resolve: ResolveImagePolicy = ResolveImagePolicy.AUTO
    with_auth: bool = False
    build: bool = False
    env_files: tuple[str, ...] = ()
    on_failure: FailurePolicy = FailurePolicy.AUTO
    is_confirmed: bool = False
    build_flags: tuple[str, ...] = ()
    """Further options for `docker compose build`."""
    services: tuple[str, ...] = ()
    """The services to deploy, as the user has named them. By default, all are deployed."""
    with_dependencies: bool = True


@reuse_connections()
@remember_lookups()
def deploy_stack(context: Context, name: str, files: Sequence[str], options: DeployOptions, wait: WaitOptions) -> None:
    """Deploy a stack from Compose files: have the leader validate it, show the changes, and follow the release."""
    project = load_project(name, files, options.env_files, options.services)
    sources, environment = project.sources, project.environment
    stack, selection, report = _prepare_stack(context, project, files, options)
    builders = selection.builders if selection else stack
    _warn_about_stored_build_secrets(context, stack)
    if options.services:
        keys = tuple(map(stack.get_service_key, builders.built))
        options = evolve(options, build=options.build and bool(keys), build_flags=(*options.build_flags, *keys))
    views = context.ask(ListServices())
    prepare = partial(prepare_pinning, context, stack, [view.service for view in views], options.resolve)
    if options.build and should_build(context, plan=options.plan):
        paths = ["-" if file.is_stdin else file.name for file in sources]
        build_images(builders, paths, environment, options.build_flags, find_build_platform(context, builders), prepare)
        before, views = views, context.ask(ListServices())
        if [view.service.spec for view in views] != [view.service.spec for view in before]:
            forget_lookups()  # A cached digest could undo the deploy that happened during the build.
        if selection:
            selection.check_other_services()
    else:
        prepare()
    services = [view.service for view in views]
    declaration = pin_images(
        context,
        stack,
        services,
        resolve=options.resolve,
        with_auth=options.with_auth,
        build=options.build,
        plan=options.plan,
        databases={view.service.spec.name for view in views if view.has_exclusive_data},
    ).to_declaration()
    env_files = project.variables.list_env_files(project.directory)
    declaration = evolve(declaration, env_files=env_files, is_partial=bool(options.services))
    request = DeployStack(
        declaration,
        options.prune,
        options.plan,
        on_failure=options.on_failure,
        timeout_s=wait.timeout_s or 0.0,
        supports_routes=True,
        allows_any_data=options.is_confirmed,
        creatable_paths=stack.creatable_paths,
    )
    locator = blockers.make_locator(name, sources, environment)
    shown: list[str] = []
    if should_preview(is_confirmed=options.is_confirmed, is_plan=options.plan):
        plan = releases.send_deploy(context, evolve(request, plan_only=True))
        shown = releases.confirm_plan(plan, f"Deploy {name} anyway?")
    result = blockers.send_unless_blocked(context, blockers.request_blockers(request, stack.services, wait), locator)
    if isinstance(result, releases.ReleasesUnavailable):
        result = _deploy_stepwise(context, declaration, options, result, report)
    else:
        unbuilt = () if options.build else blockers.list_unbuilt_images(declaration.services, stack.built)
        result = evolve(result, warnings=omit_shown(result.warnings, shown), blockers=(*unbuilt, *result.blockers))
        _show_plan(context, declaration, result, report, locator, is_dry_run=options.plan)
        if options.plan and result.blockers:
            raise SystemExit(int(ExitCode.FAILED))
    if not result.steps and options.resolve is ResolveImagePolicy.AUTO:
        require_resolved_tags(declaration.services, services, plan=options.plan)
    if not options.plan:
        releases.wait_for_deploy(context, name, result, services, wait)


def _prepare_stack(
    context: Context, project: Project, files: Sequence[str], options: DeployOptions
) -> tuple[Stack, PartialDeploy | None, PathReport | None]:
    """Return the stack to deploy with its paths resolved, the selection of a partial deploy, and the report on the
    paths.

    Exit if the user declines a confirmation about lost variables, an override file or the paths.
    """
    stack, selection, report = project.stack, None, None
    is_confirmed = options.plan or options.is_confirmed
    if options.services:
        from swarm.commands.stacks.partial import PartialDeploy

        selection = PartialDeploy(context, stack, options.services, with_dependencies=options.with_dependencies)
        stack = selection.limit_paths(stack)
    specs = tuple([spec for spec in stack.services if selection is None or spec.name in selection.names])
    if project.absent_variables or project.variables.missing_files:
        from swarm.commands.stacks.variables import confirm_lost_variables

        confirm_lost_variables(context, project, {spec.name for spec in specs}, is_confirmed=is_confirmed)
    if len(project.sources) > 1 and not are_files_named(files, project.environment):
        from swarm.commands.stacks.overrides import describe_override

        deployed = [view.service.spec for view in context.ask(ListServices())]
        effects = describe_override(evolve(stack, services=specs), project.sources, project.environment, deployed)
        confirm(effects, f"Deploy {stack.name} with {project.sources[1].name}?", is_confirmed=is_confirmed)
    if stack.paths:
        from swarm.commands.stacks.paths import resolve_paths

        resolved = resolve_paths(context, stack, project.directory, is_confirmed=options.is_confirmed)
        stack, report = resolved.stack, resolved.report
        _confirm_paths(stack.name, report, is_confirmed=is_confirmed)
    return selection.select_objects(stack) if selection else stack, selection, report


def _confirm_paths(name: str, report: PathReport, *, is_confirmed: bool) -> None:
    question = f"Deploy {name} anyway?"
    if report.unknown_paths:
        output.warn((*report.risks, *report.unknown_paths))
        confirm((), question, is_confirmed=is_confirmed, in_script=ScriptPolicy.REFUSE)
    else:
        confirm(report.risks, question, is_confirmed=is_confirmed)


def _show_plan(
    context: Context,
    declaration: StackDeclaration,
    result: DeployResult,
    report: PathReport | None,
    locator: ServiceLocator | None = None,
    *,
    is_dry_run: bool = False,
) -> None:
    if is_dry_run:
        from swarm.commands.compose.differences import add_difference_notes

        result = add_difference_notes(result, declaration.services)
    releases.show_plan(context, report.add_to(result) if report else result, locator, is_dry_run=is_dry_run)
    changed = {(step.kind, step.name) for step in result.steps}.difference(report.shipped if report else ())
    files = [file for file in declaration.files if (file.kind.value, file.name) in changed]
    warn_about_final_newlines(declaration.services, files)


def warn_about_final_newlines(services: Sequence[ServiceSpec], files: Sequence[StackFile]) -> None:
    """Warn about each single-line secret that ends with a newline, unless only routes use the secret. Routes read a
    secret line by line, so the newline is harmless.
    """
    logins = {route.auth for spec in services for route in spec.routes}
    logins -= {use.name for spec in services for use in spec.task.files if use.kind is FileKind.SECRET}
    for file in files:
        if file.name not in logins:
            from swarm.commands.secrets import warn_about_trailing_newline

            warn_about_trailing_newline(file.kind, file.name, file.data)


def _deploy_stepwise(
    context: Context,
    declaration: StackDeclaration,
    options: DeployOptions,
    cause: releases.ReleasesUnavailable,
    report: PathReport | None,
) -> DeployResult:
    """Deploy without a release. The result lists the changed services as unfinished."""
    from swarm.commands.stacks.stepwise import StepwiseDeploy  # slow to import, because it loads the planners

    if options.on_failure is FailurePolicy.ROLLBACK:
        hint = f"{cause.remedy}; or deploy without --on-failure"
        exit_with_error(f"--on-failure rollback needs releases, but {cause.reason}", hint=hint)
    if declaration.backups and cause.is_outdated:
        exit_with_error(f"x-backup is not supported: {cause.reason}", hint=f"{cause.remedy}; nothing was changed")
    if declaration.path_copies:
        text = f"cannot copy {declaration.path_copies[0].source} into a volume: {cause.reason}"
        exit_with_error(text, hint=f"{cause.remedy}; nothing was changed")
    archived = {use.name for spec in declaration.services for use in spec.task.files if use.part}
    if archived and cause.is_outdated:
        paths = ", ".join(dict.fromkeys(file.labels[PATH_LABEL] for file in declaration.files if file.name in archived))
        exit_with_error(f"cannot ship {paths}: {cause.reason}", hint=f"{cause.remedy}; nothing was changed")
    stepwise = StepwiseDeploy(context, declaration, is_confirmed=options.is_confirmed)
    result = stepwise.plan(options.prune)
    is_reviewed = should_preview(is_confirmed=options.is_confirmed, is_plan=options.plan)
    shown = releases.confirm_plan(result, f"Deploy {declaration.name} anyway?") if is_reviewed else []
    if options.plan:  # otherwise each step's reply has these warnings
        result = evolve(result, warnings=(*result.warnings, *(loss.text for loss in result.losses)))
    _show_plan(context, declaration, result, report)
    if result.steps and not context.quiet and options.plan:
        output.note(f"note: {cause.reason}, so the leader has not validated this plan, and a deploy may be refused")
    elif result.steps and not context.quiet:
        output.note(
            f"note: {cause.reason}, so the changes are sent one by one: they are not validated "
            "together, and `swarm stack rollback` cannot undo them"
        )
    if options.plan:
        return result
    return evolve(result, unfinished=(*stepwise.apply(result.steps, shown), *result.unfinished))


def _warn_about_stored_build_secrets(context: Context, stack: Stack) -> None:
    """Name the build secrets that an earlier deploy has stored. They are kept, because an older release may mount them."""
    for view in context.ask(ListFiles(FileKind.SECRET)) if stack.build_secrets else ():
        if view.name in stack.build_secrets and view.labels.get(STACK_LABEL) == stack.name:
            text = f"secret {view.name} is used only for builds, so its copy in the cluster is no longer updated"
            output.warn([f"{text}; remove it with `swarm secret rm {view.name}`"])
