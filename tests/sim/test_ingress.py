"""Tests the distribution of routes and certificates, and the supervision of the proxies, in simulated clusters.

`ProxyChecker` checks every change of a proxy, and `World.converge` compares each proxy with the store.
"""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.dispatcher import sessions
from swarm.actors.ingress.messages import ReadProxyStatus
from swarm.actors.ingress.node_proxy import MESH_ERROR, UPGRADE_CHECK_S
from swarm.actors.ingress.waiting import wait_for_proxies
from swarm.actors.store.messages import ProposeChanges
from swarm.model.certificates import HostCertificate
from swarm.model.changes import Create
from swarm.model.ids import Instant, NodeId
from swarm.model.specs import NodeDescription, Replicated, Route
from swarm.model.states import Availability, PortProtocol, Role
from swarm.plan.ingress.directory import HOSTS_PER_BATCH
from swarm.plan.ingress.updates import IngressTable, IngressUpdate
from swarm.runtime.errors import SwarmError
from swarm.testing.doubles.proxy import MemoryProxy
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveNode, RemoveService, UpdateClusterSettings
from swarm.wire.messages.ingress import FollowIngress
from tests.sim.plants.ingress import (
    boot_with_proxy_checker,
    change_ingress_settings,
    make_plain_routes,
    make_routed_spec,
    restart_and_exclude_ingress_node,
)
from tests.sim.scenario_helpers import assert_no_violations, change_node, get_leader_name, update_web_service
from tests.sim.storm.features.routes import list_unconfirmed_hosts

HOST = "shop.example.com"
KEY = "the private key"


def get_proxy(world: World, name: str) -> MemoryProxy:
    return world.nodes[name].machine.proxy


def get_description(world: World, name: str) -> NodeDescription:
    node = world.checkers.store.node(NodeId(world.nodes[name].node_id))
    assert node is not None
    return node.description


async def store_certificate(world: World, host: str = HOST) -> None:
    certificate = HostCertificate(host, is_custom=True, chain="chain", key=KEY, not_after=Instant(4e9))
    store = world.nodes[get_leader_name(world)].find_actor("node/manager/store")
    await store.ref.ask(ProposeChanges(((Create(certificate),),)), timeout_s=10.0)


async def create_route(world: World) -> None:
    await store_certificate(world)
    await world.ask("m1", CreateService(make_routed_spec(Route(HOST, 80))))
    await world.converge(30, stays_s=1)


async def list_pending_nodes(world: World, timeout_s: float) -> list[str]:
    manager = world.nodes[get_leader_name(world)].find_actor("node/node").get_manager_context()
    return [node.description.hostname for node in await wait_for_proxies(manager, HOST, timeout_s)]


def test_proxy_and_stream_exist_only_while_the_cluster_has_routes() -> None:
    async def story(world: World) -> None:
        received: list[object] = []
        world.checkers.on_message.append(received.append)
        await boot_with_proxy_checker(world, 1, 1)
        await world.converge(30, stays_s=1)
        assert not any(isinstance(message, FollowIngress) for message in received)
        await store_certificate(world, "unused.example.com")
        await create_route(world)
        assert any(isinstance(message, FollowIngress) for message in received)
        assert list(get_proxy(world, "w1").files.certificates) == [HOST]
        status = await world.nodes["w1"].find_actor("node/proxy").ref.ask(ReadProxyStatus(), timeout_s=1)
        assert status.is_running and list(status.state.sites) == [HOST] and not status.state.certificates
        await world.ask("m1", RemoveService("web"))
        await world.converge(30, stays_s=1)
        assert [get_proxy(world, name).files for name in world.nodes] == [None, None]
        assert KEY not in repr(received)

    assert_no_violations("ingress", story)


def test_restarted_daemon_keeps_all_hosts_and_excluded_node_deletes_them() -> None:
    assert_no_violations("ingress-restart", restart_and_exclude_ingress_node)


def test_leader_change_sends_no_host_again_and_one_change_sends_one(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[str] = []
    add_page = IngressTable.add_page

    def record_page(table: IngressTable, update: IngressUpdate) -> None:
        sent.extend(routed.site.host for routed in update.hosts)
        add_page(table, update)

    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 3, 0)
        routes = make_plain_routes(6 * HOSTS_PER_BATCH)  # more pages than the stream's window
        await world.ask("m1", CreateService(make_routed_spec(*routes)))
        await trio.sleep(3)
        assert len(sent) == 3 * len(routes)
        sent.clear()
        await world.crash(get_leader_name(world), power=True)
        await trio.sleep(30)
        assert (sent, list_unconfirmed_hosts(world)) == ([], [])
        await update_web_service(world, make_routed_spec(*routes, Route(HOST, 80, has_tls=False)))
        assert await list_pending_nodes(world, 1) == []
        assert sent == [HOST, HOST]

    monkeypatch.setattr(IngressTable, "add_page", record_page)
    assert_no_violations("ingress-election", story)


