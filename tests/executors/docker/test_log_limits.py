"""Tests that a container's log is bounded by default, unless the engine or the service configures logging."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarm.executors.docker.config import JsonObject
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.engine_events import ContainerChangeNotifier
from swarm.executors.docker.log_limits import LogLimiter
from tests.executors.docker.fake_engine import FakeEngine

BOUNDED = {"Type": "json-file", "Config": {"max-size": "10m", "max-file": "3"}}
UNBOUNDED = {"Type": "json-file", "Config": {}}


class Node:
    """A log limiter for a fake engine. `sent` holds the log configuration of each request to create a container."""

    def __init__(self, engine: FakeEngine) -> None:
        self.engine, self.changes, self.sent = engine, ContainerChangeNotifier(), list[object]()
        self._limiter = LogLimiter(Engine(engine.env), self.changes)
        engine.answers["DELETE /containers/c1"] = 204, b""

    def set_engine_default(self, log_config: object) -> None:
        self.engine.answers["GET /containers/c1/json"] = 200, {"HostConfig": {"LogConfig": log_config}}

    async def create(self, **host_config: Any) -> None:
        async def send(config: JsonObject) -> dict[str, Any]:
            assert isinstance(config["HostConfig"], dict)
            self.sent.append(config["HostConfig"].get("LogConfig"))
            return {"Id": "c1"}

        await self._limiter.create_container({"HostConfig": host_config}, send)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with FakeEngine(tmp_path / "engine.sock").running() as engine:
        yield Node(engine)


async def test_unconfigured_engine_is_probed_once_until_it_restarts(node: Node) -> None:
    node.set_engine_default(UNBOUNDED)
    await node.create()
    await node.create()
    assert node.sent == [None, BOUNDED, BOUNDED]
    assert sum(request.startswith("DELETE") for request in node.engine.requests) == 1
    node.set_engine_default({"Type": "json-file", "Config": {"max-size": "1g"}})
    node.changes.disconnects += 1
    await node.create()
    await node.create()
    assert node.sent[3:] == [None, None]


@pytest.mark.parametrize("driver", ["journald", "local", "none"])
async def test_other_default_driver_is_left_alone(node: Node, driver: str) -> None:
    node.set_engine_default({"Type": driver, "Config": {}})
    await node.create()
    assert node.sent == [None]


async def test_log_configuration_of_the_service_is_left_alone(node: Node) -> None:
    node.set_engine_default(UNBOUNDED)
    await node.create()
    await node.create(LogConfig=UNBOUNDED)
    assert node.sent[-1] == UNBOUNDED
