"""Starts and follows releases, and implements `swarm stack history` and `swarm stack rollback`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from typing import Any, NoReturn, TypeVar

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import listing, output
from swarm.commands.common.confirmation import confirm, should_preview
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, ExitCode, exit_with_error, fail
from swarm.commands.common.listing import Listing
from swarm.commands.common.losses import list_effects, omit_shown
from swarm.commands.common.progress import (
    Done,
    Goal,
    Pending,
    ProgressDisplay,
    Status,
    WaitOptions,
    stream,
    try_wait_for,
)
from swarm.commands.compose.blame import ServiceLocator
from swarm.commands.compose.wording import KEYS_BY_FLAG, list_briefly, replace_flags_with_keys
from swarm.commands.ingress.waiting import wait_for_routes
from swarm.commands.services.waiting import (
    fetch_placement_advice,
    format_service_progress,
    print_log_tail,
    wait_for_service,
    wait_for_services,
)
from swarm.commands.stacks.summary import print_summary_afterward
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.reports.blockers import Blocker
from swarm.model.stack_fragments import batch_declaration
from swarm.model.stacks import Release, ReleaseKind, ReleasePhase, ReleaseResult, ReleaseStep, StepVerb
from swarm.model.text.quantities import pluralize
from swarm.model.users import UserRole, is_in_stack
from swarm.ports.clock import monotonic_seconds
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import ListServices
from swarm.wire.messages.stacks import (
    DeployResult,
    DeployStack,
    ListReleases,
    ReleaseProgress,
    ReleaseView,
    RollbackStack,
    StackProblem,
    UploadStackFragment,
    WatchRelease,
)
from swarm.wire.messages.users import WhoAmI

REQUEST_BYTES_MAX = 1024 * 1024
"""The size above which a declaration is sent in several requests. A request may have 2 MiB."""
DETACH_WAIT_S = 10.0
"""The longest time that `--detach` waits for the leader to apply the steps that have nothing to wait for."""
JOB_QUIET_PERIOD_S = 30.0
"""Seconds for which a release's own job may run before the command shows its output and how to stop it."""
CHANGES_SHOWN_MAX = 4
"""The number of changes that a row of the history names. `--format json` and `--no-trunc` show all of them."""
OTHER_SERVICES_SHOWN_MAX = 3

_Finding = TypeVar("_Finding", bound=Blocker | StackProblem)


# --- starting ------------------------------------------------------------------------------------------------------
@frozen
class ReleasesUnavailable:
    """The reason why a request must be carried out step by step instead of as a release."""

    reason: str
    remedy: str
    is_outdated: bool = False
    """Whether the reason is a node that runs an older version, rather than missing permissions."""