def test_proxy_serves_through_drain_and_role_changes_and_is_restarted_without_managers() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 1)
        await create_route(world)
        proxy = get_proxy(world, "w1")
        state = proxy.served
        for change in (
            {"availability": Availability.DRAIN},
            {"desired_role": Role.MANAGER},
            {"desired_role": Role.WORKER},
        ):
            await change_node(world, "w1", **change)
            await world.converge(60, stays_s=1)
        await world.crash("m1", power=True)
        await world.stop("w1")
        world.start("w1")
        await trio.sleep(5)
        assert (proxy.served, proxy.starts) == (state, 1)
        proxy.crash()
        await trio.sleep(0.1)
        assert (proxy.served, proxy.starts) == (state, 2)

        # The keys are never on disk, so after a reboot the node needs a manager.
        await world.crash("w1", power=True)
        world.start("w1")
        await trio.sleep(5)
        assert proxy.files is None
        world.start("m1")
        await world.converge(60, stays_s=1)

    assert_no_violations("ingress-survival", story)


def test_locked_manager_restarts_its_proxy() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 0)
        await create_route(world)
        cluster = world.checkers.store.cluster
        await world.ask("m1", UpdateClusterSettings(cluster.version, evolve(cluster.settings, autolock=True)))
        await world.converge(30, stays_s=1)
        await world.stop("m1")
        world.nodes["m1"].on_locked = lambda node: None
        world.start("m1")
        await trio.sleep(2)
        get_proxy(world, "m1").crash()
        await trio.sleep(2)
        assert world.leader is None and HOST in get_proxy(world, "m1").served.certificates

    assert_no_violations("ingress-locked", story)


def test_proxy_that_keeps_exiting_is_restarted_with_backoff() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 0)
        await create_route(world)
        for _ in range(300):
            get_proxy(world, "m1").crash()
            await trio.sleep(0.1)
        assert 5 <= get_proxy(world, "m1").starts <= 12
        await world.converge(30, stays_s=1)

    assert_no_violations("ingress-crash-loop", story)


def test_problems_of_a_proxy_are_reported_until_they_are_fixed() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 1)
        proxy = get_proxy(world, "w1")
        proxy.start_error, proxy.refused = "port 80 is in use", {HOST: "the key is too small"}
        await create_route(world)
        assert get_description(world, "w1").proxy_error == "port 80 is in use"
        assert await list_pending_nodes(world, 0) == []
        proxy.start_error = ""
        await world.converge(15, stays_s=1)
        assert get_description(world, "w1").refused_certificates == ((HOST, "the key is too small"),)
        proxy.has_new_binary, proxy.start_error = True, "a library is missing"
        await trio.sleep(25)
        assert [get_description(world, name).has_outdated_proxy for name in world.nodes] == [False, True]
        await trio.sleep(8 * UPGRADE_CHECK_S)
        assert 1 < proxy.reloads <= 4
        proxy.start_error = ""
        await trio.sleep(9 * UPGRADE_CHECK_S)
        assert not get_description(world, "w1").has_outdated_proxy

    assert_no_violations("ingress-errors", story)


def test_route_is_confirmed_only_once_the_mesh_has_its_port() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 1)
        await change_node(world, "w1", availability=Availability.PAUSE)
        world.nodes["w1"].machine.plane.refusing = "nft is busy"
        await world.ask("m1", CreateService(make_routed_spec(Route(HOST, 80, has_tls=False))))
        assert await list_pending_nodes(world, 5) == ["w1"]
        await trio.sleep(6)
        assert get_description(world, "w1").proxy_error == MESH_ERROR
        world.nodes["w1"].machine.plane.refusing = ""
        await world.converge(60, stays_s=1)
        assert await list_pending_nodes(world, 0) == []

    assert_no_violations("ingress-mesh", story)


