"""Calls of the engine without the SDK: whatever answers at its socket, callers get an error that they expect."""

from __future__ import annotations

import pytest
import trio
from trio.testing import memory_stream_pair

from swarm.executors.base import TemporaryError
from swarm.executors.docker.connection.calls import EngineCalls


def answering(answer: bytes) -> EngineCalls:
    async def dial() -> trio.abc.HalfCloseableStream:
        ours, theirs = memory_stream_pair()
        await theirs.send_all(answer)
        await theirs.send_eof()
        return ours

    return EngineCalls(dial)


@pytest.mark.parametrize("body", [b"<html>", b'{"Id":', b"\xff"])
async def test_an_answer_that_is_no_json_is_a_failure_of_the_engine(body: bytes) -> None:
    calls = answering(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
    with pytest.raises(TemporaryError, match="which is not JSON"):
        await calls.ask("GET", "/exec/a/json")


@pytest.mark.parametrize("head", [b"", b"hello", b"HTTP/1.1 fine"])
async def test_so_is_a_head_without_a_status(head: bytes) -> None:
    connection = await answering(head + b"\r\n\r\n").hijack("POST", "/exec/a/start", ())
    with pytest.raises(TemporaryError, match="which is not HTTP"):
        await connection.head()
