"""Provides a test world that changes routes the way the control API does, as an operator or as a deployer."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Transaction
from swarm.model.errors import SwarmError
from swarm.model.ids import NodeId
from swarm.model.ingress.syntax import parse_route
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import FailureAction, FileKind
from swarm.model.users import User, UserRole
from swarm.plan.ingress.proxy_state import Site
from swarm.plan.ingress.sites import build_site
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.route_inheritance import pass_on_access_rules
from swarm.plan.requests.secrets import create_file, update_file
from swarm.plan.requests.service_specs import normalize_service_spec
from swarm.plan.requests.services import create_service, update_service
from swarm.plan.requests.transactions import check_manager_versions
from swarm.wire.messages.secrets import UpdateFile
from tests.plan.stacks.world import OPERATOR, StackWorld, secret

ANNA, BOB = "@anna", "@bob"
"""Two users with the deployer role. Anna owns the stacks `shop` and `wiki`, and Bob owns `blog`."""
ROLLS_BACK = UpdateConfig(failure_action=FailureAction.ROLLBACK)


def make_spec(name: str, *routes: str, image: str = "app:1", **fields: Any) -> ServiceSpec:
    """Build the spec of a service. It belongs to the stack that its name begins with, unless `labels` is given."""
    labels = {STACK_LABEL: name.partition("_")[0]} if "_" in name else {}
    parsed = tuple(map(parse_route, routes))
    return ServiceSpec(name, TaskSpec(ContainerSpec(image)), **{"labels": labels, "routes": parsed, **fields})


def expect_refusal(action: Callable[..., object], *args: Any, **options: Any) -> str:
    """Return the text of the error that `action` raises."""
    with pytest.raises(SwarmError) as caught:
        action(*args, **options)
    return caught.value.text


class RouteWorld(StackWorld):
    """A world with two deployers."""

    def __init__(self) -> None:
        super().__init__()
        self.warnings: tuple[str, ...] = ()
        """The warnings of the latest request."""
        self.set_users(User("anna", UserRole.DEPLOYER, ("shop", "wiki")), User("bob", UserRole.DEPLOYER, ("blog",)))

    def decide(self, name: str, *routes: str, by: str = OPERATOR, **fields: Any) -> Transaction:
        """Return the transaction that creates the service or replaces its spec."""
        view, stored, author = self.store, self.store.get_service_by_name(name), NodeId(by)
        requested = make_spec(name, *routes, **fields)
        spec, self.warnings = normalize_service_spec(view, requested, stored, check_templates=lambda new, old: None)
        if stored is None:
            _, changes = create_service(view, spec, author, self.now, self.ids)
        else:
            changes = update_service(view, stored.id, stored.version, spec, author, self.now)
        return self.admit(changes, by)

    def admit(self, changes: Transaction, by: str = OPERATOR) -> Transaction:
        """Authorize a request's transaction, and return it with the changes that the leader adds, such as inherited rules."""
        changes, _ = pass_on_access_rules(self.store, authorize_changes(self.store, changes, NodeId(by)), by, self.now)
        check_manager_versions(self.store, changes)
        return changes

    def put(self, name: str, *routes: str, **options: Any) -> None:
        """Create the service or replace its spec, without running the planners."""
        self.commit(*self.decide(name, *routes, **options))

    def converge(self, name: str, *routes: str, **options: Any) -> None:
        """Create the service or replace its spec, and let the update finish."""
        self.put(name, *routes, **options)
        self.pass_time(60)

    def refuse(self, name: str, *routes: str, **options: Any) -> str:
        return expect_refusal(self.decide, name, *routes, **options)

    def is_accepted(self, transaction: Transaction) -> bool:
        """Try to commit a transaction. Return False if the store refuses it."""
        return self.rehearsal.commit([transaction])[0] == [None]

    def put_secret(self, name: str, data: bytes, by: str = OPERATOR, **fields: Any) -> None:
        """Create a secret, or rotate it."""
        if self.store.files.get_latest(FileKind.SECRET, name) is None:
            changes = create_file(self.store, evolve(secret(data, name), labels={}, **fields), self.now)
        else:
            changes = update_file(self.store, UpdateFile(FileKind.SECRET, name, data), NodeId(by), self.now)
        self.commit(*authorize_changes(self.store, changes, NodeId(by)))

    def get_site(self, host: str) -> Site:
        site = build_site(self.store, host)
        assert site is not None, f"{host} is not routed"
        return site

    def map_paths(self, host: str) -> dict[str, str]:
        """Return the service that serves each path of a host."""
        site = build_site(self.store, host)
        return {} if site is None else {target.path: target.service for target in site.targets}

    def list_numbers(self, name: str) -> list[int]:
        """Return the hidden port of each of the service's routes."""
        return [route.hidden_port for route in self.service(name).spec.routes]

    def list_hosts(self, name: str) -> list[str]:
        return sorted(route.host for route in self.service(name).spec.routes)
