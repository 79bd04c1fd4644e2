"""The log broker: which logs can be requested, and that an unreachable node does not block the reader."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
import trio.testing
from attrs import evolve

from swarm.actors.control.logs.broker import LogBroker
from swarm.actors.manager.relay import NodeRelay
from swarm.actors.store.messages import ReadBarrier
from swarm.executors.base import Stream
from swarm.model.changes import Advance, Change, Create, Delete, Kind, Update
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.features import VERSION
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.labels import STACK_LABEL
from swarm.model.logs import KeptLogList
from swarm.model.objects import Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.specs import NodeDescription, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ActorDied, ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.runtime.ref import Ref
from swarm.runtime.scope import Scope, open_scope
from swarm.runtime.turn import StreamTurn, Turn
from swarm.testing.doubles.local_store import CommitExternalTransaction, LocalStoreActor
from swarm.wire.errors import to_peer_error
from swarm.wire.messages.control import FollowLogs, LogItem
from swarm.wire.messages.node import ListKeptLogs, ReadLogs, TaskLogLine
from swarm.wire.messages.relays import RelayLogs
from tests.actors.test_node_calls import FakeLinks

SPEC = ServiceSpec("web", TaskSpec(ProcessSpec(("server",))), labels={STACK_LABEL: "shop"})
WEB = Service(ServiceId("s"), SPEC)


def task(number: int, node: str, state: TaskState = TaskState.RUNNING) -> Task:
    return Task(
        TaskId(f"t{number}"),
        WEB.id,
        RevisionNumber(1),
        Slot(number),
        node_id=NodeId(node),
        status=TaskStatus(state),
    )


@asynccontextmanager
async def open_broker(
    relays: Callable[[Scope], Awaitable[list[Ref]]] | None = None,
    agents: dict[NodeId, Ref] | None = None,
    second: TaskState = TaskState.RUNNING,
) -> AsyncIterator[LocalRef]:
    """Run a broker for two nodes with one task each. `agents` are the nodes connected to this manager, and `relays`
    starts the other managers' relays.
    """
    async with open_broker_and_store(relays, agents, second) as (ref, _, _):
        yield ref


@asynccontextmanager
async def open_broker_and_store(
    relays: Callable[[Scope], Awaitable[list[Ref]]] | None = None,
    agents: dict[NodeId, Ref] | None = None,
    second: TaskState = TaskState.RUNNING,
) -> AsyncIterator[tuple[LocalRef, LocalRef, LocalStoreActor]]:
    """Run a broker like `open_broker`, and also yield the store that it watches."""
    store = Store()
    connected = {} if agents is None else agents
    nodes = [Create(Node(NodeId(name), description=NodeDescription(hostname=f"host-{name}"))) for name in ("a", "b")]
    service = (Create(WEB), Create(Revision(WEB.id, RevisionNumber(1), SPEC)))
    tasks = [Create(task(1, "a")), Create(task(2, "b", second)), Create(task(3, "", TaskState.PENDING))]
    assert store.apply([(*nodes, *service, *tasks)], Version(1))[0] == [None]
    actor = LocalStoreActor(store)
    async with open_scope("leader") as scope:
        store_ref = await scope.start("store", lambda: actor)
        others = [] if relays is None else await relays(scope)
        yield (
            await scope.start("logs", lambda: LogBroker(store_ref, FakeLinks(connected, others))),
            store_ref,
            actor,
        )


async def read(ref: LocalRef, who: str, follow: bool = False, is_stack: bool = False) -> list[LogItem]:
    with trio.fail_after(60):
        async with ref.stream(FollowLogs(who, follow=follow, is_stack=is_stack), window=16) as inlet:
            return [item async for item in inlet]


async def test_logs_cannot_be_requested_by_node(autojump_clock: trio.testing.MockClock) -> None:
    """Guards against a known bug in which a non-following subscription by node made a counter negative and crashed the
    leader.
    """
    async with open_broker() as ref:
        for name in ("a", "host-a"):
            with pytest.raises(SwarmError) as caught:
                await read(ref, name)
            assert caught.value.code is ErrorCode.NOT_FOUND
            assert f"there is no service or task {name!r}" in caught.value.text
        assert await read(ref, "web.1"), "and the broker still answers"


async def test_stack_logs_are_the_logs_of_its_services(autojump_clock: trio.testing.MockClock) -> None:
    async with open_broker() as ref:
        assert sorted(item.note for item in await read(ref, "shop", is_stack=True)) == sorted(
            item.note for item in await read(ref, "web")
        )
        with pytest.raises(SwarmError, match="there is no stack 'web'"):
            await read(ref, "web", is_stack=True)


async def test_disconnected_node_produces_a_note_and_the_stream_ends(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_broker() as ref:
        notes = sorted(item.note for item in await read(ref, "web"))
        assert notes == [
            "node host-a is not connected: the output of web.1.t1 is missing",
            "node host-b is not connected: the output of web.2.t2 is missing",
        ]
        assert [item.note for item in await read(ref, "web.2")] == notes[1:]


async def test_follower_picks_up_new_tasks_after_a_watch_overrun(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Regression test: a burst of commits ended the log stream with a cryptic error."""
    async with open_broker_and_store() as (ref, store, actor):

        async def change(*changes: Change) -> None:
            assert await store.ask(CommitExternalTransaction(changes), timeout_s=5) is None

        with trio.fail_after(60):
            async with ref.stream(FollowLogs("web", follow=True), window=16) as inlet:
                assert ["is missing" in (await inlet.receive()).note for _ in range(2)] == [True, True]
                actor.fail_watchers(SwarmError(ErrorCode.OVERRUN, "too slow"))
                await change(Create(task(4, "a")))
                assert "web.4.t4" in (await inlet.receive()).note
                await trio.testing.wait_all_tasks_blocked()
                await change(Create(task(5, "b", TaskState.ASSIGNED)), Create(task(6, "b")))
                assert "web.6.t6" in (await inlet.receive()).note
                await change(Advance(TaskId("t5"), status=TaskStatus(TaskState.RUNNING)))
                assert "web.5.t5" in (await inlet.receive()).note
                await change(Delete(Kind.SERVICE, WEB.id))
                assert [item async for item in inlet] == []


