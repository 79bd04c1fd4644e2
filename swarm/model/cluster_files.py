"""Defines the stored object for secrets and configs, its store keys, and the ways in which a spec uses it."""

from __future__ import annotations

from collections.abc import Callable

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.features import Feature, class_since, since, ungated
from swarm.model.ids import NEVER, FileNumber, Instant, Version
from swarm.model.specs import FileReference, Labels, Route, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.union_tags import union_tag


@class_since(Feature.FILES_AND_NETWORKS)
@union_tag("ClusterFile")
@frozen(weakref_slot=False)
class ClusterFile:
    """One version of a secret or config, a file that the managers store for tasks. New content creates a new version.

    Its store key is `make_file_key(kind, name, number)`, so if two writers race to create the next version, one is
    refused.
    """

    kind: FileKind
    name: str
    number: FileNumber
    data: bytes = field(repr=False)
    labels: Labels = field(factory=dict, hash=False)
    created_at: Instant = NEVER
    version: Version = Version(0)
    first_at: Instant = NEVER
    """The time at which the first version of this secret or config was created. That version may have been removed since."""
    template: str = field(default="", metadata=since(Feature.FILE_TEMPLATES))
    """The template driver: `golang` if placeholders in the content are expanded for each task, otherwise empty."""
    driver: str = field(default="", metadata=since(Feature.SECRET_DRIVERS))
    """The secret driver that provides the content. If set, `data` is empty."""
    unpacked_bytes: int = field(default=0, metadata=ungated("a quota then counts the archive's stored size"))
    """For a part of an archive, the memory that the whole archive takes in each task, or 0 if that is not known.

    Unpacking would stall the leader, so the client declares the size, and the node enforces it. Only the value of the
    last part is current, because an earlier part can stay the same while the archive changes.
    """

    @property
    def id(self) -> str:
        return make_file_key(self.kind, self.name, self.number)


def make_file_key(kind: FileKind, name: str, number: FileNumber) -> str:
    """Return the store key of a version of a secret or config, such as `secret/db-password.3`."""
    return f"{make_name_key(kind, name)}.{number}"


def make_name_key(kind: FileKind, name: str) -> str:
    """Return the key prefix that all versions share. Names are case-insensitive; secrets and configs have separate
    namespaces.
    """
    return f"{kind.value}/{name.casefold()}"


def make_reference_key(reference: FileReference) -> str:
    """Return the store key of the secret or config version that a task references."""
    return make_file_key(reference.kind, reference.name, reference.number)


def make_auth_reference(route: Route) -> FileReference:
    """Return a reference to the route's `auth` secret, which holds its logins. The route must have `auth` set."""
    return FileReference(FileKind.SECRET, route.auth, route.auth_number)


def list_used_files(spec: ServiceSpec) -> tuple[FileReference, ...]:
    """Return the secrets and configs that the service's tasks receive, followed by the `auth` secrets of its routes."""
    if not spec.routes:
        return spec.task.files
    return (*spec.task.files, *dict.fromkeys(make_auth_reference(route) for route in spec.routes if route.auth))


def replace_file_versions(spec: ServiceSpec, choose: Callable[[FileReference], FileReference]) -> ServiceSpec:
    """Return the spec with each secret and config reference replaced by `choose(reference)`.

    This covers the references of the tasks and the `auth` secrets of the routes. A route takes only the version number
    from the result.
    """
    routes = [
        evolve(route, auth_number=choose(make_auth_reference(route)).number) if route.auth else route
        for route in spec.routes
    ]
    return evolve(spec, task=evolve(spec.task, files=tuple(map(choose, spec.task.files))), routes=tuple(routes))
