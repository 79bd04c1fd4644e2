"""The actor `tunnel`: keeps this node's encrypted tunnels, and replaces its key.

A `Reconciler` inspects the devices and applies what `plan/networks/tunnels.py` decides, again and again: soon while keys
are being tried, otherwise every few seconds. So each step can be repeated after a crash. When the daemon ends, the
tunnels stay.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

import trio
from attrs import evolve, frozen

from swarm.actors.tunnel.keys import NodeKeys
from swarm.actors.tunnel.messages import KeysWanted, LeaveTunnels, Underlay, Wanted
from swarm.model.addresses.published_ports import TUNNEL_DEVICES, TUNNEL_PORTS, has_mesh_address
from swarm.model.ids import NodeId, NodeNumber
from swarm.plan.networks.tunnels import (
    ClockJump,
    OwnKey,
    Remote,
    Seen,
    TunnelRoute,
    next_step,
    reached,
)
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.host_names import AddressOf
from swarm.ports.network.tools import LinkError
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.wireguard import TunnelDevices
from swarm.runtime import Actor, Turn, on
from swarm.runtime.reconciler import Operation, Reconciler, Retry

log = logging.getLogger("swarm.tunnel")

TRY_S = 0.2
"""Seconds between checks while new keys are being tried."""
TRIED_S = 10.0
"""Seconds after which a key without an answer is tried less often: its node is down, or a firewall blocks it."""
CHECK_S = 5.0
"""Seconds between checks otherwise. They restore devices that were removed."""
REPLACING_S = 1.0
"""The same while some node has two keys."""
ANEW_S = 60.0
"""Seconds after which host names are resolved, and routes and rules are set again."""


@frozen
class _Task:
    """What an operation works with, and what has come of it."""

    wanted: frozenset[tuple[str, Wanted]] = frozenset()
    own: tuple[OwnKey, ...] = ()
    remotes: Mapping[NodeId, Remote] | None = None
    """The nodes that the tunnels lead to. None when addresses have to be resolved."""
    ways: frozenset[TunnelRoute] = frozenset()
    """The routes that are set."""
    ports: frozenset[int] = frozenset()
    """UDP ports that the rules let through the tunnels; empty when there are no rules."""
    open: frozenset[NodeId] = frozenset()
    """The nodes that have answered inside the tunnels."""
    jump: ClockJump = ClockJump()

    @property
    def me(self) -> NodeNumber:
        """This node's number; 0 while it has none."""
        return max([each.me for _, each in self.wanted], default=NodeNumber(0))

    @property
    def wanted_ports(self) -> frozenset[int]:
        """The ports that the rules should let through."""
        return frozenset[int]().union(*(each.ports for _, each in self.wanted))


