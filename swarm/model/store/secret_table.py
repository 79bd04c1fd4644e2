"""Holds the store's table of secret and config versions, and indexes the revisions that use them.

Readers access it as `StoreView.files`; only the store changes it. Consumers are indexed by version, so the cost of
inspecting or removing a version depends only on its own consumers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

from swarm.model.cluster_files import list_used_files
from swarm.model.features import Feature
from swarm.model.ids import FileNumber
from swarm.model.labels import SHIPPED_LABEL
from swarm.model.objects import ClusterFile, Node, Revision, make_name_key
from swarm.model.rules.template_strings import list_template_strings
from swarm.model.specs import FIRST_PROTOCOL_VERSION, FileReference, ServiceSpec
from swarm.model.stacks import StackPart
from swarm.model.states import FileKind
from swarm.model.store.consumers import ConsumerIndex, update_consumer_index
from swarm.model.templates.files import are_basic_file_templates
from swarm.model.templates.specs import has_only_basic_templates
from swarm.model.text.templates import ExpansionBudget

CACHED_TEMPLATE_VERSIONS_MAX = 1024
"""The maximum number of specs whose template version is cached. The cache keeps these specs in memory."""


class FileTable:
    """The table of all versions of all secrets and configs."""

    __slots__ = ("_consumers", "_older_node_count", "_retained", "_template_versions", "_versions")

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
        self._template_versions: dict[int, tuple[ServiceSpec, int]] = {}
        """The results of `get_template_version`, keyed by the identity of the spec. Each entry holds its spec, so that no
        other object can take the same identity.
        """
        self._older_node_count = 0
        """The number of nodes that know only basic templates."""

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

    def is_shipped(self, reference: FileReference) -> bool:
        """Return True if a deploy made the referenced secret or config from a local file or directory.

        Such content is part of its service's spec, like an image: only that service's own update changes it. Otherwise
        a service could get the parts of different archives.
        """
        file = self.resolve_reference(reference) or self.get_latest(reference.kind, reference.name)
        return file is not None and SHIPPED_LABEL in file.labels

    def compute_template_version(self, spec: ServiceSpec) -> int:
        """Return the lowest protocol version that expands the templates of the spec, and of its secrets and configs."""
        is_basic = has_only_basic_templates(spec, ExpansionBudget()) and are_basic_file_templates(
            spec, self._list_templates(spec)
        )
        return FIRST_PROTOCOL_VERSION if is_basic else Feature.GO_TEMPLATES

    def get_template_version(self, spec: ServiceSpec) -> int:
        """Return the protocol version that a node needs for the spec's templates, as far as it excludes any node.

        The scheduler asks in every plan, so the result is cached, and nothing is parsed once all nodes are upgraded.
        """
        if not self._older_node_count:
            return FIRST_PROTOCOL_VERSION
        if id(spec) not in self._template_versions:
            if not list_template_strings(spec) and not (spec.task.files and self._list_templates(spec)):
                return FIRST_PROTOCOL_VERSION
            if len(self._template_versions) >= CACHED_TEMPLATE_VERSIONS_MAX:
                self._template_versions.clear()
            self._template_versions[id(spec)] = spec, self.compute_template_version(spec)
        return self._template_versions[id(spec)][1]

    def _list_templates(self, spec: ServiceSpec) -> list[bytes]:
        # A spec that is not stored yet may have no version numbers. It will get the latest versions.
        files = (self.resolve_reference(use) or self.get_latest(use.kind, use.name) for use in spec.task.files)
        return [file.data for file in files if file is not None and file.template]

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
        if file.template:
            self._template_versions.clear()
        key = make_name_key(file.kind, file.name)
        versions = [version for version in self._versions.get(key, ()) if version.number != file.number]
        if after is not None:
            versions.append(after)
        if versions:
            self._versions[key] = tuple(sorted(versions, key=lambda version: version.number))
        else:
            del self._versions[key]

    def put_node(self, before: Node | None, after: Node | None) -> None:
        """Apply the creation, update or removal of a node."""
        for node, change in ((before, -1), (after, 1)):
            # A node that has just joined has not reported its version yet, and gets no tasks until it does.
            if node is not None and node.description.hostname and node.description.version < Feature.GO_TEMPLATES:
                self._older_node_count += change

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
