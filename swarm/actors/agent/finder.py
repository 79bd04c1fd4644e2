"""Finds managers for this node: keeps their addresses, a weight for how well each has served, and the link in use.

Any manager will do, since each forwards to the leader, so one is drawn at random by weight. Weights are smoothed and
change slowly. A link that works is kept from session to session. When a manager names the leader, that address is tried
first, once. On a manager, this node's own dispatcher comes first, and others are tried while it does not help. Former
addresses of managers are kept as well. They help a node that was away while all listed managers were demoted, since a
former manager may have been promoted again. The weights follow SwarmKit's `remotes` package.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, NoReturn, TypeVar

import trio
from attrs import define, field

from swarm.actors.agent.session import ManagerConnection
from swarm.ca.identity import PeerRole
from swarm.model.ids import NodeId
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError
from swarm.runtime import ErrorCode, Ref, Request, Subscribe, SwarmError
from swarm.wire.messages.dispatcher import ManagerAddress

if TYPE_CHECKING:
    from swarm.wire.routing.link import Link
    from swarm.wire.routing.links import Links
    from swarm.wire.routing.router import Router

R = TypeVar("R")
T = TypeVar("T")

log = logging.getLogger(__name__)

DIAL_TIMEOUT_S = 5.0
SILENT_S = 45.0
"""A leader that lost its power is silent, while links to it stay open for minutes. Others say something every 20 s."""
FOLLOW_AGAIN_S = 2.0
TRIES_MAX = 3
"""Managers dialled for one session, so that the search takes a bounded time."""
GOOD, BAD = 10.0, -10.0
"""The result that a good or bad session counts as in a manager's smoothed weight."""
SMOOTHING = 0.5
WEIGHT_FLOOR = 0.001
"""Added to every weight, so that even the worst manager is drawn now and then."""
FORMER_SHARE = WEIGHT_FLOOR / 10
"""Share of a former manager's address in the draw: small even when no listed manager answers."""
FORMER_MAX = 16
"""Former addresses kept, newest first: more than two full sets of seven managers."""
LEADER_DETAIL = "leader"
_NEXT = frozenset(
    {ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT, ErrorCode.ACTOR_DIED, ErrorCode.MAILBOX_FULL}
)
"""Errors after which another manager is asked."""


def former_managers(known: Iterable[str], now: Collection[str]) -> tuple[str, ...]:
    """The addresses in `known` (latest first) to keep although no manager is listed there `now`."""
    return tuple(address for address in dict.fromkeys(known) if address not in now)[:FORMER_MAX]


@define(eq=False)
class _Served:
    """A manager reached over a link. `address` is the one that was dialled."""

    managers: Managers
    link: Link
    address: str

    @property
    def node_id(self) -> NodeId:
        return NodeId(self.link.peer.node_id)

    @property
    def dispatcher(self) -> Ref:
        return self.link.ref("dispatcher")

    async def closed(self) -> str:
        return await self.link.closed()

    def done(self, *, good: bool, error: SwarmError | None = None) -> None:
        # A manager that lost power is silent, while its link stays open for another half minute.
        is_silent = error is not None and error.code is ErrorCode.TIMEOUT
        self.managers.observe(self.address, good=good and self.link.is_open and not is_silent, error=error)


@define(eq=False)
class _Here:
    """This node's own manager side."""

    managers: Managers
    node_id: NodeId
    dispatcher: Ref

    async def closed(self) -> str:
        await trio.sleep_forever()

    def done(self, *, good: bool, error: SwarmError | None = None) -> None:
        self.managers.observe_here(good=good)


