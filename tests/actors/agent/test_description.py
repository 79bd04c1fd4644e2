"""The description that a node reports while a runtime becomes unavailable and recovers."""

from __future__ import annotations

import logging
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.description import DESCRIPTION_REFRESH_INTERVAL_S, UNRESPONSIVE_POLL_INTERVAL_S, NodeDescriber
from swarm.executors.base import TemporaryError
from swarm.model.specs import GenericResource, NodeDescription, Platform, Resources

BASE = NodeDescription(hostname="me", resources=Resources(generic=(GenericResource("gpu", 2),)))

SILENT = evolve(BASE, silent=("docker",))
STALLED = evolve(BASE, executors=("docker",), stalled=("docker",))


class Engine:
    """A fake executor that is the only source of the node's CPU and memory capacity."""

    kind = "docker"
    silence = ""
    hangs = False

    async def describe(self, base: NodeDescription) -> NodeDescription:
        await trio.lowlevel.checkpoint()
        if self.hangs:
            await trio.sleep_forever()
        if self.silence:
            raise TemporaryError(self.silence)
        resources = evolve(base.resources, nano_cpus=2_000_000_000, memory_bytes=8 << 30)
        return evolve(
            base,
            platform=Platform("x86_64", "linux"),
            resources=resources,
            executors=("docker",),
            engine_version="20.10",
            engine_labels={"disk": "ssd"},
            plugins=(("Volume", "local"),),
        )


async def test_unresponsive_runtime_removes_only_its_executor_from_the_description(
    autojump_clock: Any, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "swarm.agent")
    engine: Any = Engine()
    describer = NodeDescriber(lambda: BASE, {"docker": engine})
    whole = await describer.describe()
    assert whole.executors == ("docker",)
    assert describer.refresh_interval_s == DESCRIPTION_REFRESH_INTERVAL_S

    engine.silence = "the engine does not answer"
    for _ in range(3):
        assert await describer.describe() == evolve(whole, executors=(), silent=("docker",))
        assert describer.notes == ("no docker tasks can be placed here now: the engine does not answer",)
    assert describer.refresh_interval_s == UNRESPONSIVE_POLL_INTERVAL_S, (
        "whatever waits for it is not to wait for the next look as well"
    )
    engine.hangs = True
    assert await describer.describe() == evolve(whole, stalled=("docker",))
    engine.silence, engine.hangs = "", False
    assert await describer.describe() == whole == describer.newest
    assert not describer.notes
    assert caplog.messages == [
        "no docker tasks can be placed here now: the engine does not answer",
        "no docker tasks can be placed here now: no response within 5 s",
        "docker tasks can be scheduled on this node again",
    ]


async def test_runtime_that_never_responded_adds_nothing_to_the_description(autojump_clock: Any) -> None:
    engine: Any = Engine()
    engine.silence = "there is no such socket"
    describer = NodeDescriber(lambda: BASE, {"docker": engine})
    assert await describer.describe() == SILENT


async def test_engine_that_starts_after_the_node_is_detected_quickly(autojump_clock: Any) -> None:
    engine: Any = Engine()
    engine.silence = "there is no such socket"
    describer = NodeDescriber(lambda: BASE, {"docker": engine})
    pauses = []
    for _ in range(7):
        await describer.describe()
        pauses.append(describer.refresh_interval_s)
        await describer.wait_for_refresh()
    assert pauses == [1, 1, 2, 4, 8, 16, 20], "nobody waits for an engine that was never installed"
    engine.silence = ""
    await describer.describe()
    assert describer.refresh_interval_s == DESCRIPTION_REFRESH_INTERVAL_S


async def test_registration_does_not_wait_again_for_a_hanging_runtime(autojump_clock: Any) -> None:
    """Regression test: a node that restarted while its engine hung was silent for so long that its tasks were replaced."""
    engine: Any = Engine()
    engine.hangs = True
    describer = NodeDescriber(lambda: BASE, {"docker": engine})
    assert await describer.describe() == STALLED
    engine.hangs, began = False, trio.current_time()
    assert await describer.get_recent_description() == STALLED and trio.current_time() == began
    await trio.sleep(UNRESPONSIVE_POLL_INTERVAL_S / 2)
    await describer.wait_for_refresh()
    assert trio.current_time() == began + UNRESPONSIVE_POLL_INTERVAL_S, (
        "it is looked at as often as if nobody had registered"
    )
    assert (await describer.describe()).executors == ("docker",)
    describer.set_accepts_tasks(False)
    assert (await describer.get_recent_description()).executors == (), "that is to be known at once"


async def test_task_failure_triggers_an_early_but_rate_limited_runtime_check(autojump_clock: Any) -> None:
    engine: Any = Engine()
    describer = NodeDescriber(lambda: BASE, {"docker": engine})
    await describer.describe()
    began = trio.current_time()
    for failing in range(3):
        describer.request_runtime_check()
        await trio.sleep(UNRESPONSIVE_POLL_INTERVAL_S / 2)
        describer.request_runtime_check()
        await trio.sleep(UNRESPONSIVE_POLL_INTERVAL_S / 2)
        describer.request_runtime_check()
        await describer.wait_for_refresh()
        assert trio.current_time() == began + (failing + 1) * UNRESPONSIVE_POLL_INTERVAL_S
        await describer.describe()


async def test_failing_engine_is_stalled_while_its_containers_run_and_stopped_after_that(autojump_clock: Any) -> None:
    engine: Any = Engine()
    running = {"docker"}
    describer = NodeDescriber(lambda: BASE, {"docker": engine}, running.__contains__)
    whole = await describer.describe()
    engine.silence = "connection refused"
    assert await describer.describe() == evolve(whole, stalled=("docker",))
    running.clear()
    assert await describer.describe() == evolve(whole, executors=(), silent=("docker",))


async def test_change_during_a_slow_refresh_is_reported_by_the_next_one_at_once(autojump_clock: Any) -> None:
    engine: Any = Engine()
    engine.hangs, bases = True, [BASE]
    describer = NodeDescriber(lambda: bases[-1], {"docker": engine})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(describer.describe)
        await trio.sleep(1)
        bases.append(evolve(BASE, proxy_error="port 80 is in use"))
        describer.request_refresh()
    began = trio.current_time()
    await describer.wait_for_refresh()
    assert trio.current_time() == began
