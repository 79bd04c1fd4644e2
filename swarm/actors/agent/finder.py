"""Finds managers for this node. Tracks their addresses, a weight that reflects each one's reliability, and the link in use.

Any manager will do, since each forwards requests to the leader, so one is picked at random by weight. The weights are
smoothed and change slowly. A working link is reused across sessions. When a manager redirects to the leader, that
address is tried first, once. On a manager, the local dispatcher is preferred, and other managers are tried while it
fails.

The addresses of former managers are kept too. They help a node that was offline while all the managers it knew were
demoted, since a former manager may have been promoted again. The weighting follows SwarmKit's `remotes` package.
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
LEADER_SILENCE_TIMEOUT_S = 45.0
"""Seconds without a message after which a stream from the leader is abandoned.

A leader that loses power goes silent, but links to it stay open for minutes. A healthy leader sends something every 20
s.
"""
RESUBSCRIBE_DELAY_S = 2.0
DIAL_ATTEMPTS_MAX = 3
"""The maximum number of managers to dial for one session, which bounds the time that the search takes."""
GOOD, BAD = 10.0, -10.0
"""The scores that a successful and a failed session contribute to a manager's smoothed weight."""
WEIGHT_SMOOTHING_FACTOR = 0.5
WEIGHT_FLOOR = 0.001
"""A small amount added to every weight, so that even the worst manager is picked occasionally."""
FORMER_MANAGER_WEIGHT = WEIGHT_FLOOR / 10
"""The selection weight of a former manager's address. It stays small relative to the current managers' weights, even
when none of those managers responds.
"""
FORMER_MANAGERS_MAX = 16
"""The maximum number of former manager addresses to keep, newest first. The limit is enough for a cluster that has
replaced all seven of its managers twice.
"""
LEADER_DETAIL_KEY = "leader"
_FAILOVER_ERROR_CODES = frozenset(
    {ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT, ErrorCode.ACTOR_DIED, ErrorCode.MAILBOX_FULL}
)
"""The error codes that cause a request to be retried on another manager."""


def select_former_managers(known_addresses: Iterable[str], current_addresses: Collection[str]) -> tuple[str, ...]:
    """Return the former manager addresses to keep: those in `known_addresses` (newest first) that are not in
    `current_addresses`.
    """
    return tuple(address for address in dict.fromkeys(known_addresses) if address not in current_addresses)[
        :FORMER_MANAGERS_MAX
    ]


@define(eq=False)
class _RemoteManager:
    """A connection to a manager over a link. `address` is the address that was dialed."""

    managers: ManagerPool
    link: Link
    address: str

    @property
    def node_id(self) -> NodeId:
        return NodeId(self.link.peer.node_id)

    @property
    def dispatcher(self) -> Ref:
        return self.link.ref("dispatcher")

    async def wait_closed(self) -> SwarmError:
        reason = await self.link.wait_closed()
        return SwarmError(ErrorCode.UNAVAILABLE, reason, self.link.make_closed_error().details)

    def release(self, *, succeeded: bool, error: SwarmError | None = None) -> None:
        # A manager that lost power is silent, while its link stays open for another half minute.
        is_silent = error is not None and error.code is ErrorCode.TIMEOUT
        self.managers.observe(self.address, succeeded=succeeded and self.link.is_open and not is_silent, error=error)


@define(eq=False)
class _LocalManager:
    """A connection to the manager that runs on this node."""

    managers: ManagerPool
    node_id: NodeId
    dispatcher: Ref

    async def wait_closed(self) -> SwarmError:
        await trio.sleep_forever()

    def release(self, *, succeeded: bool, error: SwarmError | None = None) -> None:
        self.managers.record_local_session_result(succeeded=succeeded)


