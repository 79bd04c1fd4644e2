"""Defines the requests that move a volume's files as a tar archive: `swarm volume export`, `import` and `swarm cp`."""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen
from swarm.model.features import Feature, class_since
from swarm.model.restrictions import Unrestricted
from swarm.model.union_tags import union_tag
from swarm.model.volumes.markers import Generation

CONFIRMATION_DETAIL = "needs_confirmation"
"""The error detail that is set if an import was refused only because the user has not agreed to replace the data."""


class ArchiveAction(StrEnum):
    """The operations on a volume's files."""

    EXPORT = "export"
    """Read a consistent snapshot of the whole volume."""
    IMPORT = "import"
    """Replace the volume's data with the archive, as a new generation."""
    STAT = "stat"
    """Look up a path, which is the first step of a copy."""
    COPY_OUT = "copy-out"
    COPY_IN = "copy-in"
    """Add the archive's files to a directory of the volume."""


@class_since(Feature.BACKUPS)
@union_tag("VolumeArchive")
@frozen
class VolumeArchiveSpec:
    """A user's request to read or write the files of a volume."""

    action: Unrestricted[ArchiveAction]
    path: Unrestricted[str] = ""
    """For a copy, the path to read or the directory to write to. `/` is the volume's root."""
    keeps_owners: Unrestricted[bool] = False
    """Whether copied files keep the archive's owners. An import always keeps them."""
    node: Unrestricted[str] = ""
    """The name or ID of the node to use. Empty for the volume's primary node."""
    is_confirmed: Unrestricted[bool] = False
    """Whether an import may replace existing data."""


@frozen
class ArchiveGrant:
    """The result of a manager's checks, which the volume's node needs in addition to the user's request."""

    volume: str
    session_id: str
    """A random ID, which also names the snapshot or the staging directory."""
    generation: Generation | None = None
    """The generation that the volume had when the manager checked it. None if it had none."""
    is_privileged: bool = False
    """Whether the user has host privileges, and so may also read and write `trusted.*` and `security.*` attributes."""
