"""Holds the store's table of networks, and indexes the revisions that use them.

Readers access it as `StoreView.networks`; only the store changes it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from swarm.model.addresses.subnets import compute_usable_node_number_max
from swarm.model.ids import ServiceId
from swarm.model.objects import Network, Revision, Service, make_network_key
from swarm.model.specs import FIRST_PROTOCOL_VERSION, NetworkAttachment, TaskSpec
from swarm.model.store.consumers import ConsumerIndex, update_consumer_index
from swarm.model.versions import compute_network_version


class NetworkTable:
    """The table of all cluster networks."""

    __slots__ = ("_attachable", "_consumers", "_networks", "_virtual_ip_owners")

    def __init__(self) -> None:
        self._networks: dict[str, Network] = {}
        """The networks by store key, in order of creation."""
        self._attachable: dict[str, Network] = {}
        """The attachable networks, which every node joins, by store key."""
        self._consumers: ConsumerIndex[str] = {}
        """The revisions that use each network, indexed by the network's store key and then by the revision's store key.
        Removed networks are included.
        """
        self._virtual_ip_owners: dict[str, dict[int, ServiceId]] = {}
        """The services that have a virtual IP on each network, indexed by the network's store key and then by the IP's
        host number (`Service.numbers`).
        """

    # --- reading ---------------------------------------------------------------------------------------------------
    def get_by_name(self, name: str) -> Network | None:
        """Return the network with this name, ignoring case, or None."""
        return self._networks.get(make_network_key(name))

    def find(self, id: str) -> Network | None:
        """Return the network with this store key, or None."""
        return self._networks.get(id)

    def all(self) -> Collection[Network]:
        """Return a live view of all networks, in order of creation."""
        return self._networks.values()

    def get_attachable_networks(self) -> Collection[Network]:
        """Return a live view of the attachable networks, which every node joins."""
        return self._attachable.values()

    def get_consumers(self, name: str) -> Collection[Revision]:
        """Return the stored revisions whose tasks use the network. The order may differ between Raft members."""
        return self._consumers.get(make_network_key(name), {}).values()

    def find_missing(self, task: TaskSpec) -> list[NetworkAttachment]:
        """Return the task's attachments to networks that no longer exist."""
        return [use for use in task.networks if self.get_by_name(use.name) is None]

    def compute_node_number_max(self, task: TaskSpec) -> int | None:
        """Return the highest node number that has addresses on all of the task's networks.

        The result is None for a task without networks, and 0 if one of its networks no longer exists.
        """
        if not task.networks:
            return None
        networks = [self.get_by_name(use.name) for use in task.networks]
        return min(0 if network is None else compute_usable_node_number_max(network) for network in networks)

    def requires_encryption(self, task: TaskSpec) -> bool:
        """Return True if any of the task's networks requires encryption between nodes."""
        networks = [self.get_by_name(use.name) for use in task.networks]
        return any(network is not None and network.is_encrypted for network in networks)

    def compute_required_version(self, task: TaskSpec) -> int:
        """Return the lowest protocol version that supports all of the task's networks and their options."""
        networks = [self.get_by_name(use.name) for use in task.networks]
        return max(
            (compute_network_version(network) for network in networks if network is not None),
            default=FIRST_PROTOCOL_VERSION,
        )

    def get_virtual_ip_owners(self, key: str) -> Mapping[int, ServiceId]:
        """Return a live mapping from host number to service ID for the virtual IPs on a network. `key` is the network's
        store key.
        """
        return self._virtual_ip_owners.get(key, {})

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put(self, before: Network | None, after: Network | None) -> None:
        """Insert or remove a network."""
        if after is not None:
            self._networks[after.id] = after
            if after.is_attachable:
                self._attachable[after.id] = after
        elif before is not None:
            del self._networks[before.id]
            self._attachable.pop(before.id, None)

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        keys = {make_network_key(use.name) for use in revision.spec.task.networks}
        update_consumer_index(self._consumers, keys, revision, is_stored=is_stored)

    def put_service(self, before: Service | None, after: Service | None) -> None:
        """Update the index of virtual IP numbers after a service has changed."""
        old, new = ({} if service is None else service.numbers for service in (before, after))
        if old == new:
            return
        for key, number in old.items():
            holders = self._virtual_ip_owners[key]
            # another service in the same transaction may have taken the number
            if before is not None and holders.get(number) == before.id:
                del holders[number]
                if not holders:
                    del self._virtual_ip_owners[key]
        if after is not None:
            for key, number in new.items():
                self._virtual_ip_owners.setdefault(key, {})[number] = after.id
