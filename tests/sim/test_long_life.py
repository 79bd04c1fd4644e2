"""Tests what only a long life reveals: tables that never shrink, and certificates and logins that expire."""

from __future__ import annotations

import json
import math
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.leases import LeaseKeeper
from swarm.actors.certificates import issuer
from swarm.actors.control.logs import failures
from swarm.actors.identity.user_login import build_login
from swarm.actors.manager import wakeups
from swarm.ca.certificates import create_csr, parse_validity, verify_chain
from swarm.ca.credentials import Credentials
from swarm.executors.base import Workload
from swarm.model.specs import Route
from swarm.model.users import UserRole
from swarm.plan.networks import versioned_table
from swarm.plan.scheduler import node_set
from swarm.testing.doubles.acme_ca import FakeAcmeCa
from swarm.testing.doubles.internet import SimInternet, make_proxy_server
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.tasks import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, ListServices
from swarm.wire.messages.roots import RotateRoot
from swarm.wire.messages.users import RenewLogin
from tests.actors.engine_api.users.laptops import log_in
from tests.leveling import Sample, find_growth
from tests.sim.census import take_census
from tests.sim.command_line import CommandLine
from tests.sim.plants.ingress import make_routed_spec
from tests.sim.scenario_helpers import assert_no_violations, get_leader_name

DAYS, DAY_S = 400, 86_400.0
SIMULATED_S_PER_DAY = 10.0
HOST, ADDRESS = "shop.example.com", "203.0.113.5"
BOUNDED = ("AuditPage.", "AuditRecord.", "RouteTable._released", "Journal.", "ClusterEvent.")
"""The collections whose limits these stories do not reach: the audit log, the hidden ports and the event journal."""
SCRIPTS = {
    "web": TaskScript(start_s=0.1, ports=frozenset({80})),
    "job": TaskScript(runs_s=0.2),
    "crash": TaskScript(runs_s=0.3, exit_code=1),
}


def advance_clocks(world: World, seconds: float) -> None:
    """Move all wall clocks forward. Simulating every heartbeat of a year would take days."""
    for node in world.nodes.values():
        node.machine.clock.skew_s += seconds


