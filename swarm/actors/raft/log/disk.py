"""Writes a Raft member's log to disk in order, one write at a time.

Everything that becomes ready during a write is batched into the next one (group commit). A write starts in the same
turn that produced it, and its completion is posted to the member's mailbox. A background job takes over only when
something has to block. If the disk is full, the job retries, and nothing is acknowledged until it succeeds. Any other
failure stops the member.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from swarm.ports.storage.raft_log.store import LogBatch, LogStore, LogWriteFailed, merge_batches
from swarm.raft.ready import Ready

WRITE_RETRY_DELAY_S = 1.0
"""Seconds to wait before retrying a failed write."""


class RaftLogWriter:
    """The log writer of one Raft member. Its fields are never modified concurrently, because they change only between
    the steps of event loop tasks.
    """

    def __init__(
        self,
        store: LogStore,
        try_notify_written: Callable[[tuple[Ready, ...]], bool],
        notify_written: Callable[[tuple[Ready, ...]], Awaitable[None]],
        on_write_failed: Callable[[str], Awaitable[None]],
        on_flushed: Callable[[float], None] = lambda seconds: None,
    ) -> None:
        self._store = store
        self._offer_written = try_notify_written
        """The callback that reports `Ready` objects, in order, once they are durable. It is called outside any Trio
        task. It returns False if the member's mailbox is full, in which case `_tell_written` is used instead.
        """
        self._tell_written = notify_written
        self._on_write_failed = on_write_failed
        """The callback that the job runs after a failed write, before it retries."""
        self._on_flushed = on_flushed
        """The callback that receives the duration of each successful write."""
        self._waiting: list[Ready] = []
        self._batch: tuple[Ready, ...] = ()
        """The batch that is being written, or that is durable but not yet reported."""
        self._busy = False
        """True while `_batch` is in progress. The next batch waits for it."""
        self._awaiting_callback = False
        """True if the log store is writing the batch and will call back when it is done."""
        self._durable = False
        self._write_started_at = 0.0
        """The time at which the current write started."""
        self._error: Exception | None = None
        self._wake = trio.Event()
        """An event that is set when the job has work to do."""
        self._is_stopped = False
        """True once the member has stopped, after which nothing more is reported."""
        self._pending_count = 0
        self._idle = trio.Event()
        self._idle.set()

    @property
    def is_idle(self) -> bool:
        """True if everything submitted so far is durable and the member has processed the result."""
        return not self._pending_count

    @property
    def write_elapsed_s(self) -> float:
        """Seconds that the current write has taken so far, or 0 if none is in progress."""
        return trio.current_time() - self._write_started_at if self._busy and not self._durable else 0.0

    def submit(self, ready: Ready) -> None:
        """Queue `ready` to be written after everything that was submitted earlier."""
        self._waiting.append(ready)
        if not self._pending_count:
            self._idle = trio.Event()
        self._pending_count += 1
        self._start_next_batch()

    def mark_processed(self, count: int) -> None:
        """Record that the member has processed `count` of the `Ready` objects that were written to disk."""
        self._pending_count -= count
        if not self._pending_count:
            self._idle.set()

    async def wait_until_idle(self) -> None:
        """Wait until everything submitted so far is durable and processed."""
        await self._idle.wait()

    # --- non-blocking fast path ------------------------------------------------------------------------------------
    def _start_next_batch(self) -> None:
        """Start writing everything that is queued as one batch, unless a batch is already in progress."""
        while self._waiting and not self._busy:
            self._busy, self._durable, self._write_started_at = True, False, trio.current_time()
            merged = self._merge_queued_writes()
            # There is nothing to write: these Readys were only waiting for earlier writes.
            if merged is None:
                self._report_durable()
                continue
            self._awaiting_callback = self._store.begin_write(merged, self._on_write_done)
            # The log store cannot do this write in one step, so leave it to the job.
            if not self._awaiting_callback:
                self._wake.set()

    def _merge_queued_writes(self) -> LogBatch | None:
        """Move all queued `Ready` objects into the current batch. Return their writes merged into one `LogBatch`, or
        None if there is nothing to write.
        """
        self._batch = (*self._batch, *self._waiting)
        self._waiting.clear()
        writes = [
            LogBatch(ready.hard_state, ready.snapshot, ready.entries) for ready in self._batch if ready.must_write
        ]
        return merge_batches(writes) if writes else None

    def _on_write_done(self, error: Exception | None) -> None:
        """Handle the log store's callback for a completed or failed write."""
        self._awaiting_callback = False
        if self._is_stopped:
            return
        if error is None:
            self._on_flushed(trio.current_time() - self._write_started_at)
            self._report_durable()
            self._start_next_batch()
        else:
            self._error = error
            self._wake.set()

    def _report_durable(self) -> None:
        self._durable = True
        if self._offer_written(self._batch):
            self._batch, self._busy = (), False
        else:
            self._wake.set()

    # --- blocking slow path ----------------------------------------------------------------------------------------
    async def run(self) -> None:
        """Run the background job that handles the writes that have to block. The job exits only after the log store has
        finished any write in progress.
        """
        try:
            while True:
                await self._wake.wait()
                self._wake = trio.Event()
                await self._finish_batch()
                self._batch, self._busy = (), False
                self._start_next_batch()
        finally:
            self._is_stopped = True
            if self._awaiting_callback:
                await self._store.wait_for_writes()

    async def _finish_batch(self) -> None:
        """Complete a batch in the background job. The job takes over if the write needs several steps, if the write
        failed, or if the member's mailbox was too full to receive the result.
        """
        while not self._durable:
            error, self._error = self._error, None
            try:
                if error is not None:
                    raise error
                merged = self._merge_queued_writes()
                self._write_started_at = trio.current_time()
                if merged is not None:
                    await self._store.write(merged)
                    self._on_flushed(trio.current_time() - self._write_started_at)
                self._durable = True
            except LogWriteFailed as refusal:
                await self._on_write_failed(refusal.text)
                await trio.sleep(WRITE_RETRY_DELAY_S)
        await self._tell_written(self._batch)
