"""Agents that cost little: links, sessions and messages are real, tasks run as soon as they are assigned.

Each agent has its own certificate, its own link over TLS and one task that reads it (`_fleet_link.py`). It sends on this link
what a daemon sends there: its session, heartbeats when they are due, and reports, which gather while one is under way. It
reads no more of its assignments than it needs to report them.
"""

from __future__ import annotations

import time
from heapq import heappop, heappush
from itertools import count
from typing import Any

import msgpack
import trio
from attrs import define, field, frozen

from benchmarks._fleet_link import Door, Link, LinkClosed
from swarm.ca.certificates import KEY_RANDOM_BYTES, make_request, new_key
from swarm.ca.credentials import Credentials
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import NodeDescription, Resources
from swarm.model.states import TaskState
from swarm.model.versions import VERSION
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import Incoming
from swarm.wire.codec import declaration, decode_reply, encode_message
from swarm.wire.messages.ca import GetRootCertificate, JoinWithToken
from swarm.wire.messages.dispatcher import (
    Assignments,
    NodeHeartbeat,
    OpenSession,
    ReportStatus,
    SessionOpened,
    TaskReport,
)
from swarm.wire.mux.frames import ASK, END, FAIL, ITEM, OPEN, STREAM
from swarm.wire.routing.links import Links
from swarm.wire.websocket.net import WebsocketNet
from swarm.wire.websocket.streams import TcpStreams
from swarm.wire.websocket.tls import make_client_context

TIMEOUT_S = 60.0
AT_ONCE = 32
"""Machines that join or connect at the same time."""
JOINS_A_LINK = 10
WINDOW = 65_536
"""Items that a session may get without further credit: more than one has."""
RETRY_S = 1.0
MACHINE = Resources(64_000_000_000, 1 << 38)
ITEMS = declaration(OpenSession(NodeDescription("")))
BEAT = declaration(NodeHeartbeat(""))


class Deaf:
    """Machines here answer no calls."""

    def handle(self, incoming: Incoming) -> None:
        """Refuse."""
        incoming.fail(SwarmError(ErrorCode.UNAVAILABLE, "this agent only measures"))


@frozen
class Member:
    """A machine that has joined."""

    node_id: NodeId
    credentials: Credentials


@define
class Fleet:
    """All agents, and what they see."""

    address: str
    nursery: trio.Nursery
    members: list[Member] = field(factory=list)
    sessions: int = 0
    """Open ones."""
    running: int = 0
    """Tasks whose RUNNING status was accepted."""
    beats: list[float] = field(factory=list)
    """Seconds from each heartbeat to its answer."""
    ended: list[str] = field(factory=list)
    """Why sessions ended."""
    clock: SystemClock = field(factory=SystemClock)
    entropy: SystemEntropy = field(factory=SystemEntropy)
    due: list[tuple[float, int, Agent, str]] = field(factory=list)
    """A heap of the next heartbeats: when, a number that no other has, and the agent with its session."""
    _numbers: count[int] = field(factory=count)
    _places: trio.CapacityLimiter = field(factory=lambda: trio.CapacityLimiter(AT_ONCE))

    async def join(self, token: str, number: int) -> None:
        """Have so many machines join as workers, each with a key of its own."""
        net = WebsocketNet(self.nursery, TcpStreams())
        links = Links(self.nursery, net, Deaf(), self.clock, self.entropy, str)
        link = await links.dial(self.address, anonymous=True, timeout_s=TIMEOUT_S)
        root = await link.ref("ca").ask(GetRootCertificate(), timeout_s=TIMEOUT_S)
        link.close("the root is known")
        net.set_credentials(Credentials(b"", b"", root.pem))
        async with trio.open_nursery() as nursery:
            for first in range(0, number, JOINS_A_LINK):
                nursery.start_soon(self._join, links, token, root.pem, min(JOINS_A_LINK, number - first))

    async def _join(self, links: Links, token: str, root: bytes, number: int) -> None:
        """One after the other, over one link: its handshake costs more than a join."""
        async with self._places:
            link = await links.dial(self.address, anonymous=True, timeout_s=TIMEOUT_S)
            for _ in range(number):
                key = new_key(self.entropy.bytes(KEY_RANDOM_BYTES))
                request = JoinWithToken(token, make_request(key), self.entropy.new(), {})
                issued = await link.ref("ca").ask(request, timeout_s=TIMEOUT_S)
                self.members.append(Member(issued.node_id, Credentials(issued.pem, key, root)))
            link.close("the certificates were issued")

    async def connect(self) -> None:
        """Open all sessions. They last until the nursery ends."""
        self.nursery.start_soon(self._beat)
        door = Door(self.address, make_client_context(self.members[0].credentials, anonymous=False))
        async with trio.open_nursery() as nursery:
            for member in self.members:
                nursery.start_soon(self._connect, door, member)

    async def _connect(self, door: Door, member: Member) -> None:
        async with self._places:
            await self.nursery.start(Agent(self, door, member).run)

    def beat_in(self, period_s: float, agent: Agent, session: str) -> None:
        """Have the agent send its next heartbeat in so many seconds."""
        heappush(self.due, (time.monotonic() + period_s, next(self._numbers), agent, session))

    async def _beat(self) -> None:
        while True:
            while self.due and self.due[0][0] <= time.monotonic():
                _, _, agent, session = heappop(self.due)
                await agent.beat(session)
            await trio.sleep(0.01)