@define(eq=False)
class Managers:
    """The managers that this node knows. Serves as the agent's `ManagerFinder`, and connects the renewer to the
    authority."""

    links: Links
    router: Router
    entropy: Entropy
    _weights: dict[str, float] = field(factory=dict, init=False)
    """Weight by host:port, for the managers that were listed last."""
    _former: tuple[str, ...] = field(default=(), init=False)
    """Former addresses of managers, latest first."""
    _in_use: _Served | None = field(default=None, init=False)
    _leader: str = field(default="", init=False)
    """The leader's address as a manager named it; tried first, once."""
    _skip_here: bool = field(default=False, init=False)
    """This node's own manager side did not help the last time."""

    def remember(self, addresses: Iterable[str], former: tuple[str, ...] = ()) -> None:
        """Take the managers that were known when this node last ran, and the `former` addresses."""
        for address in addresses:
            self._weights.setdefault(address, GOOD)
        self._former = former

    @property
    def addresses(self) -> tuple[str, ...]:
        """All known addresses, best first; former ones come last."""
        return (*sorted(self._weights, key=lambda address: (-self._weights[address], address)), *self._former)

    # --- what was seen ---------------------------------------------------------------------------------------------
    def learn(self, managers: tuple[ManagerAddress, ...]) -> None:
        """Replace the list of managers, and keep the weights of those already known. An empty list is ignored."""
        listed = [one.address for one in managers if one.address and one.node_id != self.router.me.node_id]
        addresses = [one.address for one in managers if one.address]
        if not addresses:
            return
        self._former = former_managers((*self._weights, *self._former), addresses)
        self._weights = {address: self._weights.get(address, GOOD) for address in listed}

    def observe(self, address: str, *, good: bool, error: SwarmError | None = None) -> None:
        """Record how a manager served."""
        if not good and self._in_use is not None and self._in_use.address == address:
            self._drop("trying another manager")
        if error is not None and error.code is ErrorCode.NOT_LEADER:
            self._leader = error.details.get(LEADER_DETAIL, "")
        if address in self._weights:
            self._weights[address] = SMOOTHING * (GOOD if good else BAD) + (1 - SMOOTHING) * self._weights[address]

    def observe_here(self, *, good: bool) -> None:
        """Record how this node's own manager side served."""
        self._skip_here = not good

    # --- a manager for a session -------------------------------------------------------------------------------------
    async def connect(self) -> ManagerConnection:
        """Connect to a manager that answers. UNAVAILABLE lists the managers that were tried, each with its error."""
        here = self._here("dispatcher")
        if here is not None and not (self._skip_here and self.addresses):
            return _Here(self, NodeId(self.router.me.node_id), here)
        self._skip_here = False
        if self._in_use is not None and self._in_use.link.is_open and not self._leader:
            return self._in_use
        refusals = []
        for address in self._order()[:TRIES_MAX]:
            try:
                link = await self.links.to(address, timeout_s=DIAL_TIMEOUT_S)
            except DialError as error:
                self.observe(address, good=False)
                refusals.append(str(error))
                continue
            if self._in_use is not None and self._in_use.link is not link:
                self._drop("another manager is used")
            self._in_use = _Served(self, link, address)
            return self._in_use
        raise SwarmError(
            ErrorCode.UNAVAILABLE, "no manager answers: " + ("; ".join(refusals) or "this node knows none")
        )

    def _drop(self, why: str) -> None:
        """Use another manager from now on. Between managers the link stays open: Raft and forwarded calls use it
        too."""
        if self._in_use is not None:
            if self.router.me.role is not PeerRole.MANAGER:
                self._in_use.link.close(why)
            self._in_use = None

    def _here(self, to: str) -> Ref | None:
        return self.router.local(to) if self.router.me.role is PeerRole.MANAGER else None

    def _order(self) -> list[str]:
        """Every known address once: first the leader that was named, then the others, drawn by weight."""
        left = dict.fromkeys(self._former, FORMER_SHARE)
        left |= {address: max(0.0, weight) + WEIGHT_FLOOR for address, weight in self._weights.items()}
        order = []
        leader, self._leader = self._leader, ""
        if leader:
            left.pop(leader, None)
            order.append(leader)
        while left:
            order.append(self._draw(left))
            del left[order[-1]]
        return order

    def _draw(self, shares: dict[str, float]) -> str:
        point = self.entropy.uniform(0.0, sum(shares.values()))
        for address, share in shares.items():
            point -= share
            if point <= 0.0:
                return address
        return address

    # --- the authority -----------------------------------------------------------------------------------------------
    async def leader_actor(self, name: str) -> Ref:
        """An actor of the leader, through the manager that the agent's session uses. Raises UNAVAILABLE."""
        connection = await self.connect()
        return connection.link.ref(name) if isinstance(connection, _Served) else self.router.local(name)

    async def ask_leader(self, to: str, request: Request[R], *, timeout_s: float) -> R:
        return await (await self.leader_actor(to)).ask(request, timeout_s=timeout_s)

    async def follow_leader(
        self,
        to: str,
        request: Subscribe[T],
        take: Callable[[T], object],
        *,
        window: int,
        left: Callable[[], object] = lambda: None,
    ) -> NoReturn:
        """Take what the leader's actor `to` sends, whoever leads, until cancelled. It must not be silent for `SILENT_S`.

        `left` is called whenever nobody is followed any more.
        """
        while True:
            try:
                leader = await self.leader_actor(to)
                async with leader.stream(request, window=window) as items:
                    while True:
                        with trio.fail_after(SILENT_S):
                            item = await items.receive()
                        take(item)
            except (trio.EndOfChannel, trio.TooSlowError):
                pass  # it leads no more
            except SwarmError as error:
                log.debug("no leader tells anything of %s: %s", to, error.text)
            left()
            await trio.sleep(FOLLOW_AGAIN_S)

    async def ask_authority(self, request: Request[R], *, anonymous: bool, timeout_s: float) -> R:
        """Ask the authority of any manager that answers; `anonymous` dials without this node's certificate.

        A manager whose own certificate has expired asks its own authority, which can renew it even without a leader.
        """
        refusals: list[str] = []
        deadline = trio.current_time() + timeout_s
        here = self.router.own("ca") if anonymous else self._here("ca")
        if here is not None:
            try:
                return await here.ask(request, timeout_s=timeout_s)
            except SwarmError as error:
                if error.code not in _NEXT:
                    raise
                refusals.append(error.text)
        for address in self._order():
            left = deadline - trio.current_time()
            if left <= 0:
                break
            try:
                return await self._ask_at(address, request, anonymous=anonymous, timeout_s=left)
            except DialError as error:
                refusals.append(str(error))
            except SwarmError as error:
                if error.code not in _NEXT:
                    raise
                refusals.append(error.text)
        raise SwarmError(
            ErrorCode.UNAVAILABLE, "no manager's authority answers: " + ("; ".join(refusals) or "this node knows none")
        )

    async def _ask_at(self, address: str, request: Request[R], *, anonymous: bool, timeout_s: float) -> R:
        dial_s = min(timeout_s, DIAL_TIMEOUT_S)
        if not anonymous:
            link = await self.links.to(address, timeout_s=dial_s)
            return await link.ref("ca").ask(request, timeout_s=timeout_s)
        link = await self.links.dial(address, anonymous=True, timeout_s=dial_s)
        try:
            return await link.ref("ca").ask(request, timeout_s=timeout_s)
        finally:
            link.close("answered")
