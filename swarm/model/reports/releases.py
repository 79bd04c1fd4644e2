"""Defines the reports about releases that are sent to clients.

These classes are serialized as is, so new fields must be added at the end and have defaults.
"""

from __future__ import annotations

from typing import Annotated

from swarm.classes import frozen
from swarm.model.ids import TaskId
from swarm.model.objects import Service
from swarm.model.reports.blockers import Blocker
from swarm.model.reports.losses import DataLoss
from swarm.model.reports.progress import ServiceProgress
from swarm.model.stacks import Release, ReleaseStep
from swarm.model.visibility import Redacted, Shown, Visibility


@frozen
class StackProblem:
    """A reason why a stack cannot be deployed."""

    code: Shown[str]
    """The `ErrorCode` value with which a single request would have failed."""
    text: Redacted[str]
    hint: Redacted[str] = ""
    service: Shown[str] = ""
    """The service whose step was refused, if any."""
    key: Shown[str] = ""
    entry: Redacted[str] = ""
    """The place of the cause in the service's Compose definition, if it is known. See `Blocker`."""


@frozen
class DeployResult:
    """The outcome of validating a deploy or rollback. If there are problems, nothing has changed."""

    steps: Annotated[tuple[ReleaseStep, ...], Visibility.STEPS] = ()
    problems: Shown[tuple[StackProblem, ...]] = ()
    warnings: Redacted[tuple[str, ...]] = ()
    notes: Redacted[tuple[str, ...]] = ()
    release: Shown[int] = 0
    """The number of the release to follow, or 0 if this was a dry run or there is nothing to do."""
    restores: Shown[int] = 0
    """The number of the release that a rollback returns to."""
    unfinished: Shown[tuple[Service, ...]] = ()
    """Services that the release does not wait for but the operator should: unchanged services that have not converged,
    and services outside the stack that receive a new secret or config.
    """
    losses: Shown[tuple[DataLoss, ...]] = ()
    """The data that the change leaves behind, hides or deletes. `warnings` repeats the texts, for older clients."""
    blockers: Shown[tuple[Blocker, ...]] = ()
    """The reasons why services of a valid stack could not start. See `BlockerPolicy`."""


@frozen
class StepProgress:
    """The progress of a service whose step has been applied."""

    name: Shown[str]
    progress: Shown[ServiceProgress]


@frozen
class ReleaseProgress:
    """A report of a release's state, and of the services that it is waiting for."""

    release: Shown[Release]
    """The release, without its steps and parts."""
    services: Shown[tuple[StepProgress, ...]] = ()
    text: Redacted[str] = ""
    """A description of anything else that the release is waiting for, such as an image."""
    has_started: Shown[bool] = False
    """Whether the leader has applied every step that does not have to wait."""
    job: Shown[str] = ""
    """The name of an executing job that the release is waiting for."""
    job_task: Shown[TaskId] = TaskId("")
    """The ID of a task that is executing for `job`."""