class Agent:
    """One machine. Its session is its first call, and only one report is under way at a time."""

    def __init__(self, fleet: Fleet, door: Door, member: Member) -> None:
        self._fleet = fleet
        self._door = door
        self._member = member
        self._begin()

    def _begin(self) -> None:
        self._link: Link | None = None
        self._session = ""
        self._next = 1
        self._beats: dict[int, float] = {}
        """When each heartbeat was sent that has no answer yet."""
        self._reporting = 0, 0
        """The report that is under way, and its number of tasks."""
        self._unsent: list[TaskId] = []

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        """Keep a session open. Started when the first one is."""
        while True:
            try:
                await self._serve(task_status)
            except (LinkClosed, OSError) as error:
                self._fleet.ended.append(str(error))
            self._fleet.sessions -= bool(self._session)
            if self._link is not None:
                await self._link.aclose()
            self._begin()
            await trio.sleep(RETRY_S)

    async def _serve(self, task_status: trio.TaskStatus[None]) -> None:
        id = self._member.node_id
        self._link = link = await self._door.link(self._member.credentials, self._fleet.entropy.new())
        machine = NodeDescription(id, resources=MACHINE, executors=("process",), version=VERSION)
        session = await self._call(OpenSession(machine, id), STREAM)
        while True:
            for frame in await link.receive():
                kind, call = frame[0], frame[1]
                if kind == FAIL or (kind == END and call == session):
                    raise LinkClosed(frame[3] if kind == FAIL else "the dispatcher ended the session")
                if kind == ITEM:
                    self._take(frame[2])
                    if self._session and task_status is not trio.TASK_STATUS_IGNORED:
                        task_status.started()
                        task_status = trio.TASK_STATUS_IGNORED
                elif kind == END:
                    self._answered(call, frame[2] if len(frame) > 2 else b"")
            if self._unsent and not self._reporting[0]:
                await self._report()

    async def _call(self, message: Any, kind: int = ASK) -> int:
        assert self._link is not None
        number, self._next = self._next, self._next + 2
        declared = declaration(message)
        body = encode_message(declared, message)
        limit = (None, WINDOW) if kind == STREAM else (TIMEOUT_S, 0)
        await self._link.send((OPEN, number, kind, declared.tag, body, *limit))
        return number

    def _take(self, body: bytes) -> None:
        """Handle an item of the session."""
        item = msgpack.unpackb(body, strict_map_key=False)
        if item[0] == SessionOpened.__name__:
            opened = decode_reply(ITEMS, body)
            self._session = opened.session_id
            self._fleet.sessions += 1
            self._fleet.beat_in(opened.heartbeat_period_s, self, self._session)
        elif item[0] == Assignments.__name__:
            tasks = item[4] if len(item) > 4 else ()
            # a task is the list of its fields: the first is its id, the sixth and seventh its desired state and its status
            running = TaskState.RUNNING.value
            self._unsent += [TaskId(task[0]) for (task,) in tasks if task[5] == running and task[6][0] < running]

    def _answered(self, call: int, body: bytes) -> None:
        if call in self._beats:
            self._fleet.beats.append(time.perf_counter() - self._beats.pop(call))
            self._fleet.beat_in(decode_reply(BEAT, body).period_s, self, self._session)
        elif call == self._reporting[0]:
            self._fleet.running += self._reporting[1]
            self._reporting = 0, 0

    async def _report(self) -> None:
        now = Instant(self._fleet.clock.now())
        status = TaskStatus(TaskState.RUNNING, now, pid=1)
        reports, self._unsent = tuple(TaskReport(id, status) for id in self._unsent), []
        self._reporting = await self._call(ReportStatus(self._session, reports)), len(reports)

    async def beat(self, session: str) -> None:
        """Send a heartbeat, if the session that it is for is still open."""
        if self._session == session:
            try:
                self._beats[await self._call(NodeHeartbeat(session))] = time.perf_counter()
            except LinkClosed:
                pass  # its reader finds out why
