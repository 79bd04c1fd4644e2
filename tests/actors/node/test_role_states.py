"""A node assumes the role that its state requires, and keeps its Raft log until erasing it is known to be safe."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarm.actors.node.lifecycle_state import ExitReason, LifecycleState
from swarm.actors.node.role_states import LEFTOVER_LOG_NOTE, RoleState, RoleStateMachine, compute_role_state
from swarm.ca.identity import PeerRole
from swarm.ports.storage.node_file import NodeFile
from swarm.testing.doubles.ssh_account import MemorySshAccount

W, M = PeerRole.WORKER, PeerRole.MANAGER


@pytest.mark.parametrize(
    ("facts", "is_expelled", "has_log", "state"),
    [
        (LifecycleState(W), False, False, RoleState.WORKER),
        (LifecycleState(W), False, True, RoleState.DOUBTFUL),
        (LifecycleState(M), False, False, RoleState.MANAGER),
        (LifecycleState(M), False, True, RoleState.MANAGER),
        (LifecycleState(M, removed=True), True, True, RoleState.EXPELLED),
        (LifecycleState(W, removed=True), True, False, RoleState.EXPELLED),
        (LifecycleState(M, is_copy=True), False, True, RoleState.COPY),
        (LifecycleState(W, is_copy=True), True, True, RoleState.COPY),
    ],
)
def test_role_state_is_derived_from_the_facts(
    facts: LifecycleState, is_expelled: bool, has_log: bool, state: RoleState
) -> None:
    assert compute_role_state(facts, is_expelled=is_expelled, has_log=lambda: has_log) is state


class Disk:
    """The state directory of a node that was killed while it was leaving Raft."""

    def __init__(self) -> None:
        self.has_log = True
        self.vault = SimpleNamespace(remove_lock=lambda: None)

    def has_raft_directory(self) -> bool:
        return self.has_log

    def erase_raft(self) -> None:
        self.has_log = False

    def node(self) -> None:
        return None


@pytest.mark.parametrize("is_worker", [True, False])
async def test_leftover_raft_log_is_erased_once_managers_confirm_the_worker_role(
    is_worker: bool, autojump_clock: Any
) -> None:

    facts, disk = LifecycleState(W), Disk()
    node = SimpleNamespace(
        state=disk, file=NodeFile(cast("Any", "n"), cast("Any", "c")), save_best_effort=lambda file: None
    )
    account = MemorySshAccount(("a key from its time as a manager",))
    node.ports = SimpleNamespace(make_ssh_account=lambda state: account)
    front = SimpleNamespace(manager=None, kept_log="")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(RoleStateMachine(cast("Any", None), cast("Any", node), facts, cast("Any", front)).run)
        await trio.sleep(1)
        assert disk.has_log and front.kept_log == LEFTOVER_LOG_NOTE and not account.keys
        facts.set(is_worker=is_worker)
        await trio.sleep(1)
        assert (disk.has_log, front.kept_log) == ((False, "") if is_worker else (True, LEFTOVER_LOG_NOTE))
        facts.set(end=ExitReason.STOPPED)
