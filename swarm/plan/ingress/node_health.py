"""Finds the problems of the ingress nodes, which affect all routes alike. Pure."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.features import Feature
from swarm.model.objects import Node
from swarm.model.released_facts import is_limitation
from swarm.model.reports.routes import ProblemKind, RouteProblem, Severity
from swarm.model.specs import IngressSettings
from swarm.model.states import Membership
from swarm.model.store.node_names import format_node_name
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.plan.formatting import format_list, truncate_text
from swarm.plan.holds import explain_hold
from swarm.plan.ingress.nodes import matches_ingress_constraints

NODE_TEXT_CHARS_MAX = 300
"""The maximum number of characters kept from a message that a node reports. The message is repeated for each route."""
OLD_NODE_MESSAGE = "it runs an older version of swarm; upgrade it, or exclude it with --ingress-constraint"


@frozen
class IngressHealth:
    """The state of the proxies of a cluster that has routes."""

    problems: tuple[RouteProblem, ...]
    """The problems of the whole cluster and of each node. A node's failure has severity `OUTAGE` if no node serves routes."""
    refusals: dict[str, list[RouteProblem]]
    """A problem for each node whose proxy cannot load a certificate, keyed by the certificate's host."""
    skipped_routes: dict[str, list[RouteProblem]]
    """A problem for each node whose proxy has skipped a route as invalid, keyed by the route's host."""
    refused_ports: dict[str, list[tuple[str, str]]]
    """A (node name, reason) pair for each serving node that cannot open a port. The key is the port, such as
    `61000/tcp`.
    """
    serving_count: int
    """The number of reachable ingress nodes whose proxy works."""


def is_selected_for_ingress(settings: IngressSettings, node: Node) -> bool:
    """Return True if the node has joined the cluster and matches the ingress constraints.

    Unlike `is_ingress_node`, this includes nodes whose version is too old to run a proxy, so that they can be reported.
    """
    # A node without a hostname has joined but has not described itself yet, so its version is unknown.
    has_joined = node.spec.membership is Membership.ACCEPTED and bool(node.description.hostname)
    return has_joined and matches_ingress_constraints(settings, node)


def is_too_old_for_ingress(settings: IngressSettings, node: Node) -> bool:
    """Return True if the node cannot run a proxy, or if its proxy would refuse the load balancer's connections."""
    return node.description.version < (Feature.PROXY_PROTOCOL if settings.has_proxy_protocol else Feature.ROUTES)


def describe_proxy_failure(view: StoreView, node: Node) -> str:
    """Explain why a node that is selected for ingress serves no routes. Return an empty string if it serves them."""
    is_too_old = is_too_old_for_ingress(get_ingress_settings(view), node)
    reason = node.description.proxy_error
    if is_too_old:
        reason = explain_hold([node], Feature.PROXY_PROTOCOL) or OLD_NODE_MESSAGE
    return (
        reason and f"{format_node_name(view, node.id)} serves no routes: {truncate_text(reason, NODE_TEXT_CHARS_MAX)}"
    )


def assess_ingress_nodes(view: StoreView) -> IngressHealth:
    """Return the state of the proxies. Unreachable nodes are ignored, because their reports are out of date."""
    settings = get_ingress_settings(view)
    selected = [node for node in view.nodes() if is_selected_for_ingress(settings, node)]
    reachable = [node for node in selected if not node.status.state.is_unreachable]
    failures = {node.id: text for node in reachable if (text := describe_proxy_failure(view, node))}
    problems: list[RouteProblem] = []
    if not reachable:
        text = _explain_missing_nodes(view, settings, selected)
        problems.append(RouteProblem(ProblemKind.NO_INGRESS_NODE, Severity.OUTAGE, text))
    severity = Severity.OUTAGE if len(failures) == len(reachable) else Severity.WARNING
    problems += [
        RouteProblem(ProblemKind.NODE_FAILED, severity, text, format_node_name(view, id))
        for id, text in failures.items()
    ]
    refusals: dict[str, list[RouteProblem]] = {}
    skipped_routes: dict[str, list[RouteProblem]] = {}
    refused_ports: dict[str, list[tuple[str, str]]] = {}
    for node in (node for node in reachable if node.id not in failures):
        name = format_node_name(view, node.id)
        for port, reason in node.description.refused_ports:
            refused_ports.setdefault(port, []).append((name, truncate_text(reason, NODE_TEXT_CHARS_MAX)))
        if node.description.has_outdated_proxy:
            text = f"{name} still runs a proxy whose program or library an upgrade has replaced"
            problems.append(RouteProblem(ProblemKind.PROXY_OUTDATED, Severity.NOTE, text, name))
        for host, reason in node.description.refused_certificates:
            if is_limitation(node.description, reason):
                text = f"{name} does not serve all routes of {host}: {reason}"
                problem = RouteProblem(ProblemKind.ROUTE_SKIPPED, Severity.WARNING, text, name)
                skipped_routes.setdefault(host, []).append(problem)
                continue
            text = f"{name} cannot load the certificate of {host}: {reason}"
            refusal = RouteProblem(
                ProblemKind.CERTIFICATE, Severity.WARNING, truncate_text(text, NODE_TEXT_CHARS_MAX), name
            )
            refusals.setdefault(host, []).append(refusal)
    return IngressHealth(tuple(problems), refusals, skipped_routes, refused_ports, len(reachable) - len(failures))


def _explain_missing_nodes(view: StoreView, settings: IngressSettings, selected: list[Node]) -> str:
    if selected:
        return f"no ingress node is reachable: {format_list([format_node_name(view, node.id) for node in selected])}"
    return (
        f"no node matches --ingress-constraint {', '.join(settings.constraints)}: label a node, or change the "
        "constraint with `swarm cluster update`"
    )
