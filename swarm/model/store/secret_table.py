"""The store's table of secrets and configs, by version, and the revisions that use them.

Readers get it as `StoreView.files`; only the store changes it. The uses are indexed by version, so that examining or
removing a version costs no more than its own users.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from swarm.model.ids import FileNumber
from swarm.model.objects import ClusterFile, Revision, name_key
from swarm.model.specs import FileUse
from swarm.model.states import FileKind
from swarm.model.store.consumers import Users, put_user


class FileTable:
    """All versions of all secrets and configs."""

    __slots__ = ("_users", "_versions")

    def __init__(self) -> None:
        self._versions: dict[str, tuple[ClusterFile, ...]] = {}
        """Versions by `name_key`, ascending. Names are in order of creation."""
        self._users: dict[str, Users[FileNumber]] = {}
        """Revisions that use a file, by `name_key`, version and store key. Removed versions are included."""

    # --- reading ---------------------------------------------------------------------------------------------------
    def newest(self, kind: FileKind, name: str) -> ClusterFile | None:
        """The newest version of a name, in any case; None if there is none."""
        versions = self.versions(kind, name)
        return versions[-1] if versions else None

    def next_number(self, kind: FileKind, name: str) -> FileNumber:
        """The number of the next version.

        It is never one that a stored revision uses, which would then get other content.
        """
        key = name_key(kind, name)
        taken = [*(file.number for file in self._versions.get(key, ())), *self._users.get(key, ())]
        return FileNumber(max(taken, default=0) + 1)

    def versions(self, kind: FileKind, name: str) -> tuple[ClusterFile, ...]:
        """The stored versions of a name, ascending."""
        return self._versions.get(name_key(kind, name), ())

    def used(self, use: FileUse) -> ClusterFile | None:
        """The version that tasks with this use get; None if it was removed."""
        return next((file for file in self.versions(use.kind, use.name) if file.number == use.number), None)

    def revisions(self, kind: FileKind, name: str) -> Collection[Revision]:
        """The stored revisions of any service that use some version of the name.

        Their order may differ between members.
        """
        found: dict[str, Revision] = {}
        for users in self._users.get(name_key(kind, name), {}).values():
            found.update(users)
        return found.values()

    def users(self, file: ClusterFile) -> Collection[Revision]:
        """The stored revisions that use exactly this version. Their order may differ between members."""
        return self._users.get(name_key(file.kind, file.name), {}).get(file.number, {}).values()

    def all(self) -> Iterator[ClusterFile]:
        """All versions, ascending for each name; names in order of creation."""
        for versions in self._versions.values():
            yield from versions

    def find(self, id: str) -> ClusterFile | None:
        """The version with this store key."""
        name, _, _ = id.rpartition(".")
        return next((file for file in self._versions.get(name, ()) if file.id == id), None)

    # --- changing, by the store alone ------------------------------------------------------------------------------
    def put(self, before: ClusterFile | None, after: ClusterFile | None) -> None:
        """Store a new version, or remove one."""
        file = after if after is not None else before
        assert file is not None, "a change has at least one side"
        key = name_key(file.kind, file.name)
        versions = [it for it in self._versions.get(key, ()) if it.number != file.number]
        if after is not None:
            versions.append(after)
        if versions:
            self._versions[key] = tuple(sorted(versions, key=lambda it: it.number))
        else:
            del self._versions[key]

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        uses = [(name_key(use.kind, use.name), use.number) for use in revision.spec.task.files]
        for key, number in dict.fromkeys(uses):  # a spec may use one version twice
            put_user(self._users.setdefault(key, {}), [number], revision, is_stored=is_stored)
            if not self._users[key]:
                del self._users[key]
