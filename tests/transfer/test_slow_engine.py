"""Checks that the transfer process waits for an engine that stalls."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from trio.testing import memory_stream_pair

from swarm.http.docker_client import EngineUnavailable
from swarm.transfer.engine import LocalEngine

STALL_S = 120


async def test_stall_delays_a_backups_calls_but_fails_a_pause(
    autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def connect_late(path: str) -> trio.abc.Stream:
        await trio.sleep(STALL_S)
        ours, theirs = memory_stream_pair()
        await theirs.send_all(b'HTTP/1.1 200 OK\r\nContent-Length: 13\r\n\r\n{"Name": "a"}')
        return ours

    monkeypatch.setattr(trio, "open_unix_socket", connect_late)
    engine = LocalEngine("engine.sock")
    assert await engine.inspect_volume("a") == {"Name": "a"}
    with pytest.raises(EngineUnavailable, match="did not answer"):
        await engine.pause("c1")
