"""Tests how a node runs a member's `ready` command."""

import trio
from attrs import evolve

from swarm.actors.agent.tasks.member_probe import watch_member
from swarm.executors.base import ExecutorError
from swarm.model.readiness import PROBE_TIMEOUT_S, MemberStatus
from swarm.model.specs import ContainerSpec, Members, ServiceSpec, TaskSpec

SPEC = evolve(ServiceSpec("db", TaskSpec(ContainerSpec("db"))), members=Members(("check",)))
READY = MemberStatus(is_ready=True, was_ready=True)


class Container:
    """A container whose command takes `run_s`, and which is paused until `paused_s`. It is also the clock."""

    def __init__(self, run_s=0.0, paused_s=0.0):
        self.run_s, self.paused_s, self.ends, self.reports = run_s, paused_s, [], []
        self.now = trio.current_time

    async def start(self, program):
        if trio.current_time() < self.paused_s:
            raise ExecutorError("the container is paused")
        return self

    async def run(self, output):
        await trio.sleep(self.run_s)
        return 0

    async def aclose(self):
        self.ends.append("closed")

    async def disconnect(self):
        self.ends.append("disconnected")

    async def report(self, status):
        self.reports.append(status)

    async def watch(self, seconds):
        with trio.move_on_after(seconds):
            await watch_member(SPEC, self.start, self, READY, self.report)
        return self


async def test_short_pause_leaves_the_member_ready(autojump_clock):
    assert (await Container(paused_s=10).watch(60)).reports == []


async def test_command_that_cannot_start_fails_at_the_timeout(autojump_clock):
    (status,) = (await Container(paused_s=1e6).watch(PROBE_TIMEOUT_S + 1)).reports
    assert not status.is_ready and "the container is paused" in status.describe()


async def test_command_is_killed_at_its_timeout(autojump_clock):
    container = await Container(run_s=1e6).watch(PROBE_TIMEOUT_S + 0.5)
    assert "closed" in container.ends and "no result" in container.reports[0].describe()


async def test_command_is_left_to_finish_when_the_watch_ends(autojump_clock):
    assert (await Container(run_s=2).watch(1)).ends == ["disconnected"]
