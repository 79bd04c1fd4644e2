"""The store's table of networks, and the revisions that use them.

Readers get it as `StoreView.networks`; only the store changes it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from swarm.model.addresses.subnets import highest_number
from swarm.model.ids import ServiceId
from swarm.model.objects import Network, Revision, Service, network_key
from swarm.model.specs import FIRST_VERSION, NetworkUse, TaskSpec
from swarm.model.store.consumers import Users, put_user
from swarm.model.versions import network_version


class NetworkTable:
    """All networks."""

    __slots__ = ("_attachable", "_holders", "_networks", "_users")

    def __init__(self) -> None:
        self._networks: dict[str, Network] = {}
        """By store key, in order of creation."""
        self._attachable: dict[str, Network] = {}
        """Those that every node is on, by store key."""
        self._users: Users[str] = {}
        """Revisions that use a network, by its store key, then theirs. Removed networks are included."""
        self._holders: dict[str, dict[int, ServiceId]] = {}
        """The services with an address of their own on a network, by its store key and `Service.numbers`."""

    # --- reading ---------------------------------------------------------------------------------------------------
    def named(self, name: str) -> Network | None:
        """The network of this name, in any case."""
        return self._networks.get(network_key(name))

    def find(self, id: str) -> Network | None:
        """The network with this store key."""
        return self._networks.get(id)

    def all(self) -> Collection[Network]:
        """All networks, in order of creation. A live view."""
        return self._networks.values()

    def attachable(self) -> Collection[Network]:
        """The networks that every node is on. A live view."""
        return self._attachable.values()

    def users(self, name: str) -> Collection[Revision]:
        """The stored revisions of any service whose tasks use the network. Their order may differ between members."""
        return self._users.get(network_key(name), {}).values()

    def missing(self, task: TaskSpec) -> list[NetworkUse]:
        """The task's networks that no longer exist."""
        return [use for use in task.networks if self.named(use.name) is None]

    def number_max(self, task: TaskSpec) -> int | None:
        """The highest node number with addresses on all the task's networks. None for a task without networks.

        0 if one of them is gone.
        """
        if not task.networks:
            return None
        found = [self.named(use.name) for use in task.networks]
        return min(0 if network is None else highest_number(network) for network in found)

    def are_encrypted(self, task: TaskSpec) -> bool:
        """Whether one of the task's networks never leaves a node unencrypted."""
        found = [self.named(use.name) for use in task.networks]
        return any(network is not None and network.is_encrypted for network in found)

    def version(self, task: TaskSpec) -> int:
        """The lowest version of swarm that supports all the task's networks, with their options."""
        found = [self.named(use.name) for use in task.networks]
        return max((network_version(network) for network in found if network is not None), default=FIRST_VERSION)

    def holders(self, key: str) -> Mapping[int, ServiceId]:
        """The services with an address of their own on the network with this store key, by number. A live view."""
        return self._holders.get(key, {})

    # --- changing, by the store alone ------------------------------------------------------------------------------
    def put(self, before: Network | None, after: Network | None) -> None:
        """Store a new network, or remove one."""
        if after is not None:
            self._networks[after.id] = after
            if after.is_attachable:
                self._attachable[after.id] = after
        elif before is not None:
            del self._networks[before.id]
            self._attachable.pop(before.id, None)

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        keys = {network_key(use.name) for use in revision.spec.task.networks}
        put_user(self._users, keys, revision, is_stored=is_stored)

    def put_service(self, before: Service | None, after: Service | None) -> None:
        """Update the service's numbers."""
        old, new = ({} if one is None else one.numbers for one in (before, after))
        if old == new:
            return
        for key, number in old.items():
            holders = self._holders[key]
            if before is not None and holders.get(number) == before.id:  # else another service of the group took it
                del holders[number]
                if not holders:
                    del self._holders[key]
        if after is not None:
            for key, number in new.items():
                self._holders.setdefault(key, {})[number] = after.id
