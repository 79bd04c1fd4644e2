"""Secrets and configs, as operators handle them: files that the cluster keeps for its services, in immutable versions.

`name` always is the name of a secret or config. The content of a secret is accepted but never returned; the content of
a config is returned by `ReadConfig` alone. Messages with content use the bulk lane, since it may be a megabyte.
"""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import FileNumber
from swarm.model.specs import NEWEST, Labels
from swarm.model.states import FileKind
from swarm.plan.requests.views import ConfigContent as ConfigContent
from swarm.plan.requests.views import FileUser as FileUser
from swarm.plan.requests.views import FileView as FileView
from swarm.plan.requests.views import FileWritten as FileWritten
from swarm.runtime.message import Request
from swarm.wire.registry import OPERATORS, At, Lane, wire_message


@wire_message("files.create", to="files", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@frozen
class CreateFile(Request[FileView]):
    """Create a secret or config. EXISTS: the name is taken. INVALID: what is wrong with the name or content."""

    kind: FileKind
    name: str
    data: bytes = field(repr=False)
    labels: Labels = field(factory=dict)
    template: str = ""
    driver: str = ""
    """See `ClusterFile`."""


@wire_message("files.update", to="files", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@frozen
class UpdateFile(Request[FileWritten]):
    """Store new content as the next version, and give it to every service that uses the name; all or nothing.

    With unchanged content, updates that were paused or rolled back continue. Jobs get the new version in their next
    run. NOT_FOUND: the name does not exist. INVALID: what is wrong.
    """

    kind: FileKind
    name: str
    data: bytes | None = field(default=None, repr=False)
    """None keeps the present content, to change only labels."""
    labels: Labels = field(factory=dict)
    """Added to the present labels."""
    labels_removed: tuple[str, ...] = ()
    leave: tuple[str, ...] = ()
    """Names of services that keep their version, because the caller updates them next, with the rest of their spec."""
    plan_only: bool = False
    """Change nothing. The answer says whether a version would be added, and lists the services that would be updated.
    """
    template: str | None = None
    """None keeps what it is."""
    driver: str | None = None
    """None keeps what it is."""


@wire_message("files.list", to="files", at=At.LEADER, roles=OPERATORS)
@frozen
class ListFiles(Request[tuple[FileView, ...]]):
    """All secrets or all configs, in order of creation."""

    kind: FileKind
    stale: bool = False


@wire_message("files.get", to="files", at=At.LEADER, roles=OPERATORS)
@frozen
class InspectFile(Request[FileView]):
    """Get one secret or config, without its content."""

    kind: FileKind
    name: str


@wire_message("files.read", to="files", at=At.LEADER, roles=OPERATORS, lane=Lane.BULK)
@frozen
class ReadConfig(Request[ConfigContent]):
    """Get the content of a config: of the newest version, or of an older one that is kept."""

    name: str
    number: FileNumber = NEWEST


@wire_message("files.remove", to="files", at=At.LEADER, roles=OPERATORS)
@frozen
class RemoveFiles(Request[tuple[FileView, ...]]):
    """Remove all these secrets or configs with all their versions, or none.

    PRECONDITION lists all services that still use one.
    """

    kind: FileKind
    names: tuple[str, ...]
