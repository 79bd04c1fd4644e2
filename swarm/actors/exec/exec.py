"""The actor `exec`, on every node: finds the task in which a program is to run, and carries its input and output.

```
swarm exec -> exec (this node) -> exec (the task's node) -> executor
                      \\-> exec (a manager that the task's node is linked to) -/
```

A node is linked to any one manager. So the way to a task has at most one manager in between. Each hop is a job with one stream in
each direction; nothing is buffered beyond their windows. What ends one of them ends all, and the program.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar

import trio
from attrs import evolve

from swarm.actors.agent.task_access import GetEntrance, ListTasksHere
from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.exec.messages import OfferInput
from swarm.actors.exec.running import run_here
from swarm.actors.store.messages import ReadBarrier
from swarm.ca.identity import Peer, PeerRole
from swarm.executors.base import ExecutorError
from swarm.executors.exec import Copy, Program
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.exec import command_text, named_here, runs, task_to_enter
from swarm.plan.requests.lookup import find_service, find_task
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Caller, Inlet, Ref, Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.exec import (
    NoteProgram,
    ProgramInput,
    ProgramOutput,
    ReadInput,
    RunProgram,
    RunThere,
    Wanted,
)

E = TypeVar("E", bound=Exception)
R = TypeVar("R")

log = logging.getLogger(__name__)

ASK_S = 10.0
NEWEST_S = 2.0
"""Seconds to learn the newest state. Without a leader, this manager's own has to do: that is when programs are needed most."""
NOTE_S = 20.0
WINDOW = 16
"""Parts of up to 64 KiB that a stream is ahead of its reader."""
_NOT_THERE = frozenset({ErrorCode.NOT_FOUND, ErrorCode.UNAVAILABLE})


class Exec(Actor):
    """Serves `wire/messages/exec.py`."""

    def __init__(self, node: NodeContext, find_manager: Callable[[], ManagerContext | None]) -> None:
        self._node = node
        self._find_manager = find_manager
        self._inputs: dict[str, Inlet[ProgramInput]] = {}
        """Inputs that pass through here, by session. Each can be read once, by whoever knows its session's random name."""

    # --- requests ----------------------------------------------------------------------------------------------------
    @on(RunProgram)
    def run_program(self, request: RunProgram, turn: StreamTurn[ProgramOutput]) -> None:
        """Run a program for an operator."""
        self._answer(turn, self._run, request, turn.caller, turn.sink)

    @on(RunThere)
    def run_there(self, request: RunThere, turn: StreamTurn[ProgramOutput]) -> None:
        """Run a program for a manager, or pass it on to a node that is linked to this one."""
        inbox = "" if turn.caller.is_local_actor else None

        async def run() -> None:
            try:
                await self._run_there(request, turn.caller, turn.sink, inbox)
            finally:
                self._inputs.pop(request.session, None)  # offered here, but not read if there was no way

        self._answer(turn, run)

    @on(OfferInput)
    def offer_input(self, message: OfferInput, turn: Turn[None]) -> None:
        """Keep the input of a session that begins on this node."""
        self._inputs[message.session] = message.typed

    @on(ReadInput)
    def read_input(self, request: ReadInput, turn: StreamTurn[ProgramInput]) -> None:
        """Pass on the input of a session."""
        typed = self._inputs.pop(request.session, None)
        if typed is None:
            raise SwarmError(ErrorCode.NOT_FOUND, "this session has ended")
        self._answer(turn, _copy, typed, turn.sink)

    def _answer(self, turn: StreamTurn[Any], function: Callable[..., Awaitable[None]], *args: Any) -> None:
        """Let a job feed the stream, which ends as the job does. A reader that leaves cancels it."""

        async def feed() -> None:
            try:
                await function(*args)
                turn.sink.close()
            except* (trio.BrokenResourceError, trio.ClosedResourceError):
                turn.sink.close()  # the reader, or the source, has left
            except* SwarmError as errors:
                turn.sink.fail(_first(errors))
            except* (ExecutorError, ValueError) as errors:
                turn.sink.fail(SwarmError(ErrorCode.PRECONDITION, str(_first(errors))))
            except* Exception as bugs:  # the border to executors, which others may have written
                turn.sink.fail(self._node.router.incident(_first(bugs), "exec"))

        turn.sink.on_close(self.job(feed, name="exec").cancel)

    # --- the way to a task -------------------------------------------------------------------------------------------
    async def _run(self, request: RunProgram, caller: Caller, sink: Sink[ProgramOutput]) -> None:
        manager = self._find_manager()
        task = await self._own_task(request.who) if manager is None else await self._find_task(manager, request, caller)
        if manager is not None:
            self._note(task, request.wanted, caller)
        inbox = request.inbox if caller.role == PeerRole.LOCAL.value else ""
        there = RunThere(task.node_id, task.id, request.wanted, request.session)
        await self._run_there(there, caller, sink, inbox)

    async def _run_there(
        self, request: RunThere, caller: Caller, sink: Sink[ProgramOutput], inbox: str | None = None
    ) -> None:
        """Run it here, or let another node do so. Only the first node, which knows the caller's `inbox`, may ask a manager in
        between."""
        if request.node_id == self._node.node_id:
            entrance = None
            if request.task_id:
                entrance = await self._ask_agent(GetEntrance(request.task_id))
            async with self._input(request.session, caller) as typed:
                return await run_here(request.wanted, entrance, self._node.ports.dial_engine, typed, sink, inbox or "")
        ways = tuple(self._ways_to(request.node_id, is_first=inbox is not None))
        if ways:  # others leave the input to a manager that has one
            onwards = evolve(request, session=self._node.entropy.new())
            async with self._input(request.session, caller) as typed:
                self._inputs[onwards.session] = typed
                try:
                    for there in ways:
                        if await _pass_on(there, onwards, sink):
                            return None
                finally:
                    self._inputs.pop(onwards.session, None)
        name = (
            request.node_id if (manager := self._find_manager()) is None else node_name(manager.view(), request.node_id)
        )
        raise SwarmError(ErrorCode.NOT_FOUND, f"node {name} is not connected")

    async def _ask_agent(self, request: Request[R]) -> R:
        agent = self._node.router.own("agent")
        assert agent is not None, "it runs as long as this actor"
        return await agent.ask(request, timeout_s=ASK_S)

    def _input(self, session: str, caller: Caller) -> AbstractAsyncContextManager[Inlet[ProgramInput]]:
        there = self.ref if caller.reach is None else caller.reach("exec")
        return there.stream(ReadInput(session), window=WINDOW)

    def _ways_to(self, node_id: NodeId, *, is_first: bool) -> Iterator[Ref]:
        """The node itself if it is linked to this one, or else every manager that may have a link to it."""
        there = self._node.actor_of(node_id, "exec")
        if there is not None:
            yield there
        elif is_first and (manager := self._find_manager()) is not None:
            yield from manager.managers("exec")

    # --- which task --------------------------------------------------------------------------------------------------
    async def _find_task(self, manager: ManagerContext, request: RunProgram, caller: Caller) -> Task:
        view = manager.view()
        try:
            view = await manager.store.ask(ReadBarrier(), timeout_s=NEWEST_S)
        except SwarmError as error:
            log.info("a program runs by this manager's own state: %s", error.text)
        task = task_named(view, request.who, self._node.node_id)
        # The gate judged an older view, in which the name may have meant another task, or one with fewer privileges.
        if caller.role == PeerRole.PERSON.value:
            self._node.router.people.admit(
                Peer(PeerRole.PERSON, caller.node_id, caller.cluster_id), evolve(request, who=task.id)
            )
        return task

    async def _own_task(self, who: str) -> Task:
        """A task of this worker."""
        known = await self._ask_agent(ListTasksHere())
        found = named_here(known, who, (self._node.node_id, self._node.file.hostname))
        chosen = task_to_enter(found, self._node.node_id)
        if chosen is not None:
            return chosen
        text = f"no task {who!r} runs on this worker; only managers reach those of other nodes: run the command on one"
        raise SwarmError(ErrorCode.NOT_FOUND, text)

    # --- the record --------------------------------------------------------------------------------------------------
    def _note(self, task: Task, wanted: Wanted, caller: Caller) -> None:
        """Record who does what where, beside the program: without a leader it runs all the same."""
        match wanted:
            case Program(command=command):
                text = command_text(command)
            case Copy(path=path, is_written=is_written):
                text = f"copies files {'to' if is_written else 'from'} {path}"
            case _:
                return
        log.info("a program runs in task %s: %s", task.id, text)
        person = caller.node_id if caller.role == PeerRole.PERSON.value else ""
        self.job(self._send_note, NoteProgram(task.id, text, person))

    async def _send_note(self, note: NoteProgram) -> None:
        try:
            await self._node.router.local("control").ask(note, timeout_s=NOTE_S)
        except SwarmError as error:
            log.warning("the cluster's events lack a program in task %s: %s", note.task_id, error.text)


