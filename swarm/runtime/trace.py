"""Defines hooks for observing the actor kernel, used by the stall benchmark, the simulator's schedule hash and debuggers.

Pass a `Trace` to the root scope; nested scopes inherit it. Hooks must return immediately and must never raise.
"""

from __future__ import annotations

from typing import Any

import trio

from swarm.runtime.ref import Caller


class Trace:
    """The base class for kernel observers. The hooks do nothing by default, so override the ones you need."""

    def clock(self) -> float:
        """Return the current time in seconds, for measuring the duration of turns."""
        return trio.current_time()

    def on_actor_created(self, actor: str, instance: Any) -> None:
        """Observe a new incarnation of the actor at path `actor`, before it starts.

        `instance` is the actor object, for checkers that inspect it between turns.
        """

    def on_turn_finished(self, actor: str, message: Any, caller: Caller, duration_s: float) -> None:
        """Observe a completed turn of the actor at path `actor`. `caller` is the sender identity that was passed to the
        actor.
        """

    def on_actor_started(self, actor: str, restarts: int) -> None:
        """Observe that the actor has started and is handling messages."""

    def on_actor_crashed(self, actor: str, error: Exception) -> None:
        """Observe that the actor's current incarnation has crashed."""

    def on_actor_exited(self, actor: str, reason: str) -> None:
        """Observe that the actor has exited permanently."""
