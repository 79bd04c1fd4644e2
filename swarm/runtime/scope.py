"""Implements scopes: groups of actors that start and stop together. By the time a scope's context manager exits, all of
the scope's actors have exited.

A scope is an ordered nursery. Its children (actors and nested scopes) stop in the reverse of their start order, each
within its own timeout. Cancellation carries a reason and has no grace period. An actor that exceeds its restart limit
shuts down its scope, whose context then raises the error. No other module may shield code from cancellation; use
`run_shielded` for cleanup.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TypeAlias

import trio

from swarm.runtime.actor import Actor
from swarm.runtime.cell import ActorCell
from swarm.runtime.context import JobContext, TurnContext, task_context
from swarm.runtime.errors import ActorDied, ActorFailed, ScopeEnded, WouldDeadlock
from swarm.runtime.local import LocalRef
from swarm.runtime.passes import track_event_loop_passes
from swarm.runtime.supervise import Restart, Supervisor
from swarm.runtime.trace import Trace

DEFAULT_RESTART_POLICY = Restart()
LOG = logging.getLogger("swarm.runtime")
CLEANUP_TIMEOUT_S = 15.0
"""Seconds that a canceled caller waits for a shielded cleanup."""


def open_scope(
    name: str, *, log: logging.Logger = LOG, trace: Trace | None = None
) -> AbstractAsyncContextManager[Scope]:
    """Return a context manager for a root scope.

    On exit, it gracefully stops everything in the scope. Raises `ActorFailed` if an actor exceeded its restart limit.
    """
    return _run_scope(Scope(name, None, log, trace))


class Scope:
    """An ordered group of actors and nested scopes. Create one only with `open_scope` or `Scope.open`."""

    def __init__(self, name: str, parent: Scope | None, log: logging.Logger, trace: Trace | None) -> None:
        self.name = name
        self.path: str = name if parent is None else f"{parent.path}/{name}"
        self.reason = ""
        """The reason why the scope is stopping or was canceled, or an empty string while it is running."""
        self._parent = parent
        self._log = log
        self._trace = trace
        self._children: dict[str, ScopeChild] = {}
        self._body = trio.CancelScope()
        self._owner = trio.lowlevel.current_task()
        self._nursery: trio.Nursery
        self._ended = trio.Event()
        self._failure: ActorFailed | None = None

    def __repr__(self) -> str:
        return f"<Scope {self.path}>"

    @property
    def children(self) -> tuple[str, ...]:
        """The names of the running children, in start order."""
        return tuple(self._children)

    def iter_queue_lengths(self) -> Iterator[tuple[str, int]]:
        """Yield the path and the number of queued messages of every actor in this scope and its nested scopes."""
        for child in self._children.values():
            if isinstance(child, Scope):
                yield from child.iter_queue_lengths()
            else:
                yield child.path, len(child.mailbox.items) + len(child.mailbox.waiting)

    def open(self, name: str) -> AbstractAsyncContextManager[Scope]:
        """Return a context manager for a nested scope.

        The nested scope stops before any child that was started earlier in this scope.
        """
        self._check_can_add_child(name)
        return _run_scope(Scope(name, self, self._log, self._trace))

    async def start(
        self, name: str, factory: Callable[[], Actor], *, restart: Restart = DEFAULT_RESTART_POLICY
    ) -> LocalRef:
        """Start an actor and return its ref once `on_start` has finished. Exceptions from the factory or from `on_start`
        propagate.
        """
        self._check_can_add_child(name)
        actor = factory()
        cell = ActorCell(f"{self.path}/{name}", name, actor.mailbox_capacity, actor.shutdown_s, actor.handlers)
        ref = LocalRef(cell)
        supervisor = Supervisor(cell, ref, self, factory, restart, self._log, self._trace)
        self._children[name] = cell
        self._nursery.start_soon(supervisor.run, actor, name=cell.path)
        try:
            await cell.start_settled.wait()
        finally:
            # If the caller was canceled during the start, cancel the half-started actor too.
            if not cell.start_settled.is_set():
                cell.cancel_scope.cancel()
        if supervisor.start_error is not None:
            raise supervisor.start_error
        if not cell.alive:
            raise ActorDied(f"actor {cell.path} was stopped during startup: {cell.stop_reason or self.reason}")
        return ref

    async def stop_actor(self, ref: LocalRef, reason: str) -> None:
        """Gracefully stop one actor of this scope and wait for it to exit. Do nothing if the actor has already exited."""
        cell = ref._cell
        self._check_not_waiting_on_self(cell)
        cell.request_stop(reason)
        await cell.ended.wait()

    async def stop(self, reason: str) -> None:
        """Gracefully stop all children and wait for them to exit.

        The scope's context also exits, unless this is called from the task that opened it.
        """
        if trio.lowlevel.current_task() is self._owner:
            self._set_stop_reason(reason)
            await self._stop_children()
            return
        self._check_not_waiting_on_self(None)
        self.request_stop(reason)
        await self._ended.wait()

    def request_stop(self, reason: str) -> None:
        """Start a graceful stop of the scope without waiting for it. Use this from inside the scope."""
        self._set_stop_reason(reason)
        self._body.cancel(reason)

    def cancel(self, reason: str) -> None:
        """Cancel everything in the scope immediately, without running any actor's `on_stop`."""
        self._set_stop_reason(reason)
        for child in self._children.values():
            if isinstance(child, Scope):
                child.cancel(reason)
        self._nursery.cancel_scope.cancel(reason)

    def fail(self, failure: ActorFailed) -> None:
        """Handle an actor that exceeded its restart limit. Stop the scope's other children gracefully, then raise
        `failure` from the scope's context manager.
        """
        if self._failure is None:
            self._failure = failure
        self.request_stop(str(failure))

    def remove_child(self, child: ScopeChild) -> None:
        """Remove a child that has exited."""
        if self._children.get(child.name) is child:
            del self._children[child.name]

    def _set_stop_reason(self, reason: str) -> None:
        self.reason = self.reason or reason

    def _check_can_add_child(self, name: str) -> None:
        if self.reason:
            raise ScopeEnded(self.path, self.reason)
        if name in self._children:
            raise ValueError(f"scope {self.path} already has a child named {name!r}")

    def _check_not_waiting_on_self(self, cell: ActorCell | None) -> None:
        """Raise `WouldDeadlock` if the calling actor would wait for its own exit."""
        context = task_context.get()
        if not isinstance(context, TurnContext | JobContext):
            return
        current_actor = context.cell
        if cell is current_actor or (
            cell is None and f"{current_actor.path}/".startswith(f"{self.path}/") and not current_actor.ended.is_set()
        ):
            raise WouldDeadlock(
                f"actor {current_actor.path} would wait for its own exit; call `request_stop` or `finish` instead"
            )

    async def _stop_children(self) -> None:
        """Stop the children one at a time, in reverse start order. This is safe to call again after a cancellation."""
        while self._children:
            child = next(reversed(self._children.values()))
            if isinstance(child, Scope):
                child.request_stop(self.reason)
                await child._ended.wait()
            else:
                child.request_stop(self.reason)
                await child.ended.wait()

    async def _finalize(self) -> None:
        """Mark the scope as ended after all of its own tasks have exited.

        First wait, shielded from cancellation, for nested scopes that were opened by tasks in other nurseries.
        """
        self._set_stop_reason("the enclosing scope was canceled")
        inner = [child for child in self._children.values() if isinstance(child, Scope)]
        for scope in inner:
            scope.cancel(self.reason)
        with trio.CancelScope(shield=True):
            for scope in inner:
                await scope._ended.wait()
        if self._parent is not None:
            self._parent.remove_child(self)
        self._ended.set()


