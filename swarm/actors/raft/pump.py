"""Decides when a Raft member processes its core's ready output. Under load, the output is processed in batches. If no
other work is pending, it is processed immediately.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from swarm.actors.raft.log.disk import RaftLogWriter
from swarm.classes import frozen
from swarm.raft.core import Raft
from swarm.runtime.actor import Actor
from swarm.runtime.message import Message


@frozen
class ProcessRaftReady(Message):
    """A message that tells the member to process its core's ready output."""


class RaftPump:
    """A scheduler that coalesces one or more turns into a single call to `process_ready`. `actor` must forward each
    `ProcessRaftReady` to `flush` and must run `run` as a job.
    """

    def __init__(self, raft: Raft, disk: RaftLogWriter, actor: Actor, process_ready: Callable[[], None]) -> None:
        self._raft = raft
        self._disk = disk
        self._actor = actor
        self._process_ready = process_ready
        self._is_scheduled = False
        """True if a `ProcessRaftReady` is in the mailbox or about to be sent."""
        self._flush_requested = trio.Event()
        """An event that is set to request a `ProcessRaftReady` after one pass of the event loop."""

    def __call__(self) -> None:
        """Process the core's output at the end of this turn, or after any messages that are already queued.

        While other work is in flight, wait one pass of the event loop instead, so that messages from other links join
        the batch.
        """
        if self._is_scheduled:
            return
        if self._raft.uncommitted > 1 if self._raft.is_leader else not self._disk.is_idle:
            self._is_scheduled = True
            self._flush_requested.set()
        elif self._actor.has_queued_messages() and self._actor.ref.offer(ProcessRaftReady()):
            self._is_scheduled = True
        else:
            self._process_ready()

    def flush(self) -> None:
        """Process the core's ready output now."""
        self._is_scheduled = False
        self._process_ready()

    async def run(self) -> None:
        """Send a `ProcessRaftReady` message for each flush request, after yielding to the event loop once. Runs as a
        background job.
        """
        while True:
            await self._flush_requested.wait()
            self._flush_requested = trio.Event()
            await self._actor.tell_self(ProcessRaftReady())
