"""Decides which nodes run a proxy, and therefore receive the private keys of all certificates. Pure."""

from __future__ import annotations

from swarm.model.features import Feature
from swarm.model.objects import Node
from swarm.model.placement.constraints import ConstraintError, compile_constraints
from swarm.model.specs import IngressSettings
from swarm.model.states import Membership
from swarm.model.store.view import StoreView


def matches_ingress_constraints(settings: IngressSettings, node: Node) -> bool:
    """Return True if the settings select the node, even if its version is too old to run a proxy."""
    try:
        return compile_constraints(settings.constraints).matches(node)
    except ConstraintError:
        return False  # a constraint that cannot be read must not give keys to every node


def is_ingress_node(settings: IngressSettings, node: Node) -> bool:
    """Return True if the node runs a proxy while the cluster has routes. A drained or unreachable node still does."""
    return (
        node.spec.membership is Membership.ACCEPTED
        and node.description.version >= Feature.ROUTES
        and matches_ingress_constraints(settings, node)
    )


def list_nodes_without_route_options(view: StoreView) -> list[Node]:
    """Return the reachable ingress nodes that ignore the scopes of access rules, the options of routes, and maintenance."""
    outdated = [node for node in list_ingress_nodes(view) if node.description.version < Feature.ROUTE_OPTIONS]
    return [node for node in outdated if not node.status.state.is_unreachable]


def list_ingress_nodes(view: StoreView) -> list[Node]:
    """Return the cluster's ingress nodes, including the unreachable ones."""
    cluster = view.cluster
    return [] if cluster is None else [node for node in view.nodes() if is_ingress_node(cluster.settings.ingress, node)]
