r"""The `exec` actor on every node: finds the task in which to run an exec process, and relays its input and output.

```
swarm exec -> exec (this node) -> exec (the task's node) -> executor
                      \-> exec (a manager that the task's node is connected to) -/
```

Each node is connected to one manager, so the relay path to a task has at most one intermediate manager. Each hop is a job
with one stream in each direction, and nothing is buffered beyond the stream windows. If any stream ends, all of them
end and the process is stopped.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, TypeVar

import trio
from attrs import evolve

from swarm.actors.agent.task_access import GetExecController, GetOneOffSession, ListLocalTasks
from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.exec.messages import RegisterExecInput
from swarm.actors.exec.one_off_node import serve_one_off_client
from swarm.actors.exec.running import run_local_exec
from swarm.actors.node_calls import (
    NodeNotConnected,
    stream_node,
)
from swarm.actors.store.messages import ReadBarrier
from swarm.actors.volumes.messages import ServeVolumeArchive
from swarm.ca.identity import Peer, PeerRole
from swarm.executors.base import ExecutorError
from swarm.executors.exec import ExecSpec, FileCopySpec
from swarm.model.features import Feature
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import Task
from swarm.model.one_off import OneOffSpec
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.archives import ArchiveGrant, VolumeArchiveSpec
from swarm.plan.audit.backlog import RepeatFilter
from swarm.plan.exec import can_exec, find_local_tasks, format_command, select_exec_task
from swarm.plan.requests.lookup import find_service, find_task
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Caller, Inlet, Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages.exec import (
    ExecInput,
    ExecOperation,
    ExecOutput,
    PortConnection,
    ReadExecInput,
    RecordExec,
    RunExec,
    RunExecOnNode,
)

E = TypeVar("E", bound=Exception)
R = TypeVar("R")

log = logging.getLogger(__name__)

AGENT_TIMEOUT_S = 10.0
READ_BARRIER_TIMEOUT_S = 2.0
"""Seconds to wait for the latest cluster state before falling back to the local state. The fallback lets exec work
while there is no leader, which is when operators need it most.
"""
RECORD_EXEC_TIMEOUT_S = 20.0
STREAM_WINDOW_CHUNKS = 16
"""The maximum number of unread chunks, of up to 64 KiB each, in an exec stream."""


class ExecRelay(Actor):
    """The actor that relays and runs exec requests. Handles the messages in `wire/messages/exec.py`."""

    def __init__(self, node: NodeContext, find_manager: Callable[[], ManagerContext | None]) -> None:
        self._node = node
        self._find_manager = find_manager
        self._inputs: dict[str, Inlet[ExecInput]] = {}
        """The exec input streams that pass through this node, keyed by session name. Each stream can be read only once,
        by any caller who knows the session's random name.
        """
        self._recorded_forwards = RepeatFilter()

    # --- requests ----------------------------------------------------------------------------------------------------
    @handles(RunExec)
    def handle_exec(self, request: RunExec, turn: StreamTurn[ExecOutput]) -> None:
        """Run an exec process for an operator."""
        self._stream_in_job(turn, self._relay_exec, request, turn.caller, turn.sink)

    @handles(RunExecOnNode)
    def handle_relayed_exec(self, request: RunExecOnNode, turn: StreamTurn[ExecOutput]) -> None:
        """Run an exec process at a manager's request, or relay the request to a node that is connected to this node."""
        inbox = "" if turn.caller.is_local_actor else None

        async def run_and_clean_up() -> None:
            try:
                await self._run_or_relay(request, turn.caller, turn.sink, inbox)
            finally:
                self._inputs.pop(request.session, None)  # an offered input is never read if there was no relay path

        self._stream_in_job(turn, run_and_clean_up)

    @handles(RegisterExecInput)
    def register_input(self, message: RegisterExecInput, turn: Turn[None]) -> None:
        """Register the input stream of a session that starts on this node."""
        self._inputs[message.session] = message.typed

    @handles(ReadExecInput)
    def read_input(self, request: ReadExecInput, turn: StreamTurn[ExecInput]) -> None:
        """Stream a session's input to the caller."""
        typed = self._inputs.pop(request.session, None)
        if typed is None:
            raise SwarmError(ErrorCode.NOT_FOUND, "this exec session has ended")
        self._stream_in_job(turn, _copy_input, typed, turn.sink)

    def _stream_in_job(self, turn: StreamTurn[Any], function: Callable[..., Awaitable[None]], *args: Any) -> None:
        """Feed the stream from a job, and close it when the job ends. The job is canceled if the reader disconnects."""

        async def feed_stream() -> None:
            try:
                await function(*args)
                turn.sink.close()
            except* (trio.BrokenResourceError, trio.ClosedResourceError):
                turn.sink.close()  # the reader or the source has disconnected
            except* SwarmError as errors:
                turn.sink.fail(_get_first_error(errors))
            except* (ExecutorError, ValueError) as errors:
                turn.sink.fail(SwarmError(ErrorCode.PRECONDITION, str(_get_first_error(errors))))
            except* Exception as bugs:  # executors may be third-party code
                turn.sink.fail(self._node.router.report_bug(_get_first_error(bugs), "exec"))

        turn.sink.on_close(self.job(feed_stream, name="exec").cancel)

    # --- routing -----------------------------------------------------------------------------------------------------
    async def _relay_exec(self, request: RunExec, caller: Caller, sink: Sink[ExecOutput]) -> None:
        if isinstance(request.wanted, OneOffSpec):
            await self._run_one_off_task(request, request.wanted, caller, sink)
            return
        if isinstance(request.wanted, VolumeArchiveSpec):
            await self._run_archive_session(request, request.wanted, caller, sink)
            return
        manager = self._find_manager()
        task = (
            await self._find_local_task(request.who)
            if manager is None
            else await self._find_task(manager, request, caller)
        )
        if manager is not None and isinstance(request.wanted, PortConnection):
            require_port_forward_support(manager.view(), task.node_id)
        if manager is not None:
            self._record_exec(task, request.wanted, caller)
        inbox = request.inbox if caller.role == PeerRole.LOCAL.value else ""
        node_request = RunExecOnNode(task.node_id, task.id, request.wanted, request.session)
        await self._run_or_relay(node_request, caller, sink, inbox)

    async def _run_one_off_task(
        self, request: RunExec, spec: OneOffSpec, caller: Caller, sink: Sink[ExecOutput]
    ) -> None:
        """Create a one-off task of the requested service, and relay the client's streams to it."""
        manager = self._find_manager()
        if manager is None:
            hint = "run the command on a manager, or over a login"
            raise SwarmError(ErrorCode.DENIED, "a worker cannot start one-off tasks", {"hint": hint})
        from swarm.actors.exec.one_off_manager import OneOffRun  # it needs the planners, which workers do not load

        async def relay(task: Task) -> None:
            await self._run_or_relay(RunExecOnNode(task.node_id, task.id, spec, request.session), caller, sink, "")

        run = OneOffRun(self._node, manager, TaskId(self._node.entropy.new()), sink)
        try:
            user_name = caller.node_id if caller.role == PeerRole.PERSON.value else ""
            await run.create(request.who, spec, user_name, caller.credential)
            await run.run(relay)
        finally:
            if not run.is_released:
                self.job(run.release)  # a job of its own, because this one is canceled when the client disconnects

    async def _run_archive_session(
        self, request: RunExec, spec: VolumeArchiveSpec, caller: Caller, sink: Sink[ExecOutput]
    ) -> None:
        """Relay the client's streams to the node that has the requested volume."""
        manager = self._find_manager()
        if manager is None:
            hint = "run the command on a manager, or over a login"
            raise SwarmError(ErrorCode.DENIED, "a worker cannot read or write the files of volumes", {"hint": hint})
        # This module needs the permission tables, which workers do not load.
        from swarm.actors.exec.volume_archives import run_archive_session

        async def relay(node_id: NodeId, grant: ArchiveGrant, output: Sink[ExecOutput]) -> None:
            await self._run_or_relay(
                RunExecOnNode(node_id, TaskId(""), spec, request.session, grant), caller, output, ""
            )

        user_name = caller.node_id if caller.role == PeerRole.PERSON.value else ""
        await run_archive_session(manager, request, spec, user_name, sink, relay)

    async def _serve_archive(self, request: ServeVolumeArchive, sink: Sink[ExecOutput]) -> None:
        """Pass an archive session to this node's transfer agent, and forward its output to `sink`."""
        agent = self._node.router.find_local_actor("carrier")
        if agent is None:
            text = f"node {self._node.file.hostname} cannot access volumes: its Docker Engine is not on a local socket"
            raise SwarmError(ErrorCode.PRECONDITION, text)
        async with agent.stream(request, window=STREAM_WINDOW_CHUNKS) as output:
            async for item in output:
                await sink.send(item)

    async def _run_or_relay(
        self, request: RunExecOnNode, caller: Caller, sink: Sink[ExecOutput], inbox: str | None = None
    ) -> None:
        """Run the process on this node, or relay the request toward the task's node.

        Only the first hop, which has an `inbox` other than None, may relay through an intermediate manager.
        """
        if request.node_id == self._node.node_id and isinstance(request.wanted, OneOffSpec):
            find_session = partial(self._send_agent_request, GetOneOffSession(request.task_id))
            async with self._open_input(request.session, caller) as typed:
                return await serve_one_off_client(request.wanted, find_session, typed, sink)
        if request.node_id == self._node.node_id and isinstance(request.wanted, VolumeArchiveSpec) and request.grant:
            async with self._open_input(request.session, caller) as typed:
                return await self._serve_archive(ServeVolumeArchive(request.wanted, request.grant, typed), sink)
        if request.node_id == self._node.node_id:
            entrance = None
            if request.task_id:
                entrance = await self._send_agent_request(GetExecController(request.task_id))
            async with self._open_input(request.session, caller) as typed:
                return await run_local_exec(
                    request.wanted, entrance, self._node.ports.dial_engine, typed, sink, inbox or ""
                )
        manager = self._find_manager()
        try:
            await self._relay_session(request, caller, sink, is_last_hop=inbox is None or manager is None)
        except NodeNotConnected:
            name = request.node_id if manager is None else format_node_name(manager.view(), request.node_id)
            raise SwarmError(ErrorCode.NOT_FOUND, f"node {name} is not connected") from None

    async def _relay_session(
        self, request: RunExecOnNode, caller: Caller, sink: Sink[ExecOutput], *, is_last_hop: bool
    ) -> None:
        """Offer the caller's input to the next hop under a new session name, and relay the output to `sink`."""
        node, id = self._node, request.node_id
        if is_last_hop and node.find_actor(id, "exec") is None:
            raise NodeNotConnected  # leave the input unread for a manager that has a link
        onwards = evolve(request, session=node.entropy.new())
        async with self._open_input(request.session, caller) as typed:
            self._inputs[onwards.session] = typed
            try:
                await stream_node(node, id, onwards, sink.send, window=STREAM_WINDOW_CHUNKS, is_last_hop=is_last_hop)
            finally:
                self._inputs.pop(onwards.session, None)

    async def _send_agent_request(self, request: Request[R]) -> R:
        agent = self._node.router.find_local_actor("agent")
        assert agent is not None, "the agent must be running whenever the exec actor is running"
        return await agent.ask(request, timeout_s=AGENT_TIMEOUT_S)

    def _open_input(self, session: str, caller: Caller) -> AbstractAsyncContextManager[Inlet[ExecInput]]:
        actor = self.ref if caller.reach is None else caller.reach("exec")
        return actor.stream(ReadExecInput(session), window=STREAM_WINDOW_CHUNKS)

    # --- task lookup -------------------------------------------------------------------------------------------------
    async def _find_task(self, manager: ManagerContext, request: RunExec, caller: Caller) -> Task:
        view = manager.view()
        try:
            view = await manager.store.ask(ReadBarrier(), timeout_s=READ_BARRIER_TIMEOUT_S)
        except SwarmError as error:
            log.info(
                "cannot read the latest cluster state; looking up the exec target in this manager's local copy: %s",
                error.text,
            )
        task = resolve_exec_task(view, request.who, self._node.node_id)
        # Authorize again: the gate checked an older view, in which the name may have meant a different or less
        # privileged task.
        if caller.role == PeerRole.PERSON.value:
            self._node.router.people.admit(
                Peer(PeerRole.PERSON, caller.node_id, caller.cluster_id, credential=caller.credential),
                evolve(request, who=task.id),
            )
        return task

    async def _find_local_task(self, name_or_id: str) -> Task:
        """Find a running task on this worker. Raises NOT_FOUND if there is none."""
        local_tasks = await self._send_agent_request(ListLocalTasks())
        matches = find_local_tasks(local_tasks, name_or_id, (self._node.node_id, self._node.file.hostname))
        chosen = select_exec_task(matches, self._node.node_id)
        if chosen is not None:
            return chosen
        text = f"no task {name_or_id!r} is running on this worker; to reach tasks on other nodes, run the command on a manager"
        raise SwarmError(ErrorCode.NOT_FOUND, text)

    # --- events ------------------------------------------------------------------------------------------------------
    def _record_exec(self, task: Task, operation: ExecOperation, caller: Caller) -> None:
        """Record which caller ran which command in which task. The record is written in the background, so that exec
        also works without a leader.
        """
        match operation:
            case ExecSpec(command=command):
                text = format_command(command)
            case FileCopySpec(path=path, is_written=is_written):
                text = f"copies files {'to' if is_written else 'from'} {path}"
            case PortConnection(port=port):
                text, key = f"forwards port {port}", (caller, task.id, port)
                if self._recorded_forwards.is_repeat(key, trio.current_time()):
                    return
                self._recorded_forwards.add(key, trio.current_time())
            case _:
                return
        log.info("exec in task %s: %s", task.id, text)
        user_name = caller.node_id if caller.role == PeerRole.PERSON.value else ""
        self.job(self._submit_exec_record, RecordExec(task.id, text, user_name))

    async def _submit_exec_record(self, request: RecordExec) -> None:
        try:
            await self._node.router.local("control").ask(request, timeout_s=RECORD_EXEC_TIMEOUT_S)
        except SwarmError as error:
            log.warning("could not record an exec event for task %s: %s", request.task_id, error.text)


