"""Tests the messages for failed connections."""

from __future__ import annotations

import errno
import ssl

import pytest
import trio

from swarm.ports.network.free_ports import free_port
from swarm.wire.websocket.error_messages import explain_os_error, explain_upgrade_error
from swarm.wire.websocket.tls import explain_tls_error


async def test_refused_connection_is_explained_with_advice() -> None:
    with pytest.raises(OSError) as refused:
        await trio.open_tcp_stream("127.0.0.1", free_port())
    assert (
        explain_os_error(refused.value)
        == "connection refused; check that swarm is running on that host and listening on that port"
    )


def test_unreachable_host_is_explained_with_advice() -> None:
    unreachable = OSError(errno.EHOSTUNREACH, "Error connecting to ('10.0.0.9', 4242): No route to host")
    assert explain_os_error(unreachable) == "no route to host; check the network between the machines"


def test_unknown_tls_error_is_quoted_and_other_errors_are_ignored() -> None:
    error = ssl.SSLError(1, "no shared cipher")
    error.reason = "NO_SHARED_CIPHER"
    assert explain_tls_error(error) == "TLS failed: NO_SHARED_CIPHER"
    assert explain_tls_error(ConnectionResetError()) == ""
    for broke_off in (ssl.SSLEOFError(8, "EOF"), ssl.SSLZeroReturnError(6, "closed")):  # as OpenSSL 1.1 and 3 report it
        assert explain_tls_error(broke_off) == ""


def test_upgrade_error_without_a_message_is_named_by_its_class() -> None:
    assert explain_upgrade_error(trio.BrokenResourceError()).endswith(": BrokenResourceError")
