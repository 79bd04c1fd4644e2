"""The context of calls that the running task makes: which actors wait for their outcome, and until when.

One context variable holds it, set once per task and not per turn. The chain lists the paths of actors whose turn is
blocked; an ask to one of them could never be answered. Between nodes, each path in the chain carries its node's id.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Any

import trio
from attrs import frozen

from swarm.runtime.cell import Call, Cell
from swarm.runtime.ref import INFINITY, NO_CHAIN, Caller, Chain
from swarm.runtime.step import is_in_step


@frozen
class InTurn:
    """The task that runs an actor's turns."""

    cell: Cell
    task: trio.lowlevel.Task


@frozen
class InJob:
    """A job, and the call in whose turn it was started (None if there was none)."""

    cell: Cell
    call: Call[Any] | None


asker: ContextVar[InTurn | InJob | None] = ContextVar("swarm_asker", default=None)
answering: ContextVar[tuple[trio.lowlevel.Task, Caller] | None] = ContextVar("swarm_answering", default=None)
"""The job that `Actor.answer_in_job` started, and the caller that it answers."""


def find_answered_caller() -> Caller | None:
    """Return the caller whose request the running job answers, or None in any other code.

    Tasks that the job starts inherit its context, and turns of other actors may run inside it. Neither acts for the caller.
    """
    found = answering.get()
    if found is None or is_in_step() or found[0] is not trio.lowlevel.current_task():
        return None
    return found[1]


@frozen
class Asking:
    """What a call made now carries with it."""

    chain: Chain
    deadline: float
    """A `trio.current_time()` after which the outcome is not needed."""
    blocked: Cell | None
    """The actor whose turn is blocked until this call returns."""


NOBODY = Asking(NO_CHAIN, INFINITY, None)


def asking() -> Asking:
    """The context of a call made by the running task."""
    context = asker.get()
    if context is None:
        return NOBODY
    call: Call[Any] | None
    if isinstance(context, InTurn):
        if context.task is not trio.lowlevel.current_task():
            return NOBODY  # started by a turn, but outlives it: no actor is known to wait
        cell = context.cell
        call = cell.call
        if call is None:
            return Asking((cell.path,), INFINITY, cell)
        return Asking((*call.chain, cell.path), call.deadline, cell)
    call = context.call
    if call is None or call.done:
        return NOBODY
    return Asking(call.chain, call.deadline, None)


_AT = "@"


def qualify(chain: Sequence[str], node_id: str) -> Chain:
    """The chain as it leaves node `node_id`, with the id added to this node's paths."""
    return tuple(path if _AT in path else f"{path}{_AT}{node_id}" for path in chain)


def localize(chain: Sequence[str], node_id: str) -> Chain:
    """The chain as node `node_id` sees it, with the id removed from its own paths."""
    own = f"{_AT}{node_id}"
    return tuple(path.removesuffix(own) for path in chain)
