"""Measures the leader's cost of scheduled jobs while none is due, and the time to compute a job's next run.

python -m benchmarks.schedules --jobs 1000

The planner runs in its own control loop, in virtual time, for several hours before the first job is due. The benchmark
measures CPU time.
"""

from __future__ import annotations

import argparse
from time import perf_counter, process_time

import trio
import trio.testing

from benchmarks._scale import scaled
from swarm.actors.manager.planner_loop import ControlLoop
from swarm.model.changes import Create
from swarm.model.ids import Instant, RevisionNumber, ServiceId, Version
from swarm.model.objects import Revision, Service
from swarm.model.specs import CronSchedule, ProcessSpec, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.store.store import Store
from swarm.plan.cron.due import find_next_due
from swarm.plan.cron.planner import RunsPlanner
from swarm.ports.entropy import SystemEntropy
from swarm.runtime.scope import open_scope
from swarm.testing.doubles.local_store import LocalStoreActor

NOON = 1_800_000_000.0 // 86_400 * 86_400 + 43_200
MINUTES = scaled(600, 30)


class _Clock:
    def now(self) -> Instant:
        return Instant(NOON + trio.current_time())

    def monotonic(self) -> float:
        return trio.current_time()


def build_store(jobs: int) -> Store:
    """Return a store with jobs that are due once a day, between 1 and 7 a.m."""
    store = Store()
    for number in range(jobs):
        schedule = CronSchedule(f"H {1 + number % 6} * * *", "UTC")
        spec = ServiceSpec(f"job-{number}", TaskSpec(ProcessSpec(("work",))), ReplicatedJob(), schedule=schedule)
        id = ServiceId(f"s{number}")
        group = (Create(Service(id, spec, created_at=Instant(NOON))), Create(Revision(id, RevisionNumber(1), spec)))
        store.apply([group], Version(number + 1))
    return store


async def measure_idle_cost(store: Store) -> float:
    """Return the milliseconds of CPU time per minute while no job is due."""
    async with open_scope("benchmark") as scope:
        ref = await scope.start("store", lambda: LocalStoreActor(store))
        await scope.start("runs", lambda: ControlLoop(RunsPlanner(), ref, _Clock(), SystemEntropy(), 1))
        await trio.sleep(60)
        before = process_time()
        await trio.sleep(60 * MINUTES)
        return (process_time() - before) * 1000 / MINUTES


def main() -> None:
    """Run the benchmark and print the results."""
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--jobs", type=int, default=1000)
    jobs = arguments.parse_args().jobs
    for count in (0, jobs):
        clock = trio.testing.MockClock(autojump_threshold=0)
        print(
            f"{count} schedules, none due: {trio.run(measure_idle_cost, build_store(count), clock=clock):.3f} ms a minute"
        )
    schedule = CronSchedule("0 3 * * *", "Europe/Berlin")
    began = perf_counter()
    for number in range(1000):
        find_next_due(schedule, "job", Instant(NOON + number))
    print(f"the next time of a schedule: {(perf_counter() - began) * 1000:.0f} us")


if __name__ == "__main__":
    main()
