"""Finds objects by a full id, an exact name, or the beginning of an id. Pure.

Clients refer to networks, secrets and configs by id, but these have none in the store. So their id is derived from the
name and the time of creation: it stays the same for the life of the object, and differs from that of an earlier one
with the same name.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from swarm.model.changes import Kind
from swarm.model.ids import ID_RANDOM_BYTES, Instant, NodeId, ServiceId, TaskId, id_from_bytes
from swarm.model.objects import NEVER, ClusterFile, Network, Node, Service, Task
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.text.quote import brief
from swarm.plan.progress.counts import ServiceCounts, service_counts
from swarm.runtime.errors import ErrorCode, SwarmError

T = TypeVar("T")

HOST = "host"
BRIDGE = "bridge"
PREDEFINED = (HOST, BRIDGE)
"""Networks that every machine has. Clients look them up like those of the cluster."""


def derived_id(kind: str, name: str, at: Instant = NEVER) -> str:
    """The id of an object that has none."""
    return id_from_bytes(hashlib.sha256(f"{kind}/{name.casefold()}/{at!r}".encode()).digest()[:ID_RANDOM_BYTES])


def network_id(network: Network) -> str:
    """The id that clients know a network by."""
    return derived_id("network", network.name, network.created_at)


def file_id(file: ClusterFile) -> str:
    """The id that clients know a secret or config by. All its versions have the same."""
    return derived_id(file.kind, file.name, file.first_at)


class ObjectIndex:
    """The objects of one view, and the ids of those that specs refer to by name: a `NameTranslator`."""

    def __init__(self, view: StoreView) -> None:
        self.view = view

    # --- objects of the cluster ------------------------------------------------------------------------------------
    def service(self, who: str) -> Service:
        """A service. Raises NOT_FOUND, or INVALID for an ambiguous beginning of an id."""
        found = self.view.service(ServiceId(who)) or self.view.service_named(who)
        return found or self._by_prefix(Kind.SERVICE, who, lambda id: self.view.service(ServiceId(id)))

    def count_tasks(self, service: Service) -> ServiceCounts:
        """Return the numbers of running, desired and completed tasks."""
        return service_counts(self.view, service)

    def node(self, who: str) -> Node:
        found = self.view.node(NodeId(who))
        if found is not None:
            return found
        named = [node for node in self.view.nodes() if who and node.description.hostname == who]
        return (
            _only("node", who, named)
            if named
            else self._by_prefix(Kind.NODE, who, lambda id: self.view.node(NodeId(id)))
        )

    def task(self, who: str) -> Task:
        """A task. Docker's tasks have no names of their own."""
        return self.view.task(TaskId(who)) or self._by_prefix(Kind.TASK, who, lambda id: self.view.task(TaskId(id)))

    def _by_prefix(self, kind: Kind, who: str, get: Callable[[str], T | None]) -> T:
        found = get(_only(kind.value, who, [*self.view.ids_with_prefix(kind, who)] if who else []))
        assert found is not None, "the prefix index names stored objects"
        return found

    def network(self, who: str) -> Network:
        """A network of the cluster."""
        return self.view.networks.named(who) or _one("network", who, self.view.networks.all(), network_id)

    def file(self, kind: FileKind, who: str) -> ClusterFile:
        """The newest version of a secret or config."""
        return self.view.files.newest(kind, who) or _one(kind.value, who, self.files(kind), file_id)

    def files(self, kind: FileKind) -> list[ClusterFile]:
        """The newest versions of all secrets or configs, in order of creation."""
        newest = {file.name: file for file in self.view.files.all() if file.kind is kind}
        return [*newest.values()]

    # --- names in specs --------------------------------------------------------------------------------------------
    def network_id(self, name: str) -> str:
        if name in PREDEFINED:
            return derived_id("network", name)
        network = self.view.networks.named(name)
        return name if network is None else network_id(network)

    def network_name(self, who: str) -> str:
        return predefined(who) or self.network(who).name

    def file_id(self, kind: FileKind, name: str) -> str:
        file = self.view.files.newest(kind, name)
        return name if file is None else file_id(file)

    def file_name(self, kind: FileKind, who: str) -> str:
        return self.file(kind, who).name


def predefined(who: str) -> str:
    """The name of the network that every machine has, from its name or id; empty for any other."""
    return next((name for name in PREDEFINED if who in (name, derived_id("network", name))), "")


def _one(noun: str, who: str, all: Iterable[T], id_of: Callable[[T], str]) -> T:
    """The object whose id begins with `who`."""
    return _only(noun, who, [item for item in all if who and id_of(item).startswith(who)])


def _only(noun: str, who: str, matches: Sequence[T]) -> T:
    if len(matches) > 1:
        raise SwarmError(ErrorCode.INVALID, f"{noun} {brief(who)} is ambiguous ({len(matches)} matches found)")
    if not matches:
        raise SwarmError(ErrorCode.NOT_FOUND, f"{noun} {brief(who)} not found")
    return matches[0]
