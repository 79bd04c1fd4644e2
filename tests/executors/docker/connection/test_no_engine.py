"""Tests a host whose Docker Engine is missing or unresponsive."""

from __future__ import annotations

import gc
import json
import math
import subprocess
import sys
import warnings
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
import trio
from attrs import evolve
from docker.context.config import get_meta_file
from docker.errors import DockerException

from swarm.executors.base import (
    ExecutorContext,
    ExecutorError,
    ExecutorUnavailable,
    TemporaryError,
)
from swarm.executors.docker import DockerExecutor, factory
from swarm.executors.docker.connection.client import CredentialFreeClient, connect
from swarm.executors.docker.connection.engine import READ_THREADS_MAX, Engine, apply_docker_context, suggest_remedy
from swarm.executors.registry import list_installed_executors, open_executors
from swarm.model.ids import NodeId
from swarm.model.specs import (
    NodeDescription,
)
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network import engine_net
from swarm.ports.network.sockets import PERMISSION_DENIED_MESSAGE


def context(tmp_path: Path, **env: str) -> ExecutorContext:
    """Build the context of a node whose executors were explicitly requested by name."""
    return ExecutorContext(str(tmp_path), SystemClock(), SystemEntropy(), NodeId("n"), "here", env, must_answer=True)


def test_missing_engine_error_includes_remedy(tmp_path: Path) -> None:
    absent = context(tmp_path, DOCKER_HOST=f"unix://{tmp_path}/none.sock")
    with pytest.raises(ExecutorUnavailable, match="no such socket; install and start Docker"):
        factory(absent)
    with pytest.raises(ExecutorUnavailable, match="refused"):
        factory(context(tmp_path, DOCKER_HOST="tcp://127.0.0.1:9"))
    with pytest.raises(ExecutorUnavailable, match="must be unix"):
        factory(context(tmp_path, DOCKER_HOST="bogus"))
    with pytest.raises(ExecutorUnavailable, match="executor 'docker' cannot be used on this machine: no Docker"):
        open_executors(absent, ["docker"])
    with pytest.raises(
        ExecutorUnavailable, match="unknown executor 'podman'; use auto or an installed executor: docker, process"
    ):
        open_executors(absent, ["podman"])
    assert set(list_installed_executors()) >= {"docker", "process"}


async def test_missing_engine_is_temporary_error_when_not_required(tmp_path: Path) -> None:
    absent = evolve(context(tmp_path, DOCKER_HOST=f"unix://{tmp_path}/none.sock"), must_answer=False)
    for names in ((), ("docker",)):
        found = open_executors(absent, *([names] if names else []))
        docker = found.find_by_kind("docker")
        assert docker is not None
        with pytest.raises(TemporaryError, match="there is no such socket"):
            await docker.describe(NodeDescription())


async def test_unreachable_engine_raises_temporary_error(tmp_path: Path) -> None:
    engine = Engine({"DOCKER_HOST": f"unix://{tmp_path}/none.sock"})
    with pytest.raises(
        TemporaryError, match=r"is not responding \(there is no such socket\); .*systemctl status docker"
    ):
        await engine.call(lambda api: api.info())


async def test_systemctl_hint_is_shown_only_if_engine_is_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine_net, "DEFAULT_ADDRESS", f"unix://{tmp_path}/none.sock")
    monkeypatch.setattr(engine_net, "find_tool", lambda program: None)
    with pytest.raises(TemporaryError, match="no Docker Engine was found on this host"):
        await Engine({}).call(lambda api: api.info())
    monkeypatch.setattr(engine_net, "find_tool", lambda program: f"/usr/sbin/{program}")
    with pytest.raises(TemporaryError, match="systemctl status docker"):
        await Engine({}).call(lambda api: api.info())


INFO = {"NCPU": 2, "MemTotal": 1 << 30, "Architecture": "x86_64", "OSType": "linux", "ServerVersion": "20.10"}


@asynccontextmanager
async def slow_engine(path: Path, info_s: float, asked: list[bytes] | None = None) -> AsyncIterator[DockerExecutor]:
    """Run a fake engine that has no containers and responds slowly to `/info`. Each `/info` request is appended to `asked`."""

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


async def test_hanging_info_requests_do_not_block_task_calls(tmp_path: Path) -> None:
    """Regression test: each abandoned request held one of the threads that stop containers, until none was left."""
    async with slow_engine(tmp_path, math.inf) as executor:
        assert await executor.known_tasks() == frozenset()
        for _ in range(READ_THREADS_MAX + 1):
            with trio.move_on_after(0.05) as patience:
                await executor.describe(NodeDescription())
            assert patience.cancelled_caught
        assert await executor.known_tasks() == frozenset()


async def test_late_info_response_is_delivered_to_next_caller(tmp_path: Path) -> None:
    """Regression test: an engine that always responded slightly after the timeout was never detected."""
    asked: list[bytes] = []
    async with slow_engine(tmp_path, 0.5, asked) as executor:
        await executor.known_tasks()
        with trio.move_on_after(0.1) as patience:
            await executor.describe(NodeDescription())
        assert patience.cancelled_caught
        described = await executor.describe(NodeDescription())
        assert (described.executors, described.engine_version) == (("docker",), "20.10")
        assert len(asked) == 1


def test_permission_error_suggests_docker_group_instead_of_install() -> None:
    assert suggest_remedy("there is no such socket", "install one") == "install one"
    assert "usermod -aG docker" in suggest_remedy(PERMISSION_DENIED_MESSAGE, "install one")


def test_node_without_engine_does_not_load_the_sdk(tmp_path: Path) -> None:
    script = f"""
import sys
import trio
from swarm.executors.base import ExecutorContext, TemporaryError
from swarm.executors.registry import open_executors
from swarm.model.specs import NodeDescription
context = ExecutorContext({str(tmp_path)!r}, None, None, "n", "h", {{"DOCKER_HOST": "unix:///none"}})
docker = open_executors(context).find_by_kind("docker")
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


def test_engine_address_is_resolved_from_docker_context(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    assert apply_docker_context({"A": "1"}) == {"A": "1"}
    (tmp_path / "config.json").write_text('{"currentContext": "rootless"}')
    with pytest.raises(ExecutorError, match="Docker context rootless does not exist"):
        apply_docker_context({})
    file = Path(get_meta_file("rootless"))
    file.parent.mkdir(parents=True)
    file.write_text('{"Name": "rootless", "Endpoints": {"docker": {"Host": "unix:///run/user/1000/docker.sock"}}}')
    assert apply_docker_context({}) == {"DOCKER_HOST": "unix:///run/user/1000/docker.sock"}
    assert apply_docker_context({"DOCKER_HOST": "unix:///x"}) == {"DOCKER_HOST": "unix:///x"}
    assert apply_docker_context({"DOCKER_CONTEXT": "default"}) == {"DOCKER_CONTEXT": "default"}


@pytest.mark.parametrize("scheme", ["unix", "http+unix"])
def test_failed_connection_closes_its_socket(tmp_path: Path, scheme: str) -> None:
    gc.collect()  # so that only this test's sockets are recorded
    address = f"{scheme}://{tmp_path}/absent.sock"
    with warnings.catch_warnings(record=True, action="always", category=ResourceWarning) as caught:
        with pytest.raises(DockerException, match="No such file"):
            connect({}, address, 5)  # fails while it asks for the API version
        api = CredentialFreeClient(address, version="1.41")
        with closing(api), pytest.raises(OSError, match="No such file"):
            api.ping()
        gc.collect()
    assert [str(warning.message) for warning in caught] == []
