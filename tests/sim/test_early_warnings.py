"""Tests the alerts for repeated failures, low memory and expiring tokens in a simulated cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

import pytest
import trio

from swarm.actors.context import NodeContext
from swarm.actors.node import lifecycle
from swarm.model.features import Feature
from swarm.model.specs import MemorySpace
from swarm.model.users import UserRole
from swarm.plan.conditions import access
from swarm.testing.tasks import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, ListServices
from swarm.wire.messages.users import CreateAccessToken, RevokeAccessTokens, WriteUser
from tests.sim.scenario_helpers import (
    assert_no_violations,
    find_live_manager,
    get_leader_name,
    make_web_spec,
    update_web_service,
)
from tests.sim.test_access_tokens import ask, exchange
from tests.sim.test_alerts import boot_with_webhooks

Repair = Callable[[], Awaitable[object]]
MIB = 1 << 20


async def start_leak(world: World) -> Repair:
    leaking = TaskScript(runs_s=65, exit_code=137, is_out_of_memory=True)
    world.script = lambda it: TaskScript() if "fixed" in it.spec.task.runtime.command else leaking
    await world.ask("m1", CreateService(make_web_spec(1)))
    return partial(update_web_service, world, make_web_spec(1, "fixed"))


async def fill_memory(world: World) -> Repair:
    machine = world.nodes["w1"].machine
    machine.memory_space = MemorySpace(1024 * MIB, 50 * MIB)

    async def free_memory() -> None:
        machine.memory_space = MemorySpace(1024 * MIB, 500 * MIB)

    return free_memory


async def use_token(world: World) -> Repair:
    await world.ask("m1", WriteUser("anna", UserRole.VIEWER, is_new=True), to="people")
    created = await world.ask("m1", CreateAccessToken("anna", 240), to="people")
    await ask(await exchange(world, created.token), ListServices())
    return lambda: world.ask(
        find_live_manager(world), RevokeAccessTokens("anna", (created.credential.id,)), to="people"
    )


INCIDENTS = {
    "tasks-failing": (start_leak, "3 failures in 2 minutes; the last task ran out of memory"),
    "memory-low": (fill_memory, "node w1 is short of memory: only 50 MiB of 1 GiB"),
    "token-expiring": (use_token, "an access token expire"),
}


@pytest.fixture(autouse=True)
def report_short_lived_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "TOKEN_LIFETIME_MIN_S", 0)


@pytest.mark.parametrize("kind", INCIDENTS)
def test_alert_fires_once_outlasts_its_leader_and_is_resolved(kind: str) -> None:
    async def story(world: World) -> None:
        receiver = await boot_with_webhooks(world, managers=3)
        repair = await INCIDENTS[kind][0](world)
        await receiver.wait_for_entries(1, within_s=240)
        (alert,) = world.checkers.store.alerts.all()
        assert INCIDENTS[kind][1] in alert.text
        await trio.sleep(2)
        await world.crash(leader := get_leader_name(world))
        await trio.sleep(5)
        world.start(leader)
        await trio.sleep(75)
        assert receiver.entries == [(alert.id, kind, "firing")]
        await repair()
        await receiver.wait_for_entries(2, within_s=340)
        assert receiver.entries[1:] == [(alert.id, kind, "resolved")]

    assert_no_violations("1", story)


def test_alerts_wait_for_an_older_manager(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(lifecycle, "NodeContext", partial(NodeContext, version=Feature.EARLY_WARNINGS - 1))
            receiver = await boot_with_webhooks(world, managers=1)
            for cause, _ in INCIDENTS.values():
                await cause(world)
            await trio.sleep(300)
        assert not world.checkers.store.alerts.all()
        await world.crash("m1")
        world.start("m1")
        await receiver.wait_for_entries(3, within_s=150)
        assert sorted(kind for _, kind, _ in receiver.entries) == sorted(INCIDENTS)

    assert_no_violations("1", story)


def test_memory_samples_are_not_stored() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        await trio.sleep(60)
        versions = set()
        for available in (900, 400, 110, 90, 20, 140, 60):
            world.nodes["w1"].machine.memory_space = MemorySpace(1000 * MIB, available * MIB)
            await trio.sleep(25)
            versions |= {it.version for it in world.checkers.store.nodes() if it.description.hostname == "w1"}
        assert len(versions) == 2

    assert_no_violations("1", story)
