"""Chooses the node that makes a CSI controller call, or explains why no node can. Pure.

Plugins are deployed in three ways (CSI specification, "Architecture"):

    combined     every socket serves the Controller and Node services, and any controller can manage any volume
    split        some sockets serve only the Controller service, and others only the Node service
    node-local   every socket serves both, but a controller manages only the disks of its own node

The protocol does not say whether a plugin is node-local. Such plugins put their node ID into their topology, which is
how they are recognized here. A node-local controller must never get a call for another node's volume: it would create
the volume in the wrong place, or report that it has deleted a volume that it has never seen.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm.classes import frozen
from swarm.model.ids import NO_NODE, NodeId
from swarm.model.objects import Node
from swarm.model.specs import CsiPluginDescription, Topology
from swarm.model.states import NodeState, Role
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView


@frozen
class ControllerNeed:
    """The requirements that a controller must meet to serve a pending CSI call."""

    driver: str
    is_attachment: bool
    """True for a call that attaches or detaches a volume, and False for one that creates or deletes it."""
    topologies: tuple[Topology, ...] = ()
    """The topologies that the call is about. Empty if they are unknown or the plugin has none."""
    preferred_node_id: NodeId = NO_NODE
    last_failed_node_id: NodeId = NO_NODE


def list_plugin_instances(view: StoreView, driver: str) -> list[tuple[Node, CsiPluginDescription]]:
    """Return every node's report on this CSI plugin, including the sockets that have never responded."""
    return [(node, plugin) for node in view.nodes() for plugin in node.description.drivers if plugin.name == driver]


def is_within_topologies(plugin: CsiPluginDescription, topologies: Collection[Topology]) -> bool:
    """Return whether the plugin's node is in one of the topologies. An empty collection stands for the whole cluster."""
    return not topologies or any(topology.contains_topology(plugin.topology) for topology in topologies)


def choose_controller_node(view: StoreView, need: ControllerNeed) -> Node | None:
    """Return the node that should make the call, or None if no suitable controller is available."""

    def rank(instance: tuple[Node, CsiPluginDescription]) -> tuple[bool, bool, bool, bool, NodeId]:
        node, plugin = instance
        return (
            node.id == need.last_failed_node_id,
            node.id != need.preferred_node_id,
            not is_within_topologies(plugin, need.topologies),
            node.role is not Role.MANAGER,
            node.id,
        )

    available = [
        (node, plugin)
        for node, plugin in _list_suitable_controllers(view, need)
        if not plugin.problem and node.status.state is NodeState.READY
    ]
    return min(available, key=rank)[0] if available else None


def _list_suitable_controllers(view: StoreView, need: ControllerNeed) -> list[tuple[Node, CsiPluginDescription]]:
    """Return the controllers that could serve the call if they and their nodes were healthy."""
    instances = list_plugin_instances(view, need.driver)
    controllers = [
        (node, plugin) for node, plugin in instances if (plugin.attaches if need.is_attachment else plugin.creates)
    ]
    certain = [
        (node, plugin)
        for node, plugin in controllers
        if not _is_node_local(plugin) or is_within_topologies(plugin, need.topologies)
    ]
    # A node plugin without a controller suggests that the controllers serve other nodes too, but its own controller may
    # merely not have started. A wrong guess makes an attachment fail and be retried, whereas a deletion would count as
    # done. Creation and deletion therefore rely on the guess only if there is no other controller to wait for.
    is_split = any(plugin.node_name and not (plugin.creates or plugin.attaches) for _, plugin in instances)
    return controllers if is_split and (need.is_attachment or not certain) else certain


def _is_node_local(plugin: CsiPluginDescription) -> bool:
    return bool(plugin.node_name) and plugin.node_name in plugin.topology.segments.values()


def explain_missing_controller(view: StoreView, need: ControllerNeed) -> str:
    """Return why no node can make the call, or an empty string if one can."""
    if choose_controller_node(view, need) is not None:
        return ""
    subject = f"the controller plugin of driver {need.driver}"
    for node, plugin in _list_suitable_controllers(view, need):
        name = format_node_name(view, node.id)
        if node.status.state is not NodeState.READY:
            return f"{subject} is on {name}, which is {node.status.state.name.lower()}"
        return f"{subject} on {name} is not working: {plugin.problem}"
    has_others = bool(_list_suitable_controllers(view, ControllerNeed(need.driver, need.is_attachment)))
    where = f" in {' or '.join(map(str, need.topologies))}" if has_others else ""
    # A socket that has not responded since its daemon started may be the missing controller.
    return f"no node{where} runs {subject}{describe_failing_socket(view, need.driver)}"


def describe_failing_socket(view: StoreView, driver: str) -> str:
    """Return the error of one of the plugin's sockets as a suffix for a message, or an empty string if all of them work."""
    for node, plugin in list_plugin_instances(view, driver):
        if plugin.problem:
            return f": on {format_node_name(view, node.id)}, {plugin.problem}"
    return ""
