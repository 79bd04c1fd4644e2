"""Filters the cluster state down to what a viewer or deployer may see through the Docker API. Pure.

Every object passes through the filters of `control/user_replies.py` when it is read from the view, before a handler
can render it, match it against a filter or quote it in an error. The handlers therefore need no rules of their own.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

from swarm.actors.control.user_permissions import authenticate_peer
from swarm.actors.control.user_replies import filter_object
from swarm.actors.control.user_reply_fields import is_visible_file
from swarm.ca.identity import Peer
from swarm.docker_api.ids import derive_file_id
from swarm.docker_api.object_index import ObjectIndex
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Service, Task
from swarm.model.specs import ServiceSpec
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole
from swarm.plan.progress.counts import ServiceCounts, count_service_tasks
from swarm.runtime.errors import ErrorCode, SwarmError


def filter_view(peer: Peer, view: StoreView) -> StoreView:
    """Return the view that this user's requests may read. Raises DENIED if the user's login was revoked."""
    user = authenticate_peer(view, peer)
    return view if user.access is UserRole.ADMIN else cast(StoreView, VisibleView(view, user))


def make_object_index(view: object) -> ObjectIndex:
    """Return an object index for a view returned by `ClusterClient.view`."""
    return _UserFilteredIndex(view) if isinstance(view, VisibleView) else ObjectIndex(cast(StoreView, view))


class VisibleView:
    """The subset of the `StoreView` interface that the handlers use, filtered for one user's request.

    This class deliberately does not delegate other attributes to the underlying view. A handler that reads a new table
    therefore fails until the table is added here.
    """

    def __init__(self, unfiltered: StoreView, user: User) -> None:
        self.unfiltered = unfiltered
        self.user = user
        self.files = _UserFilteredFiles(unfiltered, user)
        self.networks = _UserFilteredNetworks(unfiltered, user)
        # `SpecJsonCache` caches JSON by object identity, so all tasks of a revision must get the same filtered object.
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

    def get_service_by_name(self, name: str) -> Service | None:
        return filter_object(self.user, self.unfiltered.get_service_by_name(name))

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

    def find_ids_by_prefix(self, kind: str, prefix: str) -> Iterator[str]:
        return self.unfiltered.find_ids_by_prefix(kind, prefix)


class _UserFilteredFiles:
    """All configs, and the secrets of the user's stacks."""

    def __init__(self, view: StoreView, user: User) -> None:
        self._files = view.files
        self._user = user

    def all(self) -> list[ClusterFile]:
        return [file for file in self._files.all() if is_visible_file(self._user, file)]

    def get_latest(self, kind: FileKind, name: str) -> ClusterFile | None:
        file = self._files.get_latest(kind, name)
        return file if file is not None and is_visible_file(self._user, file) else None


class _UserFilteredNetworks:
    def __init__(self, view: StoreView, user: User) -> None:
        self._networks = view.networks
        self._user = user
        self.get_consumers = view.networks.get_consumers  # only tested for emptiness

    def all(self) -> tuple[Network, ...]:
        return filter_object(self._user, tuple(self._networks.all()))

    def get_by_name(self, name: str) -> Network | None:
        return filter_object(self._user, self._networks.get_by_name(name))

    def find(self, key: str) -> Network | None:
        return filter_object(self._user, self._networks.find(key))


class _UserFilteredIndex(ObjectIndex):
    def __init__(self, view: VisibleView) -> None:
        super().__init__(cast(StoreView, view))
        self._visible = view

    def find_file(self, kind: FileKind, name_or_id: str) -> ClusterFile:
        """Find a secret or config by name or ID. Raise DENIED if `name_or_id` is the full ID of a secret that the user
        may not see.

        If such a secret is requested by name or ID prefix, it is reported as not found instead, because names and
        prefixes can be guessed.
        """
        user = self._visible.user
        for file in self._visible.unfiltered.files.all():
            if file.kind is kind and not is_visible_file(user, file) and derive_file_id(file) == name_or_id:
                raise SwarmError(
                    ErrorCode.DENIED, f"{user.name} may not use {name_or_id}: it is another stack's secret"
                )
        return super().find_file(kind, name_or_id)

    def count_tasks(self, service: Service) -> ServiceCounts:
        """Count tasks in the unfiltered view. Counts disclose nothing, and filtering every task would be slow."""
        view = self._visible.unfiltered
        return count_service_tasks(view, view.service(service.id) or service)
