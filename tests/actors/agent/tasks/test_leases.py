"""At-most-once tasks on a node whose executor fails or hangs."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.leased import LEASE_EXPIRED_DETAIL
from swarm.model.ids import TaskId
from swarm.model.objects import UNLIMITED_LEASE_S, LeaseTerms, TaskLease
from swarm.plan.nodes.leases import LEASE_DURATION_S
from swarm.runtime import ErrorCode, SwarmError, Turn, handles
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine, TaskScript, use_script
from swarm.wire.messages.dispatcher import CLONE_DETAIL_KEY
from swarm.wire.messages.usage import RenewLease
from tests.actors.agent.world import Bench, FakeDispatcher, Hang, S, task


@pytest.mark.parametrize("bug", [ExecutorError("its engine is elsewhere"), KeyError("Id")])
async def test_task_whose_lease_cannot_be_enforced_fails_with_the_reason(autojump_clock: Any, bug: Exception) -> None:
    class Elsewhere(SimulatedExecutor):
        async def lease(self, workload: Workload, until: float) -> None:
            raise bug

    bench = Bench(executor_class=Elsewhere)
    bench.dispatcher.first = (bench.assignments(task("a", service="ledger"), task("b"), full=True),)
    async with bench.agent():
        await trio.sleep(5)
    assert str(bug) in bench.dispatcher.statuses[TaskId("a")].error
    assert bench.dispatcher.states("a")[-1] is S.FAILED
    assert bench.dispatcher.states("b")[-1] is S.RUNNING
    assert len(bench.dispatcher.leases) < 5


async def test_temporary_lease_error_delays_the_task_without_busy_retries(autojump_clock: Any) -> None:
    class Busy(SimulatedExecutor):
        async def lease(self, workload: Workload, until: float) -> None:
            if trio.current_time() < 20:
                raise TemporaryError("the engine restarts")
            await super().lease(workload, until)

    bench = Bench(executor_class=Busy)
    bench.dispatcher.first = (bench.assignments(task("a", service="ledger"), full=True),)
    async with bench.agent():
        await trio.sleep(15)
        assert bench.dispatcher.statuses[TaskId("a")].error == "the engine restarts"
        assert len(bench.dispatcher.leases) < 20
        await trio.sleep(60)
        assert [each.task_id for each in bench.machine.list_running()] == ["a"]


async def test_hanging_lease_call_does_not_expire_the_leases_of_other_tasks(autojump_clock: Any) -> None:
    class Hanging(SimulatedExecutor):
        async def lease(self, workload: Workload, until: float) -> None:
            if workload.task_id == "b":
                await trio.sleep_forever()
            await super().lease(workload, until)

    bench = Bench(executor_class=Hanging)
    bench.dispatcher.first = (bench.assignments(task("a", service="ledger"), full=True),)
    async with bench.agent():
        await trio.sleep(10)
        await bench.send(task("b", service="ledger"))
        await trio.sleep(100)
        assert [each.task_id for each in bench.machine.list_running()] == ["a"]
        assert bench.dispatcher.states("a")[-1] is S.RUNNING


class Unguarded(SimulatedExecutor):
    """An executor whose guards have been killed: nothing ends a task when its lease expires."""

    async def lease(self, workload: Workload, until: float) -> None:
        await trio.lowlevel.checkpoint()


class CutOffDispatcher(FakeDispatcher):
    is_cut_off = False

    @handles(RenewLease)
    def renew_lease(self, request: RenewLease, turn: Turn[None]) -> None:
        if self.is_cut_off:
            raise SwarmError(ErrorCode.UNAVAILABLE, "the node is cut off")
        self.leases.append(trio.current_time())


def make_unguarded_bench(script: TaskScript | None = None) -> Bench:
    bench = Bench(
        SimulatedMachine(use_script(script or TaskScript())), dispatcher=CutOffDispatcher(), executor_class=Unguarded
    )
    bench.dispatcher.first = (bench.assignments(task("a", service="ledger"), task("b"), full=True),)
    return bench


def list_running(bench: Bench) -> list[str]:
    return sorted(workload.task_id for workload in bench.machine.list_running())


@pytest.mark.parametrize("is_stopping", [False, True])
async def test_daemon_kills_a_task_when_its_lease_expires(autojump_clock: Any, is_stopping: bool) -> None:
    bench = make_unguarded_bench(TaskScript(stop_s=None))
    async with bench.agent():
        await trio.sleep(102)
        bench.dispatcher.is_cut_off = True
        expires_at = bench.dispatcher.leases[-1] + LEASE_DURATION_S
        await trio.sleep_until(expires_at - 1)
        if is_stopping:
            await bench.send(task("a", S.SHUTDOWN, "ledger"))
        await trio.sleep(0.9)
        assert list_running(bench) == ["a", "b"]
        await trio.sleep(0.2)
        assert list_running(bench) == ["b"]
        await trio.sleep(5)
        assert is_stopping or LEASE_EXPIRED_DETAIL in bench.dispatcher.statuses[TaskId("a")].error


async def test_daemon_retries_the_kill_while_the_runtime_does_not_answer(autojump_clock: Any) -> None:
    bench = make_unguarded_bench()
    async with bench.agent():
        await trio.sleep(10)
        bench.dispatcher.is_cut_off = bench.machine.is_silent = True
        await trio.sleep(30)
        bench.machine.is_silent = False
        await trio.sleep(2)
        assert list_running(bench) == ["b"]


async def test_restarted_daemon_kills_a_task_whose_lease_it_never_renewed(autojump_clock: Any) -> None:
    bench = make_unguarded_bench()
    async with bench.agent():
        await trio.sleep(10)
    bench.dispatcher.is_cut_off = True
    async with bench.agent():
        await trio.sleep(LEASE_DURATION_S - 1)
        assert list_running(bench) == ["a", "b"]
        await trio.sleep(2)
        assert list_running(bench) == ["b"]


async def test_task_that_waited_long_for_its_first_lease_starts(autojump_clock: Any) -> None:
    bench = make_unguarded_bench()
    bench.dispatcher.is_cut_off = True
    async with bench.agent():
        await trio.sleep(60)
        bench.dispatcher.is_cut_off = False
        await trio.sleep(120)
        assert list_running(bench) == ["a", "b"]


UNLIMITED = LeaseTerms(UNLIMITED_LEASE_S, UNLIMITED_LEASE_S)
CLONE_REFUSAL = SwarmError(ErrorCode.DENIED, "this host is a clone", {CLONE_DETAIL_KEY: "10.0.0.1"})


def make_bench_with_terms(terms: LeaseTerms) -> Bench:
    class Granting(FakeDispatcher):
        @handles(RenewLease)
        def renew_lease(self, request: RenewLease, turn: Turn[Any]) -> Any:
            return tuple(TaskLease(it.task_id, terms) for it in request.leases)

    bench = Bench(dispatcher=Granting())
    bench.dispatcher.first = (bench.assignments(evolve(task("a", service="ledger"), lease=terms), full=True),)
    return bench


@pytest.mark.parametrize("terms", [UNLIMITED, LeaseTerms(3600, 3600)])
@pytest.mark.parametrize("restarts_after_s", [5, 60])
async def test_node_that_a_clone_has_displaced_stops_its_task_for_good(
    autojump_clock: Any, terms: LeaseTerms, restarts_after_s: float
) -> None:
    bench = make_bench_with_terms(terms)
    async with bench.agent():
        await trio.sleep(5)
        (run,) = bench.machine.tasks.values()
        bench.dispatcher.refuse_open = CLONE_REFUSAL
        await bench.dispatcher_ref.tell(Hang())
        await trio.sleep(restarts_after_s)
        assert run.is_running == (restarts_after_s < LEASE_DURATION_S)
    # The next daemon reaches no manager, and its record of the task still has the long lease.
    bench.dispatcher = FakeDispatcher()
    bench.dispatcher.refuse_open = SwarmError(ErrorCode.UNAVAILABLE, "no leader")
    async with bench.agent():
        for delay_s in (LEASE_DURATION_S, 60):
            await trio.sleep(delay_s)
            assert list_running(bench) == []


@pytest.mark.parametrize("refusal", [CLONE_REFUSAL, SwarmError(ErrorCode.UNAVAILABLE, "no leader")])
async def test_clone_does_not_use_the_lease_on_its_disk(autojump_clock: Any, refusal: SwarmError) -> None:
    bench = make_bench_with_terms(UNLIMITED)
    async with bench.agent():
        await trio.sleep(5)
        assert list_running(bench) == ["a"]
    bench.machine.power_off()  # a clone boots as the original would after a power failure
    bench.dispatcher = FakeDispatcher()
    bench.dispatcher.refuse_open = refusal
    async with bench.agent():
        await trio.sleep(60)
        assert list_running(bench) == []
