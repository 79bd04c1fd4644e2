"""A machine without an engine, or with one that does not answer."""

from __future__ import annotations

import json
import math
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from attrs import evolve
from docker.context.config import get_meta_file

from swarm.executors.base import (
    ExecutorContext,
    ExecutorError,
    ExecutorUnavailable,
    TemporaryError,
)
from swarm.executors.docker import DockerExecutor, factory
from swarm.executors.docker.connection.engine import READS_MAX, Engine, in_context, remedy
from swarm.executors.registry import installed, open_executors
from swarm.model.ids import NodeId
from swarm.model.specs import (
    NodeDescription,
)
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network import engine_net
from swarm.ports.network.sockets import NOT_PERMITTED


def context(tmp_path: Path, **env: str) -> ExecutorContext:
    """Of a node that is asked for its executors by name."""
    return ExecutorContext(str(tmp_path), SystemClock(), SystemEntropy(), NodeId("n"), "here", env, must_answer=True)


def test_no_engine_is_said_with_what_to_do(tmp_path: Path) -> None:
    absent = context(tmp_path, DOCKER_HOST=f"unix://{tmp_path}/none.sock")
    with pytest.raises(ExecutorUnavailable, match="no such socket; install and start one"):
        factory(absent)
    with pytest.raises(ExecutorUnavailable, match="refused"):
        factory(context(tmp_path, DOCKER_HOST="tcp://127.0.0.1:9"))
    with pytest.raises(ExecutorUnavailable, match="neither unix"):
        factory(context(tmp_path, DOCKER_HOST="bogus"))
    with pytest.raises(ExecutorUnavailable, match="executor 'docker' cannot be used on this machine: no Docker"):
        open_executors(absent, ["docker"])
    with pytest.raises(ExecutorUnavailable, match="there is no executor 'podman'; installed: docker, process"):
        open_executors(absent, ["podman"])
    assert set(installed()) >= {"docker", "process"}


async def test_a_node_waits_for_an_engine_that_may_come_later(tmp_path: Path) -> None:
    absent = evolve(context(tmp_path, DOCKER_HOST=f"unix://{tmp_path}/none.sock"), must_answer=False)
    for names in ((), ("docker",)):
        found = open_executors(absent, *([names] if names else []))
        docker = found.named("docker")
        assert docker is not None
        with pytest.raises(TemporaryError, match="there is no such socket"):
            await docker.describe(NodeDescription())


async def test_engine_that_went_away_is_temporary(tmp_path: Path) -> None:
    engine = Engine({"DOCKER_HOST": f"unix://{tmp_path}/none.sock"})
    with pytest.raises(TemporaryError, match=r"does not answer \(there is no such socket\); .*systemctl status docker"):
        await engine.call(lambda api: api.info())


async def test_a_machine_without_an_engine_is_not_told_to_look_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine_net, "DEFAULT_ADDRESS", f"unix://{tmp_path}/none.sock")
    monkeypatch.setattr(engine_net, "path_of", lambda program: None)
    with pytest.raises(TemporaryError, match="no Docker Engine was found here"):
        await Engine({}).call(lambda api: api.info())
    monkeypatch.setattr(engine_net, "path_of", lambda program: f"/usr/sbin/{program}")
    with pytest.raises(TemporaryError, match="systemctl status docker"):
        await Engine({}).call(lambda api: api.info())


INFO = {"NCPU": 2, "MemTotal": 1 << 30, "Architecture": "x86_64", "OSType": "linux", "ServerVersion": "20.10"}


@asynccontextmanager
async def slow_engine(path: Path, info_s: float, asked: list[bytes] | None = None) -> AsyncIterator[DockerExecutor]:
    """An engine without containers that takes its time when asked what it is. Each such request is added to `asked`."""

    async def serve(stream: trio.SocketStream) -> None:
        async with stream:
            async for request in stream:
                answer: object = {"ApiVersion": "1.41"} if b"/version" in request else []
                if b"/info" in request:
                    (asked if asked is not None else []).append(request)
                    await trio.sleep(info_s)
                    answer = INFO
                body = json.dumps(answer).encode()
                await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

    listening = trio.socket.socket(trio.socket.AF_UNIX, trio.socket.SOCK_STREAM)
    await listening.bind(str(path / "engine.sock"))
    listening.listen(50)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, [trio.SocketListener(listening)])
        with trio.fail_after(60):
            yield DockerExecutor(Engine({"DOCKER_HOST": f"unix://{path}/engine.sock"}), NodeId("n"), str(path))
        nursery.cancel_scope.cancel()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # the SDK drops its sockets unclosed
async def test_an_engine_that_hangs_when_asked_what_it_is_takes_calls_for_its_tasks(tmp_path: Path) -> None:
    """Each look that was given up held one of the threads that stop containers, until none was left."""
    async with slow_engine(tmp_path, math.inf) as executor:
        assert await executor.known_tasks() == frozenset()
        for _ in range(READS_MAX + 1):
            with trio.move_on_after(0.05) as patience:
                await executor.describe(NodeDescription())
            assert patience.cancelled_caught
        assert await executor.known_tasks() == frozenset()


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
async def test_what_an_engine_says_too_late_is_heard_by_who_asks_next(tmp_path: Path) -> None:
    """One that always took a little longer than it is waited for was never there."""
    asked: list[bytes] = []
    async with slow_engine(tmp_path, 0.5, asked) as executor:
        await executor.known_tasks()
        with trio.move_on_after(0.1) as patience:
            await executor.describe(NodeDescription())
        assert patience.cancelled_caught
        described = await executor.describe(NodeDescription())
        assert (described.executors, described.engine_version) == (("docker",), "20.10")
        assert len(asked) == 1


def test_who_may_not_use_the_engine_is_not_told_to_install_one() -> None:
    assert remedy("there is no such socket", "install one") == "install one"
    assert "usermod -aG docker" in remedy(NOT_PERMITTED, "install one")


def test_node_without_engine_does_not_load_the_sdk(tmp_path: Path) -> None:
    script = f"""
import sys
import trio
from swarm.executors.base import ExecutorContext, TemporaryError
from swarm.executors.registry import open_executors
from swarm.model.specs import NodeDescription
context = ExecutorContext({str(tmp_path)!r}, None, None, "n", "h", {{"DOCKER_HOST": "unix:///none"}})
docker = open_executors(context).named("docker")
async def main():
    with trio.move_on_after(0.3):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(docker.run)
            for ask in (docker.known_tasks, lambda: docker.describe(NodeDescription())):
                try:
                    await ask()
                except TemporaryError:
                    pass
trio.run(main)
print(sorted(name for name in sys.modules if name in ("docker", "requests", "urllib3")))
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_the_engine_of_a_context(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    assert in_context({"A": "1"}) == {"A": "1"}
    (tmp_path / "config.json").write_text('{"currentContext": "rootless"}')
    with pytest.raises(ExecutorError, match="there is no Docker context rootless"):
        in_context({})
    file = Path(get_meta_file("rootless"))
    file.parent.mkdir(parents=True)
    file.write_text('{"Name": "rootless", "Endpoints": {"docker": {"Host": "unix:///run/user/1000/docker.sock"}}}')
    assert in_context({}) == {"DOCKER_HOST": "unix:///run/user/1000/docker.sock"}
    assert in_context({"DOCKER_HOST": "unix:///x"}) == {"DOCKER_HOST": "unix:///x"}
    assert in_context({"DOCKER_CONTEXT": "default"}) == {"DOCKER_CONTEXT": "default"}
