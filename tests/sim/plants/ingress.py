"""Planted bugs in the distribution of routes. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

from swarm.actors.dispatcher.sessions import AgentSessions
from swarm.actors.ingress.node_proxy import ProxyActor
from swarm.model.specs import Route, ServiceSpec
from swarm.plan.ingress import directory
from swarm.plan.ingress.updates import IngressCheckpoint, IngressTable
from swarm.testing.checks.ingress import ProxyChecker
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, UpdateClusterSettings
from tests.sim.plants.mesh import make_published_spec
from tests.sim.scenario_helpers import find_live_manager, retry_until_done

Patch = tuple[Any, Any, Any]


def proxy_serves_a_partial_state() -> list[Patch]:
    """A node applies pages without waiting for the checkpoint, so a restarted daemon removes hosts from its proxy."""
    original, original_add = IngressTable.add_page, ProxyActor._add_page

    def add_page(self: Any, update: Any) -> None:
        original(self, evolve(update, checkpoint=update.checkpoint or IngressCheckpoint(0, b"")))

    def add_page_and_apply(self: Any, subscription_id: str, page: Any) -> None:
        original_add(self, subscription_id, page)
        self._reconciler.trigger()

    return [(IngressTable, "add_page", add_page), (ProxyActor, "_add_page", add_page_and_apply)]


def former_ingress_node_keeps_keys() -> list[Patch]:
    """A node is not told when the constraints no longer select it."""
    return [(AgentSessions, "_serves_routes", lambda self, node: self._ingress is not None)]


PLANTS = (proxy_serves_a_partial_state, former_ingress_node_keeps_keys)


def make_routed_spec(*routes: Route, replicas: int = 1) -> ServiceSpec:
    """Return the spec of the service `web` with these routes."""
    return evolve(make_published_spec(replicas), ports=(), routes=routes)


def make_plain_routes(count: int) -> list[Route]:
    """Return routes without TLS, for which no certificates are ordered."""
    return [Route(f"h{number}.example.com", 80, has_tls=False) for number in range(count)]


async def boot_with_proxy_checker(world: World, managers: int, workers: int) -> None:
    world.executors = simulated_containers
    world.on_machine = ProxyChecker(world.checkers).watch
    await world.boot(managers, workers)


async def change_ingress_settings(world: World, **fields: Any) -> None:
    async def act() -> None:
        cluster = world.checkers.store.cluster
        assert cluster is not None
        settings = evolve(cluster.settings, ingress=evolve(cluster.settings.ingress, **fields))
        await world.ask(
            find_live_manager(world), UpdateClusterSettings(cluster.version, settings, supports_routes=True)
        )

    await retry_until_done(world, act)


async def restart_and_exclude_ingress_node(world: World) -> None:
    """Restart the daemon of a node that has more than one page of hosts, then make it a non-ingress node."""
    await boot_with_proxy_checker(world, 1, 1)
    await world.ask("m1", CreateService(make_routed_spec(*make_plain_routes(directory.HOSTS_PER_BATCH + 1))))
    await world.converge(30, stays_s=1)
    await world.crash("w1")
    world.start("w1")
    await trio.sleep(5)
    await change_ingress_settings(world, constraints=("node.role==manager",))
    await world.converge(30, stays_s=1)
