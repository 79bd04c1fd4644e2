"""Tracks the context of the calls that the running task makes: which actors are waiting for the result, and the deadline.

The context is held in a context variable that is set once per task, not once per turn. The chain lists the paths of the
actors whose turns are blocked; a request to any of them would deadlock. When a chain crosses nodes, each path is
qualified with its node ID.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Any

import trio

from swarm.classes import frozen
from swarm.runtime.cell import ActorCell, Call
from swarm.runtime.ref import NO_CHAIN, NO_DEADLINE, Caller, Chain
from swarm.runtime.step import is_in_step


@frozen
class TurnContext:
    """The context of the task that runs an actor's turns."""

    cell: ActorCell
    task: trio.lowlevel.Task


@frozen
class JobContext:
    """The context of an actor's background job. `call` is the request that the actor was handling when it started the
    job, or None.
    """

    cell: ActorCell
    call: Call[Any] | None


task_context: ContextVar[TurnContext | JobContext | None] = ContextVar("swarm_asker", default=None)
replying_job: ContextVar[tuple[trio.lowlevel.Task, Caller] | None] = ContextVar("swarm_answering", default=None)
"""The task of the job started by `Actor.answer_in_job`, and the caller that it replies to."""


def find_current_caller() -> Caller | None:
    """Return the caller whose request the running job is replying to, or None outside such a job.

    Tasks that the job starts inherit its context, and the turns of other actors may run inside the job's task. Those
    tasks and turns do not act on the caller's behalf.
    """
    reply_context = replying_job.get()
    if reply_context is None or is_in_step() or reply_context[0] is not trio.lowlevel.current_task():
        return None
    return reply_context[1]


@frozen
class CallContext:
    """The call chain (the actors that are blocked on the call) and the deadline that an outgoing call inherits from the
    running task.
    """

    chain: Chain
    deadline: float
    """The time, on the `trio.current_time()` clock, after which the result is no longer needed."""
    blocked: ActorCell | None
    """The actor whose turn is blocked until this call returns."""


EMPTY_CALL_CONTEXT = CallContext(NO_CHAIN, NO_DEADLINE, None)


def get_call_context() -> CallContext:
    """Return the context for a call made by the running task."""
    context = task_context.get()
    if context is None:
        return EMPTY_CALL_CONTEXT
    call: Call[Any] | None
    if isinstance(context, TurnContext):
        if context.task is not trio.lowlevel.current_task():
            return EMPTY_CALL_CONTEXT  # This task was started by a turn but outlives it, so no actor is known to be waiting.
        cell = context.cell
        call = cell.call
        if call is None:
            return CallContext((cell.path,), NO_DEADLINE, cell)
        return CallContext((*call.chain, cell.path), call.deadline, cell)
    call = context.call
    # A job does not block its actor. It inherits the chain and deadline only while its call is pending.
    if call is None or call.done:
        return EMPTY_CALL_CONTEXT
    return CallContext(call.chain, call.deadline, None)


_NODE_SEPARATOR = "@"


def qualify_chain(chain: Sequence[str], node_id: str) -> Chain:
    """Return the call chain in the form in which node `node_id` sends it to other nodes: the node ID is appended to
    each local actor path.
    """
    return tuple(path if _NODE_SEPARATOR in path else f"{path}{_NODE_SEPARATOR}{node_id}" for path in chain)


def localize_chain(chain: Sequence[str], node_id: str) -> Chain:
    """Return the call chain as seen from node `node_id`: the node ID is stripped from the paths of that node's own actors."""
    suffix = f"{_NODE_SEPARATOR}{node_id}"
    return tuple(path.removesuffix(suffix) for path in chain)
