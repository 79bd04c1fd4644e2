"""Tests that no failure between a node and its engine makes a possibly running container count as exited. Uses a fake
engine.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests.exceptions
import trio
import urllib3.exceptions

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.image_pulls import ImagePuller
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from tests.executors.docker.fake_engine import Answer, FakeEngine

ME = NodeId("me")
WORKLOAD = Workload(
    TaskId("task1"),
    ServiceId("s"),
    RevisionNumber(1),
    Slot(1),
    ME,
    "here",
    ServiceSpec("web", TaskSpec(ContainerSpec("x"))),
)
UP: dict[str, Any] = {
    "Id": "c1",
    "Created": "2026-01-01T00:00:00Z",
    "Config": {"Labels": {"swarm.task.id": "task1"}, "Tty": False},
    "State": {"Status": "running", "StartedAt": "2026-01-01T00:00:01Z", "Pid": 7, "ExitCode": 0, "FinishedAt": ""},
    "NetworkSettings": {"Ports": {}, "Networks": {}},
}
CREATED = {**UP, "State": {"Status": "created", "ExitCode": 0}}
INSPECT = "GET /containers/web.1.task1/json"


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[FakeEngine]:
    with FakeEngine(tmp_path / "engine.sock").running() as found:
        yield found


def executor(engine: FakeEngine, tmp_path: Path) -> DockerExecutor:
    return DockerExecutor(Engine(engine.env), ME, str(tmp_path))


# --- versions ---------------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(("newest", "least"), [("1.52", "1.44"), ("1.40", "1.12")])
async def test_api_version_is_renegotiated_after_engine_version_changes(
    engine: FakeEngine, tmp_path: Path, newest: str, least: str
) -> None:
    found = executor(engine, tmp_path)
    engine.answers["GET /containers/json"] = 200, []
    assert await found.known_tasks() == frozenset()
    engine.newest, engine.least = newest, least
    async with trio.open_nursery() as nursery:  # Several calls detect the change concurrently.
        for _ in range(4):
            nursery.start_soon(found.known_tasks)
    assert await found.known_tasks() == frozenset()


async def test_event_stream_connects_after_engine_upgrade(engine: FakeEngine, tmp_path: Path) -> None:
    api = Engine(engine.env)
    engine.answers["GET /containers/json"] = 200, []
    engine.answers["GET /events"] = 200, b""
    engine.answers["GET /_ping"] = 200, b"OK"
    await api.call(lambda api: api.containers())
    engine.newest, engine.least = "1.52", "1.44"
    engine.requests.clear()
    found = DockerExecutor(api, ME, str(tmp_path))
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(found._events.run)
            while not any(line.startswith("GET /events") for line in engine.requests):
                await trio.sleep(0.02)
            nursery.cancel_scope.cancel()


async def test_bad_request_unrelated_to_version_is_not_retried(engine: FakeEngine) -> None:
    engine.answers["POST /containers/create"] = 400, {"message": "invalid mount"}
    with pytest.raises(EngineRefused, match="invalid mount"):
        await Engine(engine.env).call(lambda api: api.create_container_from_config({}, "x"))  # type: ignore[no-untyped-call]
    assert len(engine.requests) == 1


# --- SDK errors ---
@pytest.mark.parametrize(
    "error",
    [
        ValueError("not enough values to unpack"),
        KeyError("ApiVersion"),
        RuntimeError("cannot parse a stream"),
        OSError("broken pipe"),
        urllib3.exceptions.ProtocolError("connection broken"),
        requests.exceptions.ReadTimeout("timed out"),
        requests.exceptions.ChunkedEncodingError("half"),
    ],
)
async def test_sdk_errors_are_always_temporary(engine: FakeEngine, error: Exception) -> None:
    def fail(api: object) -> None:
        raise error

    with pytest.raises(TemporaryError):
        await Engine(engine.env).call(fail, failing_is_final=True)


@pytest.mark.parametrize(
    "answer",
    [
        (403, {"message": "authorization denied by plugin"}),
        (404, {"message": "page not found"}),
        (404, b"<html>nothing here</html>"),
        (500, {"message": "no space left on device"}),
        (200, b"no JSON"),
        (502, b"bad gateway"),
    ],
)
async def test_inspect_failure_is_temporary_error(engine: FakeEngine, tmp_path: Path, answer: Answer) -> None:
    engine.answers[INSPECT] = answer
    controller = executor(engine, tmp_path).controller(WORKLOAD)
    for call in (controller.start, controller.wait, controller.shutdown, controller.terminate, controller.remove):
        with pytest.raises(TemporaryError):
            await call()


@pytest.mark.parametrize("method", ["shutdown", "terminate", "remove"])
async def test_failure_to_stop_container_is_temporary_error(engine: FakeEngine, tmp_path: Path, method: str) -> None:
    engine.answers[INSPECT] = 200, UP
    engine.answers["POST /containers/c1/kill"] = 403, {"message": "denied"}
    engine.answers["DELETE /containers/c1"] = 403, {"message": "denied"}
    with pytest.raises(TemporaryError, match="denied"):
        await getattr(executor(engine, tmp_path).controller(WORKLOAD), method)()


async def test_start_succeeds_if_container_runs_despite_lost_response(engine: FakeEngine, tmp_path: Path) -> None:
    answers = iter([CREATED, UP, UP])
    engine.answers[INSPECT] = lambda: (200, next(answers))
    engine.answers["POST /containers/c1/start"] = 502, b"bad gateway"
    assert (await executor(engine, tmp_path).controller(WORKLOAD).start()).pid == 7


async def test_oom_kill_is_reported_only_with_exit_code_137(engine: FakeEngine, tmp_path: Path) -> None:
    for code, detail in ((3, ""), (137, "memory limit")):
        state = {**UP["State"], "Status": "exited", "ExitCode": code, "OOMKilled": True, "Error": ""}
        engine.answers[INSPECT] = 200, {**UP, "State": state}
        exit = await executor(engine, tmp_path).controller(WORKLOAD).wait()
        assert exit.code == code and detail in exit.detail and bool(detail) == bool(exit.detail)


# --- the user's configuration -----------------------------------------------------------------------------------------------
BROKEN = [
    '{"auths": {"other.example": {"auth": ""}}}',
    '{"auths": {"other.example": {"auth": "YWJj"}}}',
    '{"auths": [1], "proxies": [1], "HttpHeaders": 3}',
    '{"credsStore": "no-such-helper"}',
    "[]",
    "null",
    "{",
]


@pytest.mark.parametrize("content", BROKEN)
async def test_malformed_docker_config_does_not_affect_container_calls(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: str
) -> None:
    (tmp_path / "config.json").write_text(content)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    engine.answers["GET /containers/json"] = 200, []
    assert await executor(engine, tmp_path).known_tasks() == frozenset()


async def test_http_headers_from_docker_config_are_sent(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "config.json").write_text(json.dumps({"HttpHeaders": {"X-Team": "a"}}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    engine.answers["GET /containers/json"] = 200, []
    await executor(engine, tmp_path).known_tasks()
    assert engine.headers[-1]["X-Team"] == "a"


async def pull(engine: FakeEngine, tmp_path: Path, image: str = "r.example/app") -> str:
    """Pull the image. Return the error message, or an empty string on success."""
    async with trio.open_nursery() as nursery:
        try:
            await ImagePuller(Engine(engine.env)).pull(image, "", nursery)
        except ExecutorError as error:
            assert not isinstance(error, TemporaryError)
            return str(error)
    return ""


async def test_each_pull_uses_current_registry_credentials(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    engine.answers["POST /images/create"] = 200, {"status": "done"}
    for password in ("old", "new"):
        entry = {"auth": base64.b64encode(f"AWS:{password}".encode()).decode()}
        (tmp_path / "config.json").write_text(json.dumps({"auths": {"r.example": entry}}))
        assert await pull(engine, tmp_path) == ""
        assert json.loads(base64.urlsafe_b64decode(engine.headers[-1]["X-Registry-Auth"]))["password"] == password


async def test_unreadable_credentials_are_reported_only_if_registry_denies_pull(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    (tmp_path / "config.json").write_text('{"credsStore": "gone"}')
    engine.answers["POST /images/create"] = 200, {"status": "done"}
    assert await pull(engine, tmp_path) == ""
    engine.answers["POST /images/create"] = 500, {"message": "no basic auth credentials"}
    assert "docker-credential-gone is configured in Docker's config.json" in await pull(engine, tmp_path)
    (tmp_path / "config.json").unlink()
    assert "`swarm registry login`" in await pull(engine, tmp_path)
    engine.answers["POST /images/create"] = 200, {"errorDetail": {"message": "manifest unknown"}}
    assert (await pull(engine, tmp_path)).endswith("cannot be pulled: manifest unknown")


async def test_container_create_warnings_are_reported(engine: FakeEngine, tmp_path: Path) -> None:
    warning = "Your kernel does not support memory limit capabilities. Limitation discarded."
    answers: Iterator[Answer] = iter([(200, CREATED)])
    engine.answers[INSPECT] = lambda: next(answers, (200, UP))
    engine.answers["GET /containers/json"] = 200, []
    engine.answers["POST /containers/create"] = 201, {"Id": "c1", "Warnings": [warning]}
    engine.answers["POST /containers/c1/start"] = 204, b""
    found = executor(engine, tmp_path)
    await found.controller(WORKLOAD).prepare()
    assert (await found.controller(WORKLOAD).start()).note == warning


async def test_container_that_survives_kill_raises_temporary_error(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.executors.docker.controller.KILL_WAIT_TIMEOUT_S", 0.1)
    engine.answers[INSPECT] = 200, UP
    engine.answers["POST /containers/c1/kill"] = 204, b""
    with pytest.raises(TemporaryError, match=r"web\.1\.task1 is still running after SIGKILL"):
        await executor(engine, tmp_path).controller(WORKLOAD).terminate()
