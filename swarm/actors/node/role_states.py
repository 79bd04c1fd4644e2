"""Implements a node's role state machine, which opens and closes the manager scope as the lifecycle state requires.

                 promoted                      demoted, or removed from Raft
    WORKER ────────────────────> MANAGER ──────────────────────────────────────> EXPELLED
       ^  ^                         ^                                              │  │
       │  └─────────────────────────│──────── has a worker's certificate ──────────┘  │
       │ managers say so            └──────── is a manager again ─────────────────────┘
    DOUBTFUL  <── a start with a worker's certificate and a manager's log

If another host runs as this node, the node moves permanently to COPY from any state. Each state has a method that does the
state's work and returns when it may be over. `compute_role_state` then picks the next state. So no two changes of the scope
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
from swarm.actors.manager.handle import ManagerHandle
from swarm.actors.node.lifecycle_state import LifecycleState
from swarm.actors.node.node import NodeActor
from swarm.ca.identity import PeerRole
from swarm.model.ids import RaftId
from swarm.ports.network.net import DialError
from swarm.ports.ssh_account import SshAccountError
from swarm.ports.storage.files import StateDirError
from swarm.runtime.scope import Scope

log = logging.getLogger(__name__)

LISTEN_RETRY_DELAY_S = 2.0
"""Seconds between a newly promoted node's attempts to listen on its manager port."""
WRITE_RETRY_DELAY_S = 1.0
"""Seconds between attempts to persist required state while the disk is full."""
DEMOTION_NOTICE_WAIT_S = 3.0
"""Seconds to wait for a demotion notice after this member has been removed from Raft. If the removal was due to a
demotion, the notice arrives within this time.
"""
LEFTOVER_LOG_NOTE = (
    "this node has a manager's Raft log but a worker's certificate; the log is kept until a manager confirms "
    "that the node is a worker. If pki/node.pem is out of date, restore the latest certificate"
)


class RoleState(Enum):
    """The states of a node's role state machine."""

    WORKER = auto()
    DOUBTFUL = auto()
    """The node has a worker's certificate but still has a manager's log, so the certificate may be an outdated copy."""
    MANAGER = auto()
    """The manager scope is open."""
    EXPELLED = auto()
    """The node is no longer a Raft member, but is not a worker yet."""
    COPY = auto()
    """Another host is running with this node's identity. The log is kept, and only `swarm leave --force` may erase it."""


def compute_role_state(lifecycle: LifecycleState, *, is_expelled: bool, has_log: Callable[[], bool]) -> RoleState:
    """Return the role state that the node's lifecycle state requires."""
    if lifecycle.is_copy:
        return RoleState.COPY
    if is_expelled:
        return RoleState.EXPELLED
    if lifecycle.role is PeerRole.MANAGER:
        return RoleState.MANAGER
    return RoleState.DOUBTFUL if has_log() else RoleState.WORKER