async def run_shielded(cleanup: Callable[[], Awaitable[object]]) -> None:
    """Run a cleanup function even if the caller has been canceled, with a timeout of `CLEANUP_TIMEOUT_S`."""
    with trio.move_on_after(CLEANUP_TIMEOUT_S) as limit:
        limit.shield = True
        await cleanup()


ScopeChild: TypeAlias = ActorCell | Scope


@asynccontextmanager
async def _run_scope(scope: Scope) -> AsyncIterator[Scope]:
    scope._owner = trio.lowlevel.current_task()
    track_event_loop_passes()
    body_error: Exception | None = None
    try:
        async with trio.open_nursery() as nursery:
            scope._nursery = nursery
            if scope._parent is not None:
                scope._parent._children[scope.name] = scope
            with scope._body:
                # Hold back an exception from the body, so that the children stop gracefully before it is re-raised.
                try:
                    try:
                        yield scope
                    except Exception as error:
                        body_error = error
                except* Exception as group:
                    body_error = group
            scope._set_stop_reason(
                "the scope's `async with` block has exited"
                if body_error is None
                else f"{type(body_error).__name__}: {body_error}"
            )
            await scope._stop_children()
    finally:
        await scope._finalize()
    if scope._failure is not None:
        raise scope._failure from scope._failure.__cause__
    if body_error is not None:
        raise body_error