class EndlessAgent(Actor):
    """A fake agent whose log streams never end. It records when the reader disconnects."""

    def __init__(self) -> None:
        self.left = trio.Event()

    @handles(ReadLogs)
    def read(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        turn.sink.offer(TaskLogLine(request.task_ids[0], NodeId("a"), Stream.STDOUT, Instant(1.0), b"hello"))
        turn.sink.on_close(self.left.set)


async def test_failed_follow_closes_the_streams_from_the_nodes(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: nodes kept sending their tasks' logs with no reader left."""
    agents: dict[NodeId, Ref] = {}
    agent = EndlessAgent()
    async with open_scope("node") as scope, open_broker_and_store(agents=agents) as (ref, _, store):
        agents[NodeId("a")] = await scope.start("agent", lambda: agent)
        with trio.fail_after(60):
            async with ref.stream(FollowLogs("web.1", follow=True), window=16) as inlet:
                assert (await inlet.receive()).line is not None
                await trio.testing.wait_all_tasks_blocked()
                store.fail_watchers(ActorDied("the store crashed"))
                with pytest.raises(ActorDied):
                    await inlet.receive()
                await agent.left.wait()


class FrozenAgent(Actor):
    """A fake agent on a hung host: the kernel accepts requests, but nothing replies."""

    @handles(ReadLogs)
    def read(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        pass


async def test_logs_are_not_requested_from_a_down_node(autojump_clock: trio.testing.MockClock) -> None:
    """A down node's connection stays open for minutes after its last heartbeat, and the command used to wait that long."""
    agents: dict[NodeId, Ref] = {}
    async with open_scope("node") as scope, open_broker_and_store(agents=agents) as (ref, store, _):

        async def become(state: NodeState) -> None:
            node = (await store.ask(ReadBarrier(), timeout_s=5)).node(NodeId("a"))
            assert (
                await store.ask(
                    CommitExternalTransaction((Update(evolve(node, status=NodeStatus(state))),)), timeout_s=5
                )
                is None
            )

        agents[NodeId("a")] = await scope.start("frozen", FrozenAgent)
        await become(NodeState.DOWN)
        missing = "node host-a is not connected: the output of web.1.t1 is missing"
        assert [item.note for item in await read(ref, "web.1")] == [missing]
        with trio.fail_after(60):
            async with ref.stream(FollowLogs("web.1", follow=True), window=16) as inlet:
                assert missing in (await inlet.receive()).note
                agents[NodeId("a")] = await scope.start("agent", Agent)
                await become(NodeState.READY)
                assert (await inlet.receive()).line is not None, "it continues when the node is back"


async def test_a_node_that_has_left_is_not_waited_for(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: the note claimed that the logs would continue when the node was back."""
    async with open_broker_and_store() as (ref, store, _):
        assert await store.ask(CommitExternalTransaction((Delete(Kind.NODE, NodeId("a")),)), timeout_s=5) is None
        with trio.fail_after(60):
            async with ref.stream(FollowLogs("web.1", follow=True), window=16) as inlet:
                told = (await inlet.receive()).note
        assert told == "node a has left the cluster: the output of web.1.t1 is missing"


class Agent(Actor):
    """A fake agent that returns one log line per task."""

    @handles(ReadLogs)
    def read(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        for id in request.task_ids:
            turn.sink.offer(TaskLogLine(id, NodeId("b"), Stream.STDOUT, Instant(1.0), b"hello"))
        turn.sink.close()


async def test_node_connected_to_another_manager_is_read_through_its_relay(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Workers stay connected to whichever manager they found, so the logs of most workers used to be missing after a
    leader change.
    """

    async def relays(scope: Scope) -> list[Ref]:
        agent = await scope.start("agent", Agent)
        agents = ({}, {"b": agent})
        return [
            await scope.start(f"relay-{number}", lambda known=known: NodeRelay(FakeLinks(known)))
            for number, known in enumerate(agents)
        ]

    async with open_broker(relays) as ref:
        items = await read(ref, "web")
        assert [item.note for item in items if item.note] == [
            "node host-a is not connected: the output of web.1.t1 is missing"
        ]
        assert [(item.task_name, item.line.data) for item in items if item.line] == [("web.2.t2", b"hello")]


class RestartedAgent(Actor):
    """A fake agent whose daemon stops after `first` lines. After the restart it resends every line from the last line's
    timestamp on.
    """

    def __init__(self, first: int) -> None:
        self.first = first
        self.asked: list[ReadLogs] = []

    @handles(ReadLogs)
    def read(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        self.asked.append(request)
        lines = [
            TaskLogLine(TaskId("t1"), NodeId("a"), stream, Instant(at), data)
            for at, stream, data in (
                (1.0, Stream.STDOUT, b"old"),
                (2.0, Stream.STDOUT, b"same"),
                (2.0, Stream.STDOUT, b"same"),
                (2.0, Stream.STDERR, b"error"),
                (3.0, Stream.STDOUT, b"same"),
                (4.0, Stream.STDOUT, b"new"),
            )
        ]
        since, tail = request.options.since or 0.0, request.options.tail
        if len(self.asked) == 1:
            for line in lines[: self.first][-(tail or 0) :]:
                turn.sink.offer(line)
            turn.sink.fail(to_peer_error(ActorDied("its work is done")))
            return
        for line in lines:
            if line.at >= since:
                turn.sink.offer(line)
        turn.sink.close()


@pytest.mark.parametrize(
    ("first", "tail", "expected"),
    [
        (2, None, ["old", "same", "same", "error", "same", "new"]),
        (3, None, ["old", "same", "same", "error", "same", "new"]),
        (4, None, ["old", "same", "same", "error", "same", "new"]),
        (3, 1, ["same", "error", "same", "new"]),
        (5, 2, ["error", "same", "new"]),
    ],
)
async def test_follower_resumes_after_the_last_line_when_a_node_restarts(
    autojump_clock: trio.testing.MockClock, first: int, tail: int | None, expected: list[str]
) -> None:
    """Regression test: a daemon restart left `svc logs --follow` open but silent, and later, lines with the same
    timestamp were duplicated.
    """
    agents: dict[NodeId, Ref] = {}
    agent = RestartedAgent(first)
    async with open_scope("node") as scope, open_broker(agents=agents) as ref:
        agents[NodeId("a")] = await scope.start("agent", lambda: agent)
        found: list[str] = []
        notes: list[str] = []
        with trio.fail_after(60):
            async with ref.stream(FollowLogs("web.1", follow=True, tail=tail), window=16) as inlet:
                async for item in inlet:
                    if item.line is None:
                        notes.append(item.note)
                    else:
                        found.append(item.line.data.decode())
                    if found and found[-1] == "new":
                        break
        assert found == expected
        assert "is stopping or is no longer the leader; log streaming will resume when the node reconnects" in notes[0]
        assert agent.asked[1].options.tail is None


class DisconnectedRelay(Actor):
    """The relay of another manager that has no connection to the node either."""

    asked = 0

    @handles(RelayLogs)
    def relay(self, request: RelayLogs, turn: StreamTurn[TaskLogLine]) -> None:
        self.asked += 1
        raise SwarmError(ErrorCode.NOT_FOUND, "not connected to this manager")


async def test_requests_for_an_absent_node_back_off(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: following a large service made the leader query every manager for each lost task once per
    second, forever.
    """
    elsewhere = DisconnectedRelay()

    async def relays(scope: Scope) -> list[Ref]:
        return [await scope.start("relay", lambda: elsewhere)]

    async with open_broker(relays) as ref, ref.stream(FollowLogs("web.1", follow=True), window=16) as inlet:
        assert "not connected" in (await inlet.receive()).note
        await trio.sleep(10)
        assert elsewhere.asked > 3
        await trio.sleep(3600)
        assert elsewhere.asked < 300


async def test_follower_does_not_wait_for_a_lost_node_whose_task_has_finished(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_broker(second=TaskState.FAILED) as ref:
        assert len(await read(ref, "web.2", follow=True)) == 1


class TimedLinesAgent(Actor):
    """A fake agent with log lines at the given times. Like an older agent, it follows without marking where the backlog
    ends.
    """

    def __init__(self, node: str, number: int, times: list[float]) -> None:
        self.node, self.number, self.times = node, number, times

    @handles(ReadLogs)
    def read(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        for at in self.times:
            data = f"{self.node}{at:g}".encode()
            turn.sink.offer(TaskLogLine(TaskId(f"t{self.number}"), NodeId(self.node), Stream.STDOUT, Instant(at), data))
        if not request.options.follow:
            turn.sink.close()


@pytest.mark.parametrize("follow", [False, True])
async def test_logs_of_several_nodes_are_merged_in_time_order(
    autojump_clock: trio.testing.MockClock, follow: bool
) -> None:
    """Regression test: all lines of one task came before all lines of the next."""
    agents: dict[NodeId, Ref] = {}
    async with open_scope("node") as scope, open_broker(agents=agents) as ref:
        agents[NodeId("a")] = await scope.start("a", lambda: TimedLinesAgent("a", 1, [1.0, 4.0, 5.0]))
        agents[NodeId("b")] = await scope.start("b", lambda: TimedLinesAgent("b", 2, [2.0, 3.0, 6.0]))
        found: list[str] = []
        with trio.fail_after(60):
            async with ref.stream(FollowLogs("web", follow=follow), window=16) as inlet:
                while len(found) < 6:
                    item = await inlet.receive()
                    assert item.line is not None
                    found.append(item.line.data.decode())
        assert found == ["a1", "b2", "b3", "a4", "a5", "b6"]


async def test_log_gap_produces_a_note_before_the_next_line(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: the logs started in the middle with no indication that lines were missing."""

    class Late(Actor):
        @handles(ReadLogs)
        def read(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
            id = request.task_ids[0]
            turn.sink.offer(TaskLogLine(id, NodeId("a"), Stream.STDOUT, Instant(1.0), b"x", gap="older output is gone"))
            turn.sink.close()

    agents: dict[NodeId, Ref] = {}
    async with open_scope("node") as scope, open_broker(agents=agents) as ref:
        agents[NodeId("a")] = await scope.start("a", Late)
        note, line = await read(ref, "web.1")
        assert note.note == "web.1.t1@host-a: older output is gone"
        assert line.line is not None


@pytest.mark.parametrize("follow", [False, True])
async def test_only_the_requested_tasks_are_read(follow: bool, autojump_clock: trio.testing.MockClock) -> None:
    """`svc logs --run` names the tasks of one run. Following ends once they have finished."""
    async with open_broker(second=TaskState.COMPLETE) as ref:
        with trio.fail_after(60):
            async with ref.stream(FollowLogs("web", follow=follow, task_ids=(TaskId("t2"),)), window=16) as inlet:
                (note,) = [item.note async for item in inlet]
    assert "web.2.t2" in note


async def test_following_a_run_includes_later_tasks_and_ends_with_the_run(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Regression test: following ended with the run's first tasks, and so missed retries and later completions."""
    async with open_broker_and_store() as (ref, store, _):

        async def commit(state: RunState, *tasks: Task) -> None:
            job = (await store.ask(ReadBarrier(), timeout_s=5)).service(WEB.id)
            changes = (Update(evolve(job, runs=(JobRun(2, state),))), *map(Create, tasks))
            assert await store.ask(CommitExternalTransaction(changes), timeout_s=5) is None

        first, retry = (evolve(task(number, "a", TaskState.FAILED), job_iteration=1) for number in (4, 5))
        await commit(RunState.RUNNING, first)
        with trio.fail_after(60):
            async with ref.stream(FollowLogs("web", follow=True, task_ids=(first.id,), run=2), window=16) as inlet:
                assert "web.4.t4" in (await inlet.receive()).note
                await commit(RunState.RUNNING, retry, evolve(task(6, "b"), job_iteration=2))
                assert "web.5.t5" in (await inlet.receive()).note
                await commit(RunState.FAILED)
                assert [item async for item in inlet] == []


class KeepingAgent(Actor):
    """A fake agent that stands for many nodes. The first one that is asked hangs, and the second has 300 removed tasks."""

    def __init__(self) -> None:
        self.listings = 0
        self.reads: list[ReadLogs] = []

    @handles(ListKeptLogs)
    def list_kept_logs(self, request: ListKeptLogs, turn: Turn[KeptLogList]) -> KeptLogList:
        self.listings += 1
        if self.listings == 1:
            self.answer_in_job(turn, trio.sleep_forever)
        return KeptLogList(tuple((TaskId(f"old{n}"), "web", "1") for n in range(300 if self.listings == 2 else 0)))

    @handles(ReadLogs)
    def read(self, request: ReadLogs, turn: StreamTurn[TaskLogLine]) -> None:
        self.reads.append(request)
        turn.sink.close()


@pytest.mark.parametrize(("tail", "listings", "silent"), [(None, 1000, 1), (20, 50, 0)])
async def test_large_cluster_gets_one_question_per_node_and_streams_only_where_output_is(
    autojump_clock: trio.testing.MockClock, tail: int | None, listings: int, silent: int
) -> None:
    agents: dict[NodeId, Ref] = {}
    agent = KeepingAgent()
    async with open_scope("node") as scope, open_broker_and_store(agents=agents) as (ref, store, _):
        ids = [NodeId(f"n{number}") for number in range(1000)]
        agents.update(dict.fromkeys(ids, await scope.start("agent", lambda: agent)))
        ready, description = NodeStatus(NodeState.READY), NodeDescription(version=VERSION)
        nodes = tuple(Create(Node(id, description=evolve(description, hostname=id), status=ready)) for id in ids)
        assert await store.ask(CommitExternalTransaction(nodes), timeout_s=5) is None
        async with ref.stream(FollowLogs("web", tail=tail, notes_deletions=True), window=16) as inlet:
            notes = [item.note async for item in inlet]
    assert (agent.listings, sum("no reply" in note for note in notes)) == (listings, silent)
    assert [(len(read.task_ids), read.options.tail) for read in agent.reads] == [(300, tail)]
