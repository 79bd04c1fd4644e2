"""Why a connection could not be made, in words."""

from __future__ import annotations

import errno
import ssl

import pytest
import trio

from swarm.ports.network.free_ports import free_port
from swarm.wire.websocket.error_messages import os_reason
from swarm.wire.websocket.tls import explain


async def test_a_port_where_nobody_listens_is_told_once_and_with_advice() -> None:
    with pytest.raises(OSError) as refused:
        await trio.open_tcp_stream("127.0.0.1", free_port())
    assert os_reason(refused.value) == "connection refused; is swarm running there, and is this its port?"


def test_what_the_network_says_brings_its_advice() -> None:
    unreachable = OSError(errno.EHOSTUNREACH, "Error connecting to ('10.0.0.9', 4242): No route to host")
    assert os_reason(unreachable) == "no route to host; check the network between the machines"


def test_a_failure_of_tls_that_nobody_foresaw_is_told_as_it_is_and_what_is_none_is_not() -> None:
    error = ssl.SSLError(1, "no shared cipher")
    error.reason = "NO_SHARED_CIPHER"
    assert explain(error) == "TLS failed: NO_SHARED_CIPHER"
    assert explain(ConnectionResetError()) == ""
    for broke_off in (ssl.SSLEOFError(8, "EOF"), ssl.SSLZeroReturnError(6, "closed")):  # as OpenSSL 1.1 and 3 tell it
        assert explain(broke_off) == ""