class RoleStateMachine:
    """The state machine that follows one node's lifecycle state. It opens the manager scope inside `scope`."""

    def __init__(self, scope: Scope, node: NodeContext, lifecycle: LifecycleState, node_actor: NodeActor) -> None:
        self._scope = scope
        self._node = node
        self._facts = lifecycle
        self._front = node_actor
        self._is_expelled = False
        self._has_served = False
        """Whether the node has been operational at any time since it started. If so, it has tasks to supervise, and a
        failure to become a manager is not fatal.
        """

    async def run(self) -> None:
        """Run the state machine until the node exits."""
        states = {
            RoleState.WORKER: self._run_as_worker,
            RoleState.DOUBTFUL: self._wait_for_role_confirmation,
            RoleState.MANAGER: self._run_as_manager,
            RoleState.EXPELLED: self._leave_raft,
            RoleState.COPY: self._wait_for_exit,
        }
        while self._facts.end is None:
            state = compute_role_state(self._facts, is_expelled=self._is_expelled, has_log=self._has_log)
            if state is not RoleState.MANAGER:
                self._front.manager = None
                remove_ssh_keys(self._node)
            await states[state]()

    def _has_log(self) -> bool:
        """Return True if a Raft ID or log is left on disk, as happens when the daemon is killed while the node is
        leaving Raft.
        """
        return bool(self._node.file.raft_id) or self._node.state.has_raft_directory()

    async def _wait_for_exit(self) -> None:
        await self._facts.wait_until(lambda now: now.end is not None)

    async def _run_as_worker(self) -> None:
        """Wait for a promotion."""
        self._has_served = True
        self._remove_disk_lock()
        await self._facts.wait_until(lambda now: now.end is not None or now.role is PeerRole.MANAGER)

    def _remove_disk_lock(self) -> None:
        """Remove the unlock key protection from this node's disk. A worker stores none of the data that the lock
        protects, and must be able to start without the unlock key.
        """
        try:
            self._node.state.vault.remove_lock()
        except StateDirError as error:
            log.error(
                "could not remove the unlock key protection from this node's disk, so this worker will still ask "
                "for the unlock key at its next start: %s",
                error.text,
            )

    async def _wait_for_role_confirmation(self) -> None:
        """Erase the Raft log once a manager confirms that this node is a worker."""
        self._has_served = True
        self._front.kept_log = LEFTOVER_LOG_NOTE
        await self._facts.wait_until(lambda now: now.end is not None or now.role is PeerRole.MANAGER or now.is_worker)
        self._front.kept_log = ""
        if self._facts.end is None and self._facts.role is not PeerRole.MANAGER:
            await self._erase_raft_state()

    async def _run_as_manager(self) -> None:
        """Run the manager scope until it has to close."""
        # The import is lazy, which saves a worker the memory that the manager's code takes.
        from swarm.actors.node.manager_code import run_manager

        facts, front = self._facts, self._front
        facts.removed = False
        handle = front.manager = ManagerHandle(
            front.set_manager_wait_reason,
            front.say,
            removed=lambda: facts.set(removed=True),
            locked=front.replace_certificate,
        )
        refused = ""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._stop_manager_when_required, handle)
                nursery.start_soon(front.notify_when_set, handle.ready)
                await run_manager(self._scope, self._node, handle)
                nursery.cancel_scope.cancel()
        except* (DialError, StateDirError) as errors:
            if not self._has_served:
                raise
            refused = f"this node was promoted but cannot start as a manager yet: {unwrap_first_error(errors)}"
        if refused:
            front.set_manager_wait_reason(refused)
            log.error("%s", refused)
            with trio.move_on_after(LISTEN_RETRY_DELAY_S):
                await facts.wait_until(lambda now: now.end is not None or now.role is not PeerRole.MANAGER)
            return
        self._has_served = True
        front.manager = None
        # If the scope closed for any reason other than shutdown, an address change or a clone, the node has left Raft.
        self._is_expelled = facts.end is None and not handle.moved and not facts.is_copy

    async def _stop_manager_when_required(self, handle: ManagerHandle) -> None:
        def should_stop_manager(lifecycle_state: LifecycleState) -> bool:
            return (
                lifecycle_state.end is not None
                or lifecycle_state.removed
                or lifecycle_state.is_copy
                or lifecycle_state.role is not PeerRole.MANAGER
            )

        await self._facts.wait_until(should_stop_manager)
        handle.end.set()

    async def _leave_raft(self) -> None:
        """Erase the state that a former Raft member must not keep, then wait for a worker's certificate or a new promotion.

        If the member was not demoted but was left behind by `--force-new-cluster`, it joins the new cluster.
        """
        log.info("this node has left the Raft cluster; erasing its Raft log")
        await self._erase_raft_state()
        self._front.offer("agent", LeftRaft())

        def is_role_decided(lifecycle_state: LifecycleState) -> bool:
            return (
                lifecycle_state.end is not None
                or lifecycle_state.role is not PeerRole.MANAGER
                or not lifecycle_state.removed
            )

        while not is_role_decided(self._facts):
            with trio.move_on_after(DEMOTION_NOTICE_WAIT_S):
                await self._facts.wait_until(is_role_decided)
                break
            if await self._front.is_listed_as_manager():
                log.info("the managers still list this node as a manager; rejoining the Raft cluster")
                break
        self._is_expelled = False

    async def _erase_raft_state(self) -> None:
        """Delete the member's Raft ID, then its log. If the log were deleted first, a crash between the two steps would
        make it appear that the node had lost its log.
        """
        node = self._node
        node.save_best_effort(evolve(node.file, raft_id=RaftId(0)))
        node.state.erase_raft()
        while (node_file := node.state.node()) is not None and node_file.raft_id and self._facts.end is None:
            # The disk was too full even for the small node file, so retry now that the log is gone.
            try:
                node.state.save_node(node.file)
                return
            except StateDirError as error:
                log.error("%s", error.text)
                with trio.move_on_after(WRITE_RETRY_DELAY_S):
                    await self._wait_for_exit()


def remove_ssh_keys(node: NodeContext) -> None:
    """Remove the users' SSH keys from a node that is not a manager, because it would not learn of their revocation."""
    try:
        node.ports.make_ssh_account(node.state).remove_keys()
    except SshAccountError as error:
        log.error("%s", error)


def unwrap_first_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first leaf exception in nested exception groups."""
    error: BaseException = group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