@pytest.fixture(autouse=True)
def shrink_histories(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the limits of bounded histories, so that they are full within the first third of a story."""
    monkeypatch.setattr(versioned_table, "TOMBSTONES_MAX", 2)
    monkeypatch.setattr(node_set, "CHANGE_LOG_ENTRIES_MIN", 4)
    monkeypatch.setattr(wakeups, "STALE_HEAP_ENTRIES_MARGIN", 2)
    monkeypatch.setattr(failures, "EXPIRY_INTERVAL_S", 10.0)


def find_leaks(samples: list[Sample]) -> dict[str, list[float]]:
    """Return the collections that gain more than one entry for every two samples."""
    return find_growth(samples, lambda name: math.inf if name.startswith(BOUNDED) else len(samples) / 6)


def list_node_credentials(world: World) -> list[Credentials]:
    return [node.find_actor("node/renewer")._credentials for node in world.nodes.values()]


def run_churn(rounds: int) -> list[Sample]:
    """Deploy, replace and remove stacks beside a scheduled job and a crash loop. Take a census after every round."""
    samples: list[Sample] = []

    def operate(shell: CommandLine) -> None:
        def run(line: str, stdin: str = "") -> None:
            code, output = shell.run(line.split(), stdin)
            assert code == 0, f"{line}: {output}"

        def deploy(arguments: str, **services: Any) -> None:
            run(f"stack deploy {arguments} -f - --resolve-image=never", json.dumps({"services": services}))

        def build_web(host: str, version: int) -> dict[str, Any]:
            update = {"update_config": {"monitor": "1s"}}
            return {"image": f"web:{version}", "x-routes": [f"{host}.example.com:80"], "deploy": update}

        job = {"image": "job:1", "x-schedule": "@every 3s"}
        crash = {"image": "crash:1", "deploy": {"restart_policy": {"delay": "3s"}}}
        deploy("background --detach", job=job, crash=crash)
        for number in range(rounds):
            deploy("site", web=build_web("site", number), single={"image": f"web:{number}", "x-at-most-one": True})
            deploy(f"preview{number}", web=build_web(f"preview{number}", number), job=job)
            deploy(f"crash{number} --detach", crash=crash)
            run("svc logs site_web")
            shell.call(trio.sleep, 3)
            run(f"stack rm crash{number}")
            run(f"stack rm preview{number}")
            advance_clocks(shell.world, DAY_S)
            shell.call(trio.sleep, 5)
            samples.append(shell.evaluate(lambda: take_census(shell.world)))

    async def story(world: World) -> None:
        world.executors = make_sharing_executors(world, EngineHooks())
        world.script = lambda workload: SCRIPTS[workload.spec.task.runtime.image.partition(":")[0]]
        await world.boot(managers=1, workers=1)
        await world.compact_often(50, 10)
        shell = CommandLine(world)
        await shell.host(lambda: operate(shell))

    assert_no_violations("churn", story)
    return samples


@pytest.mark.soak
def test_no_table_grows_with_deploys_runs_or_crashes() -> None:
    assert find_leaks(run_churn(60)) == {}


@pytest.mark.soak
def test_planted_leak_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    release_lease = LeaseKeeper.release_lease

    async def release_and_remember(self: LeaseKeeper, workload: Workload) -> None:
        vars(self).setdefault("planted", set()).add(workload.task_id)
        await release_lease(self, workload)

    monkeypatch.setattr(LeaseKeeper, "release_lease", release_and_remember)
    assert "LeaseKeeper.planted" in find_leaks(run_churn(6))


@pytest.mark.soak
def test_certificates_and_a_weekly_login_never_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(issuer, "SLEEP_S_MAX", issuer.SLEEP_S_MAX * SIMULATED_S_PER_DAY / DAY_S)
    samples: list[Sample] = []

    async def story(world: World) -> None:
        server = make_proxy_server(lambda: world.nodes["w1"].machine.proxy.served)
        internet = SimInternet({HOST: (ADDRESS,)}, {ADDRESS: server})
        world.executors = simulated_containers
        world.on_machine = lambda machine: setattr(machine, "internet", internet)
        await world.boot(managers=3, workers=1)
        await world.compact_often(20, 5)
        clock = world.nodes["m1"].machine.clock
        acme = FakeAcmeCa(internet, clock.now)
        await world.ask("m1", CreateService(make_routed_spec(Route(HOST, 80))))
        laptop, renew_at = await log_in(world, "anna", UserRole.ADMIN), 0.0
        await world.converge(60)
        tasks = world.get_running_task_ids()
        for day in range(1, DAYS + 1):
            advance_clocks(world, DAY_S)
            await trio.sleep(SIMULATED_S_PER_DAY)
            if day % 45 == 0:
                await world.crash(leader := get_leader_name(world))
                world.start(leader)
                await world.converge(60)
            if day == 100:
                await world.ask("m1", RotateRoot(), to="roots")
                await world.converge(120, stays_s=30)
                assert world.checkers.store.cluster.root_certificate != laptop.credentials.root_pem
                laptop, renew_at = await log_in(world, "ben", UserRole.ADMIN), 0.0  # a rotation ends all logins
            if day % 7 == 0:
                async with laptop.link() as link:
                    assert await link.ask(ListServices(), timeout_s=10)
                    if clock.now() >= renew_at:
                        key = laptop.credentials.key_pem
                        issued = await link.ask(RenewLogin(create_csr(key)), timeout_s=10)
                        login = build_login("cluster", issued, key, issued.managers, clock)
                        laptop, renew_at = evolve(laptop, credentials=login.credentials), login.renew_at
                samples.append(take_census(world))
            for credentials in (laptop.credentials, *list_node_credentials(world)):
                verify_chain(credentials.certificate_pem, world.checkers.store.cluster.trusted_roots, clock.now())
            for node in world.nodes.values():
                chain = node.machine.proxy.served.certificates[HOST].chain
                assert parse_validity(chain.encode()).not_after > clock.now() + 7 * DAY_S, f"day {day}"
        assert acme.violations == [] and len(acme.certificates) <= DAYS / 50
        assert world.get_running_task_ids() == tasks

    assert_no_violations("long life", story)
    assert find_leaks(samples) == {}


@pytest.mark.parametrize("managers", [1, 3])
def test_managers_return_after_two_years(managers: int) -> None:
    async def story(world: World) -> None:
        await world.boot(managers, workers=0)
        await world.converge(60, stays_s=1)
        for name in world.nodes:
            await world.crash(name, power=True)
        advance_clocks(world, 730 * DAY_S)
        for name in world.nodes:
            world.start(name)
        await trio.sleep(30)
        await world.converge(120, stays_s=1)
        for credentials in list_node_credentials(world):
            verify_chain(credentials.certificate_pem, credentials.root_pem, world.nodes["m1"].machine.clock.now())

    assert_no_violations("two years", story)


def test_worker_with_an_expired_certificate_waits_for_its_manager() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        await world.converge(60, stays_s=1)
        for name in world.nodes:
            await world.crash(name, power=True)
        advance_clocks(world, 200 * DAY_S)
        world.start("w1")
        await trio.sleep(600)
        assert world.nodes["w1"].is_up and not world.nodes["w1"].exits
        world.start("m1")
        await trio.sleep(90)
        await world.converge(120, stays_s=1)
        for credentials in list_node_credentials(world):
            verify_chain(credentials.certificate_pem, credentials.root_pem, world.nodes["m1"].machine.clock.now())

    assert_no_violations("worker first", story)
