"""Implements the agent, which runs exactly the tasks that the managers have assigned to this node.

Assignments are persisted before they are acted on, and each task has its own supervisor. Dispatcher sessions start and
end without affecting running tasks. After a restart, the persisted tasks are adopted as they are. After the first full
set of assignments, the agent removes anything that its executors still hold for unknown tasks.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial

import trio
from attrs import evolve

from swarm.actors.agent.config import AgentConfig
from swarm.actors.agent.description import NodeDescriber
from swarm.actors.agent.image_access import ImageAuthorizer
from swarm.actors.agent.kept_logs.keeper import LogKeeper
from swarm.actors.agent.leader_watch import LeaderWatch
from swarm.actors.agent.leases import LeaseKeeper
from swarm.actors.agent.messages import (
    AgentStatus,
    CloneDetected,
    GetAgentStatus,
    LeaveSession,
    LeftRaft,
    MeasuredServices,
    MeasureServices,
    NodeRemoved,
    RefreshDescription,
    RemoveAllTasks,
    SessionUpdate,
    ShutDownTasks,
    StayInCluster,
)
from swarm.actors.agent.reporter import GetStatuses, Reporter, SessionBegan, SessionEnded
from swarm.actors.agent.session import ManagerFinder, SessionDown, SessionItemReceived, SessionLoop, SessionUp
from swarm.actors.agent.task_access import TaskAccessHandlers
from swarm.actors.agent.tasks.fetched_secrets import TaskFileManager
from swarm.actors.agent.tasks.leftovers import StrayReaper, discard_leftovers, list_tasks_with_resources
from swarm.actors.agent.tasks.logs import LogReaders
from swarm.actors.agent.tasks.network_keepers import MeshKeeper, NetworkKeeper
from swarm.actors.agent.tasks.operations import SupervisorDependencies
from swarm.actors.agent.tasks.shutdown import NodeShutdown
from swarm.actors.agent.tasks.supervisor import RuntimeFailed, TaskRemoved
from swarm.actors.agent.tasks.tasks import AgentTasks
from swarm.actors.agent.usage import MeasuredTask, UsageCollector
from swarm.executors.base import Executor, ExecutorError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.model.error_causes import ErrorCause
from swarm.model.features import Feature
from swarm.model.ids import NodeId, TaskId
from swarm.model.objects import LeaseTerms
from swarm.model.specs import NodeDescription
from swarm.model.states import TaskState
from swarm.plan.kept_logs import LogOwner, describe_owner
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.storage.task_files import TaskFiles
from swarm.ports.storage.task_store import StoredTask, TaskStore
from swarm.runtime import (
    ErrorCode,
    Later,
    Ref,
    Scope,
    SwarmError,
    Turn,
    handles,
)
from swarm.wire.messages.dispatcher import (
    Assignments,
    DescribeNode,
    GetLeaveWarnings,
    LeaveNode,
    NodeHeartbeat,
    SessionChanged,
)
from swarm.wire.messages.node import CheckLeave

log = logging.getLogger("swarm.agent")

AGENT_REQUEST_TIMEOUT_S = 10.0
PERSIST_RETRY_DELAY_S = 1.0
"""Seconds to wait before retrying a failed write to the task store."""
SHUTDOWN_NOTICE_TIMEOUT_S = 0.5
"""Seconds to wait for the dispatcher to acknowledge that the agent is stopping."""


class Agent(TaskAccessHandlers):
    """The `agent` actor, which runs this node's tasks and forwards session updates to the `node` actor."""

    mailbox_capacity = 1024
    shutdown_s = 15.0

    def __init__(
        self,
        config: AgentConfig,
        store: TaskStore,
        files: TaskFiles,
        finder: ManagerFinder,
        node: Ref,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        executors = {kind: GuardedExecutor(executor) for kind, executor in config.executors.items()}
        self._config = config = evolve(config, executors=executors)
        networking = next(filter(None, (executor.networking for executor in executors.values())), None)
        server, address_of, underlay = config.name_server, config.address_of, config.underlay
        self._networks = NetworkKeeper(
            config.node_id, networking, server, address_of, entropy, underlay, config.pollers
        )
        self._describer = NodeDescriber(
            self._describe_host, config.executors, lambda kind: self._has_running_tasks(executors[kind])
        )
        again = self._describer.request_refresh
        self._volumes = None if config.volumes is None else config.volumes(again)
        self._mesh = MeshKeeper(
            config.node_id, config.data_plane, address_of, entropy, underlay, again, config.hidden_ports
        )
        self._store = store
        self._files = TaskFileManager(files)
        self._images = ImageAuthorizer()
        self._strays = StrayReaper(executors)
        self._readers = LogReaders()
        self._kept_logs = None if config.log_files is None else LogKeeper(config.log_files, clock, self._find_log_owner)
        self._finder = finder
        self._node = node
        self._clock = clock
        self._entropy = entropy
        self._tasks = AgentTasks(store, self._build_workload, self._handle_persist_failure)
        self._usage = UsageCollector(executors, self._iter_measured_tasks, is_rehearsal=config.is_rehearsal)
        self._leader = LeaderWatch()
        self._leases = LeaseKeeper(executors, self._get_lease_terms)
        for executor in executors.values():
            executor.leases = self._leases
        self._reporter: Ref | None = None
        self._sessions: SessionLoop | None = None
        self._session: SessionUp | None = None
        self._session_number = 0
        """The number of the current dispatcher session, or 0 if there is none. Stream items from any other session are
        ignored.
        """
        self._sequence: int | None = None
        """The sequence number of the last assignments received in this session."""
        self._swept = False
        self._waiting = "looking for a manager"
        self._waiting_cause: ErrorCause | None = None
        self._refused = ""
        self._leaving: list[Later[None]] = []
        self._tasks_adopted = trio.Event()
        self._shutdown_begun = trio.Event()

    async def on_start(self) -> None:
        """Load the task store, then open the scope for the task supervisors. Startup continues in
        `_start_tasks_and_sessions`.
        """
        await self._tasks.load()
        for executor in self._config.executors.values():
            self.job(executor.run, name=f"executor-{executor.kind}")
        if self._kept_logs is not None:
            self.job(self._kept_logs.run, name="kept-logs")
        self.job(self._run_task_scope, name="tasks")

    async def on_stop(self) -> None:
        """Notify the dispatcher that the agent is stopping, and close the task store. The store's writers, the
        supervisors and the reporter, have already stopped.
        """
        if self._session is not None:
            with suppress(SwarmError):  # If the notice is lost, the dispatcher just marks the node as down sooner.
                farewell = NodeHeartbeat(self._session.session_id, stopping=True)
                await self._session.dispatcher.ask(farewell, timeout_s=SHUTDOWN_NOTICE_TIMEOUT_S)
        await self._store.aclose()

    async def _run_task_scope(self) -> None:
        async with self.scope.open("tasks") as scope:
            await self.call_in_turn(self._start_tasks_and_sessions, scope)
            await trio.sleep_forever()

    async def _start_tasks_and_sessions(self, scope: Scope) -> None:
        """Adopt the persisted tasks and start looking for a manager."""
        statuses = {id: task.recorded_status for id, task in self._tasks.known.items()}
        last: Reporter | None = None

        # A restarted reporter takes over the state of the instance that crashed.
        def make_reporter() -> Reporter:
            nonlocal last
            last = Reporter(self._store, self._entropy, statuses, crashed_reporter=last)
            return last

        self._reporter = await scope.start("reporter", make_reporter)
        self._tasks.ports = SupervisorDependencies(
            scope,
            self.ref,
            self._reporter,
            self._config.executors,
            self._files,
            self._networks,
            self._mesh,
            self._strays,
            self._readers,
            self._clock,
            self._entropy,
            self._volumes,
            self._config.start_gate,
            shutdown_begun=self._shutdown_begun,
            leader=self._leader,
            kept_logs=self._kept_logs,
        )
        if self._volumes is not None:
            self._volumes.in_use = partial(self._tasks.list_volumes_in_use, self._volumes.given)
            self._volumes.knows_all_uses = partial(self._are_all_container_volumes_known, self._volumes.given)
            self.job(self._volumes.run, name="volumes")
        await self._networks.open(scope, self._store)
        await self._mesh.open(scope)
        await self._describer.describe()
        for id in tuple(self._tasks.known):
            await self._tasks.supervise(id)
            if self._leaving:
                await self._tasks.remove(id)
        self._sessions = SessionLoop(self.ref, self._finder, self._describer, self._entropy, self._config.life)
        self.job(self._sessions.run, name="sessions")
        self.job(self._usage.run, name="usage")
        self.job(self._leases.run, name="leases")
        self._tasks_adopted.set()

    # --- the session -----------------------------------------------------------------------------------------------
    @handles(SessionUp)
    def handle_session_up(self, message: SessionUp, turn: Turn[None]) -> None:
        """Record the new session. Status reporting starts once the session delivers the complete list of this node's
        assignments.
        """
        self._set_session(message)
        self._session_number, self._sequence = message.number, None
        self._waiting = self._refused = ""
        self._waiting_cause, self._leader.is_rejected = None, False
        self._leases.is_removed = False
        log.info("registered with the dispatcher through manager %s", message.manager)

    @handles(SessionDown)
    async def handle_session_down(self, message: SessionDown, turn: Turn[None]) -> None:
        """Record that the session has ended. Running tasks are not affected."""
        if message.why != self._waiting:
            log.info("no session with a dispatcher: %s", message.why)
        self._waiting, self._waiting_cause = message.why, message.cause
        self._refused = message.why if message.denied else self._refused
        self._leader.is_rejected = bool(self._refused) or message.is_copy
        if message.cause in (ErrorCause.NODE_REMOVED, ErrorCause.NOT_A_MEMBER):
            self._leases.is_removed = True
            await self._node.tell(NodeRemoved())
        if message.is_copy:
            log.error("%s", message.why)
            self._leases.is_removed = True
            await self._node.tell(CloneDetected())
        session, self._session_number = self._session, 0
        self._set_session(None)
        if session is not None and self._reporter is not None:
            await self._reporter.tell(SessionEnded(session.session_id))

    def _set_session(self, session: SessionUp | None) -> None:
        self._session = self._files.session = self._strays.session = self._images.session = session
        self._networks.session = self._usage.session = self._leases.session = session
        self._leader.set_session(session)

    @handles(SessionItemReceived)
    async def handle_session_item(self, message: SessionItemReceived, turn: Turn[None]) -> None:
        """Handle one item of the session stream. Items from an abandoned session are ignored."""
        if message.number != self._session_number:
            return
        match message.item:
            case Assignments() as assignments:
                await self._apply_assignments(assignments)
                self._leases.follow_assignments()
            case SessionChanged() as news:
                self._finder.update_managers(news.managers)
                self._leases.is_only_manager = [manager.node_id for manager in news.managers] == [news.node.id]
                self._usage.set_metrics(news.measures)
                settings = news.root_certificate, news.tunnel_key_expiry_s, news.issuer
                session_id = "" if self._session is None else self._session.session_id
                await self._node.tell(
                    SessionUpdate(news.node, news.managers, *settings, news.serves_routes, session_id)
                )
            case _:
                self._restart_session(f"unexpected {type(message.item).__name__} message in an established session")

    def _restart_session(self, reason: str) -> None:
        """End the current session, at most once, and ignore any further items from it."""
        number, self._session_number = self._session_number, 0
        if self._sessions is not None:
            self._sessions.end_session(number, reason)

    # --- assignments -----------------------------------------------------------------------------------------------
    async def _apply_assignments(self, assignments: Assignments) -> None:
        if assignments.full and self._session is not None and self._reporter is not None:
            committed_statuses = {assigned.task.id: assigned.task.status for assigned in assignments.tasks}
            await self._reporter.tell(
                SessionBegan(self._session.dispatcher, self._session.session_id, committed_statuses)
            )
        if self._leaving:
            return
        # A delta must directly follow the previous assignments. After a gap, a new session fetches the full set.
        expected = None if self._sequence is None else self._sequence + 1
        if not assignments.full and assignments.sequence != expected:
            self._restart_session(
                f"assignments arrived out of sequence: got {assignments.sequence}, expected {expected}"
            )
            return
        await self._networks.forward_assignments(assignments)
        await self._mesh.forward_assignments(assignments)
        try:
            await self._tasks.apply_assignments(assignments)
        except SwarmError as error:  # Nothing was applied, and the next session sends the assignments again.
            log.error("could not apply the assignments: %s", error.text)
            self._restart_session(error.text)
            return
        self._sequence = assignments.sequence
        if assignments.networks and self._session is not None:
            self.job(self._networks.confirm, self._session, assignments)
        # Only a full set shows which tasks belong on this node, so the one-time cleanup waits for the first one.
        if assignments.full and not self._swept:
            self._swept = True
            for keeper in (*self._config.executors.values(), self._files):
                self.job(self._find_leftovers, keeper)
            self.job(self._strays.run, name="strays")
            self.job(self._enable_tunnel_reconciliation)

    async def _enable_tunnel_reconciliation(self) -> None:
        """Enable tunnel reconciliation once the network and routing mesh components have the complete list of nodes again."""
        await self._networks.catch_up()
        await self._mesh.catch_up()
        self._config.underlay.mark_complete()

    def _describe_host(self) -> NodeDescription:
        """Return the part of the node description that does not depend on the executors."""
        drivers = () if self._volumes is None else self._volumes.described
        return evolve(self._config.base(), drivers=drivers, is_shutting_down=self._shutdown_begun.is_set())

    def _iter_measured_tasks(self) -> Iterable[MeasuredTask]:
        for task in self._tasks.known.values():
            if task.actor is not None:
                yield MeasuredTask(self._build_workload(task.stored), task.actor.status)

    def _has_running_tasks(self, executor: GuardedExecutor) -> bool:
        """Return True if one of the executor's tasks is known to be running, without asking its runtime."""
        tasks = (task for task in self._tasks.known.values() if task.stored.spec.task.runtime_kind == executor.kind)
        return any(executor.is_task_running(task.status.pid, task.status.handle) for task in tasks)

    def _get_lease_terms(self, id: TaskId) -> LeaseTerms | None:
        task = self._tasks.known.get(id)
        return None if task is None else task.stored.task.lease

    def _find_log_owner(self, id: TaskId) -> LogOwner | None:
        """Return the `LogOwner` of a task, or None if its output should not be kept.

        The output of a one-off task is not kept, because it is deleted together with the task's record.
        """
        task = self._tasks.known.get(id)
        if task is None or task.stored.task.one_off is not None or self._leaving:
            return None
        if self._config.get_version() < Feature.KEPT_LOGS:  # the older release would never delete the file
            return None
        return describe_owner(task.stored.task, task.stored.spec)

    def _build_workload(self, stored: StoredTask) -> Workload:
        files_dir = self._files.get_directory(stored.task.id, stored.spec)
        return self._images.attach(self._config.build_workload(stored, self._describer.newest, files_dir))

    # --- the task store --------------------------------------------------------------------------------------------
    def _handle_persist_failure(self) -> None:
        log.error("%s", self._tasks.refusal_reason)
        self._describer.set_accepts_tasks(False)
        self.call_later(PERSIST_RETRY_DELAY_S, self._retry_persist)

    async def _retry_persist(self) -> None:
        """Retry writing to the task store, and schedule another attempt if the write fails."""
        await self._tasks.catch_up()
        if self._tasks.refusal_reason:
            self.call_later(PERSIST_RETRY_DELAY_S, self._retry_persist)
        elif not self._shutdown_begun.is_set():
            log.info("this node is accepting new tasks again")
            self._describer.set_accepts_tasks(True)

    def _discard_leftovers(self, resource_owner: Executor | TaskFileManager, task_ids: frozenset[TaskId]) -> None:
        """Remove leftover task resources. Leftovers belong either to unknown tasks or to tasks that were already marked
        finished when the managers sent them to this node.
        """
        owned = {id for id, task in self._tasks.known.items() if not task.was_over}
        for id in sorted(task_ids - owned):
            self.job(discard_leftovers, resource_owner, id)

    async def _are_all_container_volumes_known(self, mounted_task_ids: Collection[TaskId]) -> bool:
        """Return True if the task store shows which CSI volumes each of the engine's containers uses."""
        engine = self._config.executors.get("docker")
        try:
            containers = frozenset[TaskId]() if engine is None else await engine.known_tasks()
        except ExecutorError:
            return True  # a stopped engine must not keep its volumes from moving to other nodes
        return self._tasks.knows_all_container_volumes(containers, mounted_task_ids)

    async def _find_leftovers(self, resource_owner: Executor | TaskFileManager) -> None:
        await self.call_in_turn(
            self._discard_leftovers, resource_owner, await list_tasks_with_resources(resource_owner)
        )

    # --- requests from other actors --------------------------------------------------------------------------------
    @handles(GetAgentStatus)
    def handle_get_status(self, request: GetAgentStatus, turn: Turn[AgentStatus]) -> None:
        session = self._session
        status = AgentStatus(
            registered=session is not None,
            waiting=self._waiting,
            executors=self._describer.newest.executors,
            manager=session.manager if session is not None else NodeId(""),
            refused=self._refused,
            grace_s=self._tasks.grace_s,
            notes=tuple(filter(None, (self._tasks.refusal_reason, self._strays.note, *self._describer.notes))),
            runtime_notes=self._describer.runtime_notes,
            awaits_leader=self._waiting_cause is ErrorCause.NO_QUORUM,
        )
        self.answer_in_job(turn, self._add_running_count, status)

    async def _add_running_count(self, status: AgentStatus) -> AgentStatus:
        if self._reporter is None:
            return status
        statuses = await self._reporter.ask(GetStatuses(), timeout_s=AGENT_REQUEST_TIMEOUT_S)
        return evolve(status, running=sum(task_status.state is TaskState.RUNNING for task_status in statuses.values()))

    @handles(MeasureServices)
    def measure_services(self, request: MeasureServices, turn: Turn[MeasuredServices]) -> None:
        self.answer_in_job(turn, self._usage.measure_services)

    @handles(RuntimeFailed)
    def handle_runtime_failed(self, message: RuntimeFailed, turn: Turn[None]) -> None:
        """Schedule an early check of whether the runtime still responds. If the runtime is down, its tasks are gone
        too, and the managers must be notified.
        """
        self._describer.request_runtime_check()

    @handles(RefreshDescription)
    def handle_refresh_description(self, message: RefreshDescription, turn: Turn[None]) -> None:
        """Refresh the node description so that the managers receive any changes."""
        self._describer.request_refresh()

    @handles(TaskRemoved)
    async def handle_task_removed(self, message: TaskRemoved, turn: Turn[None]) -> None:
        """Forget the task, and complete a pending leave once the last task is gone."""
        if await self._tasks.finish_removal(message.task_id):
            self._finish_leave_if_empty()

    @handles(RemoveAllTasks)
    async def handle_remove_all_tasks(self, request: RemoveAllTasks, turn: Turn[None]) -> None:
        """Remove every task, and reply once all of them are gone."""
        self._leaving.append(turn.defer())
        for id in tuple(self._tasks.known):
            await self._tasks.remove(id)
        self._finish_leave_if_empty()

    @handles(ShutDownTasks)
    def handle_shut_down_tasks(self, request: ShutDownTasks, turn: Turn[None]) -> None:
        """Stop all tasks in order, and reply once they have stopped. Their replacements are placed elsewhere, or wait
        for the boot.
        """
        self._shutdown_begun.set()
        self._describer.set_accepts_tasks(False)
        self.answer_in_job(turn, self._shut_down_tasks)

    async def _shut_down_tasks(self) -> None:
        await self._tasks_adopted.wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._announce_shutdown)
            await NodeShutdown(self._tasks, self._leases).run()

    async def _announce_shutdown(self) -> None:
        """Tell the managers that this node's absence is planned. The daemon may exit before its next regular report."""
        if self._session is not None:
            description = evolve(self._describer.newest, executors=(), is_shutting_down=True)
            with suppress(SwarmError):  # If the notice is lost, `node-down` just fires sooner.
                request = DescribeNode(self._session.session_id, description)
                await self._session.dispatcher.ask(request, timeout_s=SHUTDOWN_NOTICE_TIMEOUT_S)

    @handles(LeftRaft)
    def handle_left_raft(self, message: LeftRaft, turn: Turn[None]) -> None:
        """Register through another manager at once."""
        if self._sessions is not None:
            self._sessions.retry_now()

    @handles(StayInCluster)
    def handle_stay_in_cluster(self, message: StayInCluster, turn: Turn[None]) -> None:
        """Resume accepting assignments after a failed attempt to leave the cluster. Assignments that arrived during the
        attempt were ignored, so start a new session to fetch all assignments again.
        """
        if self._leaving:
            self._leaving.clear()
            if self._volumes is not None:
                self._volumes.is_leaving = False
            self._restart_session("resynchronizing this node's assignments after a failed attempt to leave the cluster")

    def _finish_leave_if_empty(self) -> None:
        if not self._tasks.known and self._leaving:
            self.job(self._leave_networks_and_reply, tuple(self._leaving))

    async def _leave_networks_and_reply(self, pending_replies: tuple[Later[None], ...]) -> None:
        await self._networks.leave()
        await self._mesh.leave()
        if self._volumes is not None:
            await self._volumes.leave()
        for later in pending_replies:
            later.answer(None)

    @handles(CheckLeave)
    def check_leave(self, request: CheckLeave, turn: Turn[tuple[str, ...]]) -> None:
        """Ask the dispatcher for any warnings to show before this node leaves the cluster. Only the managers know about
        idle volumes and their replicas.
        """
        session = self._session
        if session is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, f"no manager is reachable: {self._waiting}")
        self.answer_in_job(
            turn,
            partial(session.dispatcher.ask, GetLeaveWarnings(session.session_id), timeout_s=AGENT_REQUEST_TIMEOUT_S),
        )

    @handles(LeaveSession)
    def leave_session(self, request: LeaveSession, turn: Turn[None]) -> None:
        """Forward the leave request to the dispatcher and relay its reply."""
        session = self._session
        if session is None:
            raise SwarmError(
                ErrorCode.UNAVAILABLE,
                f"cannot notify a manager that this node is leaving: {self._waiting}",
                self._waiting_cause.details if self._waiting_cause else None,
            )
        self.answer_in_job(
            turn, partial(session.dispatcher.ask, LeaveNode(session.session_id), timeout_s=AGENT_REQUEST_TIMEOUT_S)
        )
