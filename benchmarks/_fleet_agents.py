"""Lightweight agents with real links, sessions and messages, whose tasks are reported as running as soon as they are
assigned.

Each agent has its own certificate, its own TLS link, and one Trio task that reads the link (`_fleet_link.py`). It sends
the same traffic as a daemon: its session, heartbeats when they are due, and status reports, which are batched while one
is in flight. It parses only as much of its assignments as it needs to report on them.
"""

from __future__ import annotations

import time
from heapq import heappop, heappush
from itertools import count
from typing import Any

import msgpack
import trio
from attrs import define, field, frozen

from benchmarks._fleet_link import Link, LinkClosed, LinkDialer
from swarm.ca.certificates import KEY_RANDOM_BYTES, create_csr, generate_key
from swarm.ca.credentials import Credentials
from swarm.model.features import VERSION
from swarm.model.ids import Instant, NodeId, TaskId
from swarm.model.objects import TaskStatus
from swarm.model.specs import NodeDescription, Resources
from swarm.model.states import TaskState
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.calls import IncomingCall
from swarm.wire.codec import decode_reply, encode_message, get_declaration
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
"""The maximum number of nodes that join or connect concurrently."""
JOINS_A_LINK = 10
WINDOW = 65_536
"""The number of items that a session may receive without further credit. No session has this many."""
RETRY_S = 1.0
MACHINE = Resources(64_000_000_000, 1 << 38)
ITEMS = get_declaration(OpenSession(NodeDescription("")))
BEAT = get_declaration(NodeHeartbeat(""))


class RejectingHandler:
    """A call handler that rejects everything, because the benchmark's agents serve no calls."""

    def handle(self, incoming: IncomingCall) -> None:
        """Reject the call."""
        incoming.fail(SwarmError(ErrorCode.UNAVAILABLE, "this agent only measures"))


@frozen
class Member:
    """A node that has joined the cluster."""

    node_id: NodeId
    credentials: Credentials


@define
class Fleet:
    """All simulated agents and their measurements."""

    address: str
    nursery: trio.Nursery
    members: list[Member] = field(factory=list)
    sessions: int = 0
    """The number of open sessions."""
    running: int = 0
    """The number of tasks whose RUNNING status was accepted."""
    beats: list[float] = field(factory=list)
    """The round-trip time of each heartbeat, in seconds."""
    ended: list[str] = field(factory=list)
    """The reason for each session that has ended."""
    clock: SystemClock = field(factory=SystemClock)
    entropy: SystemEntropy = field(factory=SystemEntropy)
    due: list[tuple[float, int, Agent, str]] = field(factory=list)
    """A heap of upcoming heartbeats, as (due time, unique tiebreaker, agent, session)."""
    _numbers: count[int] = field(factory=count)
    _places: trio.CapacityLimiter = field(factory=lambda: trio.CapacityLimiter(AT_ONCE))

    async def join(self, token: str, number: int) -> None:
        """Join `number` nodes as workers, each with its own key."""
        net = WebsocketNet(self.nursery, TcpStreams())
        links = Links(self.nursery, net, RejectingHandler(), self.clock, self.entropy, str)
        link = await links.dial(self.address, anonymous=True, timeout_s=TIMEOUT_S)
        root = await link.ref("ca").ask(GetRootCertificate(), timeout_s=TIMEOUT_S)
        link.close("the root is known")
        net.set_credentials(Credentials(b"", b"", root.pem))
        async with trio.open_nursery() as nursery:
            for first in range(0, number, JOINS_A_LINK):
                nursery.start_soon(self._join, links, token, root.pem, min(JOINS_A_LINK, number - first))

    async def _join(self, links: Links, token: str, root: bytes, number: int) -> None:
        """Join `number` nodes sequentially over one link, because the link's handshake costs more than a join."""
        async with self._places:
            link = await links.dial(self.address, anonymous=True, timeout_s=TIMEOUT_S)
            for _ in range(number):
                key = generate_key(self.entropy.bytes(KEY_RANDOM_BYTES))
                request = JoinWithToken(token, create_csr(key), self.entropy.new(), {})
                issued = await link.ref("ca").ask(request, timeout_s=TIMEOUT_S)
                self.members.append(Member(issued.node_id, Credentials(issued.pem, key, root)))
            link.close("the certificates were issued")

    async def connect(self) -> None:
        """Open all sessions. They stay open until the nursery exits."""
        self.nursery.start_soon(self._beat)
        door = LinkDialer(self.address, make_client_context(self.members[0].credentials, anonymous=False))
        async with trio.open_nursery() as nursery:
            for member in self.members:
                nursery.start_soon(self._connect, door, member)

    async def _connect(self, door: LinkDialer, member: Member) -> None:
        async with self._places:
            await self.nursery.start(Agent(self, door, member).run)

    def beat_in(self, period_s: float, agent: Agent, session: str) -> None:
        """Schedule the agent's next heartbeat for `period_s` seconds from now."""
        heappush(self.due, (time.monotonic() + period_s, next(self._numbers), agent, session))

    async def _beat(self) -> None:
        while True:
            while self.due and self.due[0][0] <= time.monotonic():
                _, _, agent, session = heappop(self.due)
                await agent.beat(session)
            await trio.sleep(0.01)


class Agent:
    """One simulated node. Its first call opens its session, and it has at most one report in flight."""

    def __init__(self, fleet: Fleet, door: LinkDialer, member: Member) -> None:
        self._fleet = fleet
        self._door = door
        self._member = member
        self._has_connected = False
        self._begin()

    def _begin(self) -> None:
        self._link: Link | None = None
        self._session = ""
        self._next = 1
        self._beats: dict[int, float] = {}
        """The send time of each unanswered heartbeat, keyed by call ID."""
        self._reporting = 0, 0
        """The call ID of the report in flight, and the number of tasks in that report."""
        self._unsent: list[TaskId] = []

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        """Keep a session open, reconnecting as needed. Call `task_status.started()` once the first session is open."""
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
                    if self._session and not self._has_connected:
                        self._has_connected = True
                        task_status.started()
                elif kind == END:
                    self._answered(call, frame[2] if len(frame) > 2 else b"")
            if self._unsent and not self._reporting[0]:
                await self._report()

    async def _call(self, message: Any, kind: int = ASK) -> int:
        assert self._link is not None
        number, self._next = self._next, self._next + 2
        declared = get_declaration(message)
        body = encode_message(declared, message)
        limit = (None, WINDOW) if kind == STREAM else (TIMEOUT_S, 0)
        await self._link.send((OPEN, number, kind, declared.tag, body, *limit))
        return number

    def _take(self, body: bytes) -> None:
        """Handle one item of the session stream."""
        item = msgpack.unpackb(body, strict_map_key=False)
        if item[0] == SessionOpened.__name__:
            opened = decode_reply(ITEMS, body)
            self._session = opened.session_id
            self._fleet.sessions += 1
            self._fleet.beat_in(opened.heartbeat_period_s, self, self._session)
        elif item[0] == Assignments.__name__:
            tasks = item[4] if len(item) > 4 else ()
            # A task is encoded as a list of its fields: index 0 is its ID, 5 its desired state, and 6 its status.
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
        """Send a heartbeat, unless `session` has ended."""
        if self._session == session:
            try:
                self._beats[await self._call(NodeHeartbeat(session))] = time.perf_counter()
            except LinkClosed:
                pass  # the link's reader reports the cause
