"""Operator requests for secrets and configs, the files that the cluster stores for its services in immutable versions.

`name` is always the name of a secret or config. A secret's content is accepted but never returned, and a config's
content is returned only by `ReadConfig`. Messages with content use the bulk lane, since the content can be a megabyte.
"""

from __future__ import annotations

from typing import Annotated

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, since
from swarm.model.ids import FileNumber
from swarm.model.reports.views import ConfigContent as ConfigContent
from swarm.model.reports.views import FileConsumer as FileConsumer
from swarm.model.reports.views import FileView as FileView
from swarm.model.reports.views import UpdateFileResult as UpdateFileResult
from swarm.model.restrictions import Restriction, Unrestricted
from swarm.model.specs import LATEST_FILE_NUMBER, Labels
from swarm.model.states import FileKind
from swarm.model.users import UserRole
from swarm.runtime.message import Request
from swarm.wire.audit_rules import AuditScope, audited, describe_change
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@wire_message("files.create", to="files", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.DEPLOYER)
@audited(lambda m: describe_change(f"{m.kind}.create", m.name))
@frozen
class CreateFile(Request[FileView]):
    """Create a secret or config. Fails with EXISTS if the name is taken, and with INVALID if the name or content is
    invalid.
    """

    kind: Unrestricted[FileKind]
    name: Annotated[str, Restriction.OWN_FILE]
    data: Unrestricted[bytes] = field(repr=False)
    labels: Annotated[Labels, Restriction.LABELS] = field(factory=dict)
    template: Unrestricted[str] = field(default="", metadata=since(Feature.FILE_TEMPLATES))
    driver: Annotated[str, Restriction.NO_SECRET_DRIVER] = field(default="", metadata=since(Feature.SECRET_DRIVERS))
    """The secret driver; see `ClusterFile`."""


@wire_message("files.update", to="files", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.DEPLOYER, Check.FILE_UPDATE)
@audited(lambda m: describe_change(f"{m.kind}.update", m.name, is_dry_run=m.plan_only))
@frozen
class UpdateFile(Request[UpdateFileResult]):
    """Store new content as the next version, and atomically update every service that uses the secret or config.

    If the content is unchanged, updates that were paused or rolled back are resumed. Jobs get the new version in their
    next run. Fails with NOT_FOUND if the name does not exist, and with INVALID for invalid input.
    """

    kind: Unrestricted[FileKind]
    name: Annotated[str, Restriction.OWN_FILE]
    data: Unrestricted[bytes | None] = field(default=None, repr=False)
    """The new content, or None to keep the current content and change only the labels."""
    labels: Annotated[Labels, Restriction.LABELS] = field(factory=dict)
    """The labels to add to the current ones."""
    labels_removed: Unrestricted[tuple[str, ...]] = ()
    leave: Unrestricted[tuple[str, ...]] = ()
    """The names of services that keep their current version of the secret or config. The caller will update these
    services next, together with the rest of their spec.
    """
    plan_only: Unrestricted[bool] = False
    """Whether this is a dry run. The reply says whether a version would be added, and lists the services that would be
    updated.
    """
    template: Unrestricted[str | None] = field(default=None, metadata=since(Feature.FILE_TEMPLATES, when=bool))
    """The new template driver, or None to keep the current one."""
    driver: Unrestricted[str | None] = field(default=None, metadata=since(Feature.SECRET_DRIVERS, when=bool))
    """The new secret driver, or None to keep the current one."""


@wire_message("files.list", to="files", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ListFiles(Request[tuple[FileView, ...]]):
    """List all secrets or all configs, in order of creation."""

    kind: FileKind
    stale: bool = False


@wire_message("files.get", to="files", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.VIEWER, Check.SECRET_READ_ACCESS)
@audited(AuditScope.DENIALS)
@frozen
class InspectFile(Request[FileView]):
    """Get one secret or config, without its content."""

    kind: FileKind
    name: str


@wire_message("files.read", to="files", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@allow(UserRole.VIEWER)
@audited(AuditScope.DENIALS)
@frozen
class ReadConfig(Request[ConfigContent]):
    """Get the content of a config, either the newest version or an older retained one."""

    name: str
    number: FileNumber = LATEST_FILE_NUMBER


@wire_message("files.remove", to="files", at=At.LEADER, roles=OPERATORS)
@allow(UserRole.DEPLOYER)
@audited(lambda m: describe_change(f"{m.kind}.remove", *m.names))
@frozen
class RemoveFiles(Request[tuple[FileView, ...]]):
    """Atomically remove the given secrets or configs, including all their versions.

    Fails with PRECONDITION if any of them is still in use; the error lists the services that use them.
    """

    kind: Unrestricted[FileKind]
    names: Annotated[tuple[str, ...], Restriction.OWN_FILE]
