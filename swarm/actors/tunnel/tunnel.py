"""Implements the `tunnel` actor, which maintains this node's encrypted tunnels and rotates its key.

A `Reconciler` repeatedly inspects the devices and applies the changes that `plan/networks/tunnels.py` plans: frequently
while keys are being tried, and otherwise every few seconds. Every step can therefore be repeated after a crash. The
tunnels stay in place when the daemon exits.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

import trio
from attrs import evolve

from swarm.actors.tunnel.keys import TunnelKeyring
from swarm.actors.tunnel.messages import LeaveTunnels, TunnelKeySettings, TunnelRequirements, Underlay
from swarm.classes import frozen
from swarm.model.addresses.published_ports import TUNNEL_DEVICES, TUNNEL_PORTS, has_mesh_address
from swarm.model.ids import NodeId, NodeNumber
from swarm.plan.networks.tunnels import (
    ClockJump,
    TunnelKeyPair,
    TunnelRemote,
    TunnelRoute,
    WireGuardDevices,
    find_reachable_addresses,
    plan_tunnel_changes,
)
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.host_names import ResolveHost, remember_addresses
from swarm.ports.network.tools import LinkError
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.state_dir import StateDir
from swarm.ports.wireguard import TunnelDevices
from swarm.runtime import Actor, Turn, handles
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy

log = logging.getLogger("swarm.tunnel")

FAST_CHECK_INTERVAL_S = 0.2
"""Seconds between tunnel checks while waiting for a handshake with new keys."""
FAST_CHECK_DURATION_S = 10.0
"""Seconds to keep checking frequently for a handshake with a new key. After that, the peer is assumed to be down or
blocked by a firewall, and is checked less often.
"""
CHECK_INTERVAL_S = 5.0
"""Seconds between routine checks, which restore devices that were removed."""
ROTATION_CHECK_INTERVAL_S = 1.0
"""Seconds between checks while any peer has two keys."""
REFRESH_INTERVAL_S = 60.0
"""Seconds after which host names are resolved again, and routes and rules are reapplied."""


@frozen
class _TunnelState:
    """The inputs and results of one reconciliation of the tunnels."""

    wanted: frozenset[tuple[str, TunnelRequirements]] = frozenset()
    is_complete: bool = False
    """Whether all subsystems had declared their requirements when `wanted` was read."""
    own: tuple[TunnelKeyPair, ...] = ()
    remotes: Mapping[NodeId, TunnelRemote] | None = None
    """The nodes at the other end of the tunnels, or None if their addresses must be resolved."""
    ways: frozenset[TunnelRoute] = frozenset()
    """The routes that are installed."""
    ports: frozenset[int] = frozenset()
    """The UDP ports that the rules allow through the tunnels. Empty if no rules are installed."""
    open: frozenset[NodeId] = frozenset()
    """The nodes that have replied to a probe inside the tunnels."""
    jump: ClockJump = ClockJump()

    @property
    def me(self) -> NodeNumber:
        """This node's number, or 0 if it does not have one yet."""
        return max([requirements.me for _, requirements in self.wanted], default=NodeNumber(0))

    @property
    def required_ports(self) -> frozenset[int]:
        """The UDP ports that the rules should allow."""
        return frozenset[int]().union(*(requirements.ports for _, requirements in self.wanted))


