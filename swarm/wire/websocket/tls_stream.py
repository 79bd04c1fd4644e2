"""TLS over a byte stream, with one turn of the loop per message.

Bytes that the kernel accepts at once are sent in the caller's turn, and received bytes are decrypted in the turn in
which they were read. Trio's own TLS stream is general (renegotiation, any stream, a checkpoint before and after each
step): it needs four turns of the loop to send one small message and three to receive one, and a committed write crosses
this layer eight times.

TLS 1.3 has no renegotiation, so reading and writing do not interfere. The cryptography is OpenSSL's, through the
standard library's `SSLObject`.
"""

from __future__ import annotations

import ssl

import trio

from swarm.runtime.passes import PassGate, PassQueue
from swarm.wire.websocket.streams import ByteStream, carrier

READ_BYTES_MAX = 256 * 1024
"""Most bytes decrypted at once: two full batches of frames."""
RECORD_BYTES = 16 * 1024
"""The longest TLS record, and so the most that one OpenSSL read returns."""


class TlsStream(trio.abc.Stream):
    """One side of a TLS session over `raw`, which it owns. One task receives at a time; any number may send.

    The end of `raw` ends the stream, with or without a TLS close: the layers above count whole messages.
    """

    def __init__(self, raw: ByteStream, context: ssl.SSLContext, *, server_side: bool = False) -> None:
        self.raw = raw
        self._carrier = carrier(raw)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session: ssl.SSLObject = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        """Public for access to the peer's certificate."""
        self.gate: PassGate | None = None
        """Decides when arrived bytes are read. None: at once."""
        self._sending = trio.StrictFIFOLock()
        """Held by the sender that waits for the kernel to accept more; later bytes queue behind it."""
        self._rest = b""
        """Encrypted bytes that the kernel has not accepted yet, and that the holder of `_sending` is not sending."""
        self._unread = False
        """OpenSSL may hold more of a record than was requested; asking it would cost a switch between threads."""
        self._broken = False
        """Half a record may have been sent, or OpenSSL has given up: the session can neither send nor receive."""
        self._failure: ssl.SSLError | None = None
        """OpenSSL's error when it gave up, repeated to later callers."""

    # --- handshake ---------------------------------------------------------------------------------------------------
    async def do_handshake(self, line: PassQueue | None = None) -> None:
        """Make the TLS handshake. Raises `trio.BrokenResourceError`, caused by the `ssl.SSLError` that says why.

        The first step with cryptography waits for its turn in `line`. The next ones then come at the same rate. If they
        waited as well, then behind all that have not begun, and hundreds would be half done at the same time.
        """
        while True:
            if line is not None and self._incoming.pending:
                await line.turn()
                line = None
            try:
                self.session.do_handshake()
            except ssl.SSLWantReadError:
                await self.send(b"")
                data = await self._carrier.receive()
                if data:
                    self._incoming.write(data)
                else:
                    self._incoming.write_eof()
            except ssl.SSLError as error:
                raise self._break(error) from error
            else:
                return await self.send(b"")

    async def send_alert(self) -> None:
        """After a failed handshake, send the alert that OpenSSL has prepared for the peer."""
        if self._outgoing.pending:
            await self.raw.send_all(self._outgoing.read())

    # --- data --------------------------------------------------------------------------------------------------------
    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Everything that has arrived, at most `max_bytes`; empty at the end."""
        limit = READ_BYTES_MAX if max_bytes is None else max_bytes
        while True:
            data = self._decrypt(limit)
            if data is None:
                return b""
            if self._outgoing.pending and not self._broken:  # the response to the peer's key update
                await self.send(b"")
            if data:
                return data
            received = await self._carrier.receive(self.gate)
            if not received:
                return b""
            self._incoming.write(received)

    def _decrypt(self, limit: int) -> bytes | None:
        """The decrypted bytes that are available, possibly none. None after the peer's TLS close."""
        self._check()
        session, incoming = self.session, self._incoming
        parts: list[bytes] = []
        size = 0
        try:
            while size < limit and (incoming.pending or self._unread):
                wanted = min(limit - size, RECORD_BYTES)
                part = session.read(wanted)
                if not part:  # the peer's TLS close; the next read reports it again
                    self._unread = True
                    if not parts:
                        return None
                    break
                self._unread = len(part) == wanted
                size += len(part)
                parts.append(part)
        except ssl.SSLWantReadError:
            self._unread = False
        except ssl.SSLZeroReturnError:  # the same, once this side has closed too
            self._unread = True
            if not parts:
                return None
        except ssl.SSLError as error:
            broken = self._break(error)
            if not parts:  # else the bytes before the damage are read first
                raise broken from error
        return parts[0] if len(parts) == 1 else b"".join(parts)

    async def send(self, data: bytes) -> None:
        """As `send_all`, without yielding to other tasks when the kernel accepts everything at once."""
        if not self.begin(data):
            await self.finish()

    def begin(self, head: bytes, data: bytes = b"") -> bool:
        """Encrypt, and send what the kernel accepts at once. True when that is everything; otherwise call `finish`."""
        self._check()
        try:
            if len(data) < RECORD_BYTES:  # one record: cheaper to send than two, though it copies more
                data, head = head + data, b""
            if head:
                self.session.write(head)
            if data:
                self.session.write(data)
        except ssl.SSLError as error:
            raise self._break(error) from error
        return not self._sending.locked() and not self._rest and self._flushed()

    async def finish(self) -> None:
        """Wait until everything that was begun has been sent.

        Raises `trio.BrokenResourceError` if the stream breaks first.
        """
        async with self._sending:
            self._check()
            await self._drain()

    def _flushed(self) -> bool:
        """Whether the kernel has accepted everything that was encrypted."""
        if not self._outgoing.pending:
            return True
        data = self._outgoing.read()
        try:
            taken = self._carrier.send_now(data)
        except trio.BrokenResourceError:
            self._broken = True
            raise
        self._rest = data[taken:]
        return not self._rest

    async def _drain(self) -> None:
        while self._rest or self._outgoing.pending:
            rest, self._rest = self._rest or self._outgoing.read(), b""
            whole = False
            try:
                await self.raw.send_all(rest)
                whole = True
            finally:
                if not whole:  # a cancelled send may leave half a record
                    self._broken = True

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send. Cancelling it within a record breaks the stream."""
        await trio.lowlevel.checkpoint()
        await self.send(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        await self.raw.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """Close the underlying stream."""
        self._broken = True
        await self.raw.aclose()

    def _check(self) -> None:
        if self._broken:
            raise trio.BrokenResourceError("this TLS session is broken") from self._failure

    def _break(self, error: ssl.SSLError) -> trio.BrokenResourceError:
        # Without its traceback, which refers to this stream: 50 KB would wait for the garbage collector.
        self._broken, self._failure = True, error.with_traceback(None)
        return trio.BrokenResourceError(f"TLS failed: {error}")
