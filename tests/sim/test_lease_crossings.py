"""Tests the leases of at-most-one tasks together with rollbacks, drains, predictions and a deployer's login."""

from __future__ import annotations

import re

import pytest
import trio
from attrs import evolve

from swarm.model.reports.blockers import BlockerPolicy
from swarm.model.specs import Placement, Replicated
from swarm.model.states import Availability
from swarm.model.users import UserRole
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.plan.conditions.leases import assess_unfenced_tasks
from swarm.plan.progress.drain import compute_drain_progress
from swarm.runtime import ErrorCode, SwarmError
from swarm.testing.sim.containers import simulated_containers
from swarm.wire.messages.control import FenceNode, RemoveService, RollbackService, UpdateService, WatchService
from swarm.wire.messages.stacks import DeployStack
from swarm.wire.messages.volumes import SetVolumeReplication
from swarm.wire.messages.what_if import RunWhatIf
from tests.plan.stacks.world import declare, service
from tests.sim.scenario_helpers import assert_no_violations, change_node, update_web_service
from tests.sim.test_lease_terms import assert_survives, find_task, inject, list_tasks, make_spec, start
from tests.sim.test_one_off_tasks import run_detached
from tests.sim.test_reply_canaries import get_service, log_in
from tests.sim.test_volumes import start_database

ON_W1, ON_W2 = "node.hostname==w1", "node.hostname==w2"
FENCE_W1 = "swarm node fence w1"


def list_commands(*texts):
    return re.findall(r"`(swarm [^`]*)`", " ".join(texts))


async def read_waits(world, service_id):
    async with world.stream("m1", WatchService(service_id)) as reports:
        return (await anext(aiter(reports))).blocked


async def fence(world, name):
    await world.crash(name, power=True)
    await world.ask("m1", FenceNode(name))
    await trio.sleep(10)


def test_lease_follows_a_rollback_in_both_directions():
    async def story(world):
        _, task = await start(world, make_spec(ON_W1))
        await update_web_service(world, make_spec())
        await trio.sleep(5)
        await world.ask("m1", RollbackService("web"))
        await trio.sleep(5)
        await assert_survives(world, "cut", 30)
        await world.ask("m1", RollbackService("web", to_revision=2))
        await trio.sleep(5)
        assert task.is_running
        async with inject(world, "w1", "cut"):
            await trio.sleep(25)
            assert find_task(world)[0] == "w2"

    assert_no_violations("rollback", story)


@pytest.mark.parametrize("at_most_one", [True, False])
def test_rollback_during_a_partition_says_that_it_waits_for_a_fence(at_most_one):
    async def story(world):
        await start(world, make_spec(ON_W2, at_most_one=at_most_one))
        await update_web_service(world, make_spec(ON_W1))
        await world.converge(60)
        _, task = find_task(world)
        async with inject(world, "w1", "cut"):
            await world.ask("m1", RollbackService("web"))
            await trio.sleep(90)
            assert find_task(world) == ("w1", task)
            assert list_commands(*await read_waits(world, task.workload.service_id)) == [FENCE_W1]
            await fence(world, "w1")
            assert find_task(world)[0] == "w2"

    assert_no_violations("rollback", story)


def test_removal_names_the_node_to_fence():
    async def story(world):
        _, task = await start(world, make_spec(ON_W1), workers=1)
        async with inject(world, "w1", "dead"):
            await world.ask("m1", RemoveService("web"))
            await trio.sleep(1)
            assert list_commands(*await read_waits(world, task.workload.service_id)) == []  # it is not down yet
            await trio.sleep(20)
            assert list_commands(*await read_waits(world, task.workload.service_id)) == [FENCE_W1]

    assert_no_violations("removal", story)


def test_drain_of_an_unfenced_node_warns_that_its_task_is_not_replaced():
    async def story(world):
        _, task = await start(world, make_spec(ON_W1), workers=1)
        async with inject(world, "w1", "cut"):
            await update_web_service(world, make_spec("node.labels.none!=x"))
            await trio.sleep(10)
            await change_node(world, "w1", availability=Availability.DRAIN)
            await trio.sleep(30)
            progress = compute_drain_progress(world.checkers.store, task.workload.node_id)
            assert progress.converged and find_task(world) == ("w1", task)
            assert list_commands(*progress.left_behind) == [FENCE_W1]

    assert_no_violations("drain", story)


def test_replica_that_waits_for_a_lost_one_off_task_asks_for_a_fence():
    async def story(world):
        await start(world, make_spec(ON_W1))
        await update_web_service(world, evolve(make_spec(ON_W1), mode=Replicated(0)))
        await trio.sleep(10)
        await run_detached(world, "m1")
        await trio.sleep(10)
        await world.crash("w1", power=True)
        await update_web_service(world, make_spec(ON_W2))
        await trio.sleep(120)
        assert not list_tasks(world)
        problems = assess_unfenced_tasks(world.checkers.store, get_service(world, "web"), 0)
        assert [problem.remedy for problem in problems] == [FENCE_W1]
        await world.ask("m1", FenceNode("w1"))
        await trio.sleep(10)
        assert find_task(world)[0] == "w2"

    assert_no_violations("one-off", story)


