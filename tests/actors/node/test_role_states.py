"""A node takes the role that its facts demand, and keeps a manager's log until it is certain that it may go."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarm.actors.node.lifecycle_state import End, Facts
from swarm.actors.node.role_states import LOG_LEFT, Roles, RoleState, state_of
from swarm.ca.identity import PeerRole
from swarm.ports.storage.node_file import NodeFile

W, M = PeerRole.WORKER, PeerRole.MANAGER


@pytest.mark.parametrize(
    ("facts", "is_expelled", "has_log", "state"),
    [
        (Facts(W), False, False, RoleState.WORKER),
        (Facts(W), False, True, RoleState.DOUBTFUL),
        (Facts(M), False, False, RoleState.MANAGER),
        (Facts(M), False, True, RoleState.MANAGER),
        (Facts(M, removed=True), True, True, RoleState.EXPELLED),
        (Facts(W, removed=True), True, False, RoleState.EXPELLED),
        (Facts(M, is_copy=True), False, True, RoleState.COPY),
        (Facts(W, is_copy=True), True, True, RoleState.COPY),
    ],
)
def test_the_state_follows_from_the_facts(facts: Facts, is_expelled: bool, has_log: bool, state: RoleState) -> None:
    assert state_of(facts, is_expelled=is_expelled, has_log=lambda: has_log) is state


class Disk:
    """The state directory of a node that was killed while it left Raft."""

    def __init__(self) -> None:
        self.has_log = True
        self.vault = SimpleNamespace(lift=lambda: None)

    def began_raft(self) -> bool:
        return self.has_log

    def erase_raft(self) -> None:
        self.has_log = False

    def node(self) -> None:
        return None


@pytest.mark.parametrize("is_worker", [True, False])
async def test_a_log_beside_a_workers_certificate_goes_once_managers_call_the_node_a_worker(
    is_worker: bool, autojump_clock: Any
) -> None:

    facts, disk = Facts(W), Disk()
    node = SimpleNamespace(state=disk, file=NodeFile(cast("Any", "n"), cast("Any", "c")), learn=lambda file: None)
    front = SimpleNamespace(manager=None, kept_log="")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Roles(cast("Any", None), cast("Any", node), facts, cast("Any", front)).run)
        await trio.sleep(1)
        assert disk.has_log and front.kept_log == LOG_LEFT
        facts.set(is_worker=is_worker)
        await trio.sleep(1)
        assert (disk.has_log, front.kept_log) == ((False, "") if is_worker else (True, LOG_LEFT))
        facts.set(end=End.STOPPED)
