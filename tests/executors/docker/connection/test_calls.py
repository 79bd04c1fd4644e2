"""Tests engine calls that bypass the SDK: any malformed response must raise an error that callers expect."""

from __future__ import annotations

import pytest
import trio
from trio.testing import memory_stream_pair

from swarm.executors.base import TemporaryError
from swarm.executors.docker.connection.calls import RawEngineClient


def make_calls_with_response(answer: bytes) -> RawEngineClient:
    async def dial() -> trio.abc.HalfCloseableStream:
        ours, theirs = memory_stream_pair()
        await theirs.send_all(answer)
        await theirs.send_eof()
        return ours

    return RawEngineClient(dial)


@pytest.mark.parametrize("body", [b"<html>", b'{"Id":', b"\xff"])
async def test_non_json_response_raises_temporary_error(body: bytes) -> None:
    calls = make_calls_with_response(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
    with pytest.raises(TemporaryError, match="which is not JSON"):
        await calls.ask("GET", "/exec/a/json")


@pytest.mark.parametrize("head", [b"", b"hello", b"HTTP/1.1 fine"])
async def test_response_without_status_line_raises_temporary_error(head: bytes) -> None:
    connection = await make_calls_with_response(head + b"\r\n\r\n").hijack("POST", "/exec/a/start", ())
    with pytest.raises(TemporaryError, match="which is not HTTP"):
        await connection.read_head()
