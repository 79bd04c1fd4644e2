"""Tests that ending a streaming response at any time leaks no connection. Uses a real engine."""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Iterable
from pathlib import Path

import pytest
import trio

from swarm.executors.base import ExecutorError
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.connection.streams import InterruptibleStream
from swarm.executors.docker.engine_events import ContainerChangeNotifier, EngineEventWatcher
from swarm.model.ids import NodeId, TaskId
from tests.executors.docker.world import DockerHarness

pytestmark = pytest.mark.needs("engine")

EVENTS = "/events"


@pytest.fixture
def sockets(monkeypatch: pytest.MonkeyPatch, busybox_image: str) -> list[socket.socket]:
    """All sockets that connect after this fixture is set up."""
    made: list[socket.socket] = []
    connect = socket.socket.connect

    def remember(this: socket.socket, address: str) -> None:
        made.append(this)
        connect(this, address)

    monkeypatch.setattr(socket.socket, "connect", remember)
    return made


@pytest.fixture
def engine(busybox_image: str) -> Engine:
    return Engine(os.environ)


def find_half_closed(sockets: list[socket.socket]) -> list[socket.socket]:
    """Return the sockets that were closed but whose file descriptor is kept open by an unfinished response."""
    assert sockets
    return [each for each in sockets if "[closed]" in repr(each) and each.fileno() != -1]


def test_reader_exception_closes_connection(engine: Engine, sockets: list[socket.socket]) -> None:
    api = engine.api
    before = len(sockets)
    with pytest.raises(RuntimeError, match="planted"), InterruptibleStream().open_response(api, EVENTS, {}):
        raise RuntimeError("planted")
    # Empty if the pool's first connection was reused.
    assert [each.fileno() for each in sockets[before:]] in ([], [-1])


def test_interrupted_stream_connection_is_not_reused(engine: Engine) -> None:
    """`end` closes the response's socket. The next call used to get that socket sometimes, and failed."""
    answer = InterruptibleStream()
    with answer.open_response(engine.api, EVENTS, {}) as response:
        assert response.raw.connection.sock is None, "the socket belongs to the answer alone"
        answer.interrupt()
    assert engine.api.ping()


@pytest.mark.parametrize("ended_first", [True, False])
def test_stream_can_be_ended_from_another_thread(
    engine: Engine, sockets: list[socket.socket], ended_first: bool
) -> None:
    answer = InterruptibleStream()
    is_open = threading.Event()
    outcome: list[str] = []

    def read() -> None:
        with answer.open_response(engine.api, EVENTS, {}) as response:
            is_open.set()
            try:
                outcome.append(f"read {list(response.iter_content(chunk_size=None))}")
            except OSError as error:  # `requests` raises this for a truncated response.
                outcome.append(type(error).__name__)

    if ended_first:
        answer.interrupt()
    reader = threading.Thread(target=read)
    reader.start()
    assert is_open.wait(20)
    answer.interrupt()
    reader.join(20)
    assert not reader.is_alive()
    assert len(outcome) == 1
    assert not find_half_closed(sockets)
    answer.interrupt()


def test_rejected_stream_raises_engine_message_and_closes_connection(
    engine: Engine, sockets: list[socket.socket]
) -> None:
    answer = InterruptibleStream().open_response(engine.api, "/containers/no-such-one/logs", {"stdout": True})
    with pytest.raises(ExecutorError, match="refused: No such container: no-such-one"), answer:
        raise AssertionError("there is nothing to read")
    assert not find_half_closed(sockets)


async def test_event_handler_failure_leaks_no_connection(
    busybox_image: str, sockets: list[socket.socket], tmp_path: Path
) -> None:
    """This happens when a container's exit is reported just as the executor stops."""

    class Stopping(ContainerChangeNotifier):
        def notify_all_but(self, running: Iterable[TaskId]) -> None:
            raise RuntimeError("planted")

    harness = DockerHarness(busybox_image, tmp_path)
    stream = EngineEventWatcher(
        harness.engine, NodeId(harness.node_id), Stopping(), lambda task_id, container: None, lambda container: None
    )
    with trio.fail_after(60), pytest.RaisesGroup(pytest.RaisesExc(RuntimeError, match="planted")):
        await stream.run()
    assert not find_half_closed(sockets)
