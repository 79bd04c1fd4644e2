"""The stored object of a secret or config, and its keys in the store."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import NEVER, FileNumber, Instant, Version
from swarm.model.specs import FileUse, Labels
from swarm.model.states import FileKind
from swarm.model.union_tags import union_tag


@union_tag("ClusterFile")
@frozen(weakref_slot=False)
class ClusterFile:
    """One version of a secret or config: a file that the managers keep for tasks. New content becomes a new version.

    Its store key is `file_key(kind, name, number)`, so if two writers create the next version at once, one is refused.
    """

    kind: FileKind
    name: str
    number: FileNumber
    data: bytes = field(repr=False)
    labels: Labels = field(factory=dict, hash=False)
    created_at: Instant = NEVER
    version: Version = Version(0)
    first_at: Instant = NEVER
    """When the name's first version was created. That version may be gone."""
    template: str = ""
    """`golang` if each task gets the content with its placeholders expanded."""
    driver: str = ""
    """The secret driver that has the content; `data` is empty then."""

    @property
    def id(self) -> str:
        return file_key(self.kind, self.name, self.number)


def file_key(kind: FileKind, name: str, number: FileNumber) -> str:
    """The store key of a version: `secret/db-password.3`."""
    return f"{name_key(kind, name)}.{number}"


def name_key(kind: FileKind, name: str) -> str:
    """The common part of all versions' keys. Names ignore case, and secrets and configs have separate names."""
    return f"{kind.value}/{name.casefold()}"


def used_key(use: FileUse) -> str:
    """The store key of the version that a task uses."""
    return file_key(use.kind, use.name, use.number)
