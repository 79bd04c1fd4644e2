"""The cluster's state as a viewer or deployer sees it through Docker's API. Pure.

Every object passes the allow-list of `control/user_reply_fields.py` when it is read from the view, before a handler can
render it, match it against a filter or quote it in an error. The handlers therefore need no rules of their own.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

from swarm.actors.control.user_permissions import person_of
from swarm.actors.control.user_replies import filter_object
from swarm.actors.control.user_reply_fields import is_visible_file
from swarm.ca.identity import Peer
from swarm.docker_api.object_index import ObjectIndex, file_id
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Service, Task
from swarm.model.specs import ServiceSpec
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.users import Access, Person
from swarm.plan.progress.counts import ServiceCounts, service_counts
from swarm.runtime.errors import ErrorCode, SwarmError


def filter_view(peer: Peer, view: StoreView) -> StoreView:
    """Return the view that this user's requests read. Raises DENIED if their login has ended."""
    user = person_of(view, peer)
    return view if user.access is Access.ADMIN else cast(StoreView, VisibleView(view, user))


def make_index(view: object) -> ObjectIndex:
    """Return the index of a view that `ClusterClient.view` returned."""
    return _VisibleIndex(view) if isinstance(view, VisibleView) else ObjectIndex(cast(StoreView, view))


class VisibleView:
    """The part of `StoreView` that the handlers use, for one request.

    It deliberately does not delegate other attributes: a handler that reads a new table fails until it is added here.
    """

    def __init__(self, unfiltered: StoreView, user: Person) -> None:
        self.unfiltered = unfiltered
        self.user = user
        self.files = _VisibleFiles(unfiltered, user)
        self.networks = _VisibleNetworks(unfiltered, user)
        # `Texts` caches JSON by object identity, so all tasks of a revision must get the same filtered object.
        self._revisions: dict[tuple[ServiceId, RevisionNumber], Revision | None] = {}

    @property
    def cluster(self) -> Cluster | None:
        return filter_object(self.user, self.unfiltered.cluster)

    def node(self, id: NodeId) -> Node | None:
        return filter_object(self.user, self.unfiltered.node(id))

    def nodes(self) -> tuple[Node, ...]:
        return filter_object(self.user, tuple(self.unfiltered.nodes()))

    def service(self, id: ServiceId) -> Service | None:
        return filter_object(self.user, self.unfiltered.service(id))

    def service_named(self, name: str) -> Service | None:
        return filter_object(self.user, self.unfiltered.service_named(name))

    def services(self) -> tuple[Service, ...]:
        return filter_object(self.user, tuple(self.unfiltered.services()))

    def task(self, id: TaskId) -> Task | None:
        return filter_object(self.user, self.unfiltered.task(id))

    def tasks(self) -> tuple[Task, ...]:
        return filter_object(self.user, tuple(self.unfiltered.tasks()))

    def tasks_of_service(self, id: ServiceId) -> tuple[Task, ...]:
        return filter_object(self.user, tuple(self.unfiltered.tasks_of_service(id)))

    def revision(self, service_id: ServiceId, number: RevisionNumber) -> Revision | None:
        key = service_id, number
        if key not in self._revisions:
            self._revisions[key] = filter_object(self.user, self.unfiltered.revision(*key))
        return self._revisions[key]

    def spec_of(self, task: Task) -> ServiceSpec | None:
        return filter_object(self.user, self.unfiltered.spec_of(task))

    def ids_with_prefix(self, kind: str, prefix: str) -> Iterator[str]:
        return self.unfiltered.ids_with_prefix(kind, prefix)


class _VisibleFiles:
    """All configs, and the secrets of the user's stacks."""

    def __init__(self, view: StoreView, user: Person) -> None:
        self._files = view.files
        self._user = user

    def all(self) -> list[ClusterFile]:
        return [file for file in self._files.all() if is_visible_file(self._user, file)]

    def newest(self, kind: FileKind, name: str) -> ClusterFile | None:
        file = self._files.newest(kind, name)
        return file if file is not None and is_visible_file(self._user, file) else None


class _VisibleNetworks:
    def __init__(self, view: StoreView, user: Person) -> None:
        self._networks = view.networks
        self._user = user
        self.users = view.networks.users  # only tested for emptiness

    def all(self) -> tuple[Network, ...]:
        return filter_object(self._user, tuple(self._networks.all()))

    def named(self, name: str) -> Network | None:
        return filter_object(self._user, self._networks.named(name))

    def find(self, key: str) -> Network | None:
        return filter_object(self._user, self._networks.find(key))


class _VisibleIndex(ObjectIndex):
    def __init__(self, view: VisibleView) -> None:
        super().__init__(cast(StoreView, view))
        self._visible = view

    def file(self, kind: FileKind, who: str) -> ClusterFile:
        """Deny the full ID of a hidden secret. Its name or an ID prefix could be guessed, so those are not found."""
        user = self._visible.user
        for file in self._visible.unfiltered.files.all():
            if file.kind is kind and not is_visible_file(user, file) and file_id(file) == who:
                raise SwarmError(ErrorCode.DENIED, f"{user.name} may not use {who}: it belongs to another stack")
        return super().file(kind, who)

    def count_tasks(self, service: Service) -> ServiceCounts:
        """Count in the unfiltered view: numbers hide nothing, and filtering every task for them would be slow."""
        view = self._visible.unfiltered
        return service_counts(view, view.service(service.id) or service)