def test_hidden_port_that_another_program_has_gets_no_requests_and_blocks_no_other_route() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 0)
        await create_route(world)
        proxy, plane = get_proxy(world, "m1"), world.nodes["m1"].machine.plane
        port = proxy.served.sites[HOST].targets[0].port
        plane.unbound = frozenset({(PortProtocol.TCP, port)})
        await update_web_service(world, make_routed_spec(Route(HOST, 80), Route(HOST, 81, "/other")))
        await trio.sleep(5)
        assert proxy.served.empty_ports == {port}
        assert await list_pending_nodes(world, 0) == []
        assert get_description(world, "m1").refused_ports == ((f"{port}/tcp", "Address already in use"),)
        plane.unbound = frozenset()
        await trio.sleep(30)
        assert not proxy.served.empty_ports and not get_description(world, "m1").refused_ports

    assert_no_violations("ingress-unbound", story)


def test_port_is_marked_empty_while_its_service_has_no_task() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 0)
        await create_route(world)
        proxy, spec = get_proxy(world, "m1"), make_routed_spec(Route(HOST, 80))
        await update_web_service(world, evolve(spec, mode=Replicated(0)))
        await trio.sleep(2)
        assert proxy.served.empty_ports == {proxy.served.sites[HOST].targets[0].port}
        await update_web_service(world, spec)
        await trio.sleep(2)
        assert not proxy.served.empty_ports

    assert_no_violations("ingress-empty", story)


def test_worker_outside_the_constraint_is_refused_the_keys() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 1)
        await change_ingress_settings(world, constraints=("node.labels.edge==yes",))
        await create_route(world)
        find_leader = world.nodes["w1"].find_actor("node/proxy")._node.find_leader
        with pytest.raises(SwarmError, match="not an ingress node"):
            async with (await find_leader()).stream(FollowIngress("a"), window=4) as pages:
                await pages.receive()

        await change_node(world, "w1", labels={"edge": "yes"})
        await world.converge(30, stays_s=1)
        # The leader ends the stream of a node that is no longer an ingress node, even if the node keeps reading.
        async with (await find_leader()).stream(FollowIngress("b"), window=4) as pages:
            assert (await pages.receive()).hosts[0].certificate.key == KEY
            await change_node(world, "w1", labels={})
            with pytest.raises(SwarmError, match=r"not an ingress node|newer subscription"):
                await pages.receive()
        await world.converge(30, stays_s=1)

    assert_no_violations("ingress-constraint", story)


def test_node_that_leaves_or_is_removed_deletes_its_keys() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 2)
        await create_route(world)
        await world.leave("w1")
        assert get_proxy(world, "w1").files is None
        await world.ask("m1", RemoveNode("w2", force=True))
        await trio.sleep(10)
        assert get_proxy(world, "w2").files is None

    assert_no_violations("ingress-removal", story)


def test_restore_returns_proxies_to_the_backup_and_stops_those_of_newer_nodes() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(1, 1)
        await create_route(world)
        backup = await world.backup("m1")
        world.add("w2", Role.WORKER)
        world.start("w2")
        await update_web_service(world, make_routed_spec(Route(HOST, 80), *make_plain_routes(1)))
        await trio.sleep(10)
        assert [len(get_proxy(world, name).served.sites) for name in ("w1", "w2")] == [2, 2]
        await world.crash("m1", power=True)
        world.replace("m1")
        await world.restore("m1", backup)
        world.start("m1")
        await trio.sleep(30)
        assert (list(get_proxy(world, "w1").served.sites), get_proxy(world, "w1").starts) == ([HOST], 1)
        assert get_proxy(world, "w2").files is None

    assert_no_violations("ingress-restore", story)


def test_forced_new_cluster_keeps_the_proxies_running() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 2, 1)
        await create_route(world)
        await world.crash("m2", power=True)
        await world.stop("m1")
        world.start("m1", force_new_cluster=True)
        await trio.sleep(40)
        await update_web_service(world, make_routed_spec(Route(HOST, 80), *make_plain_routes(1)))
        await trio.sleep(2)
        proxies = [get_proxy(world, name) for name in ("m1", "w1")]
        assert [(len(proxy.served.sites), proxy.starts) for proxy in proxies] == [(2, 1), (2, 1)]

    assert_no_violations("ingress-forced", story)


def test_session_with_an_older_leader_changes_no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, 1, 1)
        await create_route(world)
        monkeypatch.setattr(sessions.AgentSessions, "_serves_routes", lambda self, node: None)
        await world.crash("w1")
        world.start("w1")
        await world.converge(30, stays_s=1)
        assert get_proxy(world, "w1").starts == 1

    assert_no_violations("ingress-older-leader", story)