def require_port_forward_support(view: StoreView, node_id: NodeId) -> None:
    """Raise PRECONDITION if the node runs a version that cannot forward ports."""
    node = view.node(node_id)
    if node is not None and node.description.version < Feature.PORT_FORWARD:
        text = f"the task is on node {format_node_name(view, node_id)}, whose version of swarm cannot forward ports"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "upgrade that node, or name a task on another node"})


def resolve_exec_task(view: StoreView, name_or_id: str, local_node_id: NodeId) -> Task:
    """Return the running task that a service or task name refers to. Raises NOT_FOUND, or PRECONDITION if none is running."""
    try:
        service = find_service(view, name_or_id)
    except SwarmError as not_a_service:
        if not_a_service.code is not ErrorCode.NOT_FOUND:
            raise
        try:
            task = find_task(view, name_or_id)
        except SwarmError as not_a_task:
            if not_a_task.code is not ErrorCode.NOT_FOUND:
                raise
            text = f"{ReleasedPhrase.NO_SUCH_SERVICE} or task {name_or_id!r}"
            raise SwarmError(ErrorCode.NOT_FOUND, text, not_a_service.details | not_a_task.details) from None
        if can_exec(task):
            return task
        if name_or_id.count(".") == 1:  # a slot name, and another task in that slot may still be running
            slot = [candidate for candidate in view.tasks_of_service(task.service_id) if candidate.slot == task.slot]
            other = select_exec_task(
                (candidate for candidate in slot if task.slot or candidate.node_id == task.node_id), local_node_id
            )
            if other is not None:
                return other
        state = task.status.state.name.lower()
        raise SwarmError(ErrorCode.PRECONDITION, f"task {name_or_id} is not running: its state is {state}") from None
    selected = select_exec_task(view.tasks_of_service(service.id), local_node_id)
    if selected is None:
        name = service.spec.name
        raise SwarmError(ErrorCode.PRECONDITION, f"no task of {name} is running", {"hint": f"swarm svc why {name}"})
    return selected


def _get_first_error(errors: BaseExceptionGroup[E]) -> E:
    """Return the first leaf exception of a possibly nested exception group."""
    error = errors.exceptions[0]
    return _get_first_error(error) if isinstance(error, BaseExceptionGroup) else error


async def _copy_input(input_stream: Inlet[ExecInput], sink: Sink[ExecInput]) -> None:
    async for item in input_stream:
        await sink.send(item)
