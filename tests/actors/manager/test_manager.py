"""How a manager joins the others and finds the leader."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing

from swarm.actors.manager import manager
from swarm.actors.manager.handle import ManagerHandle
from swarm.actors.manager.manager import _connect_to_leader, _finalize_addresses, _LeaderScopeRunner, _request_raft_join
from swarm.actors.meters import Meters
from swarm.actors.quarantine import QuarantineRegistry
from swarm.actors.raft.messages import Leadership
from swarm.model.ids import ClusterId, NodeId, RaftId
from swarm.model.states import Role
from swarm.plan.ingress.directory import IngressDirectory
from swarm.plan.usage import UsageTracker
from swarm.ports.network.net import DialError
from swarm.ports.storage.node_file import NodeFile
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.scope import Scope, open_scope


class Links:
    """A fake link table that records the dialed addresses."""

    def __init__(self) -> None:
        self.dialled: list[str] = []

    async def get_or_dial(self, address: str, *, timeout_s: float) -> Any:
        self.dialled.append(address)


def make_manager_life(leader: str) -> ManagerHandle:
    news = Leadership(3, RaftId(7), False, NodeId(leader), f"{leader}:4242")
    return ManagerHandle(leadership=news)


class RefusingLinks:
    """A fake link table in which dialing each manager fails with its own reason."""

    def __init__(self, **reasons: str) -> None:
        self.reasons = reasons

    async def get_or_dial(self, address: str, *, timeout_s: float) -> Any:
        raise DialError(self.reasons[address])


async def test_join_errors_from_several_managers_are_reported_together() -> None:
    """Regression test: the errors were reported separately and alternated, so `swarm join` printed two lines per second
    for half a minute.
    """
    told: list[str] = []
    links = RefusingLinks(a="check --advertise", b="is down", c="check --advertise")
    node = SimpleNamespace(file=SimpleNamespace(managers=("a", "b", "c"), advertise="d"), links=links)
    for _ in range(2):
        assert await _request_raft_join(cast("Any", node), ManagerHandle(waiting=told.append), RaftId(0)) is None
    assert told == ["joining the managers through a: check --advertise; through b: is down"] * 2


async def test_leader_is_dialed_at_its_reported_address() -> None:
    links = Links()
    await _connect_to_leader(
        cast("Any", SimpleNamespace(node_id=NodeId("me"), links=links)), make_manager_life("other")
    )
    assert links.dialled == ["other:4242"]


async def test_elected_manager_that_is_not_leading_yet_does_not_dial_itself() -> None:
    links = Links()
    with pytest.raises(SwarmError, match="about to become the leader") as refused:
        await _connect_to_leader(
            cast("Any", SimpleNamespace(node_id=NodeId("me"), links=links)), make_manager_life("me")
        )
    assert (refused.value.code, links.dialled) == (ErrorCode.UNAVAILABLE, [])


async def test_leader_startup_is_retried_after_a_timeout(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    """A cluster that is bootstrapped on a full disk waits longer than the timeout of its first proposal.

    Also, a process that was frozen when it was elected timed out waiting for its own Raft member, which used to stop
    the daemon.
    """
    began = trio.Event()
    tries = []
    asked = []

    async def ask(request: object, *, timeout_s: float) -> object:
        asked.append(request)
        if len(asked) == 1:
            raise SwarmError(ErrorCode.TIMEOUT, "manager/raft did not answer GetRaftStatus in time")
        return SimpleNamespace(given_up=())

    async def run_leader(scope: Scope, context: object, term: int) -> None:
        tries.append(term)
        if len(tries) < 3:
            raise SwarmError(ErrorCode.TIMEOUT, "the store did not answer in time")
        began.set()

    monkeypatch.setattr(manager, "run_leader", run_leader)
    router = SimpleNamespace(unregister=lambda name: None)
    context = cast(
        "Any",
        SimpleNamespace(
            router=router,
            raft=SimpleNamespace(ask=ask),
            aside=QuarantineRegistry(),
            meters=Meters(),
            usages=UsageTracker(),
            ingress=IngressDirectory(),
        ),
    )
    async with open_scope("manager") as scope, trio.open_nursery() as nursery:
        leading = _LeaderScopeRunner(scope, context, ManagerHandle(), 7)
        nursery.start_soon(leading.run)
        with trio.fail_after(10):
            await began.wait()
        await leading.stop()
    assert (tries, len(asked)) == ([7, 7, 7], 4)


@pytest.mark.parametrize(
    ("typed", "known"),
    [
        ("gateway:0", "gateway:40001"),
        ("[fd00::5]:0", "[fd00::5]:40001"),
        ("gateway:4242", "gateway:4242"),
        ("", "machine:40001"),
    ],
)
def test_explicit_advertise_host_is_combined_with_the_bound_port(typed: str, known: str) -> None:
    """Regression test: with `--advertise HOST:0`, the autodetected host was advertised instead of HOST."""
    saved: list[NodeFile] = []
    file = NodeFile(NodeId("n"), ClusterId("c"), Role.MANAGER, "n", "0.0.0.0:0", typed)
    ports = SimpleNamespace(
        detect_advertise_host=lambda former, others, is_ipv6_only: "machine", has_address=lambda host: True
    )
    state = SimpleNamespace(node=lambda: file, save_node=saved.append)
    _finalize_addresses(cast("Any", SimpleNamespace(file=file, ports=ports, state=state)), "0.0.0.0:40001")
    assert [(one.listen, one.advertise, one.advertise_found) for one in saved] == [("0.0.0.0:40001", known, not typed)]
