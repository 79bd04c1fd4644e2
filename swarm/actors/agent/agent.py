"""The agent: runs exactly the tasks on this node that the managers assigned to it.

Assignments are recorded on disk before they are acted on, and each task has a supervisor of its own. Sessions with the
dispatcher come and go without touching running tasks. After a restart the recorded tasks are adopted as they are. After
the first full set of assignments, the agent removes whatever its executors still hold of tasks that it does not have.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from contextlib import suppress
from functools import partial

import trio
from attrs import evolve

from swarm.actors.agent.config import AgentConfig
from swarm.actors.agent.description import Describer
from swarm.actors.agent.image_access import ImageAuthorizer
from swarm.actors.agent.leases import LeaseKeeper
from swarm.actors.agent.messages import (
    AgentStatus,
    DescribeAgain,
    GetAgentStatus,
    LeaveSession,
    LeftRaft,
    RemoveAllTasks,
    SessionNews,
    StateIsCopy,
    StayInCluster,
)
from swarm.actors.agent.reporter import GetStatuses, Reporter, SessionBegan, SessionEnded
from swarm.actors.agent.session import ManagerFinder, SessionDown, SessionItemCame, SessionLoop, SessionUp
from swarm.actors.agent.task_access import EnteredAgent
from swarm.actors.agent.tasks.fetched_secrets import FileKeeper
from swarm.actors.agent.tasks.leftovers import StrayKeeper, discard, tasks_kept_by
from swarm.actors.agent.tasks.logs import Readers
from swarm.actors.agent.tasks.network_keepers import MeshKeeper, NetworkKeeper
from swarm.actors.agent.tasks.operations import TaskPorts
from swarm.actors.agent.tasks.supervisor import RuntimeFailed, TaskRemoved
from swarm.actors.agent.tasks.tasks import AgentTasks
from swarm.actors.agent.usage import MeasuredTask, UsageKeeper
from swarm.executors.base import Executor, ExecutorError, Workload
from swarm.executors.guarded import GuardedExecutor
from swarm.model.ids import NodeId, TaskId
from swarm.model.specs import NodeDescription
from swarm.model.states import TaskState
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
    on,
)
from swarm.wire.messages.dispatcher import Assignments, GetLeaveWarnings, LeaveNode, NodeHeartbeat, SessionChanged
from swarm.wire.messages.node import CheckLeave

log = logging.getLogger("swarm.agent")

ASK_TIMEOUT_S = 10.0
RECORD_RETRY_S = 1.0
"""Seconds between attempts to write the record after the disk refused it."""
FAREWELL_S = 0.5
"""Seconds that a stop waits for the dispatcher to learn of it."""


class Agent(EnteredAgent):
    """The actor `agent`. It sends its news to the actor `node`."""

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
        self._describer = Describer(self._machine, config.executors)
        again = self._describer.describe_again
        self._volumes = None if config.volumes is None else config.volumes(again)
        self._mesh = MeshKeeper(config.node_id, config.data_plane, address_of, entropy, underlay, again)
        self._store = store
        self._files = FileKeeper(files)
        self._images = ImageAuthorizer()
        self._strays = StrayKeeper(executors)
        self._readers = Readers()
        self._finder = finder
        self._node = node
        self._clock = clock
        self._entropy = entropy
        self._tasks = AgentTasks(store, self._workload, self._fell_behind)
        self._usage = UsageKeeper(executors, self._measured_tasks)
        self._leases = LeaseKeeper(executors)
        for executor in executors.values():
            executor.leases = self._leases
        self._reporter: Ref | None = None
        self._sessions: SessionLoop | None = None
        self._session: SessionUp | None = None
        self._number = 0
        """Number of the session whose items are accepted; 0 for none."""
        self._sequence: int | None = None
        """Sequence number of the last assignments in this session."""
        self._swept = False
        self._waiting = "looking for a manager"
        self._refused = ""
        self._leaving: list[Later[None]] = []

    async def started(self) -> None:
        """Read the record, then open the scope for the supervisors, which leads to `_begin`."""
        await self._tasks.read()
        for executor in self._config.executors.values():
            self.job(executor.run, name=f"executor-{executor.kind}")
        self.job(self._host_tasks, name="tasks")

    async def stopping(self) -> None:
        """Say goodbye, and close the store: the supervisors and the reporter, which write to it, have ended."""
        if self._session is not None:
            with suppress(SwarmError):  # then the node is missed sooner
                farewell = NodeHeartbeat(self._session.session_id, stopping=True)
                await self._session.dispatcher.ask(farewell, timeout_s=FAREWELL_S)
        await self._store.aclose()

    async def _host_tasks(self) -> None:
        async with self.scope.open("tasks") as scope:
            await self.in_turn(self._begin, scope)
            await trio.sleep_forever()

    async def _begin(self, scope: Scope) -> None:
        """Adopt the recorded tasks and start looking for a manager."""
        known = {id: known.recorded_status for id, known in self._tasks.known.items()}
        last: Reporter | None = None

        def make_reporter() -> Reporter:
            nonlocal last
            last = Reporter(self._store, self._entropy, known, crashed=last)
            return last

        self._reporter = await scope.start("reporter", make_reporter)
        self._tasks.ports = TaskPorts(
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
        )
        if self._volumes is not None:
            self._volumes.in_use = partial(self._tasks.volumes_in_use, self._volumes.given)
            self._volumes.knows_all_uses = partial(self._knows_all_containers, self._volumes.given)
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

    # --- the session -----------------------------------------------------------------------------------------------
    @on(SessionUp)
    def session_up(self, message: SessionUp, turn: Turn[None]) -> None:
        """Note the new session. Reports start with its first full set of assignments."""
        self._use_session(message)
        self._number, self._sequence = message.number, None
        self._waiting = self._refused = ""
        log.info("registered with the dispatcher through manager %s", message.manager)

    @on(SessionDown)
    async def session_down(self, message: SessionDown, turn: Turn[None]) -> None:
        """Note the end of the session. Running tasks are not affected."""
        if message.why != self._waiting:
            log.info("no session with a dispatcher: %s", message.why)
        self._waiting = message.why
        self._refused = message.why if message.denied else self._refused
        if message.is_copy:
            log.error("%s", message.why)
            await self._node.tell(StateIsCopy())
        session, self._number = self._session, 0
        self._use_session(None)
        if session is not None and self._reporter is not None:
            await self._reporter.tell(SessionEnded(session.session_id))

    def _use_session(self, session: SessionUp | None) -> None:
        self._session = self._files.session = self._strays.session = self._images.session = session
        self._networks.session = self._usage.session = self._leases.session = session

    @on(SessionItemCame)
    async def item_came(self, message: SessionItemCame, turn: Turn[None]) -> None:
        """Handle one item. Items of a session that was given up are ignored."""
        if message.number != self._number:
            return
        match message.item:
            case Assignments() as assignments:
                await self._take(assignments)
            case SessionChanged() as news:
                self._finder.learn(news.managers)
                self._usage.want(news.measures)
                settings = news.root_certificate, news.tunnel_key_expiry_s, news.issuer
                await self._node.tell(SessionNews(news.node, news.managers, *settings))
            case _:
                self._reopen(f"a session holds no {type(message.item).__name__} after its beginning")

    def _reopen(self, why: str) -> None:
        """End this session once, and ignore what else it sends."""
        number, self._number = self._number, 0
        if self._sessions is not None:
            self._sessions.end(number, why)

    # --- assignments -----------------------------------------------------------------------------------------------
    async def _take(self, assignments: Assignments) -> None:
        if assignments.full and self._session is not None and self._reporter is not None:
            known = {assigned.task.id: assigned.task.status for assigned in assignments.tasks}
            await self._reporter.tell(SessionBegan(self._session.dispatcher, self._session.session_id, known))
        if self._leaving:
            return
        expected = None if self._sequence is None else self._sequence + 1
        if not assignments.full and assignments.sequence != expected:
            self._reopen(f"assignments {assignments.sequence} came where {expected} was due")
            return
        await self._networks.tell(assignments)
        await self._mesh.tell(assignments)
        try:
            await self._tasks.take(assignments)
        except SwarmError as error:  # nothing was done: the next session sends it again
            log.error("could not apply the assignments: %s", error.text)
            self._reopen(error.text)
            return
        self._sequence = assignments.sequence
        if assignments.networks and self._session is not None:
            self.job(self._networks.confirm, self._session, assignments)
        if assignments.full and not self._swept:
            self._swept = True
            for keeper in (*self._config.executors.values(), self._files):
                self.job(self._find_leftovers, keeper)
            self.job(self._strays.run, name="strays")
            self.job(self._complete_tunnels)

    async def _complete_tunnels(self) -> None:
        """Let the tunnels follow once networks and published ports know all nodes again."""
        await self._networks.catch_up()
        await self._mesh.catch_up()
        self._config.underlay.complete()

    def _machine(self) -> NodeDescription:
        """What is known of the machine without its executors."""
        return evolve(self._config.base(), drivers=() if self._volumes is None else self._volumes.described)

    def _measured_tasks(self) -> Iterable[MeasuredTask]:
        for known in self._tasks.known.values():
            if known.actor is not None:
                yield MeasuredTask(self._workload(known.stored), known.actor.status)

    def _workload(self, stored: StoredTask) -> Workload:
        files_dir = self._files.directory(stored.task.id, stored.spec)
        return self._images.attach(self._config.workload(stored, self._describer.newest, files_dir))

    # --- the record ------------------------------------------------------------------------------------------------
    def _fell_behind(self) -> None:
        log.error("%s", self._tasks.unable)
        self._describer.take_tasks(False)
        self.after(RECORD_RETRY_S, self._record_again)

    async def _record_again(self) -> None:
        """Write the record, or try again later."""
        await self._tasks.catch_up()
        if self._tasks.unable:
            self.after(RECORD_RETRY_S, self._record_again)
        else:
            log.info("this node takes new tasks again")
            self._describer.take_tasks(True)

    def _discard_leftovers(self, keeper: Executor | FileKeeper, ids: frozenset[TaskId]) -> None:
        """Remove what belongs to no task of this node, and what is left of tasks that had ended for the managers when
        this node first received them."""
        owned = {id for id, known in self._tasks.known.items() if not known.was_over}
        for id in sorted(ids - owned):
            self.job(discard, keeper, id)

    async def _knows_all_containers(self, given: Collection[TaskId]) -> bool:
        """Return whether the record says which CSI volumes each of the engine's containers uses."""
        engine = self._config.executors.get("docker")
        try:
            containers = frozenset[TaskId]() if engine is None else await engine.known_tasks()
        except ExecutorError:
            return True  # a stopped engine must not keep its volumes from moving to other nodes
        return self._tasks.accounts_for(containers, given)

    async def _find_leftovers(self, keeper: Executor | FileKeeper) -> None:
        await self.in_turn(self._discard_leftovers, keeper, await tasks_kept_by(keeper))

    # --- what others ask -------------------------------------------------------------------------------------------
    @on(GetAgentStatus)
    def status(self, request: GetAgentStatus, turn: Turn[AgentStatus]) -> None:
        session = self._session
        status = AgentStatus(
            registered=session is not None,
            waiting=self._waiting,
            executors=self._describer.newest.executors,
            manager=session.manager if session is not None else NodeId(""),
            refused=self._refused,
            grace_s=self._tasks.grace_s,
            notes=tuple(filter(None, (self._tasks.unable, self._strays.note, *self._describer.notes))),
        )
        self.answer_in_job(turn, self._with_running, status)

    async def _with_running(self, status: AgentStatus) -> AgentStatus:
        if self._reporter is None:
            return status
        statuses = await self._reporter.ask(GetStatuses(), timeout_s=ASK_TIMEOUT_S)
        return evolve(status, running=sum(one.state is TaskState.RUNNING for one in statuses.values()))

    @on(RuntimeFailed)
    def runtime_failed(self, message: RuntimeFailed, turn: Turn[None]) -> None:
        """Check soon whether the runtime still answers: if it is gone, so are its tasks, and the managers need to
        know."""
        self._describer.hurry()

    @on(DescribeAgain)
    def describe_again(self, message: DescribeAgain, turn: Turn[None]) -> None:
        """Tell the managers what has changed about this machine."""
        self._describer.describe_again()

    @on(TaskRemoved)
    async def task_removed(self, message: TaskRemoved, turn: Turn[None]) -> None:
        """Forget the task; completes a pending leave once the last task is gone."""
        if await self._tasks.removed(message.task_id):
            self._tell_left()

    @on(RemoveAllTasks)
    async def leave(self, request: RemoveAllTasks, turn: Turn[None]) -> None:
        """Remove every task, and answer once nothing is left."""
        self._leaving.append(turn.defer())
        for id in tuple(self._tasks.known):
            await self._tasks.remove(id)
        self._tell_left()

    @on(LeftRaft)
    def left_raft(self, message: LeftRaft, turn: Turn[None]) -> None:
        """Register through another manager at once."""
        if self._sessions is not None:
            self._sessions.hurry()

    @on(StayInCluster)
    def stay(self, message: StayInCluster, turn: Turn[None]) -> None:
        """Take assignments again. Those that came during the leave were ignored, so a new session fetches all of
        them."""
        if self._leaving:
            self._leaving.clear()
            if self._volumes is not None:
                self._volumes.is_leaving = False
            self._reopen("this node could not leave the cluster")

    def _tell_left(self) -> None:
        if not self._tasks.known and self._leaving:
            self.job(self._leave_networks, tuple(self._leaving))

    async def _leave_networks(self, leaving: tuple[Later[None], ...]) -> None:
        await self._networks.leave()
        await self._mesh.leave()
        if self._volumes is not None:
            await self._volumes.leave()
        for later in leaving:
            later.answer(None)

    @on(CheckLeave)
    def check_leave(self, request: CheckLeave, turn: Turn[tuple[str, ...]]) -> None:
        """Ask the dispatcher, since only the managers know about idle volumes and their replicas."""
        session = self._session
        if session is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, f"no manager can be asked now: {self._waiting}")
        self.answer_in_job(
            turn, partial(session.dispatcher.ask, GetLeaveWarnings(session.session_id), timeout_s=ASK_TIMEOUT_S)
        )

    @on(LeaveSession)
    def leave_session(self, request: LeaveSession, turn: Turn[None]) -> None:
        """Pass the request to the dispatcher, and its answer back."""
        session = self._session
        if session is None:
            raise SwarmError(ErrorCode.UNAVAILABLE, f"no manager can be notified now: {self._waiting}")
        self.answer_in_job(
            turn, partial(session.dispatcher.ask, LeaveNode(session.session_id), timeout_s=ASK_TIMEOUT_S)
        )