def task_named(view: StoreView, who: str, here: NodeId) -> Task:
    """The task in which a program runs that names `who`. Raises NOT_FOUND, or PRECONDITION when it does not run."""
    try:
        service = find_service(view, who)
    except SwarmError as not_a_service:
        if not_a_service.code is not ErrorCode.NOT_FOUND:
            raise
        try:
            task = find_task(view, who)
        except SwarmError as not_a_task:
            if not_a_task.code is not ErrorCode.NOT_FOUND:
                raise
            text = f"there is no service or task {who!r}"
            raise SwarmError(ErrorCode.NOT_FOUND, text, not_a_task.details) from None
        if runs(task):
            return task
        if who.count(".") == 1:  # a slot, where another task may still run
            slot = [one for one in view.tasks_of_service(task.service_id) if one.slot == task.slot]
            other = task_to_enter((one for one in slot if task.slot or one.node_id == task.node_id), here)
            if other is not None:
                return other
        state = task.status.state.name.lower()
        raise SwarmError(ErrorCode.PRECONDITION, f"task {who} does not run: it is {state}") from None
    found = task_to_enter(view.tasks_of_service(service.id), here)
    if found is None:
        name = service.spec.name
        raise SwarmError(ErrorCode.PRECONDITION, f"no task of {name} runs", {"hint": f"swarm svc why {name}"})
    return found


def _first(errors: BaseExceptionGroup[E]) -> E:
    """One of the errors in nested groups."""
    found = errors.exceptions[0]
    return _first(found) if isinstance(found, BaseExceptionGroup) else found


async def _pass_on(there: Ref, request: RunThere, sink: Sink[ProgramOutput]) -> bool:
    """Carry the output. False when that node has no way to the task's, and nothing was done."""
    begun = False
    try:
        async with there.stream(request, window=WINDOW) as output:
            async for item in output:
                begun = True
                await sink.send(item)
    except SwarmError as error:
        if begun or error.code not in _NOT_THERE:
            raise
        return False
    return True


async def _copy(typed: Inlet[ProgramInput], sink: Sink[ProgramInput]) -> None:
    async for item in typed:
        await sink.send(item)
