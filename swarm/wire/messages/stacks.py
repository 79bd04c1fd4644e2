"""Operator requests that deploy stacks, roll them back, and read their history. `name` is always a stack's name.

A declaration may contain the content of secrets. No reply does.
"""

from __future__ import annotations

from typing import Annotated, Any

from attrs import asdict, field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.objects import Service
from swarm.model.reports.blockers import BlockerPolicy
from swarm.model.reports.releases import DeployResult as DeployResult
from swarm.model.reports.releases import ReleaseProgress as ReleaseProgress
from swarm.model.reports.releases import StackProblem as StackProblem
from swarm.model.reports.releases import StepProgress as StepProgress
from swarm.model.restrictions import Restriction, Unrestricted
from swarm.model.stacks import (
    BACKUP_STEP_KIND,
    COPY_STEP_KIND,
    CopyCheck,
    FailurePolicy,
    PathHistory,
    Release,
    ReleaseStep,
    StackDeclaration,
    StepVerb,
)
from swarm.model.users import UserRole
from swarm.model.visibility import Shown
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import AuditScope, audited, describe_change
from swarm.wire.messages.backups import SetBackupPolicy
from swarm.wire.messages.control import CreateService, RemoveService, UpdateService
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.secrets import CreateFile, UpdateFile
from swarm.wire.messages.volumes import SetVolumeReplication
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@wire_message("stacks.deploy", to="stacks", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.DEPLOYER, Check.STACK_OWNER)
@audited(lambda m: describe_change("stack.deploy", m.declaration.name, is_dry_run=m.plan_only))
@frozen
class DeployStack(Request[DeployResult]):
    """Validate a whole stack and create a release, which the leader then carries out. It supersedes a running release.

    Fails with PRECONDITION if a manager is too old to store releases.
    """

    declaration: Annotated[StackDeclaration, Restriction.STACK_DECLARATION]
    prune: Unrestricted[bool] = False
    plan_only: Unrestricted[bool] = False
    message: Unrestricted[str] = ""
    on_failure: Unrestricted[FailurePolicy] = FailurePolicy.AUTO
    timeout_s: Unrestricted[float] = 0.0
    """Seconds for which a stalled service is given the chance to recover, or 0 for the default."""
    upload: Unrestricted[str] = ""
    """The ID under which `UploadStackFragment` sent the rest of a large declaration."""
    supports_routes: Unrestricted[bool] = False
    """Whether the client knows about routes. An older client ignores `x-routes`, so if this is False, a declaration
    without any routes is rejected if one of its services currently has routes.
    """
    on_blockers: Unrestricted[BlockerPolicy] = BlockerPolicy.IGNORE
    resolved_images: Unrestricted[tuple[str, ...]] = ()
    """The images that the client has just found or is going to upload, which no node needs to look for."""
    allows_any_data: Unrestricted[bool | None] = field(
        default=None, metadata=ungated("an older leader refuses no loss")
    )
    """See `Release`. It is None if the client offers no such choice."""
    creatable_paths: Unrestricted[tuple[str, ...]] = field(
        default=(), metadata=ungated("an older leader refuses a missing directory")
    )
    """The sources of bind mounts that Docker Compose would create. Ignored unless the user may create bind mounts."""


@frozen
class StackUpload:
    """A large declaration that is being sent in fragments."""

    id: Shown[str]


@wire_message("stacks.upload", to="stacks", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.DEPLOYER, Check.STACK_OWNER)
@audited(AuditScope.DENIALS)
@frozen
class UploadStackFragment(Request[StackUpload]):
    """Send a fragment of a declaration that is too large for one request.

    The leader keeps the fragments in memory for a short time. Fails with NOT_FOUND if it no longer has the upload.
    """

    declaration: Annotated[StackDeclaration, Restriction.STACK_DECLARATION]
    upload: Unrestricted[str] = ""
    """The ID of the upload to extend, or empty to start one."""


