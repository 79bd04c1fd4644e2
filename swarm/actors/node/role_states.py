"""Takes a node from role to role: opens and closes the manager scope, as the facts demand.

                 promoted                      demoted, or removed from Raft
    WORKER ────────────────────> MANAGER ──────────────────────────────────────> EXPELLED
       ^  ^                         ^                                              │  │
       │  └─────────────────────────│──────── has a worker's certificate ──────────┘  │
       │ managers say so            └──────── is a manager again ─────────────────────┘
    DOUBTFUL  <── a start with a worker's certificate and a manager's log

Another machine that runs as this node makes it a COPY, from any state and for good. Each state has a method that does what
the state demands and returns when it may be over. `state_of` then finds the next one. So no two changes of the scope
overlap, and no state needs to know where it is entered from.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from enum import Enum, auto

import trio
from attrs import evolve

from swarm.actors.agent.messages import LeftRaft
from swarm.actors.context import NodeContext
from swarm.actors.manager.handle import ManagerLife
from swarm.actors.node.lifecycle_state import Facts
from swarm.actors.node.node import NodeActor
from swarm.ca.identity import PeerRole
from swarm.model.ids import RaftId
from swarm.ports.network.net import DialError
from swarm.ports.storage.files import StateDirError
from swarm.runtime.scope import Scope

log = logging.getLogger(__name__)

LISTEN_RETRY_S = 2.0
"""Seconds between attempts to listen, on a node that was promoted."""
WRITE_RETRY_S = 1.0
"""Seconds between attempts to write to a full disk what must be stored."""
UNDEMOTED_S = 3.0
"""Seconds after Raft has removed this member. If the node was demoted, the news has arrived by then."""
LOG_LEFT = (
    "this node has a manager's log but a worker's certificate, and keeps the log until a manager says that it is a worker. If "
    "pki/node.pem is an old copy, bring the newest one back"
)


class RoleState(Enum):
    """What a node is at a time."""

    WORKER = auto()
    DOUBTFUL = auto()
    """A worker by its certificate, which may be an old copy: there is still a manager's log."""
    MANAGER = auto()
    """The manager scope is open."""
    EXPELLED = auto()
    """No member of Raft any more, and not a worker yet."""
    COPY = auto()
    """Another machine runs as this node. Its log stays: only `swarm leave --force` may erase it."""


def state_of(facts: Facts, *, is_expelled: bool, has_log: Callable[[], bool]) -> RoleState:
    """The state that these facts demand."""
    if facts.is_copy:
        return RoleState.COPY
    if is_expelled:
        return RoleState.EXPELLED
    if facts.role is PeerRole.MANAGER:
        return RoleState.MANAGER
    return RoleState.DOUBTFUL if has_log() else RoleState.WORKER


class Roles:
    """Follows the facts of one node. Its manager scope lies in `scope`."""

    def __init__(self, scope: Scope, node: NodeContext, facts: Facts, front: NodeActor) -> None:
        self._scope = scope
        self._node = node
        self._facts = facts
        self._front = front
        self._is_expelled = False
        self._has_worked = False
        """A failure to become a manager does not end a node that has worked since it started: it has tasks to look
        after."""

    async def run(self) -> None:
        """Returns when the node ends."""
        states = {
            RoleState.WORKER: self._be_worker,
            RoleState.DOUBTFUL: self._wait_for_proof,
            RoleState.MANAGER: self._be_manager,
            RoleState.EXPELLED: self._leave_raft,
            RoleState.COPY: self._wait_for_end,
        }
        while self._facts.end is None:
            state = state_of(self._facts, is_expelled=self._is_expelled, has_log=self._has_log)
            if state is not RoleState.MANAGER:
                self._front.manager = None
            await states[state]()

    def _has_log(self) -> bool:
        """Whether the daemon was killed while the node left Raft."""
        return bool(self._node.file.raft_id) or self._node.state.began_raft()

    async def _wait_for_end(self) -> None:
        await self._facts.until(lambda now: now.end is not None)

    async def _be_worker(self) -> None:
        """Wait for a promotion."""
        self._has_worked = True
        self._lift_lock()
        await self._facts.until(lambda now: now.end is not None or now.role is PeerRole.MANAGER)

    def _lift_lock(self) -> None:
        """A worker has nothing that the managers' lock protects, and must start without the key."""
        try:
            self._node.state.vault.lift()
        except StateDirError as error:
            log.error("this node is not a manager, but still asks for the unlock key at its next start: %s", error.text)

    async def _wait_for_proof(self) -> None:
        """Erase the log once a manager says that this node is a worker."""
        self._has_worked = True
        self._front.kept_log = LOG_LEFT
        await self._facts.until(lambda now: now.end is not None or now.role is PeerRole.MANAGER or now.is_worker)
        self._front.kept_log = ""
        if self._facts.end is None and self._facts.role is not PeerRole.MANAGER:
            await self._forget_raft()

    async def _be_manager(self) -> None:
        """Run the manager scope until it has to close."""
        from swarm.actors.manager.manager import run_manager  # a worker saves the 10 MB of a manager's code

        facts, front = self._facts, self._front
        facts.removed = False
        life = front.manager = ManagerLife(
            front.manager_waits, front.say, removed=lambda: facts.set(removed=True), locked=front.replace_certificate
        )
        refused = ""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._end_manager, life)
                nursery.start_soon(front.hear, life.ready)
                await run_manager(self._scope, self._node, life)
                nursery.cancel_scope.cancel()
        except* (DialError, StateDirError) as errors:
            if not self._has_worked:
                raise
            refused = f"it was promoted and cannot be a manager yet: {innermost(errors)}"
        if refused:
            front.manager_waits(refused)
            log.error("%s", refused)
            with trio.move_on_after(LISTEN_RETRY_S):
                await facts.until(lambda now: now.end is not None or now.role is not PeerRole.MANAGER)
            return
        self._has_worked = True
        front.manager = None
        self._is_expelled = facts.end is None and not life.moved and not facts.is_copy

    async def _end_manager(self, life: ManagerLife) -> None:
        def is_over(now: Facts) -> bool:
            return now.end is not None or now.removed or now.is_copy or now.role is not PeerRole.MANAGER

        await self._facts.until(is_over)
        life.end.set()

    async def _leave_raft(self) -> None:
        """Erase what a former member must not keep, then wait for a worker's certificate or a new promotion.

        If the member was not demoted, but left behind by a forced new cluster, it joins that cluster.
        """
        log.info("this node left Raft: its log is erased")
        await self._forget_raft()
        self._front.offer("agent", LeftRaft())

        def is_decided(now: Facts) -> bool:
            return now.end is not None or now.role is not PeerRole.MANAGER or not now.removed

        while not is_decided(self._facts):
            with trio.move_on_after(UNDEMOTED_S):
                await self._facts.until(is_decided)
                break
            if await self._front.is_wanted_as_manager():
                log.info("the managers still list this node as one of them: it joins them again")
                break
        self._is_expelled = False

    async def _forget_raft(self) -> None:
        """Delete the member's ID, then its log. After a crash between the two in the other order, the node would look like
        one that lost its log."""
        node = self._node
        node.learn(evolve(node.file, raft_id=RaftId(0)))
        node.state.erase_raft()
        while (known := node.state.node()) is not None and known.raft_id and self._facts.end is None:
            # The disk had no room even for the small node file.
            try:
                node.state.save_node(node.file)
                return
            except StateDirError as error:
                log.error("%s", error.text)
                with trio.move_on_after(WRITE_RETRY_S):
                    await self._wait_for_end()


def innermost(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """The first error in nested groups."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
