"""Handles the agent requests that give access to this node's tasks: exec processes from the `exec` actor, and log readers."""

from __future__ import annotations

from attrs import evolve

from swarm.actors.agent.config import AgentConfig
from swarm.actors.agent.kept_logs.keeper import LogKeeper
from swarm.actors.agent.reporter import GetStatuses
from swarm.actors.agent.tasks.logs import LogReaders, send_logs
from swarm.actors.agent.tasks.one_off_session import OneOffSession
from swarm.actors.agent.tasks.tasks import AgentTasks
from swarm.classes import frozen
from swarm.executors.base import ExecutorError
from swarm.executors.exec import SupportsExec
from swarm.executors.leased import LeasedController
from swarm.model.ids import TaskId
from swarm.model.logs import KeptLogList
from swarm.model.objects import Task
from swarm.plan.kept_logs import describe_owner
from swarm.runtime import Actor, ErrorCode, Ref, Request, StreamTurn, SwarmError, Turn, handles
from swarm.wire.messages.node import ListKeptLogs, ReadLogs, TaskLogLine

STATUS_REQUEST_TIMEOUT_S = 10.0


@frozen
class GetExecController(Request[SupportsExec]):
    """A request for the controller of a task on this node. It fails with PRECONDITION if the task does not support exec."""

    task_id: TaskId


@frozen
class GetOneOffSession(Request[OneOffSession | None]):
    """A request for the session of a one-off task. The reply is None if no such task has been assigned to this node."""

    task_id: TaskId


@frozen
class ListLocalTasks(Request[tuple[tuple[str, Task], ...]]):
    """A request for all tasks on this node, each with its service name. It works without a manager."""


class TaskAccessHandlers(Actor):
    """The agent's handlers for `GetExecController`, `GetOneOffSession`, `ListLocalTasks`, `ListKeptLogs` and `ReadLogs`."""

    _config: AgentConfig
    _tasks: AgentTasks
    _reporter: Ref | None
    _readers: LogReaders
    _kept_logs: LogKeeper | None

    @handles(ListLocalTasks)
    def list_local_tasks(self, request: ListLocalTasks, turn: Turn[tuple[tuple[str, Task], ...]]) -> None:
        """Reply with this node's tasks and their latest statuses."""
        self.answer_in_job(turn, self._collect_local_tasks)

    async def _collect_local_tasks(self) -> tuple[tuple[str, Task], ...]:
        if self._reporter is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, "this node is starting")
        statuses = await self._reporter.ask(GetStatuses(), timeout_s=STATUS_REQUEST_TIMEOUT_S)
        stored_tasks = [task.stored for task in self._tasks.known.values()]
        return tuple(
            (stored.spec.name, evolve(stored.task, status=statuses.get(stored.task.id, stored.task.status)))
            for stored in stored_tasks
        )

    @handles(GetExecController)
    def get_exec_controller(self, request: GetExecController, turn: Turn[SupportsExec]) -> SupportsExec:
        """Return the task's controller. Raise PRECONDITION if the task is gone or does not support exec."""
        task = self._tasks.known.get(request.task_id)
        if task is None:
            raise SwarmError(ErrorCode.PRECONDITION, f"task {request.task_id} is no longer on this node")
        kind = task.stored.spec.task.runtime_kind
        executor = self._config.executors.get(kind)
        try:
            controller: object = None if executor is None else executor.controller(self._tasks.workload_of(task.stored))
        except ExecutorError as error:
            raise SwarmError(ErrorCode.PRECONDITION, str(error)) from None
        if isinstance(controller, LeasedController):
            controller = controller.inner  # An exec process needs no lease, because it exits with the task.
        if not isinstance(controller, SupportsExec):
            raise SwarmError(
                ErrorCode.PRECONDITION, f"the {kind} executor does not support running commands in its tasks"
            )
        return controller

    @handles(GetOneOffSession)
    def get_one_off_session(self, request: GetOneOffSession, turn: Turn[OneOffSession | None]) -> OneOffSession | None:
        task = self._tasks.known.get(request.task_id)
        return None if task is None else task.session

    @handles(ListKeptLogs)
    def list_kept_logs(self, request: ListKeptLogs, turn: Turn[KeptLogList]) -> KeptLogList | None:
        """Reply with the tasks that have kept output, and with the ended or unassigned tasks that are still on this
        node.

        The managers may delete such a task from the store before this node has copied its output.
        """
        if self._kept_logs is None:
            return KeptLogList()
        present = [
            describe_owner(task.stored.task, task.stored.spec)
            for task in self._tasks.known.values()
            if task.stored.task.one_off is None and (task.status.state.is_terminal or not task.is_assigned)
        ]
        self.answer_in_job(turn, self._kept_logs.list_tasks, present, request.wanted)
        return None

    @handles(ReadLogs)
    def read_logs(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        """Stream the merged output of the requested tasks until it ends or the reader disconnects."""
        tasks = {}
        for id in request.task_ids:
            task = self._tasks.known.get(id)
            if task is None:
                continue
            executor = self._config.executors.get(task.stored.spec.task.runtime_kind)
            if executor is not None:
                tasks[id] = (executor, self._tasks.workload_of(task.stored))
        node_id = self._config.node_id
        job = self.job(send_logs, turn.sink, tasks, request, node_id, self._readers, self._kept_logs, name="logs")
        turn.sink.on_close(job.cancel)