async def assert_failover_as_predicted(world, delay_s):
    name, _ = find_task(world)
    prediction = await world.ask("m1", RunWhatIf(lost=(name,)))
    (moved,), (outage,) = prediction.tasks, prediction.outages
    await world.crash(name, power=True)
    if delay_s is None:
        await trio.sleep(90)
        assert not list_tasks(world) and not moved.to and outage.seconds is None
        return
    assert moved.after_s == pytest.approx(delay_s, abs=1) and outage.seconds >= moved.after_s
    await trio.sleep(delay_s - 4)
    assert not list_tasks(world)
    await trio.sleep(8)
    assert find_task(world)[0] == moved.to


@pytest.mark.parametrize(
    ("spec", "delay_s"), [(make_spec(), 22), (make_spec(replace_after_s=40), 46), (make_spec(ON_W1), None)]
)
def test_what_if_predicts_the_failover_time(spec, delay_s):
    async def story(world):
        await start(world, spec)
        await assert_failover_as_predicted(world, delay_s)

    assert_no_violations("what-if", story)


@pytest.mark.parametrize(("on_loss", "delay_s"), [(FailoverPolicy.COPY, 60), (FailoverPolicy.WAIT, None)])
def test_what_if_predicts_the_failover_time_of_a_database(on_loss, delay_s):
    async def story(world):
        await start_database(world, at_most_one=True, replace_after_s=None)
        await world.ask("m1", SetVolumeReplication("data", 1, 10.0, on_loss))
        await trio.sleep(15)
        await assert_failover_as_predicted(world, delay_s)

    assert_no_violations("what-if", story)


def test_what_if_predicts_no_move_away_from_an_unfenced_node():
    async def story(world):
        await start(world, make_spec(ON_W1))
        async with inject(world, "w1", "cut"):
            await update_web_service(world, make_spec())
            await trio.sleep(20)
            for request in (RunWhatIf(lost=("w1",)), RunWhatIf(drained=("w1",))):
                (task,) = (await world.ask("m1", request)).tasks
                assert not task.to and "fence" in task.text, task

    assert_no_violations("what-if", story)


@pytest.mark.parametrize("at_most_one", [True, False])
def test_plan_says_that_an_update_would_wait_for_a_fence(at_most_one):
    async def plan(world):
        web, spec = get_service(world, "web"), make_spec(ON_W2, at_most_one=at_most_one)
        result = await world.ask("m1", UpdateService(web.id, web.version, spec, plan_only=True))
        return list_commands(*(line.text for line in result.plan))

    async def story(world):
        await start(world, make_spec(ON_W1))
        assert await plan(world) == []
        async with inject(world, "w1", "cut"):
            await trio.sleep(20)
            assert await plan(world) == [FENCE_W1]
            await fence(world, "w1")
            assert await plan(world) == []

    assert_no_violations("plan", story)


def test_deployer_learns_that_a_release_waits_for_a_fence_but_cannot_fence():
    async def deploy(link, constraint, **options):
        db = service("db", "db:1", at_most_one=True, task={"placement": Placement(constraints=(constraint,))})
        request = DeployStack(declare(db), on_blockers=BlockerPolicy.REFUSE, **options)
        return list_commands(*(await link.ref("stacks").ask(request, timeout_s=30)).warnings)

    async def story(world):
        world.executors = simulated_containers
        await world.boot(2, 1)
        async with log_in(world, UserRole.DEPLOYER) as link:
            await deploy(link, ON_W1)
            await trio.sleep(20)
            _, task = find_task(world)
            assert await deploy(link, "node.hostname==m1", plan_only=True) == []
            async with inject(world, "w1", "cut"):
                await trio.sleep(20)
                assert await deploy(link, "node.hostname==m1", plan_only=True) == [FENCE_W1]
                await deploy(link, "node.hostname==m1")
                await trio.sleep(30)
                async with link.ref("control").stream(WatchService(task.workload.service_id)) as reports:
                    assert list_commands(*(await anext(aiter(reports))).blocked) == [FENCE_W1]
                with pytest.raises(SwarmError) as refusal:
                    await link.ref("control").ask(FenceNode("w1"), timeout_s=30)
                assert refusal.value.code is ErrorCode.DENIED and find_task(world) == ("w1", task)
                await fence(world, "w1")
                assert find_task(world)[0] == "m1"

    assert_no_violations("deployer", story)