class Tunnel(Actor):
    """Keeps the tunnels that `underlay` wants. `publish` is called when the keys in it have changed."""

    def __init__(
        self,
        underlay: Underlay,
        devices: TunnelDevices,
        store: StateDir,
        publish: Callable[[], None],
        address_of: AddressOf,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self._underlay = underlay
        self._devices = devices
        self._store = store
        self._address_of = address_of
        self._clock = clock
        self._keys = NodeKeys(underlay, store, publish, clock, entropy)
        self._now = _Task()
        """The state after the last operation."""
        self._remotes: Mapping[NodeId, Remote] = {}
        """The nodes that the last successful operation has led to."""
        self._resolved_at = self._changed_at = -math.inf
        """When addresses were last resolved, and when a node or key was last new."""
        self._silent: frozenset[str] = frozenset()
        """Hosts that were logged because they do not answer."""
        self._answering: trio.CancelScope | None = None
        retry = Retry(LinkError, TRY_S, CHECK_S, entropy.uniform)
        self._reconciler = Reconciler(self, self._apply, self._ended, self._report, retry)

    async def started(self) -> None:
        """Find out whether this machine can encrypt, and publish the stored key or a first one."""
        underlay = self._underlay
        try:
            underlay.why_not = await self._devices.why_not()
            underlay.is_slow = not underlay.why_not and await self._devices.is_slow()
        except LinkError as error:
            underlay.why_not = str(error)
        if underlay.why_not:
            log.info("packets to other nodes are not encrypted: %s", underlay.why_not)
            return
        self._now = _Task(open=self._store.tunnel_nodes())
        self._keys.load()
        underlay.on_want = lambda: self.soon(self._reconciler.want)
        self._reconciler.want()

    async def stopping(self) -> None:
        """Leave the tunnels as they are."""
        self._underlay.on_want = lambda: None
        self._devices.release()

    # --- what is wanted ---------------------------------------------------------------------------------------------
    @on(KeysWanted)
    def keys_wanted(self, message: KeysWanted, turn: Turn[None]) -> None:
        """Store the settings, and create a new key if they require one."""
        if message != self._keys.settings:
            self._keys.settings = message
            self._reconciler.want()

    @on(LeaveTunnels)
    def leave(self, request: LeaveTunnels, turn: Turn[None]) -> None:
        """Remove everything."""
        self._underlay.wanted.clear()
        self._underlay.is_complete = True
        self._reconciler.want()
        self.answer_in_job(turn, self._reconciler.applied)

    # --- how it is applied ------------------------------------------------------------------------------------------
    def _apply(self) -> Operation[tuple[Seen, _Task]] | None:
        if self._underlay.why_not:
            return None
        jump = self._now.jump.after(self._clock.now(), self._clock.monotonic())
        self._now = evolve(self._now, own=self._keys.own, jump=jump)
        wanted = frozenset(self._underlay.wanted.items())
        if wanted != self._now.wanted or self._clock.monotonic() >= self._resolved_at + ANEW_S:
            self._resolved_at = self._clock.monotonic()
            self._now = evolve(self._now, wanted=wanted, remotes=None, ways=frozenset())
        return partial(self._operate, self._now)

    async def _operate(self, task: _Task) -> tuple[Seen, _Task]:
        """Inspect the devices, and add or remove what `next_step` decides."""
        if task.remotes is None:
            task = evolve(task, remotes=await self._find_remotes(task))
        return await self._complete(task, task.remotes or {})

    async def _complete(self, task: _Task, remotes: Mapping[NodeId, Remote]) -> tuple[Seen, _Task]:
        """Apply a step. New peers get their route first, since the kernel drops packets from addresses without one.
        Returns the devices as last seen, and the state after the step."""
        devices, seen = self._devices, await self._devices.inspect()
        if seen and not self._underlay.is_complete:
            return seen, task
        step = next_step(task.me, task.own, tuple(remotes.values()), seen, task.jump.judged(self._clock.now()))
        if not step.ways and not step.close and not task.ports:
            return seen, task
        ports = task.wanted_ports if step.ways else frozenset[int]()
        if ports and (ports != task.ports or step.open or not task.ways):  # a firewall's reload removes the rules
            await devices.guard(ports)
        for key in step.open:
            await devices.open(task.me, key, [remote.host for remote in remotes.values()])
        if step.open or step.ways - task.ways:
            await devices.lead(step.ways)
        for name, peers in step.add.items():
            await devices.add_peers(name, peers)
        for name, keys in step.remove.items():
            await devices.remove_peers(name, keys)
        for name in step.close:
            await devices.close(name)
        if not ports:
            await devices.end()
            return seen, evolve(task, ways=step.ways, ports=ports, open=frozenset())
        await devices.admit()
        if step.open:
            seen = await devices.inspect()
        return seen, evolve(task, ways=step.ways, ports=ports, open=await self._find_open(task, remotes, seen))

    async def _find_open(self, task: _Task, remotes: Mapping[NodeId, Remote], seen: Seen) -> frozenset[NodeId]:
        """The nodes that answer inside the tunnels, or have done so before: a daemon may be down for a while."""
        found = reached(task.own, remotes, seen, task.jump.judged(self._clock.now()))
        asked = {addresses[":" in remotes[id].host]: id for id, addresses in found.items() if id not in task.open}
        answered = await self._devices.ask(asked) if asked else ()
        return task.open.intersection(remotes).union(asked[address] for address in answered)

    async def _find_remotes(self, task: _Task) -> Mapping[NodeId, Remote]:
        """The other machines that have keys and addresses in the tunnels."""
        # Networks and the mesh learn of a node's keys at different times. The newest keys win, not the order of a set.
        known = [peer for _, wanted in sorted(task.wanted, key=lambda item: item[0]) for peer in wanted.peers]
        known.sort(key=lambda peer: (peer.id, [key.generation for key in reversed(peer.keys)]))
        peers = {peer.id: peer for peer in known}
        usable = {
            id: peer for id, peer in peers.items() if peer.keys and peer.address and has_mesh_address(peer.number)
        }
        here = await self._devices.own_addresses() if usable else frozenset()
        found: dict[NodeId, Remote] = {}
        for id, peer in usable.items():
            host = await self._address_of(peer.address)
            if host and host not in here:
                found[id] = Remote(peer.number, host, peer.keys)
        return found

    def _report(self, problem: str) -> None:
        log.warning("the tunnels to other nodes cannot be set up for now: %s", problem)

    def _ended(self, outcome: tuple[Seen, _Task] | LinkError) -> None:
        """Publish which nodes are reached, and decide when to check again. If an operation fails twice in a row, ordinary
        networks continue unencrypted."""
        if isinstance(outcome, LinkError):
            self._now = evolve(self._now, remotes=None, ways=frozenset(), ports=frozenset())
            if self._reconciler.failures > 1:
                self._underlay.set_reached({}, frozenset(), is_settled=True)
            return
        (seen, task), before = outcome, self._now
        now, remotes = task.jump.judged(self._clock.now()), task.remotes or {}
        if remotes != self._remotes:
            self._remotes, self._changed_at = remotes, self._clock.monotonic()
        self._now = task
        if task.open != before.open:
            with suppress(StateDirError):  # then the nodes are asked again after a restart
                self._store.save_tunnel_nodes(task.open)
        is_settled = task.wanted == frozenset(self._underlay.wanted.items())
        self._underlay.set_reached(reached(task.own, remotes, seen, now), task.open, is_settled=is_settled)
        if task.ways and self._answering is None:
            self._answering = self.job(self._answer)
        is_whole = self._underlay.is_complete or not seen
        if is_whole and self._keys.renew(tuple(remotes.values()), seen, now):
            self._changed_at = self._clock.monotonic()
            self._reconciler.want()
        self._plan_check(remotes)

    def _plan_check(self, remotes: Mapping[NodeId, Remote]) -> None:
        """Soon while keys are being tried, otherwise every few seconds, and never without tunnels."""
        silent = frozenset(remote.host for id, remote in remotes.items() if not self._underlay.is_reached(id))
        has_two = any(len(remote.keys) > 1 for remote in remotes.values())
        is_replacing = len(self._keys.own) > 1
        is_trying = bool(silent) or is_replacing or has_two
        is_new = self._clock.monotonic() - self._changed_at < TRIED_S
        if is_trying and not is_new:
            self._note_silent(silent)
        if remotes or is_replacing:
            self._reconciler.again_in(TRY_S if is_trying and is_new else REPLACING_S if has_two else CHECK_S)

    async def _answer(self) -> None:
        try:
            await self._devices.answer()
        except LinkError as error:
            log.warning("other nodes send to this one unencrypted where that is allowed: %s", error)

    def _note_silent(self, silent: frozenset[str]) -> None:
        if silent - self._silent:
            hosts, ports = ", ".join(sorted(silent)), " and ".join(map(str, TUNNEL_PORTS))
            log.info(
                "packets to %s are not encrypted: no answer inside a tunnel; the nodes are down, or a firewall closes "
                "UDP ports %s or drops what comes out of %s",
                hosts,
                ports,
                " and ".join(TUNNEL_DEVICES),
            )
        self._silent = silent
