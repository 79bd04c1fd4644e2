"""Runs blocking calls in threads like `trio.to_thread`, but retries while the host cannot create another thread.

A host that has run out of PIDs also refuses new threads. If the daemon crashed at that point, its node would drop out
of the cluster, and nobody could stop the tasks that are exhausting the host.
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
from swarm.ports.oom import drop_protection

Ts = TypeVarTuple("Ts")
T = TypeVar("T")
THREAD_LIMIT_MESSAGE = "can't start new thread"
"""The message of the `RuntimeError` that Python raises when the system refuses a new thread."""
RETRY_DELAY_MIN_S = 0.05
RETRY_DELAY_MAX_S = 1.0


async def run_sync(
    function: Callable[[*Ts], T],
    *args: *Ts,
    abandon_on_cancel: bool = False,
    limiter: trio.CapacityLimiter | None = None,
) -> T:
    """Call `function` exactly once in a thread and return its result. If no thread can be created, wait until that is
    possible.
    """
    is_begun = False

    def call() -> T:
        nonlocal is_begun
        is_begun = True
        return function(*args)

    backoff = Backoff(RETRY_DELAY_MIN_S, RETRY_DELAY_MAX_S)
    while True:
        try:
            return await trio.to_thread.run_sync(call, abandon_on_cancel=abandon_on_cancel, limiter=limiter)
        except RuntimeError as error:
            # The function itself may raise the same error, and must never be run twice.
            if is_begun or str(error) != THREAD_LIMIT_MESSAGE:
                raise
        await trio.sleep(backoff.next_delay_s())


def start(thread: threading.Thread) -> None:
    """Start the thread now, or retry in the background until the system allows it. Must be called from the event loop."""
    try:
        thread.start()
    except RuntimeError as error:
        if str(error) != THREAD_LIMIT_MESSAGE:
            raise
        trio.lowlevel.spawn_system_task(_retry_thread_start, thread)


async def _retry_thread_start(thread: threading.Thread) -> None:
    await trio.sleep(RETRY_DELAY_MAX_S)
    start(thread)


async def run_process(
    command: Sequence[str], *, is_protected: bool = False, **options: Any
) -> subprocess.CompletedProcess[bytes]:
    """Run a process like `trio.run_process`, which spawns it from a thread.

    If the system refuses that thread, raise the same `OSError` as when it refuses the process. The process shares
    the daemon's protection from the OOM killer only if `is_protected` is set.
    """
    if not is_protected:
        command = drop_protection(command, options.get("env"), options.get("cwd"))
    try:
        return await trio.run_process(command, **options)
    except RuntimeError as error:
        if str(error) != THREAD_LIMIT_MESSAGE:
            raise
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from None
