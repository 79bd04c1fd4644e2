"""Tests how the SDK client connects to the engine, using a fake engine."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from swarm.executors.docker.connection.engine import Engine
from tests.executors.docker.fake_engine import FakeEngine


def test_calls_for_different_containers_reuse_one_connection(tmp_path: Path) -> None:
    answers = {"GET /containers/": (200, {"Id": "c"})}
    with FakeEngine(tmp_path / "engine.sock", answers=answers, keeps_connections=True).running() as fake:
        with closing(Engine(fake.env).api) as api:
            before = fake.connections
            for container in ("a", "b", "c", "d"):
                api.inspect_container(container)
        assert len(fake.requests) == 4
        assert fake.connections <= before + 1
