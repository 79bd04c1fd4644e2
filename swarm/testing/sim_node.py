"""One machine of a world with its daemon: the real `run_node`, and the kernel's reports of each run.

A `Watch` receives every turn of every actor in one run, hashes it and passes it to the checkers. It also keeps the
actors, so that they can be inspected between turns. The turns of a revoked run are hashed but not checked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import trio
from attrs import define, evolve, field

from swarm.actors.context import JoinTarget, NodeConfig
from swarm.actors.node.lifecycle import StartCallbacks, run_node
from swarm.model.states import Role
from swarm.ports.network.net import DialError
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import HERE, Caller
from swarm.runtime.trace import Trace
from swarm.testing.checks.checkers import Checkers
from swarm.testing.sim.daemon_logs import CURRENT
from swarm.testing.sim.deterministic import PROCESS
from swarm.testing.sim.machine import PORT, SimMachine
from swarm.testing.sim.net import Life
from swarm.testing.sim.ports import SimPorts
from swarm.testing.sim.turns import Turns
from swarm.wire.messages.node import NodeStatusView
from swarm.wire.messages.raft import RaftMessages
from swarm.wire.routing.link import Link


class Watch(Trace):
    """The kernel's reports of one run of a daemon."""

    def __init__(self, node: SimNode, life: Life) -> None:
        self.node = node
        self.life = life
        self.actors: dict[str, Any] = {}
        self.terms: dict[str, int] = {}
        """A leader's actors, each with the term in which it started."""
        self.member = ""
        """Identifies this life of the machine's Raft member."""
        self._members_begun = 0

    def clock(self) -> float:
        """Always 0, since durations do not matter in virtual time."""
        return 0.0

    def begins(self, actor: str, made: Any) -> None:
        self.actors[actor] = made
        if actor.startswith("node/manager/leader/"):
            self.terms[actor] = self.actors["node/manager/raft"].raft.term
        if actor == "node/manager/raft":
            self._members_begun += 1
            self.member = f"{self.node.name}/{self.node.machine.runs}/{self._members_begun}"

    def ended(self, actor: str, reason: str) -> None:
        self.actors.pop(actor, None)
        self.terms.pop(actor, None)

    def crashed(self, actor: str, error: Exception) -> None:
        """Report a crash as a violation."""
        if not self.life.revoked:
            self.node.checkers.fail(f"{self.node.name}: actor {actor} crashed: {type(error).__name__}: {error}")

    def turn(self, actor: str, message: Any, caller: Caller, duration_s: float) -> None:
        """Hash the turn, then check it."""
        self.node.turns.add(f"{self.node.machine.name} {actor} {type(message).__name__}")
        if self.life.revoked:
            return
        checkers = self.node.checkers
        if caller is not HERE:
            store = self.actors.get("node/manager/store")
            view = None if store is None else store.view()
            checkers.crossed(self.node.name, actor, message, caller, view)
        if actor == "node/manager/raft":
            if isinstance(message, RaftMessages):
                checkers.raft_messages(message.payload, message.to_member)
            checkers.raft_turn(self.node.machine, self.member, self.actors[actor].raft)
        elif actor == "node/manager/store":
            store = self.actors[actor]
            checkers.proposals(self.node.name, [proposal for proposal, _ in store._proposals._waiting.values()])
            checkers.store_turn(self.node.name, message, store.view())


@define(eq=False)
class SimNode:
    """One machine with its daemon, up or down."""

    machine: SimMachine
    role: Role
    checkers: Checkers
    turns: Turns
    """Shared by all machines of the world, as is `checkers`."""
    ports: SimPorts | None = None
    """The ports of the current run; None while the daemon is down."""
    watch: Watch | None = None
    stop: trio.Event = field(factory=trio.Event)
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    ended: trio.Event = field(factory=trio.Event)
    ready: trio.Event = field(factory=trio.Event)
    waiting: str = ""
    exits: int = 0
    """How often the daemon gave up at its start."""
    wanted_up: bool = False
    forced: bool = False
    """Whether the daemon was told to continue without the other managers, and has not done so yet."""
    link: Link | None = None
    on_locked: Callable[[SimNode], None] = lambda node: None
    """Called when the daemon waits for its unlock key."""

    @property
    def name(self) -> str:
        return self.machine.name

    @property
    def is_up(self) -> bool:
        return self.ports is not None

    def actor(self, path: str) -> Any:
        """One of the daemon's actors; None if it is not running."""
        return self.watch.actors.get(path) if self.watch is not None else None

    @property
    def raft(self) -> Any:
        """The Raft core of a running manager, else None."""
        member = self.actor("node/manager/raft")
        return getattr(member, "raft", None)

    @property
    def node_id(self) -> str:
        """The node's id; empty before it has one."""
        return self.machine.node_id

    @property
    def config(self) -> NodeConfig:
        """The daemon's configuration, once it is a node."""
        return NodeConfig(
            state_dir=Path(f"/simulated/{self.name}"),
            listen=f"{self.name}:{PORT}",
            advertise=self.machine.address,
            hostname=self.name,
            generic=self.machine.generic,
        )

    def begin(self, ports: SimPorts, *, force_new_cluster: bool) -> None:
        """Prepare a run of the daemon with these ports."""
        self.wanted_up = True
        self.forced = force_new_cluster
        self.ports, self.watch = ports, Watch(self, ports.life)
        self.stop, self.scope, self.ended = trio.Event(), trio.CancelScope(), trio.Event()
        if self.ready.is_set():  # otherwise a waiting task may still hold the event since the last run
            self.ready = trio.Event()

    async def run(self, join: JoinTarget | None) -> None:
        """Run the daemon to its end."""
        ports, watch = self.ports, self.watch
        assert ports is not None and watch is not None, "a run has ports"
        CURRENT.set(self.name)
        PROCESS.set(watch)
        config = evolve(self.config, advertise=None, join=join, force_new_cluster=self.forced)
        callbacks = StartCallbacks(waiting=self._on_waiting, ready=self._on_ready, locked=lambda: self.on_locked(self))
        try:
            with self.scope:
                await run_node(config, ports, callbacks, self.stop, trace=watch)
        except* (SwarmError, DialError) as group:
            if not ports.life.revoked:
                self.exits += 1
                self.waiting = f"gave up: {_flat(group)}"
        except* Exception as group:
            if not ports.life.revoked:
                self.checkers.fail(f"{self.name}: the daemon died: {_flat(group)}")
        finally:
            ports.life.revoked = True
            self.ports = self.watch = None
            self.ended.set()

    def _on_waiting(self, text: str) -> None:
        self.waiting = text

    def _on_ready(self, status: NodeStatusView, founded: bool) -> None:
        self.forced = False
        self.ready.set()


def leader_of(nodes: Iterable[SimNode]) -> SimNode | None:
    """The manager that leads in the highest term."""
    leading = [node for node in nodes if node.is_up and node.raft is not None and node.raft.is_leader]
    return max(leading, key=lambda node: node.raft.term, default=None)


def running_on(nodes: Iterable[SimNode]) -> dict[str, set[str]]:
    """Node id to the ids of the tasks that run on its machine."""
    return {
        node.node_id: {workload.task_id for workload in node.machine.tasks.running()} for node in nodes if node.node_id
    }


def _flat(group: BaseException) -> str:
    """The innermost errors of a group, in words."""
    if isinstance(group, BaseExceptionGroup):
        return "; ".join(_flat(error) for error in group.exceptions)
    return f"{type(group).__name__}: {group}"