@wire_message("stacks.rollback", to="stacks", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.STACK_OWNER)
@audited(lambda m: describe_change("stack.rollback", m.name, is_dry_run=m.plan_only))
@frozen
class RollbackStack(Request[DeployResult]):
    """Create a release that restores an earlier one without running any job."""

    name: Unrestricted[str]
    to_release: Unrestricted[int | None] = None
    """The release to restore, or None for the last successful release before the current one."""
    plan_only: Unrestricted[bool] = False
    message: Unrestricted[str] = ""
    timeout_s: Unrestricted[float] = 0.0
    allows_any_data: Unrestricted[bool | None] = field(
        default=None, metadata=ungated("an older leader refuses no loss")
    )
    """See `DeployStack`."""


@frozen
class RemoveStackResult:
    """The result of removing a stack's history."""

    had_releases: Shown[bool]


@wire_message("stacks.remove", to="stacks", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER, Check.STACK_OWNER)
@audited(lambda m: describe_change("stack.cancel" if m.keeps_history else "stack.remove", m.name))
@frozen
class RemoveStack(Request[RemoveStackResult]):
    """Cancel the stack's running release and delete its history. A stack without releases is no error.

    The stack's services and other objects are removed by their own requests.
    """

    name: Unrestricted[str]
    keeps_history: Unrestricted[bool] = False
    """Whether only to cancel the running release, so that it does not recreate objects while they are being removed."""


@frozen
class ReleaseView:
    """A release, with its author's display name."""

    release: Shown[Release]
    by: Shown[str] = ""


@wire_message("stacks.history", to="stacks", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListReleases(Request[tuple[ReleaseView, ...]]):
    """List the history of a stack, newest first. Fails with NOT_FOUND if there is no such stack."""

    name: str


@wire_message("stacks.progress", to="stacks", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class WatchRelease(Subscribe[ReleaseProgress]):
    """Stream a release's progress until it has finished. Fails with NOT_FOUND if the release does not exist."""

    name: str
    number: int


@wire_message("stacks.paths", to="stacks", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListPathRecords(Request[PathHistory]):
    """Get the record of how a stack's project paths were resolved in earlier deploys, even if the stack was removed."""

    name: str


@wire_message("stacks.check_copy", to="stacks", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class CheckPathCopy(Request[CopyCheck]):
    """Find out whether a release could copy the host directory `source` into a volume. No node is asked for a user who
    may not create bind mounts.
    """

    name: str
    source: str
    volume: str


def build_step_request(
    step: ReleaseStep, declaration: StackDeclaration, service: Service | None
) -> Request[Any] | None:
    """Return the single request that a step stands for, or None if it needs none of its own. `service` is the stored
    service with the step's name.
    """
    name, is_new = step.name, step.verb is StepVerb.CREATE
    if not step.is_listed or step.kind == COPY_STEP_KIND:
        return None
    if step.kind == "network":
        return CreateNetwork.from_spec(next(network for network in declaration.networks if network.name == name))
    if step.kind == "volume" and is_new:
        return CreateCsiVolume(next(volume for volume in declaration.volumes if volume.name == name))
    if step.kind == "volume":
        return SetVolumeReplication(**asdict(next(rule for rule in declaration.copies if rule.name == name)))
    if step.kind == BACKUP_STEP_KIND:
        backup = next(rule for rule in declaration.backups if rule.name == name)
        return SetBackupPolicy(**asdict(backup, recurse=False))
    if step.kind != "service":
        file = next(file for file in declaration.files if (file.kind.value, file.name) == (step.kind, name))
        request_type = CreateFile if is_new else UpdateFile
        return request_type(file.kind, name, file.data, file.labels, template=file.template, driver=file.driver)
    if step.verb is StepVerb.REMOVE:
        return None if service is None else RemoveService(service.id)
    spec = next(spec for spec in declaration.services if spec.name == name)
    return CreateService(spec) if is_new or service is None else UpdateService(service.id, service.version, spec)
