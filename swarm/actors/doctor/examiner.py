"""The actor `examiner`, on every node: measures this machine, and its ways to other nodes, when the leader asks.

It does one thing at a time, in jobs with time limits, so heartbeats and tasks never wait for it. It tries only the
managers that it knows, and addresses that follow from the numbers of nodes. On managers it also passes requests on to
the nodes that are connected there.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

import trio

import swarm
from swarm.actors.context import NodeContext
from swarm.actors.tunnel.messages import Underlay
from swarm.ca.certificates import validity_of
from swarm.executors.capabilities import SeesAsContainers
from swarm.model.addresses.published_ports import MESH_MTU, has_mesh_address, mesh_address
from swarm.model.ids import Instant, NodeId, NodeNumber, is_id
from swarm.plan.doctor.facts import (
    Door,
    MachineFacts,
    NameOnNetwork,
    NodeFacts,
    Partner,
    Reach,
    ServiceFacts,
    Short,
    WayFacts,
)
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.turn import Turn
from swarm.wire.addresses import join_address
from swarm.wire.messages.doctor import (
    ExamineNode,
    RelayExamination,
    RelayServices,
    RelayWays,
    TryServices,
    TryWays,
    WaitsForKey,
)
from swarm.wire.messages.node import NodeStatusView

R = TypeVar("R")
T = TypeVar("T")

ACTOR = "examiner"
"""Its name on the wire."""
MACHINE_S_MAX = 5.0
"""A disk that takes longer does not work."""
NODE_S_MAX = 12.0
"""For all measurements of a node."""
SIZES = (64, 576, 1000, 1200, 1280, MESH_MTU)
"""Packets that are tried, in bytes. Published ports use the largest one."""
VXLAN_HEADERS = 50
"""What a container's packet has more inside a tunnel, in bytes."""
AT_ONCE = 100
"""Connections and questions under way."""
LOCKED_S_MAX = 40.0
"""A locked manager says so every `NOTICE_S` (`actors/node/locked_notice.py`). One that is silent for longer is off."""
LOCKED_MAX = 100
"""More than there are managers. Strangers can send such messages too."""