def send_deploy(context: Context, request: DeployStack) -> DeployResult | ReleasesUnavailable:
    """Send a deploy, in several requests if it is large."""
    *batches, last = batch_declaration(request.declaration, REQUEST_BYTES_MAX)
    try:
        upload = ""
        for batch in batches:
            upload = context.ask_or_raise(UploadStackFragment(batch, upload), DAEMON_REQUEST_TIMEOUT_S).id
        return context.ask_or_raise(evolve(request, declaration=last, upload=upload), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        return find_fallback(context, error, request.declaration.name, is_plan=request.plan_only) or fail(error)


def find_fallback(
    context: Context, error: SwarmError, name: str, *, is_plan: bool = False
) -> ReleasesUnavailable | None:
    """Return why a refused request about the stack `name` may still succeed as single requests, or None if it cannot.

    The leader authorizes each single request, so the fallback grants nothing.
    """
    if _is_unsupported(error):
        remedy = "upgrade every manager, and the node that this command talks to"
        return ReleasesUnavailable("a node runs an older version of swarm", remedy, is_outdated=True)
    if error.code is not ErrorCode.DENIED:
        return None
    try:
        user = context.ask_or_raise(WhoAmI(), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError:
        return None  # the caller reports the original error
    if user.access is UserRole.VIEWER and is_plan:
        return ReleasesUnavailable(f"{user.name} is a viewer", "ask an admin for the deployer role")
    # A grant such as `shop_web` covers some objects of the stack `shop`, but not the stack and its history.
    has_stack_grant = any(is_in_stack(name, grant) for grant in user.stacks)
    if user.access is UserRole.DEPLOYER and not has_stack_grant and any(is_in_stack(it, name) for it in user.stacks):
        return ReleasesUnavailable(
            f"{user.name} may change only a part of {name}", f"ask an admin for the stack {name}"
        )
    return None


def _is_unsupported(error: SwarmError) -> bool:
    """Return True if a request about releases failed because a node or manager runs an older version."""
    return has_cause(error, ErrorCause.UNKNOWN_MESSAGE) or has_cause(error, ErrorCause.OLDER_MANAGER)


def show_plan(
    context: Context, result: DeployResult, locator: ServiceLocator | None = None, *, is_dry_run: bool = False
) -> None:
    """Print the blockers and then the steps of a deploy or rollback. If it has problems, print all of them instead,
    and exit.
    """
    if result.problems:
        for problem, others in _group_by_text(result.problems):
            key = KEYS_BY_FLAG.get(problem.key, problem.key.removeprefix("--"))
            place = _format_place(locator, problem.service, key, problem.entry)
            output.note(f"error: {place}{replace_flags_with_keys(problem.text)}{others}")
        for problem, _ in _group_by_text([evolve(it, text=it.hint) for it in result.problems if it.hint]):
            output.note(f"hint: {replace_flags_with_keys(problem.hint)}")
        raise SystemExit(int(ExitCode.FAILED))
    print_blockers(result.blockers, locator, "error" if is_dry_run else "warning")
    steps = result.steps

    def print_steps_as_text() -> None:
        if steps:
            rows = [(step.verb.value, step.kind, step.name, step.text) for step in steps]
            output.print_table(("ACTION", "KIND", "NAME", "CHANGE"), rows)
        else:
            output.print_lines(["nothing to change"])

    context.show(_build_plan_documents(result, locator), [step.name for step in steps], print_steps_as_text)
    output.flush_stdout()
    output.warn(map(replace_flags_with_keys, result.warnings))
    for note in result.notes:
        output.note(f"note: {note}")


def print_blockers(blockers: Sequence[Blocker], locator: ServiceLocator | None, level: str) -> None:
    """Print each blocker after its file and line, followed by its remedy."""
    for blocker, others in _group_by_text(blockers):
        place = _format_place(locator, blocker.service, blocker.key, blocker.entry)
        output.note(f"{level}: {place}{blocker.text}{others}")
        if blocker.remedy:
            output.note(f"hint: {blocker.remedy}")


def _group_by_text(findings: Sequence[_Finding]) -> list[tuple[_Finding, str]]:
    """Merge the findings that differ only in their service. Return the first of each, and a note that names the others."""
    groups: dict[tuple[str, str], list[_Finding]] = {}
    for finding in findings:
        text = finding.text.replace(finding.service, "") if finding.service else finding.text
        groups.setdefault((text, finding.key), []).append(finding)
    merged: list[tuple[_Finding, str]] = []
    for first, *rest in groups.values():
        others = list(dict.fromkeys(it.service for it in rest if it.service != first.service))
        merged.append((first, f" (also in {list_briefly(others, OTHER_SERVICES_SHOWN_MAX)})" if others else ""))
        # One service may have the same text for several of its lines.
        merged += [(it, "") for it in dict.fromkeys(rest) if it.service == first.service and it != first]
    return merged


def _format_place(locator: ServiceLocator | None, service: str, key: str, entry: str) -> str:
    """Return a prefix such as `compose.yaml:7: services.web.volumes[0]: `, or an empty string."""
    element = locator.locate(service, key, entry) if locator is not None and service else None
    return "" if element is None else f"{element.line}: {element.path}: "


def _build_plan_documents(result: DeployResult, locator: ServiceLocator | None) -> list[dict[str, Any]]:
    """Return the steps, with their losses and blockers if any. The last step also has the losses that no single step
    causes. An unchanged service that has blockers gets a `wait` step.
    """
    documents: list[dict[str, Any]] = list(map(_to_step_document, result.steps))
    by_name = {document["name"]: document for document in documents}
    for loss in result.losses if documents else ():
        by_name.get(loss.name, documents[-1]).setdefault("losses", []).append(loss)
    services = {document["name"]: document for document in documents if document["kind"] == "service"}
    for blocker in result.blockers:
        if (name := blocker.service) not in services:
            services[name] = {"verb": StepVerb.WAIT.value, "kind": "service", "name": name, "text": ""}
            documents.append(services[name])
        element = None if locator is None else locator.locate(name, blocker.key, blocker.entry)
        place = {"line": element.line if element else "", "key": element.path if element else blocker.key}
        services[name].setdefault("blockers", []).append({**place, "text": blocker.text, "remedy": blocker.remedy})
    return documents


def confirm_plan(plan: DeployResult | ReleasesUnavailable, question: str) -> list[str]:
    """Have the user confirm the losses of a valid plan, and return the warnings that were printed."""
    effects = list_effects(plan.losses) if isinstance(plan, DeployResult) and not plan.problems else []
    confirm(effects, question)
    return effects


def _to_step_document(step: ReleaseStep) -> dict[str, str]:
    return {"verb": step.verb.value, "kind": step.kind, "name": step.name, "text": step.text}


def roll_back(
    context: Context, name: str, number: int | None, plan: bool, wait: WaitOptions, *, is_confirmed: bool = False
) -> None:
    """Return a stack to an earlier release, and wait until it is running."""
    from swarm.commands.ingress.rollback_warnings import fetch_access_warnings  # a deploy does not need it

    services = [view.service for view in context.ask(ListServices())]
    specs = [service.spec for service in services if service.spec.labels.get(STACK_LABEL) == name]
    confirm(fetch_access_warnings(context, specs), f"Roll back {name} anyway?", is_confirmed=plan or is_confirmed)
    request = RollbackStack(name, number, plan, timeout_s=wait.timeout_s or 0.0, allows_any_data=is_confirmed)
    shown: list[str] = []
    if should_preview(is_confirmed=is_confirmed, is_plan=plan):
        shown = confirm_plan(context.ask(evolve(request, plan_only=True)), f"Roll back {name} anyway?")
    result = context.ask(request)
    result = evolve(result, warnings=omit_shown(result.warnings, shown))
    if not result.problems and not context.quiet:
        output.note(f"{name}: {'the rollback would restore' if plan else 'restoring'} release {result.restores}")
    show_plan(context, result)
    if not plan:
        wait_for_deploy(context, name, result, services, wait)


# --- following -----------------------------------------------------------------------------------------------------
def wait_for_deploy(
    context: Context, name: str, result: DeployResult, services_before: Sequence[Service], wait: WaitOptions
) -> None:
    """Wait for the release, if there is one, then for the services, and then for the stack's routes. If something has
    changed, end with a summary.
    """
    wait = wait.start_timer()
    has_summary = bool(result.release or result.steps) and not (wait.detach or wait.quiet or context.quiet)
    with print_summary_afterward(context, name, result.release) if has_summary else nullcontext():
        if not wait.detach:
            wait_for_release(context, name, result, services_before, wait)
        elif result.release:
            _wait_for_start(context, WatchRelease(name, result.release))
        wait_for_stack_routes(context, name, result, services_before, wait)


def wait_for_stack_routes(
    context: Context, name: str, result: DeployResult, services_before: Sequence[Service], wait: WaitOptions
) -> None:
    """Wait for the routes of all of the stack's services, so that an unchanged redeploy also reports their state."""
    services = services_before
    if any(step.kind == "service" for step in result.steps):
        services = [view.service for view in context.ask(ListServices())]
    had_routes = {service.id for service in services_before if service.spec.routes}
    routed = [
        service
        for service in services
        if service.spec.labels.get(STACK_LABEL) == name and (service.spec.routes or service.id in had_routes)
    ]
    if routed:
        had_tls = any(route.has_tls for service in services_before for route in service.spec.routes)
        wait_for_routes(context, routed, wait, may_be_first=not had_tls)


def wait_for_release(
    context: Context, name: str, result: DeployResult, services_before: Sequence[Service], wait: WaitOptions
) -> None:
    """Wait for the release, if there is one, then for the unfinished services and for those that are being removed."""
    if result.release:
        _follow_release(context, WatchRelease(name, result.release), wait)
    wait_for_services(context, result.unfinished, wait)
    removed = {step.name for step in result.steps if step.kind == "service" and step.verb is StepVerb.REMOVE}
    for service in services_before:
        if service.spec.name in removed:
            wait_for_service(context, service, wait, is_removal=True)


def _wait_for_start(context: Context, request: WatchRelease) -> None:
    """Wait until the steps that need not wait are applied, so that a script's next command finds the new services."""
    goal = _build_goal(request)

    def describe(progress: ReleaseProgress) -> Status:
        if progress.release.result is ReleaseResult.FAILED and progress.release.phase is ReleasePhase.PREPARE:
            _exit_with_release_error(context, progress)
        if progress.text and not context.quiet:
            way_out = f" (`swarm svc rm {progress.job}` stops it)" if progress.job else ""
            output.note(f"note: {goal.subject} has changed no service yet: {progress.text}{way_out}; {goal.hint}")
        return Done() if progress.has_started else Pending()

    # The result is ignored: the release is stored, and continues regardless.
    try_wait_for(stream(context, request), describe, WaitOptions(timeout_s=DETACH_WAIT_S, quiet=context.quiet), goal)


def _build_goal(request: WatchRelease) -> Goal:
    name = request.name
    return Goal(f"release {request.number} of {name}", f"run `swarm stack history {name}` to see its result")


def _is_own_job(progress: ReleaseProgress) -> bool:
    """Return True if the release needs the result of the job that it is waiting for, rather than just its end."""
    return any(step.name == progress.job for step in progress.services)


class _JobReporter:
    """Shows the output of the job that a release is waiting for, and how to stop it. Each job is reported once."""

    def __init__(self, context: Context, display: ProgressDisplay, *, is_quiet: bool) -> None:
        self._context, self._display, self._is_quiet = context, display, is_quiet
        self._progress: ReleaseProgress | None = None
        self._due_s = 0.0
        self._reported: set[str] = set()

    def observe(self, progress: ReleaseProgress) -> None:
        if self._progress is None or self._progress.job_task != progress.job_task:
            # Any other job belongs to an earlier release, and has had its time.
            self._due_s = monotonic_seconds() + (JOB_QUIET_PERIOD_S if _is_own_job(progress) else 0.0)
        self._progress = progress
        self.report_if_due()

    def report_if_due(self) -> None:
        if not self._is_quiet and monotonic_seconds() >= self._due_s:
            self.report()

    def report(self) -> None:
        progress = self._progress
        if progress is None or not progress.job or progress.job in self._reported:
            return
        self._reported.add(progress.job)
        self._display.end()
        print_log_tail(self._context, progress.job_task)
        release, job = progress.release, progress.job
        sequel = "and this release fails" if _is_own_job(progress) else "and this release continues"
        output.note(
            f"note: release {release.number} is waiting for {job}; `swarm svc logs -f {job}` follows its output. "
            f"If it hangs, `swarm svc rm {job}` stops it, {sequel}"
        )
        self._display.show(_format_release_progress(progress))


def _follow_release(context: Context, request: WatchRelease, wait: WaitOptions) -> None:
    """Show a release's progress until it ends. Exit with an error unless it succeeds."""
    display, converged, is_rolling_back = ProgressDisplay(wait.quiet), set[str](), False
    jobs = _JobReporter(context, display, is_quiet=wait.quiet)

    def watch(wait: WaitOptions, idle: Callable[[], None]) -> Iterator[ReleaseProgress]:
        def on_idle() -> None:
            jobs.report_if_due()
            idle()

        return stream(context, request)(wait, on_idle)

    def describe(progress: ReleaseProgress) -> Status:
        nonlocal is_rolling_back
        if progress.release.phase is ReleasePhase.ROLLBACK and not is_rolling_back:
            display.end()
            print_log_tail(context, progress.release.failed_task)
            output.note(f"{progress.release.error}; rolling back to release {progress.release.restores}")
            is_rolling_back = True
            converged.clear()
        # Each service gets a line of its own when it has converged. The first unfinished one has the progress line.
        for step in progress.services:
            if step.progress.converged and step.name not in converged:
                converged.add(step.name)
                display.show(format_service_progress(step.name, step.progress, False))
                display.end()
        jobs.observe(progress)
        return Pending(_format_release_progress(progress)) if progress.release.is_running else Done()

    result = try_wait_for(watch, describe, wait, _build_goal(request), display)
    waiting = [step for step in (result.state.services if result.state else ()) if not step.progress.converged]
    if result.has_timed_out and result.state is not None and result.state.job:
        jobs.report()
    elif result.has_timed_out and waiting:
        print_log_tail(context, waiting[0].progress.failed_task)
    command = f"swarm svc why {waiting[0].name}" if waiting else f"swarm stack history {request.name}"
    last = result.get_or_exit("not converged" if waiting else "", f"see `{command}`; the cluster keeps trying")
    output.warn(dict.fromkeys(note for step in last.services for note in step.progress.notes))
    output.warn(last.release.warnings)
    if last.release.result is not ReleaseResult.SUCCEEDED:
        _exit_with_release_error(context, last)


def _format_release_progress(progress: ReleaseProgress) -> str:
    waiting = [step for step in progress.services if not step.progress.converged]
    if progress.text or not waiting:
        return progress.text and f"{progress.release.stack}: {progress.text}"
    others = f" (and {pluralize(len(waiting) - 1, 'more service')})" if len(waiting) > 1 else ""
    return format_service_progress(waiting[0].name, waiting[0].progress, False) + others


def _exit_with_release_error(context: Context, progress: ReleaseProgress) -> NoReturn:
    release = progress.release
    name, service = release.stack, release.failed_service
    label = f"release {release.number} of {name}"
    if release.result is ReleaseResult.SUPERSEDED:
        exit_with_error(f"{label} was superseded by a later deploy", hint=f"see `swarm stack history {name}`")
    if release.result is ReleaseResult.CANCELED:
        exit_with_error(f"{label} was canceled: {release.error}")
    if release.result is ReleaseResult.ROLLED_BACK:
        exit_with_error(release.error, hint=f"{label} was rolled back; the stack runs release {release.restores} again")
    if release.phase is not ReleasePhase.ROLLBACK:
        print_log_tail(context, release.failed_task)
    hints = []
    if any(step.name == service and not step.progress.failed for step in progress.services):
        if advice := "" if release.failed_task else fetch_placement_advice(context, service):
            hints.append(f"to place it: {advice}")
        waiting = "" if advice else ", or wait longer with --timeout 10m"
        hints.append(f"the cluster keeps trying; see `swarm svc why {service}`{waiting}")
    hints.append(_suggest_next_step(release))
    exit_with_error(release.error, hint="\n".join(hints))


def _suggest_next_step(release: Release) -> str:
    undo = f"run `swarm stack rollback {release.stack}`"
    if release.number == 1:
        return "fix the cause and deploy again; a job that has failed is retried"
    if release.is_restoring:
        return f"deploy a version that works, or choose another release in `swarm stack history {release.stack}`"
    if release.phase is ReleasePhase.ROLLOUT:
        return f"no further service was updated; fix the cause and deploy again, or {undo} to undo the release"
    if release.phase is ReleasePhase.JOBS:
        job = release.failed_service or "the job"
        return f"the previous release is still running; deploy again to retry {job}, or {undo} to undo the release"
    return "the previous release is still running; fix the cause and deploy again"


# --- history -------------------------------------------------------------------------------------------------------
def show_history(context: Context, name: str, now: float) -> None:
    """List a stack's releases and the changes outside a release, newest first."""

    def build_rows(documents: Sequence[dict[str, Any]]) -> list[tuple[str, ...]]:
        return [_build_history_row(views[document["release"]], now, context.whole) for document in documents]

    views = {view.release.number: view for view in context.ask(ListReleases(name))}
    listing.show_list(
        context,
        list(map(_to_release_document, views.values())),
        Listing(
            ("RELEASE", "BY", "WHEN", "MESSAGE", "CHANGES", "RESULT"),
            build_rows,
            lambda document: str(document["release"]),
            {key: lambda document, key=key: (document[key],) for key in ("by", "kind", "result")},
        ),
    )


def _to_release_document(view: ReleaseView) -> dict[str, Any]:
    release = view.release
    return {
        "release": release.number,
        "kind": release.kind.value,
        "by": view.by,
        "created_at": release.created_at,
        "finished_at": release.finished_at,
        "message": release.message,
        "changes": [_to_step_document(step) for step in release.changes if step.is_listed],
        "phase": release.phase.value,
        "result": release.result.value,
        "error": release.error,
        "restores": release.restores,
    }


def _build_history_row(view: ReleaseView, now: float, is_complete: bool) -> tuple[str, ...]:
    release = view.release
    changes = [_format_step(release.stack, step) for step in release.changes if step.is_listed]
    if not is_complete and len(changes) > CHANGES_SHOWN_MAX:
        changes[CHANGES_SHOWN_MAX:] = [f"and {len(changes) - CHANGES_SHOWN_MAX} more"]
    origin = {
        ReleaseKind.ROLLBACK: f"rollback to {release.restores}",
        ReleaseKind.OUTSIDE: "outside a release",
        ReleaseKind.ADOPTED: "the stack as it was running",
    }.get(release.kind, "")
    summary = ": ".join(filter(None, (origin, "; ".join(changes))))
    when = output.format_age(now, release.created_at)
    return str(release.number), view.by, when, release.message, summary, _format_result(release)


def _format_step(stack: str, step: ReleaseStep) -> str:
    name = step.name.removeprefix(f"{stack}_")
    subject = name if step.kind == "service" else f"{step.kind} {name}"
    return f"{subject} ({step.text})" if step.verb is StepVerb.UPDATE and step.text else f"{step.verb.value} {subject}"


def _format_result(release: Release) -> str:
    if release.is_running:
        return f"running ({release.phase.value})"
    if release.kind in (ReleaseKind.OUTSIDE, ReleaseKind.ADOPTED):
        return "recorded"
    result = (
        f"rolled back to {release.restores}" if release.result is ReleaseResult.ROLLED_BACK else release.result.value
    )
    return f"{result}: {release.error}" if release.error else result
