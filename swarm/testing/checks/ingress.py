"""Checks the proxies of the simulated hosts against the store.

`find_proxy_problem` checks the proxies once the cluster has converged. `ProxyChecker` checks these invariants after
every change to a proxy, even during faults:

- For each routed host name, a proxy serves only configurations that were committed to the store, and never returns to
  an earlier one. Having no routes counts as a configuration, so a proxy must not lose routes when its daemon restarts
  or the leader changes.
- A host name or path is never served without access control while one of its routes has `auth` or `allow`, and its requests
  never go to another service's port.
- Only a node that is or has been an ingress node receives routes and keys.
- A proxy is not stopped while it has routes to serve.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from functools import partial

import trio

from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.store.store import Store
from swarm.plan.ingress.hosts import build_proxy_settings, build_routed_host
from swarm.plan.ingress.nodes import list_ingress_nodes
from swarm.plan.ingress.proxy_state import Site
from swarm.plan.ingress.sites import build_site
from swarm.testing.checks.checkers import Checkers
from swarm.testing.doubles.proxy import MemoryProxy
from swarm.testing.sim.machine import SimMachine

LATE_STOP_S = 30.0
"""The tolerance, in seconds, for an outdated instruction to stop a proxy. A node may stop its proxy despite having
routes if it had ceased to serve routes no longer than this before the proxy started. The instruction and the routes
reach the node on different connections, so they can arrive out of order.
"""


def find_proxy_problem(store: Store, proxies: Mapping[NodeId, MemoryProxy]) -> str:
    """Describe the first proxy that differs from the store, or return "" if all are correct."""
    serving = _list_serving_nodes(store)
    for node_id, proxy in proxies.items():
        node = store.node(node_id)
        if node is None:
            continue
        if node_id in serving:
            if problem := _find_difference(store, node, proxy):
                return f"the proxy of node {node_id} {problem}"
        elif proxy.files is not None or node.description.proxy_error:
            return f"node {node_id} serves no routes, but still has a proxy's keys or reports a proxy error"
    return ""


def _list_serving_nodes(store: Store) -> set[NodeId]:
    return {node.id for node in list_ingress_nodes(store)} if store.routes.has_routes else set()


def _find_difference(store: Store, node: Node, proxy: MemoryProxy) -> str:
    served, error = proxy.served, node.description.proxy_error
    if served is None:
        return "" if proxy.start_error and error == proxy.start_error else f"is not running, and reports {error!r}"
    if error:
        return f"is running, but reports {error!r}"
    hosts = {route.host for service in store.services() for route in service.spec.routes}
    expected = [routed for host in sorted(hosts) if (routed := build_routed_host(store, host)) is not None]
    if served.sites != {routed.site.host: routed.site for routed in expected}:
        return f"serves {dict(served.sites)}, expected {[routed.site for routed in expected]}"
    certificates = {each.certificate.host: each.certificate for each in expected if each.certificate is not None}
    if served.certificates != {host: each for host, each in certificates.items() if host not in proxy.refused}:
        return f"has other certificates than the stored ones of {sorted(certificates)}"
    return "" if served.settings == build_proxy_settings(store) else f"has the outdated settings {served.settings}"


def _covers(scope: tuple[str, ...], other: tuple[str, ...]) -> bool:
    return not scope or (bool(other) and set(other) <= set(scope))


class ProxyChecker:
    """A checker that verifies the module's invariants after every change to a proxy. Create it before the first route
    exists, and pass each simulated machine to `watch`.
    """

    def __init__(self, checkers: Checkers) -> None:
        self._checkers = checkers
        self._history: defaultdict[str, list[Site | None]] = defaultdict(lambda: [None])
        """The committed states of each host, in order. None stands for a host without routes."""
        self._hosts_of_port: defaultdict[int, set[str]] = defaultdict(set)
        """For each hidden port, the host names that have been routed to it since it was assigned to its current service."""
        self._port_owners: dict[int, str] = {}
        self._serving: set[NodeId] = set()
        self._served_until: dict[NodeId, float] = {}
        """The time at which each node last ceased to be an ingress node of a cluster with routes."""
        self._positions: defaultdict[SimMachine, dict[str, int]] = defaultdict(dict)
        """The index in `_history` of the state that each proxy serves, by host."""
        self._started_at: dict[SimMachine, float] = {}
        checkers.on_event.append(self._handle_event)

    def watch(self, machine: SimMachine) -> None:
        machine.proxy.on_change = partial(self._check_proxy, machine)

    def _handle_event(self, event: Event) -> None:
        if event.kind in (Kind.SERVICE, Kind.CERTIFICATE, Kind.NODE, Kind.CLUSTER):
            self.record_store()

    def record_store(self) -> None:
        """Add the committed state to the history. Call this after a restore, which emits no events."""
        store = self._checkers.store
        serving = _list_serving_nodes(store)
        self._served_until.update(dict.fromkeys(self._serving - serving, trio.current_time()))
        self._serving = serving
        for service in store.services():
            for route in service.spec.routes:
                if self._port_owners.get(route.hidden_port) != service.id and route.hidden_port:
                    self._port_owners[route.hidden_port] = service.id
                    self._hosts_of_port[route.hidden_port].clear()
                self._hosts_of_port[route.hidden_port].add(route.host)
        for host in sorted({*self._history, *store.routes.list_hosts()}):
            site = build_site(store, host)
            if site != self._history[host][-1]:
                self._history[host].append(site)
                self._check_protection(host, site)

    def _check_protection(self, host: str, site: Site | None) -> None:
        routes = [route for each in self._checkers.store.services() for route in each.spec.routes if route.host == host]
        if site is not None and any(
            (route.auth and (site.logins is None or not _covers(site.login_scope, route.auth_scope)))
            or (route.allow and (not site.allow or not _covers(site.allow_scope, route.allow_scope)))
            for route in routes
        ):
            self._checkers.fail(f"{host} is open although one of its routes protects it")

    def _check_proxy(self, machine: SimMachine) -> None:
        node_id, state = NodeId(machine.node_id), machine.proxy.files
        if state is None:
            started_at = self._started_at.pop(machine, -math.inf)
            if node_id in self._serving and self._served_until.get(node_id, -math.inf) < started_at - LATE_STOP_S:
                self._checkers.fail(f"{machine.name} stopped its proxy although it has routes to serve")
            self._checkers.probe("proxy stopped")
            return
        self._started_at.setdefault(machine, trio.current_time())
        if node_id not in self._serving and node_id not in self._served_until:
            self._checkers.fail(f"{machine.name} got routes and keys although it has never been an ingress node")
        for host in sorted({*self._history, *state.sites}):
            self._check_site(machine, host, state.sites.get(host))
        self._checkers.probe("proxy changed")

    def _check_site(self, machine: SimMachine, host: str, site: Site | None) -> None:
        history, positions = self._history[host], self._positions[machine]
        position = positions.get(host, 0)
        if site not in history[position:]:
            self._checkers.fail(
                f"{machine.name} went from {history[position]} to {site}, which is no later state of {host}"
            )
            return
        positions[host] = history.index(site, position)
        for target in () if site is None else site.targets:
            for port in filter(None, (target.port, target.canary_port)):
                if host not in self._hosts_of_port[port]:
                    self._checkers.fail(
                        f"{machine.name} routes {host} to port {port}, which belongs to another service"
                    )