class Examiner(Actor):
    """Answers `ExamineNode` and `TryWays`, and hears from locked managers."""

    def __init__(
        self,
        node: NodeContext,
        read_status: Callable[[], Awaitable[NodeStatusView]],
        underlay: Underlay,
        containers: Sequence[SeesAsContainers] = (),
    ) -> None:
        """`read_status` returns what `swarm status` shows."""
        self._containers = containers
        self._node = node
        self._read_status = read_status
        self._underlay = underlay
        self._turn = trio.Lock()
        """Held during each measurement."""
        self._locked: dict[NodeId, float] = {}
        """When each manager last said that it waits for its unlock key."""

    @on(ExamineNode)
    def examine(self, request: ExamineNode, turn: Turn[NodeFacts]) -> None:
        """Measure this node."""
        self.answer_in_job(turn, self._examine, self._node.clock.now())

    @on(WaitsForKey)
    def note_locked(self, message: WaitsForKey, _turn: Turn[None]) -> None:
        """Remember why this manager does not answer."""
        since = trio.current_time() - LOCKED_S_MAX
        self._locked = {id: at for id, at in self._locked.items() if at > since}
        if is_id(message.node_id) and (len(self._locked) < LOCKED_MAX or message.node_id in self._locked):
            self._locked[message.node_id] = trio.current_time()

    async def _examine(self, received_at: Instant) -> NodeFacts:
        async with self._turn:
            machine = MachineFacts(disk_problem=f"it does not answer within {MACHINE_S_MAX:g} s")
            reached: dict[str, str] = {}
            async with trio.open_nursery() as nursery:
                for address in self._node.file.managers:
                    if address != self._node.file.advertise:
                        nursery.start_soon(self._connect, address, reached)
                with trio.move_on_after(MACHINE_S_MAX):
                    machine = await self._node.ports.check_machine(self._node.state)
            status = await self._read_status()
        since = trio.current_time() - LOCKED_S_MAX
        validity = validity_of(self._node.credentials.certificate_pem)
        return NodeFacts(
            received_at=received_at,
            answered_at=self._node.clock.now(),
            release=swarm.__version__,
            state=status.state,
            notes=status.notes,
            certificate_from=Instant(validity.not_before),
            certificate_until=Instant(validity.not_after),
            machine=machine,
            managers=tuple([Reach(address, problem) for address, problem in sorted(reached.items())]),
            locked=tuple([one.node_id for one in status.members if self._locked.get(one.node_id, since) > since]),
        )

    async def _connect(self, address: str, reached: dict[str, str]) -> None:
        reached[address] = await self._node.ports.why_no_connection(address)

    @on(TryWays)
    def try_ways(self, request: TryWays, turn: Turn[WayFacts]) -> None:
        self.answer_in_job(turn, self._try_ways, request)

    async def _try_ways(self, request: TryWays) -> WayFacts:
        meshed = {
            mesh_address(partner.number, request.me): partner.node_id
            for partner in request.partners
            if not partner.network and has_mesh_address(partner.number) and has_mesh_address(request.me)
        }
        rest = [partner for partner in request.partners if partner.node_id not in meshed.values()]
        within = [partner.node_id for partner in rest if self._underlay.is_reached(partner.node_id)]
        tunnelled = {self._underlay.address_of(id, ""): id for id in within}
        async with self._turn:
            sizes = await self._largest(meshed, SIZES)
            inside = await self._largest(tunnelled, [size + VXLAN_HEADERS for size in SIZES])
            unheard = await self._unheard(rest)
        sizes.update({id: size - VXLAN_HEADERS for id, size in inside.items() if size})
        unencrypted, stuck = self._underlay.unreached()
        asked = [partner.node_id for partner in request.partners]
        return WayFacts(
            unencrypted=tuple([id for id in asked if id in unencrypted]),
            stuck=tuple([id for id in asked if id in stuck]),
            silent=(*[id for id, size in sizes.items() if not size], *unheard),
            short=tuple([Short(id, size) for id, size in sizes.items() if 0 < size < max(SIZES)]),
        )

    async def _unheard(self, partners: Iterable[Partner]) -> list[NodeId]:
        """The partners that do not answer on a network."""
        found: list[NodeId] = []
        on: defaultdict[int, dict[NodeNumber, NodeId]] = defaultdict(dict)
        for partner in partners:
            if partner.network:
                on[partner.network][partner.number] = partner.node_id
        for network, nodes in on.items():
            answering = await self._node.ports.answering_gateways(network, nodes)
            found += [id for number, id in nodes.items() if answering is not None and number not in answering]
        return found

    async def _largest(self, addresses: Mapping[str, NodeId], sizes: Sequence[int]) -> dict[NodeId, int]:
        """The largest packet that each node answers; 0: none."""
        answered = await self._node.ports.largest_answered(addresses, sizes) if addresses else {}
        return {addresses[address]: size for address, size in answered.items()}

    @on(TryServices)
    def try_services(self, request: TryServices, turn: Turn[ServiceFacts]) -> None:
        """Use services as their clients do."""
        self.answer_in_job(turn, self._try_services, request)

    async def _try_services(self, request: TryServices) -> ServiceFacts:
        ports = self._node.ports

        async def door(asked: Door) -> str:
            return await ports.why_no_connection(join_address(asked.host, asked.port))

        async def name(asked: NameOnNetwork) -> str:
            for executor in self._containers:
                process, resolver = await executor.process_on(asked.network)
                if process:
                    return await ports.why_not_found(process, resolver, asked.name)
            return ""

        async def image(asked: str) -> str:
            for executor in self._containers:
                return await executor.why_no_image(asked)
            return ""

        async with self._turn:
            return ServiceFacts(
                await ask_all(request.doors, door),
                await ask_all(request.names, name),
                await ask_all(request.images, image),
            )

    # --- for the leader --------------------------------------------------------------------------------------------
    @on(RelayExamination)
    def relay(self, request: RelayExamination, turn: Turn[NodeFacts]) -> None:
        """Have a node examined that is connected here."""
        self._pass_on(turn, request.node_id, ExamineNode())

    @on(RelayServices)
    @on(RelayWays)
    def relay_trial(self, request: RelayServices | RelayWays, turn: Turn[Any]) -> None:
        """Have a node that is connected here use services, or try its ways."""
        self._pass_on(turn, request.node_id, request.request)

    def _pass_on(self, turn: Turn[R], node_id: NodeId, request: Request[R]) -> None:
        examiner = self._node.actor_of(node_id, ACTOR)
        if examiner is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"node {node_id} is not connected to this manager")

        self.answer_in_job(turn, partial(examiner.ask, request, timeout_s=NODE_S_MAX))


async def ask_all(asked: Iterable[T], ask: Callable[[T], Awaitable[R]], at_once: int = AT_ONCE) -> tuple[R, ...]:
    """What `ask` returns for each, in order. So many calls are under way at a time."""
    found: dict[int, R] = {}
    places = trio.CapacityLimiter(at_once)

    async def one(at: int, each: T) -> None:
        async with places:
            found[at] = await ask(each)

    async with trio.open_nursery() as nursery:
        for at, each in enumerate(asked):
            nursery.start_soon(one, at, each)
    return tuple([found[at] for at in sorted(found)])