class TunnelActor(Actor):
    """The actor that maintains the tunnels that `underlay` requires. `publish` is called when this node's public keys
    change.
    """

    def __init__(
        self,
        underlay: Underlay,
        devices: TunnelDevices,
        store: StateDir,
        publish: Callable[[], None],
        resolve_host: ResolveHost,
        clock: Clock,
        entropy: Entropy,
    ) -> None:
        self._underlay = underlay
        self._devices = devices
        self._store = store
        self._resolve_host = remember_addresses(resolve_host)
        self._clock = clock
        self._keys = TunnelKeyring(underlay, store, publish, clock, entropy)
        self._state = _TunnelState()
        """The state after the last operation."""
        self._remotes: Mapping[NodeId, TunnelRemote] = {}
        """The remote nodes as of the last successful operation."""
        self._resolved_at = self._changed_at = -math.inf
        """The monotonic times of the last address resolution (`_resolved_at`) and of the last change to a node or key
        (`_changed_at`).
        """
        self._logged_unresponsive_hosts: frozenset[str] = frozenset()
        """The unresponsive hosts that have already been logged."""
        self._echo_job: trio.CancelScope | None = None
        retry = ReconcileRetryPolicy(LinkError, FAST_CHECK_INTERVAL_S, CHECK_INTERVAL_S, entropy.uniform)
        self._reconciler = Reconciler(
            self, self._plan_operation, self._handle_reconcile_result, self._log_problem, retry
        )

    async def on_start(self) -> None:
        """Detect whether this host supports encryption, and publish the stored key or a newly generated one."""
        underlay = self._underlay
        try:
            underlay.why_not = await self._devices.describe_unavailability()
            underlay.is_slow = not underlay.why_not and await self._devices.is_slow()
        except LinkError as error:
            underlay.why_not = str(error)
        if underlay.why_not:
            log.info("packets to other nodes are not encrypted: %s", underlay.why_not)
            return
        self._state = _TunnelState(open=self._store.load_tunnel_nodes())
        self._keys.load()
        underlay.on_want = lambda: self.call_soon(self._reconciler.trigger)
        self._reconciler.trigger()

    async def on_stop(self) -> None:
        """Leave the tunnels in place."""
        self._underlay.on_want = lambda: None
        self._devices.release()

    # --- desired state ----------------------------------------------------------------------------------------------
    @handles(TunnelKeySettings)
    def handle_key_settings(self, message: TunnelKeySettings, turn: Turn[None]) -> None:
        """Store the tunnel key settings, and generate a new key if the settings require it."""
        if message != self._keys.settings:
            self._keys.settings = message
            self._reconciler.trigger()

    @handles(LeaveTunnels)
    def leave(self, request: LeaveTunnels, turn: Turn[None]) -> None:
        """Remove all tunnels, and reply when they are gone."""
        self._underlay.wanted.clear()
        self._underlay.is_complete = True
        self._reconciler.trigger()
        self.answer_in_job(turn, self._reconciler.wait_until_applied)

    # --- reconciliation ---------------------------------------------------------------------------------------------
    def _plan_operation(self) -> Operation[tuple[WireGuardDevices, _TunnelState]] | None:
        if self._underlay.why_not:
            return None
        jump = self._state.jump.observe(self._clock.now(), self._clock.monotonic())
        self._state = evolve(self._state, own=self._keys.own, jump=jump, is_complete=self._underlay.is_complete)
        requirements = frozenset(self._underlay.wanted.items())
        if requirements != self._state.wanted or self._clock.monotonic() >= self._resolved_at + REFRESH_INTERVAL_S:
            self._resolved_at = self._clock.monotonic()
            self._state = evolve(self._state, wanted=requirements, remotes=None, ways=frozenset())
        return partial(self._reconcile, self._state)

    async def _reconcile(self, state: _TunnelState) -> tuple[WireGuardDevices, _TunnelState]:
        """Resolve the peers' addresses if necessary, then bring the devices to the desired state."""
        if state.remotes is None:
            state = evolve(state, remotes=await self._find_remote_nodes(state))
        return await self._apply_changes(state, state.remotes or {})

    async def _apply_changes(
        self, state: _TunnelState, remotes: Mapping[NodeId, TunnelRemote]
    ) -> tuple[WireGuardDevices, _TunnelState]:
        """Inspect the devices and apply the planned changes. Return the devices as last observed, and the new state.

        New peers get their route first, because the kernel drops packets from addresses without one.
        """
        devices, seen = self._devices, await self._devices.inspect()
        # Keep the tunnels of an earlier daemon until all subsystems have declared what they need.
        if seen and not state.is_complete:
            return seen, state
        step = plan_tunnel_changes(
            state.me, state.own, tuple(remotes.values()), seen, state.jump.adjust_time(self._clock.now())
        )
        if not step.ways and not step.close and not state.ports:
            return seen, state
        ports = state.required_ports if step.ways else frozenset[int]()
        if ports and (ports != state.ports or step.open or not state.ways):  # reloading a firewall removes the rules
            await devices.restrict_traffic(ports)
        for key in step.open:
            await devices.open(state.me, key, [remote.host for remote in remotes.values()])
        if step.open or step.ways - state.ways:
            await devices.set_routes(step.ways)
        for name, peers in step.add.items():
            await devices.add_peers(name, peers)
        for name, keys in step.remove.items():
            await devices.remove_peers(name, keys)
        for name in step.close:
            await devices.close(name)
        if not ports:
            await devices.tear_down()
            return seen, evolve(state, ways=step.ways, ports=ports, open=frozenset())
        await devices.open_firewall()
        if step.open:
            seen = await devices.inspect()
        return seen, evolve(state, ways=step.ways, ports=ports, open=await self._probe_tunnels(state, remotes, seen))

    async def _probe_tunnels(
        self, state: _TunnelState, remotes: Mapping[NodeId, TunnelRemote], devices: WireGuardDevices
    ) -> frozenset[NodeId]:
        """Probe the tunnels, and return the nodes that replied to this probe or to an earlier probe. Earlier replies
        count because a peer's daemon may be down temporarily.
        """
        reachable = find_reachable_addresses(state.own, remotes, devices, state.jump.adjust_time(self._clock.now()))
        probe_targets = {
            addresses[":" in remotes[id].host]: id for id, addresses in reachable.items() if id not in state.open
        }
        answered = await self._devices.probe(probe_targets) if probe_targets else ()
        return state.open.intersection(remotes).union(probe_targets[address] for address in answered)

    async def _find_remote_nodes(self, state: _TunnelState) -> Mapping[NodeId, TunnelRemote]:
        """Return the nodes on other hosts that have tunnel keys and tunnel addresses."""
        # Networks and the mesh learn of a node's keys at different times. Sort so that the newest keys win, whatever
        # the set order.
        candidates = [
            peer for _, requirements in sorted(state.wanted, key=lambda item: item[0]) for peer in requirements.peers
        ]
        candidates.sort(key=lambda peer: (peer.id, [key.generation for key in reversed(peer.keys)]))
        peers = {peer.id: peer for peer in candidates}
        usable = {
            id: peer for id, peer in peers.items() if peer.keys and peer.address and has_mesh_address(peer.number)
        }
        local_addresses = await self._devices.list_local_addresses() if usable else frozenset()
        remotes: dict[NodeId, TunnelRemote] = {}
        for id, peer in usable.items():
            host = await self._resolve_host(peer.address)
            if host and host not in local_addresses:
                remotes[id] = TunnelRemote(peer.number, host, peer.keys)
        return remotes

    def _log_problem(self, problem: str) -> None:
        log.warning("temporarily unable to set up tunnels to other nodes: %s", problem)

    def _handle_reconcile_result(self, outcome: tuple[WireGuardDevices, _TunnelState] | LinkError) -> None:
        """Publish which nodes are reachable, and schedule the next check. After two consecutive failures, networks that
        do not require encryption fall back to unencrypted traffic.
        """
        if isinstance(outcome, LinkError):
            self._state = evolve(self._state, remotes=None, ways=frozenset(), ports=frozenset())
            if self._reconciler.failures > 1:
                self._underlay.set_reachable_peers({}, frozenset(), is_settled=True)
            return
        (seen, task), before = outcome, self._state
        now, remotes = task.jump.adjust_time(self._clock.now()), task.remotes or {}
        if remotes != self._remotes:
            self._remotes, self._changed_at = remotes, self._clock.monotonic()
        self._state = task
        if task.open != before.open:
            with suppress(StateDirError):  # harmless: the nodes are probed again after a restart
                self._store.save_tunnel_nodes(task.open)
        is_settled = task.wanted == frozenset(self._underlay.wanted.items())
        self._underlay.set_reachable_peers(
            find_reachable_addresses(task.own, remotes, seen, now), task.open, is_settled=is_settled
        )
        if task.ways and self._echo_job is None:
            self._echo_job = self.job(self._serve_probes)
        is_whole = task.is_complete or not seen
        if is_whole and self._keys.rotate_if_due(tuple(remotes.values()), seen, now):
            self._changed_at = self._clock.monotonic()
            self._reconciler.trigger()
        self._schedule_check(remotes)

    def _schedule_check(self, remotes: Mapping[NodeId, TunnelRemote]) -> None:
        """Schedule the next tunnel check. The check runs soon if a handshake with a new key is pending, and otherwise
        in a few seconds. No check is scheduled if there are no tunnels.
        """
        silent = frozenset(remote.host for id, remote in remotes.items() if not self._underlay.has_working_tunnel(id))
        has_two = any(len(remote.keys) > 1 for remote in remotes.values())
        is_replacing = len(self._keys.own) > 1
        is_trying = bool(silent) or is_replacing or has_two
        is_new = self._clock.monotonic() - self._changed_at < FAST_CHECK_DURATION_S
        if is_trying and not is_new:
            self._log_unresponsive_hosts(silent)
        if remotes or is_replacing:
            self._reconciler.requeue_after(
                FAST_CHECK_INTERVAL_S
                if is_trying and is_new
                else ROTATION_CHECK_INTERVAL_S
                if has_two
                else CHECK_INTERVAL_S
            )

    async def _serve_probes(self) -> None:
        try:
            await self._devices.serve_echo()
        except LinkError as error:
            log.warning(
                "cannot answer tunnel probes, so other nodes will send unencrypted packets to this node on "
                "networks that do not require encryption: %s",
                error,
            )

    def _log_unresponsive_hosts(self, unresponsive_hosts: frozenset[str]) -> None:
        if unresponsive_hosts - self._logged_unresponsive_hosts:
            hosts, ports = ", ".join(sorted(unresponsive_hosts)), " and ".join(map(str, TUNNEL_PORTS))
            log.info(
                "packets to %s are not encrypted because tunnel probes got no reply; either those nodes are "
                "down, or a firewall blocks UDP ports %s or drops traffic arriving on %s",
                hosts,
                ports,
                " and ".join(TUNNEL_DEVICES),
            )
        self._logged_unresponsive_hosts = unresponsive_hosts
