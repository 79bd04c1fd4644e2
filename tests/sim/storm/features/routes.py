"""Routes that are created, changed, moved between services, split with canaries, put in maintenance and removed, on a
changing set of ingress nodes whose proxies crash or are not installed.

`ProxyChecker` checks every change of a proxy, and `World.converge` compares each proxy with the store. The feature
`rollbacks` rolls routes back.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import trio
from attrs import evolve

from swarm.model.labels import STACK_LABEL
from swarm.model.specs import Global, Replicated, Route, ServiceSpec
from swarm.model.states import FileKind
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.testing.checks.ingress import ProxyChecker
from swarm.testing.faults import WorldAction
from swarm.testing.sim.machine import SimMachine
from swarm.testing.world import World
from swarm.wire.messages.control import RollbackService, UpdateClusterSettings
from swarm.wire.messages.routes import CountRequestOutcomes, SetMaintenance
from swarm.wire.messages.secrets import CreateFile, UpdateFile
from swarm.wire.messages.traffic import GetAccessLog, GetTraffic
from tests.sim.storm.features.base import Action, Feature
from tests.sim.storm.features.containers import is_container

HOSTS = ("www", "api", "staging", "*")
"""The first labels of the hosts. Each stack has its own domain, so that most routes are admitted."""
PATHS = ("", "", "/a", "/a/b")
SCOPES = ((), (), ("/a",), ("/a/b", "/admin"))
LOGINS_SECRET = "route-logins"
CONSTRAINTS = ((), (), ("node.role==manager",), ("node.role==worker",), ("node.labels.zone!=b",))
MISSING_PROXY = "apt-get install haproxy (2.6 or newer)"
CONFIRM_S = 30.0


def _can_have_routes(spec: ServiceSpec) -> bool:
    return is_container(spec) and isinstance(spec.mode, Replicated | Global) and spec.schedule is None


class Routes(Feature):
    name = "routes"
    requires = ("containers",)

    def before_boot(self) -> None:
        self._checker = ProxyChecker(self.world.checkers)

    def equip(self, machine: SimMachine) -> None:
        self._checker.watch(machine)
        machine.proxy.work_s = self.draw.uniform(0.0, 0.2)
        machine.proxy.start_error = MISSING_PROXY if not self.story.is_calm and self.draw.one_in(5) else ""

    async def after_boot(self) -> None:
        await self.story.ask_as_admin(CreateFile(FileKind.SECRET, LOGINS_SECRET, b"anna:first\n"))

    def configure(self, spec: ServiceSpec) -> ServiceSpec:
        if not _can_have_routes(spec):
            return spec
        taken = {
            route.address for each in self.store.services() if each.spec.name != spec.name for route in each.spec.routes
        }
        routes = {route.host: route for route in [self._draw_route(spec) for _ in range(self.draw.integer(0, 3))]}
        return evolve(spec, routes=tuple([route for route in routes.values() if route.address not in taken]))

    def _draw_route(self, spec: ServiceSpec) -> Route:
        domain = f"{spec.labels.get(STACK_LABEL, 'plain')}.example.com"
        route = Route(f"{self.draw.pick(HOSTS)}.{domain}", self.draw.pick((80, 8000)), self.draw.pick(PATHS))
        match self.draw.integer(0, 5):
            case 0 if STACK_LABEL not in spec.labels:
                return evolve(route, auth=LOGINS_SECRET, auth_scope=self.draw.pick(SCOPES))
            case 1:
                return evolve(route, allow=("192.0.2.0/24",), allow_scope=self.draw.pick(SCOPES))
            case 2:
                return evolve(route, port=0, redirect=domain)
            case 3:
                timeout_s, compresses = self.draw.pick((0.0, 30.0)), self.draw.one_in(2)
                return evolve(route, strips_prefix=bool(route.path), timeout_s=timeout_s, compresses=compresses)
        return route

    def actions(self) -> Sequence[Action]:
        return (
            self.change_routes, self.change_routes, self.move_route, self.add_canary, self.remove_routes,
            self.roll_back_routes, self.change_logins, self.change_settings, self.read_traffic,
            self.switch_maintenance,
        )  # fmt: skip

    async def change_routes(self) -> None:
        await self.story.update(self.pick_service(_can_have_routes).spec.name, self.configure)

    async def move_route(self) -> None:
        """Remove a route from one service, and add it to another."""
        source, target, route = self._pick_route_and_other_service()
        await self.story.update(source, lambda spec: _replace_route(spec, route, None))
        await self.story.update(target, lambda spec: _replace_route(spec, route, route))

    async def add_canary(self) -> None:
        _, target, route = self._pick_route_and_other_service()
        await self.story.update(target, lambda spec: _replace_route(spec, route, evolve(route, share=10)))

    def _pick_route_and_other_service(self) -> tuple[str, str, Route]:
        source = self.pick_service(lambda spec: spec.routes).spec
        target = self.pick_service(lambda spec: _can_have_routes(spec) and spec.name != source.name).spec
        return source.name, target.name, self.draw.pick(source.routes)

    async def remove_routes(self) -> None:
        """Remove the routes of one service, or sometimes all routes, which stops the proxies."""
        names = [service.spec.name for service in self.store.services() if service.spec.routes]
        for name in names if self.draw.one_in(3) else [self.draw.pick(names)]:
            with suppress(SwarmError):
                await self.story.update(name, lambda spec: evolve(spec, routes=()))

    async def roll_back_routes(self) -> None:
        await self.story.ask(RollbackService(self.pick_service(lambda spec: spec.routes).id, None))

    async def switch_maintenance(self) -> None:
        host = self.draw.pick(self.pick_service(lambda spec: spec.routes).spec.routes).host
        await self.story.ask(SetMaintenance((host,), not self.draw.one_in(3), self.draw.pick((None, b"<p>Back soon"))))

    async def change_logins(self) -> None:
        await self.story.ask_as_admin(UpdateFile(FileKind.SECRET, LOGINS_SECRET, f"anna:{self.draw.new()}\n".encode()))

    async def change_settings(self) -> None:
        cluster = self.store.cluster
        assert cluster is not None
        ingress = evolve(
            cluster.settings.ingress, constraints=self.draw.pick(CONSTRAINTS), has_access_log=self.draw.one_in(2)
        )
        # Follows the access log instead of a draw of its own, so that recorded seeds keep their stories.
        ingress = evolve(ingress, trusted_proxies=("192.0.2.0/24",), has_proxy_protocol=ingress.has_access_log)
        settings = evolve(cluster.settings, ingress=ingress)
        request = UpdateClusterSettings(cluster.version, settings, supports_routes=True, supports_proxy_protocol=True)
        await self.story.ask_as_admin(request)

    async def read_traffic(self) -> None:
        requests: list[Request[Any]] = [GetTraffic(), GetAccessLog(10), CountRequestOutcomes("shop")]
        await self.story.ask(self.draw.pick(requests))

    def faults(self) -> Mapping[str, WorldAction]:
        return {"proxy-crash": self._crash_proxy}

    async def _crash_proxy(self, world: World) -> None:
        """Kill a proxy. Sometimes also uninstall or reinstall HAProxy on its node."""
        proxy = self.draw.pick(list(world.nodes.values())).machine.proxy
        proxy.start_error = MISSING_PROXY if self.draw.one_in(4) else ""
        proxy.crash()
        await trio.lowlevel.checkpoint()

    def restored(self) -> None:
        self._checker.record_store()

    async def heal(self) -> None:
        for node in self.world.nodes.values():
            node.machine.proxy.start_error = ""

    async def check(self) -> None:
        """Check that every ingress node has confirmed every host to the leader, since commands wait for that."""
        with trio.move_on_after(CONFIRM_S):
            while unconfirmed := list_unconfirmed_hosts(self.world):
                await trio.sleep(1.0)
        if unconfirmed:
            self.world.checkers.fail(f"the ingress nodes have not confirmed {unconfirmed}")


def _replace_route(spec: ServiceSpec, old: Route, new: Route | None) -> ServiceSpec:
    kept = [route for route in spec.routes if route.address != old.address]
    return evolve(spec, routes=tuple(kept if new is None else [*kept, new]))


def list_unconfirmed_hosts(world: World) -> list[str]:
    """Return the hosts for which the leader is still waiting for a node."""
    hosts = sorted(world.checkers.store.routes.list_hosts())
    manager = None if world.leader is None else world.leader.find_actor("node/node").get_manager_context()
    return [host for host in hosts if manager is None or manager.ingress.list_pending_nodes(manager.view(), host)]
