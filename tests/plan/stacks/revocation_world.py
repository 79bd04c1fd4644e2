"""Provides a test world with one protected host, and four clients that its rules admit or deny."""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.ingress.syntax import parse_route
from swarm.model.specs import Dependency, ServiceSpec
from swarm.model.stacks import FailurePolicy, StackDeclaration
from swarm.plan.ingress.logins import hash_login
from swarm.plan.ingress.sites import build_site
from swarm.plan.requests.secrets import pin_file_versions
from swarm.plan.requests.services import remove_service, rollback_service, update_service
from tests.plan.ingress.admission_world import RouteWorld, make_spec
from tests.plan.stacks.test_route_rollback import make_web
from tests.plan.stacks.world import OPERATOR, declare, secret

ADDRESSES = {"a": "10.0.1.0/24", "b": "10.0.3.0/24", "c": "10.0.5.0/24", "d": "10.0.7.0/24"}
"""The address range of each client. A group of clients is written as a string, such as `ab`."""
KINDS = ["allow", "auth", "rotation"]
"""The ways to admit a group: by addresses, by a secret of its own, or by the content of the stack's one secret.

With the further kind `scope`, each client stands for a stranger's requests for one path, such as `/a`.
"""


def format_logins(group: str) -> bytes:
    return "\n".join(f"{client}:pw" for client in group).encode()


class RevocationWorld(RouteWorld):
    """A world whose stack is updated one service at a time: `db`, the services of the host `a.test`, and `web`."""

    def __init__(self, kind: str) -> None:
        super().__init__()
        self.kind = kind

    def format_route(self, name: str, group: str) -> str:
        if self.kind == "allow":
            return f"a.test/{name}:80," + ",".join(f"allow={ADDRESSES[client]}" for client in group)
        if self.kind == "scope":
            covered = [client for client in "abcde" if client not in group]
            return f"a.test/{name}:80,allow=192.0.2.0/24," + ",".join(f"allow_scope=/{it}" for it in covered)
        if self.kind == "auth" and not self.secrets(f"shop_{group}"):
            self.put_secret(f"shop_{group}", format_logins(group))
        return f"a.test/{name}:80,auth=shop_{group if self.kind == 'auth' else 'logins'}"

    def declare_version(self, version: int, **groups: str) -> StackDeclaration:
        """Declare a service for each keyword. It admits that group, or has no route if the group is empty."""

        def build(name: str, group: str) -> ServiceSpec:
            routes = [self.format_route(name, group)] if group else []
            after = tuple([Dependency(f"shop_{it}") for it in ("db", *groups) if it < name])
            return make_spec(f"shop_{name}", *routes, image=f"app:{version}", after=after)

        specs = [make_spec("shop_db", image=f"db:{version}"), *(build(*item) for item in groups.items())]
        web = make_web(version, after=tuple(Dependency(spec.name) for spec in specs))
        logins = format_logins(max(groups.values(), default="")) if self.kind == "rotation" else b""
        return declare(*specs, web, files=(secret(logins, "shop_logins"),) if logins else ())

    def start_release(self, declaration: StackDeclaration, image: str, **options: Any) -> None:
        """Deploy, and run until the release has started a task of this image."""
        assert self.deploy(declaration, FailurePolicy.ROLLBACK, prune=True, **options).problems == ()
        self.pass_time(120, until=lambda: image in self.runs(image.partition(":")[0]))
        self.pass_time(0.1)
        assert self.release.is_running

    def set_clients(self, name: str, group: str) -> None:
        """Make one service admit this group, as an operator."""
        if self.kind == "rotation":
            self.put_secret("shop_logins", format_logins(group))
        else:
            self.set_routes(name, self.format_route(name, group))

    def set_routes(self, name: str, *routes: str) -> None:
        stored = self.service(f"shop_{name}")
        spec = pin_file_versions(self.store, evolve(stored.spec, routes=tuple(map(parse_route, routes))))
        self.commit(*self.admit(update_service(self.store, stored.id, stored.version, spec, NodeId("a"), self.now)))

    def roll_back_service(self, name: str, number: Any = None, by: str = OPERATOR) -> None:
        self.commit(*self.admit(rollback_service(self.store, f"shop_{name}", number, NodeId(by), self.now)[1], by))

    def remove_service(self, name: str) -> None:
        self.commit(*self.admit(remove_service(self.store, f"shop_{name}")[1]))

    @property
    def admitted(self) -> str:
        """The clients that the proxies admit."""
        site = build_site(self.store, "a.test")
        if self.kind == "scope" and site is not None and site.allow:
            return "".join(client for client in ADDRESSES if site.allow_scope and f"/{client}" not in site.allow_scope)
        return "".join(
            client
            for client, address in ADDRESSES.items()
            if site is not None
            and (site.logins is None or hash_login(format_logins(client)) in site.logins)
            and (not site.allow or address in site.allow)
        )
