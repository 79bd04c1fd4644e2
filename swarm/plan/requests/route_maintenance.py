"""Decides the requests that start and end the maintenance of hosts. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial

from attrs import evolve

from swarm.model.changes import Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant
from swarm.model.ingress.maintenance import Maintenance, prepare_page
from swarm.model.ingress.names import find_host_problem
from swarm.model.store.view import StoreView
from swarm.model.users import User, UserRole, owns_name, owns_stack
from swarm.plan.ingress.maintenance import find_maintenance, list_routing_stacks
from swarm.plan.ingress.ownership import HostOwnership
from swarm.plan.requests.lookup import require_cluster
from swarm.plan.requests.routes import require_current_proxies

HOSTS_MAX = 2_000
PAGES_BYTES_MAX = 600_000
"""The maximum number of hosts in maintenance, and the maximum total size of their own pages. Every change of the
cluster object rewrites them.
"""
_DEPLOYER_DIVISOR = 4
"""One deployer may use a quarter of both limits, so that room remains for other users."""


def start_maintenance(
    view: StoreView, hosts: Sequence[str], page: bytes | None, user: User | None, now: Instant
) -> Transaction:
    """Return the transaction that puts routed hosts in maintenance. Without `page`, a host that is already in
    maintenance keeps its page.

    `user` is None for an operator on a node. Raises INVALID, NOT_FOUND, DENIED or PRECONDITION.
    """
    try:
        prepared = "" if page is None else prepare_page(page)
    except ValueError as error:
        raise SwarmError(ErrorCode.INVALID, str(error)) from None
    records = dict(require_cluster(view).maintenance)
    for host in _list_distinct_hosts(hosts):
        _authorize_routed_host(view, host, user)
        old = find_maintenance(view, host) or Maintenance(now, ())
        records[host] = Maintenance(old.since, list_routing_stacks(view, host), prepared or old.page)
    require_current_proxies(view, "maintenance pages")
    if _find_exceeded_limit(records, user):
        # Records of hosts without routes are kept until now, because a deploy or rollback may restore the routes.
        records = {host: it for host, it in records.items() if host in hosts or find_maintenance(view, host)}
    if text := _find_exceeded_limit(records, user):
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "omit --page, or end the maintenance of other hosts"})
    return _store_records(view, records)


def end_maintenance(view: StoreView, hosts: Sequence[str], user: User | None) -> Transaction:
    """Return the transaction that ends the maintenance of these hosts. A routed host need not be in maintenance."""
    records = dict(require_cluster(view).maintenance)
    for host in _list_distinct_hosts(hosts):
        record = records.pop(host, None)
        is_own = record is not None and (user is None or any(owns_stack(user, it) for it in record.stacks))
        if view.routes.list_uses(host) or not is_own:
            _authorize_routed_host(view, host, user)
    return _store_records(view, records)


def _list_distinct_hosts(hosts: Sequence[str]) -> list[str]:
    if not 0 < len(hosts) <= HOSTS_MAX:
        raise SwarmError(ErrorCode.INVALID, f"name between 1 and {HOSTS_MAX} hosts")
    for problem in filter(None, map(find_host_problem, hosts)):
        raise SwarmError(ErrorCode.INVALID, problem, {"hint": "name a host without a scheme, path or port"})
    return [*dict.fromkeys(hosts)]


def _authorize_routed_host(view: StoreView, host: str, user: User | None) -> None:
    """Raise NOT_FOUND if the host has no route, and DENIED if the user may not change its routes."""
    services = [*filter(None, map(view.service, dict.fromkeys(use.service_id for use in view.routes.list_uses(host))))]
    if not services:
        raise SwarmError(ErrorCode.NOT_FOUND, f"no service routes {host}", {"hint": "`swarm route ls` lists the hosts"})
    if user is None or user.access is UserRole.ADMIN:
        return
    owns = partial(owns_name, user)
    if not any(owns(it.spec.name) and not HostOwnership(view, it, owns).find_foreign_hold(host) for it in services):
        text = f"{user.name} may not change the maintenance of {host}, which belongs to another stack"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "ask an admin"})


def _find_exceeded_limit(records: Mapping[str, Maintenance], user: User | None) -> str:
    """Describe the limit of the cluster or of the deployer that the records exceed. Return "" if there is none."""
    groups = [("hosts", [*records.values()], 1)]
    if user is not None and user.access is not UserRole.ADMIN:
        own = [it for it in records.values() if any(owns_stack(user, stack) for stack in it.stacks)]
        groups.append(("hosts of one deployer", own, _DEPLOYER_DIVISOR))
    for noun, group, divisor in groups:
        hosts_max, bytes_max = HOSTS_MAX // divisor, PAGES_BYTES_MAX // divisor
        if len(group) > hosts_max or sum(len(it.page.encode()) for it in group) > bytes_max:
            return f"at most {hosts_max} {noun} can be in maintenance, with {bytes_max // 1000} kB of pages in total"
    return ""


def _store_records(view: StoreView, records: dict[str, Maintenance]) -> Transaction:
    cluster = require_cluster(view)
    return () if records == cluster.maintenance else (Update(evolve(cluster, maintenance=records)),)
