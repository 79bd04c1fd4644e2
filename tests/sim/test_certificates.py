"""Tests certificates in a simulated cluster, from a route to the proxies."""

from __future__ import annotations

import pytest
import trio

from swarm.model.specs import Route
from swarm.model.users import UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.doubles.acme_ca import FakeAcmeCa
from swarm.testing.doubles.certificate_signer import CertificateSigner, make_test_key
from swarm.testing.doubles.internet import SimInternet, make_proxy_server
from swarm.testing.sim.machine import SimClock
from swarm.testing.world import World
from swarm.wire.messages.certificates import ListCertificates, RemoveCertificates, RenewCertificate, SetCertificate
from swarm.wire.messages.control import CreateService
from tests.actors.engine_api.users.laptops import log_in
from tests.sim.plants.ingress import boot_with_proxy_checker, make_routed_spec
from tests.sim.scenario_helpers import assert_no_violations, find_live_manager, get_leader_name

HOST, ADDRESS = "shop.example.com", "203.0.113.5"


def test_order_waits_for_a_slow_proxy_and_survives_the_loss_of_the_leader() -> None:
    async def story(world: World) -> None:
        await boot_with_proxy_checker(world, managers=3, workers=1)
        proxy = world.nodes["w1"].machine.proxy
        proxy.work_s = 3.0
        internet = SimInternet({HOST: (ADDRESS,)}, {ADDRESS: make_proxy_server(lambda: proxy.served)})
        ca, is_finalized = FakeAcmeCa(internet, SimClock().now), trio.Event()

        async def stall_after_finalizing(resource: str) -> None:
            if resource == "finalize":
                is_finalized.set()
                await trio.sleep_forever()

        ca.after = stall_after_finalizing
        for node in world.nodes.values():
            node.machine.internet = internet
        for name in ("m1", "m2", "m3"):  # a leader reads `machine.internet` only when it is elected
            await world.crash(name)
            world.start(name)
        await world.converge(60)
        await world.ask(find_live_manager(world), CreateService(make_routed_spec(Route(HOST, 80))))
        with trio.fail_after(10):
            await is_finalized.wait()
        leader = get_leader_name(world)
        await world.crash(leader)
        world.start(leader)
        await trio.sleep(20)
        await world.converge(60)
        (order,) = ca.orders.values()
        for node in world.nodes.values():
            assert node.machine.proxy.served and node.machine.proxy.served.certificates[HOST].chain == order.chain
        (listed,) = await world.ask(find_live_manager(world), ListCertificates(), to="certificates")
        assert listed.is_used and listed.renew_at and not listed.problem

    assert_no_violations("certificates", story)


def test_deployer_may_list_certificates_but_not_change_them() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        now, key = world.nodes["m1"].machine.clock.now(), make_test_key(1)
        chain = CertificateSigner(now).issue_for_key([HOST], key, now, 3600)
        setting = SetCertificate(HOST, chain.encode(), key.encode())
        stored = await world.ask("m1", setting, to="certificates")
        anna = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
        async with anna.link() as link:
            for request in (setting, RemoveCertificates((HOST,)), RenewCertificate(HOST)):
                with pytest.raises(SwarmError) as refused:
                    await link.ask(request, timeout_s=10)
                assert refused.value.code is ErrorCode.DENIED
            assert await link.ask(ListCertificates(), timeout_s=10) == (stored,)

    assert_no_violations("certificates", story)
