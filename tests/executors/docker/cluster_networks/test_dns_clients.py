"""Which container asks for a name, as a scripted engine tells it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import trio
from attrs import define, field

from swarm.executors.base import ExecutorError
from swarm.executors.capabilities import Asker
from swarm.executors.docker.cluster_networks.dns_clients import FIND_S, KNOWN_S, UNKNOWN_S, Askers
from swarm.executors.docker.connection.engine import Engine


@define
class ScriptedEngine:
    """One container, on the networks 1 and 2, and what was asked."""

    asked: list[str] = field(factory=list)
    address: str = "10.64.7.2"
    delay_s: float = 0.0
    is_silent: bool = False

    async def call(self, function: Callable[[Any], Any], *, is_read: bool) -> Any:
        assert is_read
        await trio.sleep(self.delay_s)
        if self.is_silent:
            raise ExecutorError("the engine does not answer")
        return function(self)

    inspect = Engine.inspect

    def inspect_network(self, name: str) -> Any:
        self.asked.append(name)
        return {"Containers": {"c1": {"IPv4Address": f"{self.address}/16"}, "ep": {"IPv4Address": ""}}}

    def inspect_container(self, id: str) -> Any:
        self.asked.append(id)
        return {
            "NetworkSettings": {"Networks": {"swarm-1": {}, "swarm-2": {}, "bridge": {}, "swarm-x": {}}},
            "HostConfig": {"Dns": ["192.0.2.53"], "DnsSearch": None},
            "Config": {"Labels": {"com.docker.stack.namespace": "shop"}},
        }


KNOWN = Asker(frozenset({1, 2}), ("192.0.2.53",), stack="shop")


async def test_a_container_is_looked_up_once_until_it_ends(autojump_clock: Any) -> None:
    engine: Any = ScriptedEngine()
    askers = Askers(engine)
    for _ in range(3):
        assert await askers.find(1, "10.64.7.2") == KNOWN
    assert engine.asked == ["swarm-1", "c1"]
    askers.ended("other")
    assert await askers.find(1, "10.64.7.2") == KNOWN and len(engine.asked) == 2
    askers.ended("c1")
    assert await askers.find(1, "10.64.7.2") == KNOWN and len(engine.asked) == 4
    await trio.sleep(KNOWN_S)
    assert await askers.find(1, "10.64.7.2") == KNOWN and len(engine.asked) == 6


@pytest.mark.parametrize("is_silent", [False, True])
async def test_a_stranger_who_asks_all_the_time_does_not_keep_the_engine_busy(
    autojump_clock: Any, is_silent: bool
) -> None:
    engine: Any = ScriptedEngine(is_silent=is_silent)
    askers = Askers(engine)
    async with trio.open_nursery() as nursery:
        for _ in range(100):
            nursery.start_soon(askers.find, 1, "10.64.8.9")
    assert len(engine.asked) <= 1
    await trio.sleep(UNKNOWN_S)
    assert await askers.find(1, "10.64.8.9") is None


async def test_names_do_not_wait_for_a_busy_engine(autojump_clock: Any) -> None:
    engine: Any = ScriptedEngine(delay_s=30)
    began = trio.current_time()
    assert await Askers(engine).find(1, "10.64.7.2") is None
    assert trio.current_time() - began == pytest.approx(FIND_S)
