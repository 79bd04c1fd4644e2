"""Runs blocking calls in threads, as `trio.to_thread` does, and waits while the machine has no room for another thread.

A machine that has run out of processes refuses new threads, too. A daemon that gave up then would take its node out of the
cluster, and nobody could stop the tasks that fill the machine.
"""

from __future__ import annotations

import errno
import os
import subprocess
import threading
from collections.abc import Callable, Sequence
from typing import Any, TypeVar, TypeVarTuple

import trio

from swarm.backoff import Backoff

Ts = TypeVarTuple("Ts")
T = TypeVar("T")
REFUSED = "can't start new thread"
"""What Python says when the system refuses a thread."""
PAUSE_S_MIN = 0.05
PAUSE_S_MAX = 1.0


async def run_sync(
    function: Callable[[*Ts], T],
    *args: *Ts,
    abandon_on_cancel: bool = False,
    limiter: trio.CapacityLimiter | None = None,
) -> T:
    """What `function` returns. It is called once, as soon as there is a thread for it."""
    is_begun = False

    def call() -> T:
        nonlocal is_begun
        is_begun = True
        return function(*args)

    backoff = Backoff(PAUSE_S_MIN, PAUSE_S_MAX)
    while True:
        try:
            return await trio.to_thread.run_sync(call, abandon_on_cancel=abandon_on_cancel, limiter=limiter)
        except RuntimeError as error:
            if is_begun or str(error) != REFUSED:
                raise
        await trio.sleep(backoff.next_delay_s())


def start(thread: threading.Thread) -> None:
    """Start the thread, now or once there is room for it. Only in the event loop."""
    try:
        thread.start()
    except RuntimeError as error:
        if str(error) != REFUSED:
            raise
        trio.lowlevel.spawn_system_task(_start_later, thread)


async def _start_later(thread: threading.Thread) -> None:
    await trio.sleep(PAUSE_S_MAX)
    start(thread)


async def run_process(command: Sequence[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
    """As `trio.run_process`, which starts the process in a thread. A refused thread is the same `OSError` as a refused
    process."""
    try:
        return await trio.run_process(command, **options)
    except RuntimeError as error:
        if str(error) != REFUSED:
            raise
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from None
