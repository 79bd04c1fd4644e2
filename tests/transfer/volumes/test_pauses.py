"""Tests that a pause ends although the engine's view of the container lags behind the kernel's."""

import pytest
import trio

from swarm.http.docker_client import EngineError
from swarm.transfer.volumes.pauses import LATE_PAUSE_WINDOW_S, UNPAUSE_RETRY_INTERVAL_S, ContainerPauses, PauseFile


class Engine:
    """An engine with one container. It refuses to unpause it while it still applies the events of an earlier pause."""

    def __init__(self):
        self.is_frozen = self.is_lagging = False

    async def pause(self, container):
        self.is_frozen = True

    async def unpause(self, container):
        if self.is_lagging or not self.is_frozen:
            raise EngineError(f"Container {container} is not paused")
        self.is_frozen = False


@pytest.fixture
def engine():
    return Engine()


@pytest.fixture
def pauses(engine, tmp_path):
    return ContainerPauses(engine, PauseFile(tmp_path / "paused"))


async def run_retries(pauses, duration_s):
    with trio.move_on_after(duration_s):
        await pauses.run()


async def test_pause_ends_although_the_engine_denied_it(engine, pauses, autojump_clock):
    async with pauses.lock(), pauses.pause(["db"]) as outcome:
        engine.is_lagging = True
    assert engine.is_frozen and not outcome.was_uninterrupted
    engine.is_lagging = False
    await run_retries(pauses, UNPAUSE_RETRY_INTERVAL_S)
    assert not engine.is_frozen


async def test_later_pause_by_an_operator_is_left_alone(engine, pauses, autojump_clock):
    async with pauses.lock(), pauses.pause(["db"]):
        pass
    await engine.pause("db")
    await run_retries(pauses, LATE_PAUSE_WINDOW_S)
    assert engine.is_frozen


async def test_container_that_an_operator_unpaused_is_forgotten(engine, pauses, autojump_clock):
    async with pauses.lock(), pauses.pause(["db"]):
        await engine.unpause("db")
    await run_retries(pauses, LATE_PAUSE_WINDOW_S + 2 * UNPAUSE_RETRY_INTERVAL_S)
    await engine.pause("db")
    await run_retries(pauses, LATE_PAUSE_WINDOW_S)
    assert engine.is_frozen
