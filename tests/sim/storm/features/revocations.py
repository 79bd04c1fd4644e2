"""Revokes the clients of a host while its stack is deployed, fails, and is rolled back.

Each client has an address and a login. Each new rule drops the oldest client, and no later file lists it again. The
other features may replace the routes at any time, so the check applies to each revision that a rollback writes.

The stack is that of the feature `releases`. Unless `routes` is enabled too, this feature only checks.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import product

import trio
from attrs import evolve

from swarm.model.cluster_files import make_auth_reference
from swarm.model.events import Event
from swarm.model.ingress.access import list_uncovered_paths
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service
from swarm.model.specs import Route, ServiceSpec
from swarm.model.stacks import FailurePolicy, StackDeclaration, StackFile
from swarm.model.states import FileKind, UpdateState
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import RollbackService
from swarm.wire.messages.secrets import UpdateFile
from swarm.wire.messages.stacks import DeployStack, RollbackStack
from tests.sim.storm.features.base import Action, Feature
from tests.sim.storm.features.releases import WEB, WORKER, Releases
from tests.sim.storm.features.routes import Routes
from tests.sim.storm.features.users import STACK

HOST, SECRET = f"staff.{STACK}.example.com", f"{STACK}_logins"


class Revocations(Feature):
    name = "revocations"

    def before_boot(self) -> None:
        self._oldest = 0
        """The number of the oldest client that has not been revoked."""
        self._releases = self.story.feature(Releases) if self.story.feature(Routes) else None
        if self._releases is not None:
            self._releases.complete = self._protect
        self.world.checkers.on_event.append(self._check_rollback)

    def actions(self) -> Sequence[Action]:
        return () if self._releases is None else (self.revoke_during_release, self.revoke_and_roll_back) * 2

    async def revoke_during_release(self) -> None:
        assert self._releases is not None
        declaration = self._releases.draw_declaration(may_break=True)
        await self.story.ask(DeployStack(declaration, on_failure=FailurePolicy.ROLLBACK, supports_routes=True))
        for _ in range(2):
            await trio.sleep(self.draw.uniform(0.0, 2.0))
            with suppress(SwarmError):
                await self._revoke()

    async def revoke_and_roll_back(self) -> None:
        name = await self._revoke()
        if self.draw.one_in(2):
            await self.story.ask(RollbackService(name))
        else:
            await self.story.ask(RollbackStack(STACK, self.draw.pick((1, None))))

    async def _revoke(self) -> str:
        """Revoke the oldest client by its login, or by its address on one service. Return that service's name."""
        name = self.pick_service(lambda spec: any(route.host == HOST for route in spec.routes)).spec.name
        self._oldest += 1

        def restrict(spec: ServiceSpec) -> ServiceSpec:
            routes = [evolve(it, allow=self._list_addresses()) if it.host == HOST else it for it in spec.routes]
            return evolve(spec, routes=tuple(routes))

        if self.draw.one_in(2):
            await self.story.ask_as_admin(UpdateFile(FileKind.SECRET, SECRET, self._format_logins()))
        else:
            await self.story.update(name, restrict)
        is_releasing = self.store.stacks.get_running_release(STACK) is not None
        self.world.checkers.probe(f"client revoked {'during a release' if is_releasing else 'between releases'}")
        return name

    def _list_addresses(self) -> tuple[str, ...]:
        return ("192.0.2.0/24", f"10.{self._oldest % 256}.0.0/16")

    def _format_logins(self) -> bytes:
        return b"anna:pw\nclient%d:pw" % self._oldest

    def _protect(self, declaration: StackDeclaration) -> StackDeclaration:
        """Return the declaration with routes on the host that admit the current clients."""
        if self.story.is_calm:
            return declaration  # the deploy that heals the stack must not conflict with a route that was moved
        route = Route(HOST, 80, auth=SECRET, allow=self._list_addresses())
        routes = {WEB: (route,), WORKER: (evolve(route, path="/jobs"),)}
        services = tuple([evolve(spec, routes=routes.get(spec.name, ())) for spec in declaration.services])
        logins = StackFile(FileKind.SECRET, SECRET, self._format_logins(), {STACK_LABEL: STACK})
        return evolve(declaration, services=services, files=(*declaration.files, logins))

    def _check_rollback(self, event: Event) -> None:
        old, new = event.before, event.after
        if not (isinstance(old, Service) and isinstance(new, Service) and self._is_rollback(old, new)):
            return
        for host in sorted({it.host for it in old.spec.routes} & {it.host for it in new.spec.routes}):
            before, after = self._map_clients(old.spec, host), self._map_clients(new.spec, host)
            if any(key not in after or not after[key] <= clients for key, clients in before.items()):
                self.world.checkers.fail(f"a rollback of {new.spec.name} opened {host} from {before} to {after}")
            for key, route in product(before, [it for it in old.spec.routes if it.host == host]):
                if paths := list_uncovered_paths(key, route, [it for it in new.spec.routes if it.host == host]):
                    self.world.checkers.fail(f"a rollback of {new.spec.name} took `{key}` off {paths} of {host}")
            if host == HOST and self._oldest:
                self.world.checkers.probe("rollback after a revocation")

    def _is_rollback(self, old: Service, new: Service) -> bool:
        revision, status = self.store.revision(new.id, new.revision), new.update_status
        if revision is None or old.revision == new.revision:
            return False
        if revision.release:
            release = self.store.stacks.get_release(STACK, revision.release)
            return release is not None and release.is_restoring
        return status is not None and status != old.update_status and status.state is UpdateState.ROLLBACK_STARTED

    def _map_clients(self, spec: ServiceSpec, host: str) -> dict[str, set[str]]:
        """Return the addresses and logins that the service's rules on the host admit."""
        clients = {}
        for route in sorted((it for it in spec.routes if it.host == host), key=lambda it: it.auth_number):
            if route.allow:
                clients["allow"] = set(route.allow)
            if route.auth and (secret := self.store.files.resolve_reference(make_auth_reference(route))):
                clients["auth"] = set(secret.data.decode().split())
        return clients
