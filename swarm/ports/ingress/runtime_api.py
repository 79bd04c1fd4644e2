"""A client for HAProxy's runtime API. Callers pass only text that `swarm.plan.ingress` has rendered and checked."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path

import trio

from swarm.plan.ingress.proxy_certificates import format_certificate_path, format_list_entry
from swarm.plan.ingress.proxy_config import CERTIFICATE_LIST_FILE, COUNTER_TABLE
from swarm.plan.ingress.proxy_map import MAP_FILE, MapEdit
from swarm.plan.ingress.proxy_output import shorten_reply
from swarm.ports.ingress.proxy import ProxyError
from swarm.ports.storage.disk import open_descriptor

COMMAND_TIMEOUT_S = 20.0
PAYLOAD_BYTES_MAX = 12_000
"""The size at which a map's entries are split into several commands. A command must fit into a buffer of 16 KB."""


class RuntimeApi:
    """The runtime API of one HAProxy process. Every method raises ProxyError if the process is unreachable or a command
    fails.
    """

    def __init__(self, socket: Path) -> None:
        self._socket = socket

    async def edit_map(self, edits: Sequence[MapEdit]) -> None:
        """Apply the edits in order, and stop at the first one that fails."""
        for edit in edits:
            await self._run(f"{edit.kind} map {MAP_FILE} {edit.key} {edit.value}".rstrip())

    async def replace_map(self, entries: Mapping[str, str]) -> None:
        """Replace all entries of the map atomically."""
        reply = await self._run(f"prepare map {MAP_FILE}", expected="New version created")
        target = f"@{reply.split()[-1]} {MAP_FILE}"
        payload = ""
        for key, value in entries.items():
            payload += f"{key} {value}\n"
            if len(payload) > PAYLOAD_BYTES_MAX:
                await self._run(f"add map {target}", payload)
                payload = ""
        if payload:
            await self._run(f"add map {target}", payload)
        await self._run(f"commit map {target}")

    async def install_certificate(self, host: str, bundle: str) -> str:
        """Add or replace a host's certificate. If HAProxy refuses it, keep the old one and return the reason.

        Each step can be repeated, so this also completes an installation that was interrupted.
        """
        name = format_certificate_path(host)
        await self._send(f"new ssl cert {name}")
        reply = await self._send(f"set ssl cert {name}", bundle)
        if reply.startswith("Transaction"):
            reply = await self._send(f"commit ssl cert {name}")
        if "Success!" not in reply:
            await self.abort_certificate(host)
            await self._send(f"del ssl cert {name}")  # HAProxy deletes only a certificate that is not in use
            return f"HAProxy refuses the certificate: {shorten_reply(reply.replace(name, host))}"
        if "Status: Used" not in await self._send(f"show ssl cert {name}"):
            reply = await self._send(f"add ssl crt-list {CERTIFICATE_LIST_FILE}", format_list_entry(host))
            if "Success!" not in reply:
                await self._send(f"del ssl cert {name}")
                return f"HAProxy refuses the certificate: {shorten_reply(reply.replace(name, host))}"
        return ""

    async def abort_certificate(self, host: str) -> None:
        """Discard an uncommitted change to a host's certificate, if any. An open transaction would block changes to all
        other certificates.
        """
        await self._send(f"abort ssl cert {format_certificate_path(host)}")

    async def remove_certificate(self, host: str) -> None:
        """Remove a host's certificate, if there is one."""
        name = format_certificate_path(host)
        await self._send(f"del ssl crt-list {CERTIFICATE_LIST_FILE} {name}")
        await self._send(f"del ssl cert {name}")

    async def read_counter_table(self) -> str:
        """Return the dump of the stick table that holds the routes' counters."""
        return await self._send(f"show table {COUNTER_TABLE}")

    async def clear_counters(self, key: str) -> None:
        """Delete a route's counters, unless one of its requests is still open."""
        await self._send(f"clear table {COUNTER_TABLE} key {key}")

    async def _run(self, command: str, payload: str = "", *, expected: str = "") -> str:
        """Send a command and return the reply. Raise ProxyError unless the reply begins with `expected`. If `expected`
        is empty, the reply must be empty too.
        """
        reply = await self._send(command, payload)
        if not reply.startswith(expected) or (reply and not expected):
            raise ProxyError(f"HAProxy refuses `{' '.join(command.split()[:2])}`: {shorten_reply(reply)}")
        return reply

    async def _send(self, command: str, payload: str = "") -> str:
        """Send one command on a new connection, and return the reply."""
        assert not {"\n", ";"} & set(command) and "\n\n" not in payload, "the text would start another command"
        request = f"{command} <<\n{payload}\n" if payload else f"{command}\n"
        reply = bytearray()
        try:
            with trio.fail_after(COMMAND_TIMEOUT_S):
                # A socket's path may have only 107 bytes, so the directory is named by a file descriptor.
                with open_descriptor(str(self._socket.parent), os.O_PATH) as directory:
                    stream = await trio.open_unix_socket(f"/proc/self/fd/{directory}/{self._socket.name}")
                async with stream:
                    await stream.send_all(request.encode())
                    async for data in stream:
                        reply += data
        except trio.TooSlowError:
            raise ProxyError(f"HAProxy has not answered for {COMMAND_TIMEOUT_S:.0f} seconds") from None
        except (OSError, trio.BrokenResourceError) as error:
            raise ProxyError(f"cannot reach HAProxy: {error}") from None
        # Even an empty reply ends with a newline. If the newline is missing, HAProxy may have crashed.
        if not reply.endswith(b"\n"):
            raise ProxyError("HAProxy closed the connection without an answer")
        return reply.decode(errors="replace").strip()
