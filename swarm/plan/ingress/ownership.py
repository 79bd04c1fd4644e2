"""Decides which stack a host name belongs to, and who may change the routes on it. Pure.

1. A service *holds* (reserves) the hosts that its current spec routes. While an update or a stack release is
   unfinished, the service also holds the hosts that a rollback would restore.
2. Two holds overlap if they name the same host, or if one is a wildcard that covers the other.
3. A host belongs to the stack that held it first. An admin may let services of other stacks route it too. These
   services are *guests* on the host.
4. A deployer (a user who may change only certain stacks) may change a host's routes only if every overlapping hold
   belongs to the stack being changed. If that stack owns the host, the holds of guests are ignored. A guest's deployer
   may still remove the guest's routes, and change their port, their protocol and the version of their `auth` secret.

A service without a stack label is treated as part of the stack that its name begins with, if any.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from attrs import evolve

from swarm.classes import frozen
from swarm.model.certificates import to_wildcard
from swarm.model.ids import FileNumber
from swarm.model.objects import Revision, Service
from swarm.model.specs import Route, RouteProtocol, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.networks.stacks import find_stack, infer_stack


@frozen
class HostHold:
    """A service's reservation of a host or wildcard, which it routes now or would route again after a rollback."""

    host: str
    service: Service
    is_current: bool
    """Whether the service routes the host now, rather than only after a rollback."""

    @property
    def is_guest(self) -> bool:
        return self.host in self.service.guest_hosts


class HostOwnership:
    """A helper that determines which hosts one service may route, given the hosts that other stacks have reserved.

    An instance is valid only while the view does not change.
    """

    def __init__(self, view: StoreView, service: Service, owns_name: Callable[[str], bool] | None = None) -> None:
        """`service` has the new spec. If a deployer makes the change, `owns_name` returns True for the names of the
        services that the deployer owns. For any other author, `owns_name` is None.
        """
        self._view = view
        self._service = service
        self._stack = get_owning_stack(service.spec)
        self._owns_name = owns_name
        self._hosts_by_revision: dict[str, set[str]] = {}

    def find_foreign_hold(self, host: str) -> HostHold | None:
        """Return another stack's reservation that prevents the service from changing the host's routes, or None."""
        holds = [*self._iter_holds(host)]
        foreign = [hold for hold in holds if not self._is_own(hold.service)]
        own = [hold for hold in holds if self._is_own(hold.service) and hold.host in (host, to_wildcard(host))]
        if any(not hold.is_guest for hold in own):
            foreign = [hold for hold in foreign if not hold.is_guest]
        return min(foreign, key=lambda hold: (hold.is_guest, not hold.is_current, hold.host), default=None)

    def is_held(self, host: str) -> bool:
        """Return True if the service's stack already routes exactly this host or wildcard, or would after a rollback."""
        return any(hold.host == host and self._is_own(hold.service) for hold in self._iter_holds(host))

    def list_guest_hosts(self) -> tuple[str, ...]:
        """Return the new value of `Service.guest_hosts`: the hosts that the service routes although another stack owns
        them.
        """
        old = self._view.service(self._service.id)
        hosts = {route.host for route in self._service.spec.routes}
        is_same_stack = old is not None and get_owning_stack(old.spec) == self._stack
        added = hosts - {route.host for route in old.spec.routes} if old is not None and is_same_stack else hosts
        # A host that the service has dropped stays listed while a rollback can return to it.
        stored = {route.host for it in self._view.revisions_of(self._service.id) for route in it.spec.routes}
        kept = stored.intersection(self._service.guest_hosts) - added
        return tuple(sorted(kept | {host for host in added if self.find_foreign_hold(host) is not None}))

    def _is_own(self, other: Service) -> bool:
        stack = get_owning_stack(other.spec)
        if other.id == self._service.id:
            return stack == self._stack
        if self._owns_name is None:
            return stack == self._stack
        # A stack label proves nothing, because a deployer with host privileges can set any label.
        return self._owns_name(other.spec.name) and (stack == self._stack or not stack or not self._stack)

    def _iter_holds(self, host: str) -> Iterator[HostHold]:
        for revision in self._view.routes.find_overlapping_revisions(host):
            service = self._view.service(revision.service_id)
            if service is None or not _may_be_served(self._view, service, revision):
                continue
            if service.id == self._service.id and not self._is_own(service):
                continue  # the service is moving to another stack, and takes no rights with it
            if revision.id not in self._hosts_by_revision:
                self._hosts_by_revision[revision.id] = {route.host for route in revision.spec.routes}
            hosts = self._hosts_by_revision[revision.id]
            if host.startswith("*."):
                overlapping = sorted(other for other in hosts if to_wildcard(other) == host)
            else:
                overlapping = [other for other in (host, to_wildcard(host)) if other in hosts]
            yield from (HostHold(other, service, revision.number == service.revision) for other in overlapping)


def _may_be_served(view: StoreView, service: Service, revision: Revision) -> bool:
    """Return True if the revision is the current one, or if a failing update or release would restore it."""
    if service.can_create_tasks(revision.number):
        return True
    release = view.stacks.get_running_release(find_stack(service.spec)) if revision.number == service.previous else None
    current = view.revision(service.id, service.revision)
    return release is not None and current is not None and current.release == release.number


def get_owning_stack(spec: ServiceSpec) -> str:
    """Return the case-folded name of the service's stack, or an empty string if it has none.

    For a service without a stack label, the stack is inferred from the prefix of the service's name.
    """
    return find_stack(spec).casefold() or infer_stack(spec.name, "")


def list_claimed_hosts(old_spec: ServiceSpec | None, spec: ServiceSpec) -> list[str]:
    """Return the hosts whose ownership must be checked when a service changes from `old_spec` to `spec`, sorted.

    These are the hosts on which `spec` adds a route, or changes anything other than a route's port, protocol or secret
    version. If the service is new or moves to another stack, all of its hosts are returned.
    """
    is_same_stack = old_spec is not None and get_owning_stack(old_spec) == get_owning_stack(spec)
    old = set(map(_strip_backend, old_spec.routes)) if old_spec is not None and is_same_stack else set()
    return sorted({route.host for route in spec.routes if _strip_backend(route) not in old})


def _strip_backend(route: Route) -> Route:
    return evolve(route, port=0, hidden_port=0, protocol=RouteProtocol.HTTP, auth_number=FileNumber(0))


def describe_foreign_hold(host: str, hold: HostHold) -> str:
    """Return a message that says which stack or service owns the host. It reveals no path, port or secret of the owner."""
    stack = find_stack(hold.service.spec)
    owner = f"stack {stack}" if stack else f"service {hold.service.spec.name}"
    if hold.host == host:
        text = f"{host} belongs to {owner}"
    elif host.startswith("*."):
        text = f"{host} covers {hold.host}, which belongs to {owner}"
    else:
        text = f"{host} belongs to {owner}, which routes {hold.host}"
    return text if hold.is_current else f"{text} until its update has finished"