@define(eq=False)
class ManagerPool:
    """The managers known to this node. The pool is the agent's `ManagerFinder`, and it connects the certificate renewer
    to the CA.
    """

    links: Links
    router: Router
    entropy: Entropy
    _weights: dict[str, float] = field(factory=dict, init=False)
    """The weight of each manager in the latest list, keyed by host:port."""
    _former: tuple[str, ...] = field(default=(), init=False)
    """The addresses of former managers, newest first."""
    _in_use: _RemoteManager | None = field(default=None, init=False)
    _leader: str = field(default="", init=False)
    """The leader's address, as given in a manager's redirect. The next connection attempt tries this address first;
    later attempts do not prefer it.
    """
    _skip_here: bool = field(default=False, init=False)
    """Whether the last session through the local manager failed."""

    def restore_addresses(self, addresses: Iterable[str], former_addresses: tuple[str, ...] = ()) -> None:
        """Restore the manager addresses that were known when this node last ran, along with the `former_addresses` addresses."""
        for address in addresses:
            self._weights.setdefault(address, GOOD)
        self._former = former_addresses

    @property
    def addresses(self) -> tuple[str, ...]:
        """All known manager addresses, highest weight first, followed by the former ones."""
        return (*sorted(self._weights, key=lambda address: (-self._weights[address], address)), *self._former)

    # --- observations ----------------------------------------------------------------------------------------------
    def update_managers(self, managers: tuple[ManagerAddress, ...]) -> None:
        """Replace the list of managers, and keep the weights of those already known. An empty list is ignored."""
        listed = [
            manager.address for manager in managers if manager.address and manager.node_id != self.router.me.node_id
        ]
        addresses = [manager.address for manager in managers if manager.address]
        if not addresses:
            return
        self._former = select_former_managers((*self._weights, *self._former), addresses)
        self._weights = {address: self._weights.get(address, GOOD) for address in listed}

    def observe(self, address: str, *, succeeded: bool, error: SwarmError | None = None) -> None:
        """Update a manager's weight after a success or failure, and record any redirect to the leader."""
        if not succeeded and self._in_use is not None and self._in_use.address == address:
            self._drop_connection("trying another manager")
        if error is not None and error.code is ErrorCode.NOT_LEADER:
            self._leader = error.details.get(LEADER_DETAIL_KEY, "")
        if address in self._weights:
            self._weights[address] = (
                WEIGHT_SMOOTHING_FACTOR * (GOOD if succeeded else BAD)
                + (1 - WEIGHT_SMOOTHING_FACTOR) * self._weights[address]
            )

    def record_local_session_result(self, *, succeeded: bool) -> None:
        """Record whether a session through the local manager succeeded."""
        self._skip_here = not succeeded

    # --- a manager for a session -------------------------------------------------------------------------------------
    async def connect(self) -> ManagerConnection:
        """Connect to a manager that responds. Otherwise raise UNAVAILABLE, listing each manager that was tried with its
        error.
        """
        local_dispatcher = self._find_local_actor("dispatcher")
        # Prefer the local manager, unless it failed last time and there are others to try.
        if local_dispatcher is not None and not (self._skip_here and self.addresses):
            return _LocalManager(self, NodeId(self.router.me.node_id), local_dispatcher)
        self._skip_here = False
        # Reuse the current link, unless a redirect has named the leader.
        if self._in_use is not None and self._in_use.link.is_open and not self._leader:
            return self._in_use
        refusals = []
        for address in self._list_addresses_in_dial_order()[:DIAL_ATTEMPTS_MAX]:
            try:
                link = await self.links.get_or_dial(address, timeout_s=DIAL_TIMEOUT_S)
            except DialError as error:
                self.observe(address, succeeded=False)
                refusals.append(str(error))
                continue
            if self._in_use is not None and self._in_use.link is not link:
                self._drop_connection("switching to another manager")
            self._in_use = _RemoteManager(self, link, address)
            return self._in_use
        raise SwarmError(
            ErrorCode.UNAVAILABLE, "no manager answers: " + ("; ".join(refusals) or "no manager addresses are known")
        )

    def _drop_connection(self, reason: str) -> None:
        """Stop using the current manager. If this node is also a manager, the link stays open, because Raft and
        forwarded calls use it too.
        """
        if self._in_use is not None:
            if self.router.me.role is not PeerRole.MANAGER:
                self._in_use.link.close(reason)
            self._in_use = None

    def _find_local_actor(self, actor_name: str) -> Ref | None:
        return self.router.local(actor_name) if self.router.me.role is PeerRole.MANAGER else None

    def _list_addresses_in_dial_order(self) -> list[str]:
        """Return each known address once: first the leader from a redirect, then the others in weighted random order."""
        weights = dict.fromkeys(self._former, FORMER_MANAGER_WEIGHT)
        weights |= {address: max(0.0, weight) + WEIGHT_FLOOR for address, weight in self._weights.items()}
        order = []
        leader, self._leader = self._leader, ""
        if leader:
            weights.pop(leader, None)
            order.append(leader)
        while weights:
            order.append(self._pick_address_by_weight(weights))
            del weights[order[-1]]
        return order

    def _pick_address_by_weight(self, weights: dict[str, float]) -> str:
        point = self.entropy.uniform(0.0, sum(weights.values()))
        for address, share in weights.items():
            point -= share
            if point <= 0.0:
                return address
        # Floating-point rounding can leave a tiny remainder, which goes to the last address.
        return address

    # --- the certificate authority -----------------------------------------------------------------------------------
    async def find_leader_actor(self, name: str) -> Ref:
        """Return a reference to an actor on the leader, routed through the manager that the agent's session uses. Raise
        UNAVAILABLE if no manager responds.
        """
        connection = await self.connect()
        return connection.link.ref(name) if isinstance(connection, _RemoteManager) else self.router.local(name)

    async def ask_leader(self, actor_name: str, request: Request[R], *, timeout_s: float) -> R:
        return await (await self.find_leader_actor(actor_name)).ask(request, timeout_s=timeout_s)

    async def follow_leader(
        self,
        actor_name: str,
        request: Subscribe[T],
        on_item: Callable[[T], object],
        *,
        window: int,
        on_disconnect: Callable[[], object] = lambda: None,
    ) -> NoReturn:
        """Subscribe to the leader's actor `actor_name` and pass each item to `on_item`, across leader changes, until canceled.

        The stream is reopened if it is silent for `LEADER_SILENCE_TIMEOUT_S`. `on_disconnect` is called each time a
        subscription ends or fails.
        """
        while True:
            try:
                leader = await self.find_leader_actor(actor_name)
                async with leader.stream(request, window=window) as items:
                    while True:
                        with trio.fail_after(LEADER_SILENCE_TIMEOUT_S):
                            item = await items.receive()
                        on_item(item)
            except (trio.EndOfChannel, trio.TooSlowError):
                pass  # That manager is no longer the leader.
            except SwarmError as error:
                log.debug("cannot subscribe to actor %s on the leader: %s", actor_name, error.text)
            on_disconnect()
            await trio.sleep(RESUBSCRIBE_DELAY_S)

    async def ask_authority(self, request: Request[R], *, anonymous: bool, timeout_s: float) -> R:
        """Send a request to the CA on any manager that responds. If `anonymous` is true, dial without this node's
        certificate.

        A manager whose own certificate has expired asks its own authority, which can renew it even without a leader.
        """
        refusals: list[str] = []
        deadline = trio.current_time() + timeout_s
        local_ca = self.router.find_local_actor("ca") if anonymous else self._find_local_actor("ca")
        if local_ca is not None:
            try:
                return await local_ca.ask(request, timeout_s=timeout_s)
            except SwarmError as error:
                if error.code not in _FAILOVER_ERROR_CODES:
                    raise
                refusals.append(error.text)
        for address in self._list_addresses_in_dial_order():
            remaining_s = deadline - trio.current_time()
            if remaining_s <= 0:
                break
            try:
                return await self._ask_authority_at(address, request, anonymous=anonymous, timeout_s=remaining_s)
            except DialError as error:
                refusals.append(str(error))
            except SwarmError as error:
                if error.code not in _FAILOVER_ERROR_CODES:
                    raise
                refusals.append(error.text)
        raise SwarmError(
            ErrorCode.UNAVAILABLE,
            "cannot reach the CA on any manager: " + ("; ".join(refusals) or "no manager addresses are known"),
        )

    async def _ask_authority_at(self, address: str, request: Request[R], *, anonymous: bool, timeout_s: float) -> R:
        dial_s = min(timeout_s, DIAL_TIMEOUT_S)
        if not anonymous:
            link = await self.links.get_or_dial(address, timeout_s=dial_s)
            return await link.ref("ca").ask(request, timeout_s=timeout_s)
        link = await self.links.dial(address, anonymous=True, timeout_s=dial_s)
        try:
            return await link.ref("ca").ask(request, timeout_s=timeout_s)
        finally:
            link.close("the request is complete")
