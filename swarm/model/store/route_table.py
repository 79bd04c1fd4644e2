"""Holds the store's index of routes. Readers access it as `StoreView.routes`; only the store changes it."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm.classes import frozen
from swarm.model.certificates import to_wildcard
from swarm.model.ids import ServiceId
from swarm.model.objects import Revision, Service
from swarm.model.specs import Route
from swarm.model.store.consumers import ConsumerIndex, update_consumer_index


@frozen(weakref_slot=False)
class RouteUse:
    """A route in a service's current spec, together with the ID and name of that service."""

    service_id: ServiceId
    service_name: str
    route: Route
    rank: int = 0
    """The precedence among routes with the same `make_route_key`. The lowest rank wins; see `Service.route_ranks`."""


def make_route_key(route: Route) -> str:
    """Return the key by which duplicate routes are detected: the host, the path, and whether the route is a canary."""
    return f"{route.host}{route.path}{' canary' if route.share else ''}"


class RouteTable:
    """An index of the routes in the services' current specs, and of the hosts and hidden ports of stored revisions."""

    __slots__ = ("_by_host", "_by_port", "_by_wildcard", "_released", "_services", "_uses")

    def __init__(self) -> None:
        self._uses: dict[str, dict[ServiceId, tuple[RouteUse, ...]]] = {}
        self._services: dict[ServiceId, None] = {}
        self._by_host: ConsumerIndex[str] = {}
        self._by_wildcard: ConsumerIndex[str] = {}
        """For each wildcard, the revisions that route that wildcard or any host that it covers."""
        self._by_port: ConsumerIndex[int] = {}
        self._released: dict[int, None] = {}
        """The hidden ports that no stored revision uses anymore, in the order of their release. Store snapshots omit
        this list, so it may differ between managers.
        """

    # --- current routes --------------------------------------------------------------------------------------------
    @property
    def has_routes(self) -> bool:
        """Whether the current spec of any service has a route."""
        return bool(self._uses)

    def list_hosts(self) -> Collection[str]:
        """Return a live view of the routed hosts, including wildcards. The order may differ between managers."""
        return self._uses.keys()

    def list_services(self) -> Collection[ServiceId]:
        """Return a live view of the services whose current spec has routes. The order may differ between managers."""
        return self._services.keys()

    def list_uses(self, host: str) -> list[RouteUse]:
        """Return the routes of all services on exactly this host or wildcard.

        They are sorted by path. Within a path, ordinary routes come before canaries, and lower ranks come first.
        """
        uses = [use for of_service in self._uses.get(host, {}).values() for use in of_service]
        return sorted(uses, key=lambda use: (use.route.path, bool(use.route.share), use.rank, use.service_name))

    def follow_redirects(self, hosts: Iterable[str]) -> set[str]:
        """Return these hosts and every host that they redirect to, on any path, directly or through other redirects."""
        seen = set(hosts)
        pending = [*seen]
        while pending:
            current = pending.pop()
            uses = self.list_uses(current) or self.list_uses(to_wildcard(current))
            targets = {use.route.redirect for use in uses if use.route.redirect} - seen
            seen |= targets
            pending += targets
        return seen

    # --- stored revisions ------------------------------------------------------------------------------------------
    def list_revisions(self, host: str) -> list[Revision]:
        """Return the stored revisions that route exactly this host or wildcard."""
        found = self._by_host.get(host, {})
        return [found[key] for key in sorted(found)]

    def find_overlapping_revisions(self, host: str) -> list[Revision]:
        """Return the stored revisions that route `host` or the wildcard that covers it. If `host` is itself a wildcard,
        include the revisions that route any host that it covers.
        """
        if host.startswith("*."):
            found = self._by_wildcard.get(host, {})
        else:
            found = {**self._by_host.get(host, {}), **self._by_host.get(to_wildcard(host), {})}
        return [found[key] for key in sorted(found)]

    def get_hidden_port_owner(self, number: int) -> ServiceId | None:
        """Return the service, possibly a removed one, that has this hidden port in a stored revision, or None."""
        return next((revision.service_id for revision in self._by_port.get(number, {}).values()), None)

    def list_hidden_port_numbers(self) -> Collection[int]:
        """Return a live view of the hidden ports of all stored revisions."""
        return self._by_port.keys()

    def list_released_ports(self) -> Collection[int]:
        """Return a live view of the hidden ports that were once in use and are now free, in the order of their release.

        The list is not part of store snapshots, so it has only the releases that this manager has applied itself.
        """
        return self._released.keys()

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put(self, before: Service | None, after: Service | None) -> None:
        """Replace a service's routes."""
        if before is not None and before.spec.routes:
            del self._services[before.id]
            for host in {route.host for route in before.spec.routes}:
                del self._uses[host][before.id]
                if not self._uses[host]:
                    del self._uses[host]
        if after is not None and after.spec.routes:
            self._services[after.id] = None
            for route in after.spec.routes:
                use = RouteUse(after.id, after.spec.name, route, after.route_ranks.get(make_route_key(route), 0))
                of_host = self._uses.setdefault(route.host, {})
                of_host[after.id] = (*of_host.get(after.id, ()), use)

    def put_revision(self, revision: Revision, *, is_stored: bool) -> None:
        routes = revision.spec.routes
        if not routes:
            return
        hosts = {route.host for route in routes}
        ports = sorted({route.hidden_port for route in routes if route.hidden_port})
        update_consumer_index(self._by_host, hosts, revision, is_stored=is_stored)
        update_consumer_index(self._by_wildcard, set(map(to_wildcard, hosts)), revision, is_stored=is_stored)
        update_consumer_index(self._by_port, ports, revision, is_stored=is_stored)
        for number in ports:
            if number in self._by_port:
                self._released.pop(number, None)
            else:
                self._released[number] = None
