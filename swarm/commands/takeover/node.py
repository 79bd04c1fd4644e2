"""Talks to the node of a Compose project, through the leader."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterator

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, exit_with_error, fail
from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, poll, wait_for
from swarm.model.compose_projects import ComposeProject, HostPath, HostPathKind, ImportStep, StepStatus
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.compose_imports import FindComposeProject, ProjectSearch, ReadProjectPath, RunImportStep

SEARCH_TIMEOUT_S = 120.0
"""Seconds to wait for the search of all nodes, of which the leader asks a limited number at a time."""


def find_project(context: Context, name: str, node: str) -> ComposeProject:
    """Return the only project of this name, or the one on `node`. Exit with an error otherwise."""
    try:
        search = context.ask_or_raise(FindComposeProject(name, node), SEARCH_TIMEOUT_S)
    except SwarmError as error:
        if has_cause(error, ErrorCause.UNKNOWN_MESSAGE):
            exit_with_error("a manager runs an older version of swarm, which cannot import a project; upgrade it first")
        if error.code is ErrorCode.DENIED:
            hint = "ask an admin to run this command on a manager or over a login; a deployer can deploy the stack afterward"
            exit_with_error(f"cannot import a project, which needs access to a node's files: {error.text}", hint=hint)
        fail(error)
    output.warn(f"not searched: {text}" for text in search.unsearched)
    if not search.projects:
        exit_with_error(
            f"{f'node {node} has no' if node else 'no node has'} containers of a Compose project {name}",
            hint="`docker compose ls --all` lists a machine's projects; the machine must be a node of the cluster",
        )
    if len(search.projects) > 1:
        nodes = ", ".join(project.hostname for project in search.projects)
        exit_with_error(f"there is a Compose project {name} on each of {nodes}", hint="choose one with --node NODE")
    return search.projects[0]


@frozen
class ProjectNode:
    """The node of a project. Methods exit on an error."""

    context: Context
    project: ComposeProject

    def refresh_project(self) -> ComposeProject | None:
        """Return the project's current state. This waits for a node or a leader that is briefly away."""

        def fetch(ask: Callable[[FindComposeProject], ProjectSearch]) -> ProjectSearch:
            search = ask(FindComposeProject(self.project.name, self.project.node_id))
            if search.unsearched:
                raise SwarmError(ErrorCode.UNAVAILABLE, search.unsearched[0])
            return search

        goal = Goal(f"node {self.project.hostname}", survives_interrupt=False)
        search = wait_for(poll(self.context, fetch), lambda _: Done(), WaitOptions(quiet=self.context.quiet), goal)
        return next(iter(search.projects), None)

    def survey(self, path: str) -> HostPath:
        """Return what the node has at a path."""
        return self.context.ask(ReadProjectPath(self.project.node_id, path))

    def read_tree(self, path: str) -> HostPath:
        """Return the files at a path, if they are small."""
        return self.context.ask(ReadProjectPath(self.project.node_id, path, wants_files=True))

    def read_file(self, path: str) -> bytes:
        """Return the content of a file. Raises `OSError`, like a read of a local file."""
        found = self.read_tree(path)
        code = {HostPathKind.MISSING: errno.ENOENT, HostPathKind.DIRECTORY: errno.EISDIR}.get(found.kind, errno.EFBIG)
        if found.kind is HostPathKind.SPECIAL:
            return b""  # as in `--env-file /dev/null`
        if found.kind is not HostPathKind.FILE or not found.files:
            raise OSError(code, f"{os.strerror(code)} on {self.project.hostname}")
        return found.files[0].data

    def run_step(self, step: ImportStep, subject: str, describe: Callable[[str], str] = str) -> str:
        """Run a step to its end, across leader changes and restarts of daemons, and return its result."""

        def iter_statuses(wait: WaitOptions, idle: Callable[[], None]) -> Iterator[StepStatus]:
            is_follow_up = False
            while True:
                request = RunImportStep(self.project.node_id, step, is_follow_up)
                try:
                    yield self.context.ask_or_raise(request, DAEMON_REQUEST_TIMEOUT_S)
                except SwarmError as error:
                    if error.code is ErrorCode.OUT_OF_DATE:  # the caller then starts over
                        raise SwarmError(ErrorCode.UNAVAILABLE, error.text) from None
                    raise
                is_follow_up = True
                idle()

        def to_status(status: StepStatus) -> Status:
            return Done() if status.is_done else Pending(status.text and describe(status.text))

        goal = Goal(subject, prefix=f"{self.project.name}: ", survives_interrupt=False)
        return wait_for(iter_statuses, to_status, WaitOptions(quiet=self.context.quiet), goal).text
