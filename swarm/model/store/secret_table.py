"""Holds the store's table of secret and config versions, and indexes the revisions that use them.

Readers access it as `StoreView.files`; only the store changes it. Consumers are indexed by version, so the cost of
inspecting or removing a version depends only on its own consumers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

from swarm.model.cluster_files import list_used_files
from swarm.model.ids import FileNumber
from swarm.model.objects import ClusterFile, Revision, make_name_key
from swarm.model.specs import FileReference
from swarm.model.stacks import StackPart
from swarm.model.states import FileKind
from swarm.model.store.consumers import ConsumerIndex, update_consumer_index


class FileTable:
    """The table of all versions of all secrets and configs."""

    __slots__ = ("_consumers", "_retained", "_versions")

    def __init__(self) -> None:
        self._versions: dict[str, tuple[ClusterFile, ...]] = {}
        """The versions of each secret or config in ascending order, keyed by `make_name_key`. The keys are in order of
        creation.
        """
        self._consumers: dict[str, ConsumerIndex[FileNumber]] = {}
        """The revisions that use each secret or config, indexed by `make_name_key`, then by version, then by the
        revision's store key. Removed versions are included.
        """
        self._retained: dict[str, Counter[FileNumber]] = {}
        """The number of stack parts that refer to each version, indexed by `make_name_key`."""

    # --- reading ---------------------------------------------------------------------------------------------------
    def get_latest(self, kind: FileKind, name: str) -> ClusterFile | None:
        """Return the latest version of a secret or config, ignoring the name's case, or None."""
        versions = self.get_versions(kind, name)
        return versions[-1] if versions else None

    def compute_next_number(self, kind: FileKind, name: str) -> FileNumber:
        """Return the number for the next version of a secret or config.

        It is never a number that a stored revision or release references, because that revision or release would then
        get different content.
        """
        key = make_name_key(kind, name)
        used_numbers = [*(file.number for file in self._versions.get(key, ())), *self._consumers.get(key, ())]
        used_numbers += self._retained.get(key, ())
        return FileNumber(max(used_numbers, default=0) + 1)

    def get_versions(self, kind: FileKind, name: str) -> tuple[ClusterFile, ...]:
        """Return the stored versions of a secret or config, in ascending order."""
        return self._versions.get(make_name_key(kind, name), ())

    def resolve_reference(self, reference: FileReference) -> ClusterFile | None:
        """Return the version that a task's reference points to, or None if it was removed."""
        return next(
            (file for file in self.get_versions(reference.kind, reference.name) if file.number == reference.number),
            None,
        )

    def find_name_consumers(self, kind: FileKind, name: str) -> Collection[Revision]:
        """Return the stored revisions that use any version of this secret or config.

        Their order may differ between members.
        """
        consumers: dict[str, Revision] = {}
        for users in self._consumers.get(make_name_key(kind, name), {}).values():
            consumers.update(users)
        return consumers.values()

    def get_consumers(self, file: ClusterFile) -> Collection[Revision]:
        """Return the stored revisions that use this exact version of a secret or config. The order may differ between
        Raft members.
        """
        return self._consumers.get(make_name_key(file.kind, file.name), {}).get(file.number, {}).values()

    def is_retained(self, file: ClusterFile) -> bool:
        """Return True if a release in a stack's history refers to this version, so that a rollback may need it."""
        return file.number in self._retained.get(make_name_key(file.kind, file.name), ())

    def all(self) -> Iterator[ClusterFile]:
        """Yield every version of every secret and config. Secrets and configs are in order of creation, and the
        versions of each are in ascending order.
        """
        for versions in self._versions.values():
            yield from versions

    def find(self, id: str) -> ClusterFile | None:
        """Return the version with this store key, or None."""
        name, _, _ = id.rpartition(".")
        return next((file for file in self._versions.get(name, ()) if file.id == id), None)

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put(self, before: ClusterFile | None, after: ClusterFile | None) -> None:
        """Insert or remove a version."""
        file = after if after is not None else before
        assert file is not None, "a change must have an old or a new object"
        key = make_name_key(file.kind, file.name)
        versions = [version for version in self._versions.get(key, ()) if version.number != file.number]
        if after is not None:
            versions.append(after)
        if versions:
            self._versions[key] = tuple(sorted(versions, key=lambda version: version.number))
        else:
            del self._versions[key]

    def put_stack_part(self, before: StackPart | None, after: StackPart | None) -> None:
        for part, change in ((before, -1), (after, 1)):
            for use in () if part is None else part.list_file_versions():
                key = make_name_key(use.kind, use.name)
                counts = self._retained.setdefault(key, Counter())
                counts[use.number] += change
                if not counts[use.number]:
                    del counts[use.number]
                if not counts:
                    del self._retained[key]

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        uses = [(make_name_key(use.kind, use.name), use.number) for use in list_used_files(revision.spec)]
        for key, number in dict.fromkeys(uses):  # a spec may use one version twice
            update_consumer_index(self._consumers.setdefault(key, {}), [number], revision, is_stored=is_stored)
            if not self._consumers[key]:
                del self._consumers[key]
