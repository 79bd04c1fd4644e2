"""Translates between cluster networks and the bridges that implement them on a node's engine. Pure.

On the engine, a cluster network is a bridge with a different ID and a name such as `swarm-7`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from swarm.classes import frozen
from swarm.docker_api.ids import derive_network_id
from swarm.model.addresses.subnets import format_bridge_name
from swarm.model.objects import Network


@frozen
class Bridge:
    """The bridge that implements a cluster network on this node's engine."""

    name: str
    """The bridge's name on the engine, such as `swarm-7`."""
    network: str
    """The network's name in the cluster."""
    id: str
    """The network's ID in the cluster. Workers do not know it, and use the engine's ID instead."""
    gateway: str
    """The node's own address on the bridge, where it serves DNS."""

    def matches(self, name_or_id: str) -> bool:
        """Return True if `name_or_id` is the network's name, a prefix of its ID, or the bridge's name."""
        return bool(name_or_id) and (
            name_or_id.casefold() == self.network.casefold()
            or self.id.startswith(name_or_id)
            or name_or_id == self.name
        )


Bridges = Mapping[str, Bridge]
"""Bridges, keyed by their name on the engine."""


def derive_bridges(networks: Iterable[Network]) -> Bridges:
    """Return the bridges that these networks have on any node. The gateways are left empty, since they differ by node."""
    bridges = [
        Bridge(format_bridge_name(network.number), network.name, derive_network_id(network), "") for network in networks
    ]
    return {bridge.name: bridge for bridge in bridges}


def translate_container(container: dict[str, Any], bridges: Bridges) -> dict[str, Any]:
    """Return a container's JSON from a list or inspect response, with bridge names and IDs replaced by the names and
    IDs of the cluster networks.
    """
    host, settings = container.get("HostConfig") or {}, container.get("NetworkSettings") or {}
    networks = {}
    for name, endpoint in (settings.get("Networks") or {}).items():
        bridge = bridges.get(name)
        networks[name if bridge is None else bridge.network] = (
            endpoint if bridge is None or not endpoint else {**endpoint, "NetworkID": bridge.id}
        )
    changed = dict(container)
    if networks:
        changed["NetworkSettings"] = {**settings, "Networks": networks}
    if host.get("NetworkMode") in bridges:
        changed["HostConfig"] = {**host, "NetworkMode": bridges[host["NetworkMode"]].network}
    return changed


def translate_event(event: dict[str, Any], bridges: Bridges) -> dict[str, Any]:
    """Return an engine event with any bridge replaced by the corresponding cluster network. For example, a bridge
    appears in the event for connecting a container to a network.
    """
    actor = event.get("Actor") or {}
    attributes = actor.get("Attributes") or {}
    bridge = bridges.get(attributes.get("name", "")) if event.get("Type") == "network" else None
    if bridge is None:
        return event
    attributes = {**attributes, "name": bridge.network, "type": "overlay"}
    return {**event, "Actor": {**actor, "ID": bridge.id, "Attributes": attributes}}


def translate_filters(filters: Mapping[str, Collection[str]], bridges: Bridges) -> dict[str, dict[str, bool]]:
    """Return a copy of the filters in which each cluster network is accompanied by its bridge.

    The original network names are kept, because they may also refer to the engine's own networks.
    """
    translated = {key: dict.fromkeys(values, True) for key, values in filters.items()}
    for name_or_id in filters.get("network", ()):
        translated["network"].update({bridge.name: True for bridge in bridges.values() if bridge.matches(name_or_id)})
    return translated
