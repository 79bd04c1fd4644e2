"""Shows the blockers of a deploy at their lines in the Compose files, and decides what the command does about them.

    command         a blocker that stops the deploy             any other blocker
    --plan          listed first; exit code 1                   the same
    --detach        a warning                                   a warning
    otherwise       nothing is changed; exit code 1             a warning

A blocker that may clear by itself is shown at once, and then gets the time that the release would have given it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.context import Context, exit_with_error
from swarm.commands.common.progress import WaitOptions
from swarm.commands.compose.blame import ServiceLocator
from swarm.commands.compose.source.files import ComposeFile, load_compose_files
from swarm.commands.compose.source.text import ComposeError, Value
from swarm.commands.services.image_digests import PLANNED_DIGEST
from swarm.commands.stacks import releases
from swarm.commands.stacks.sources import read_file, read_process_environment
from swarm.model.reports.blockers import Blocker, BlockerPolicy
from swarm.model.specs import ServiceSpec
from swarm.model.specs.services import get_image
from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.wire.messages.stacks import DeployResult, DeployStack

CLEAR_WAIT_S = 30.0
"""Seconds for which a deploy waits for its blockers to clear, unless its timeout is longer. It is a release's grace
period for a stalled service.
"""
RETRY_DELAY_S = 3.0


def make_locator(name: str, sources: Sequence[ComposeFile], environment: Mapping[str, str] | None) -> ServiceLocator:
    """Return the locator for a stack's files. They are parsed again only if a line is needed."""

    def load_tree() -> Value:
        variables = environment or read_process_environment()
        try:
            return load_compose_files(name, sources, variables, read_file, reads_dotenv=environment is None)[0]
        except ComposeError:  # an included file has changed, or was a pipe
            return None

    return ServiceLocator(name, load_tree)


def request_blockers(request: DeployStack, declared: Iterable[ServiceSpec], wait: WaitOptions) -> DeployStack:
    """Return the request with its policy for blockers. `declared` are the specs before their images were pinned."""
    resolved = {*map(get_image, request.declaration.services)} - {*map(get_image, declared)}
    policy = BlockerPolicy.REPORT if request.plan_only or wait.detach else BlockerPolicy.REFUSE
    return evolve(request, on_blockers=policy, resolved_images=tuple(sorted(resolved)))


def list_unbuilt_images(specs: Iterable[ServiceSpec], built: Sequence[str]) -> tuple[Blocker, ...]:
    """Return a blocker for each service whose image a plan without `--build` has found nowhere."""
    return tuple(
        [
            Blocker(spec.name, "build", f"the image of {spec.name} has not been built", "deploy with --build")
            for spec in specs
            if spec.name in built and get_image(spec).endswith(PLANNED_DIGEST)
        ]
    )


def send_unless_blocked(
    context: Context, request: DeployStack, locator: ServiceLocator
) -> DeployResult | releases.ReleasesUnavailable:
    """Send a deploy. Exit with an error if the leader refuses it because of blockers that do not clear in time."""
    wait_s = max(CLEAR_WAIT_S, request.timeout_s)
    deadline_s, shown = monotonic_seconds() + wait_s, list[Blocker]()
    result = releases.send_deploy(context, request)
    while stopping := _list_stopping(request, result):
        is_waiting = all(blocker.may_clear for blocker in stopping) and monotonic_seconds() < deadline_s
        releases.print_blockers([blocker for blocker in stopping if blocker not in shown], locator, "error")
        if not is_waiting:
            hint = "with --detach, the stack is deployed anyway, and its tasks start once they can"
            exit_with_error("nothing was deployed, because the stack could not start", hint=hint)
        if not shown and not context.quiet:
            output.note(f"note: nothing has been changed; waiting up to {wait_s:g} s, in case a node is still starting")
        shown += stopping
        sleep_blocking(RETRY_DELAY_S)
        result = releases.send_deploy(context, request)
    if shown and not context.quiet:
        output.note("note: that has been resolved")
    return result


def _list_stopping(request: DeployStack, result: DeployResult | releases.ReleasesUnavailable) -> list[Blocker]:
    if request.on_blockers is not BlockerPolicy.REFUSE or not isinstance(result, DeployResult):
        return []
    return [blocker for blocker in result.blockers if blocker.stops_deploy]
