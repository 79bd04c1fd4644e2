"""A TLS stream that needs only one event loop iteration per message.

Data that the kernel accepts immediately is sent without yielding, and received data is decrypted in the iteration that
read it. `trio.SSLStream` is more general (it supports renegotiation, and has checkpoints around every step), so it
needs four iterations to send a small message and three to receive one. A committed write crosses this layer eight
times. `docs/design/wire.md` has the measurements.

TLS 1.3 has no renegotiation, so reads and writes are independent. All cryptography is done by OpenSSL, through the
standard library's `SSLObject`.
"""

from __future__ import annotations

import ssl

import trio

from swarm.runtime.passes import PassGate, PassQueue
from swarm.wire.websocket.streams import ByteStream, make_raw_io

READ_BYTES_MAX = 256 * 1024
"""Default limit on the bytes decrypted per call: two full batches of multiplexer frames."""
TLS_RECORD_BYTES_MAX = 16 * 1024
"""Maximum size of a TLS record, and therefore of one OpenSSL read."""


class TlsStream(trio.abc.Stream):
    """One side of a TLS session over `raw`, which it owns. Only one task may receive at a time; any number may send.

    EOF on `raw` ends the stream even without a TLS close_notify. That is safe because the layers above delimit their
    own messages, and so detect truncation.
    """

    def __init__(self, raw_stream: ByteStream, context: ssl.SSLContext, *, server_side: bool = False) -> None:
        self.raw = raw_stream
        self._io = make_raw_io(raw_stream)
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session: ssl.SSLObject = context.wrap_bio(self._incoming, self._outgoing, server_side=server_side)
        """The OpenSSL session, exposed for access to the peer's certificate."""
        self.gate: PassGate | None = None
        """An optional gate that delays reads while the event loop is busy."""
        self._send_lock = trio.StrictFIFOLock()
        """The lock that a sender holds while it waits for the kernel to accept more data. Later senders queue behind it."""
        self._unsent = b""
        """The encrypted bytes that the kernel has not accepted yet. Bytes that the holder of `_send_lock` is currently
        sending are not included.
        """
        self._may_have_plaintext = False
        """Whether OpenSSL may still hold part of a record. Tracked here because asking OpenSSL releases the GIL,
        which can cost a thread switch."""
        self._broken = False
        """Whether the session is unusable, because a partial record may have been sent or OpenSSL reported an error."""
        self._failure: ssl.SSLError | None = None
        """The OpenSSL error that broke the session. Later callers get it as the cause of their exception."""

    # --- handshake ---------------------------------------------------------------------------------------------------
    async def do_handshake(self, queue: PassQueue | None = None) -> None:
        """Perform the TLS handshake. On failure, raise `trio.BrokenResourceError` with the `ssl.SSLError` as its cause.

        Only the first cryptographic step waits in `queue`; limiting the rate of first steps also limits the rate of the
        later steps. If the later steps waited too, they would queue behind every handshake that has not started,
        leaving hundreds of handshakes half finished at once.
        """
        while True:
            if queue is not None and self._incoming.pending:
                await queue.wait_for_turn()
                queue = None
            try:
                self.session.do_handshake()
            except ssl.SSLWantReadError:
                await self.send(b"")
                data = await self._io.receive()
                if data:
                    self._incoming.write(data)
                else:
                    self._incoming.write_eof()
            except ssl.SSLError as error:
                raise self._mark_broken(error) from error
            else:
                return await self.send(b"")

    async def send_alert(self) -> None:
        """After a failed handshake, send the alert that OpenSSL has prepared for the peer."""
        if self._outgoing.pending:
            await self.raw.send_all(self._outgoing.read())

    # --- data --------------------------------------------------------------------------------------------------------
    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Return up to `max_bytes` of decrypted data, or b"" at the end of the stream."""
        limit = READ_BYTES_MAX if max_bytes is None else max_bytes
        while True:
            data = self._decrypt(limit)
            if data is None:
                return b""
            if self._outgoing.pending and not self._broken:  # the response to the peer's key update
                await self.send(b"")
            if data:
                return data
            received = await self._io.receive(self.gate)
            if not received:
                return b""
            self._incoming.write(received)

    def _decrypt(self, limit: int) -> bytes | None:
        """Return the available plaintext, which may be empty, or None after the peer's close_notify."""
        self._raise_if_broken()
        session, incoming = self.session, self._incoming
        parts: list[bytes] = []
        size = 0
        try:
            while size < limit and (incoming.pending or self._may_have_plaintext):
                read_size = min(limit - size, TLS_RECORD_BYTES_MAX)
                part = session.read(read_size)
                if not part:  # the peer's close_notify; the next read reports it again
                    self._may_have_plaintext = True
                    if not parts:
                        return None
                    break
                self._may_have_plaintext = len(part) == read_size
                size += len(part)
                parts.append(part)
        except ssl.SSLWantReadError:
            self._may_have_plaintext = False
        except ssl.SSLZeroReturnError:  # the peer's close_notify, after this side has sent its own
            self._may_have_plaintext = True
            if not parts:
                return None
        except ssl.SSLError as error:
            broken = self._mark_broken(error)
            if not parts:  # otherwise deliver the intact data first; the next call raises
                raise broken from error
        return parts[0] if len(parts) == 1 else b"".join(parts)

    async def send(self, data: bytes) -> None:
        """Send like `send_all`, but without yielding if the kernel accepts everything immediately."""
        if not self.begin(data):
            await self.finish()

    def begin(self, header: bytes, data: bytes = b"") -> bool:
        """Encrypt `header` and `data`, and send as much as the kernel accepts without blocking.

        Return True if everything was sent. Otherwise the caller must await `finish`.
        """
        self._raise_if_broken()
        try:
            if len(data) < TLS_RECORD_BYTES_MAX:  # one record: cheaper to send than two, though it copies more
                data, header = header + data, b""
            if header:
                self.session.write(header)
            if data:
                self.session.write(data)
        except ssl.SSLError as error:
            raise self._mark_broken(error) from error
        # Writing directly while earlier bytes are still waiting would reorder the records.
        return not self._send_lock.locked() and not self._unsent and self._try_flush()

    async def finish(self) -> None:
        """Wait until all data passed to `begin` is sent. Raise `trio.BrokenResourceError` if the stream breaks
        first."""
        async with self._send_lock:
            self._raise_if_broken()
            await self._drain_unsent_bytes()

    def _try_flush(self) -> bool:
        """Send pending encrypted bytes without blocking, and return whether the kernel accepted all of them."""
        if not self._outgoing.pending:
            return True
        data = self._outgoing.read()
        try:
            sent = self._io.send_now(data)
        except trio.BrokenResourceError:
            self._broken = True
            raise
        self._unsent = data[sent:]
        return not self._unsent

    async def _drain_unsent_bytes(self) -> None:
        while self._unsent or self._outgoing.pending:
            unsent, self._unsent = self._unsent or self._outgoing.read(), b""
            completed = False
            try:
                await self.raw.send_all(unsent)
                completed = True
            finally:
                if not completed:  # a cancelled send may leave half a record
                    self._broken = True

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Encrypt and send the data. Cancellation in the middle of a TLS record breaks the stream."""
        await trio.lowlevel.checkpoint()
        await self.send(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        await self.raw.wait_send_all_might_not_block()

    async def aclose(self) -> None:
        """Close the underlying stream."""
        self._broken = True
        await self.raw.aclose()

    def _raise_if_broken(self) -> None:
        if self._broken:
            raise trio.BrokenResourceError("this TLS session is broken") from self._failure

    def _mark_broken(self, error: ssl.SSLError) -> trio.BrokenResourceError:
        # The traceback refers to this stream. Keeping it would form a cycle that holds 50 KB until the next collection.
        self._broken, self._failure = True, error.with_traceback(None)
        return trio.BrokenResourceError(f"TLS failed: {error}")
