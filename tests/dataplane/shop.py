"""Runs a small web application for the ingress tests: `python shop.py PORT`.

`GET /` returns a page that opens a websocket to `/echo` and shows the reply in its title. `GET /headers` returns the
request's headers. A POST prints its body on a line, so that a test can count how often each request was executed.
After SIGTERM, the server finishes the requests in flight and exits without waiting for idle connections, as most
application servers do.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
import os
import signal
import sys
from contextlib import suppress

WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455, section 1.3
PAGE = """<!doctype html><title>loading</title><link rel="icon" href="data:,"><script>
const socket = new WebSocket(`wss://${location.host}/echo`);
socket.onopen = () => socket.send("hello");
socket.onmessage = ({ data }) => { document.title = `echo: ${data}`; };
socket.onerror = () => { document.title = "the websocket failed"; };
</script>"""
in_flight: set[asyncio.StreamWriter] = set()


async def echo_message(key: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Accept a websocket, echo its first message, which must have fewer than 126 bytes, and wait for the next frame."""
    accept = base64.b64encode(hashlib.sha1((key + WEBSOCKET_GUID).encode()).digest()).decode()
    upgrade = f"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}"
    writer.write(f"HTTP/1.1 101 Switching Protocols\r\n{upgrade}\r\n\r\n".encode())
    opcode, length, *mask = await reader.readexactly(6)
    masked = await reader.readexactly(length & 0x7F)
    writer.write(bytes([opcode, len(masked), *(byte ^ mask[at % 4] for at, byte in enumerate(masked))]))
    await reader.read(1)


async def serve_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Serve requests until the client closes the connection."""
    with suppress(OSError, asyncio.IncompleteReadError):
        while True:
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            method, path, _ = first.split()
            headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
            if path == "/echo":
                await echo_message(headers["sec-websocket-key"], reader, writer)
                break
            in_flight.add(writer)
            if method == "POST":
                body = await reader.readexactly(int(headers["content-length"]))
                os.write(sys.stdout.fileno(), body + b"\n")
            else:
                body = (json.dumps(headers) if path == "/headers" else PAGE).encode()
            writer.write(
                b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
            )
            in_flight.discard(writer)
            if headers.get("connection") == "close":
                break
    in_flight.discard(writer)
    writer.close()


async def main(port: int) -> None:
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    server = await asyncio.start_server(serve_connection, "0.0.0.0", port, backlog=512)
    await stopping.wait()
    server.close()
    while in_flight:
        await asyncio.sleep(0.01)
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
