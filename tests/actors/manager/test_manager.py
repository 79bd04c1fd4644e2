"""How a manager joins the others and finds the leader."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing

from swarm.actors.manager import manager
from swarm.actors.manager.handle import ManagerLife
from swarm.actors.manager.manager import _ask_to_join, _leader_link, _Leading, _learn_address
from swarm.actors.meters import Meters
from swarm.actors.raft.messages import Leadership
from swarm.actors.set_aside import SetAside
from swarm.model.ids import ClusterId, NodeId, RaftId
from swarm.model.states import Role
from swarm.plan.usage import Usages
from swarm.ports.network.net import DialError
from swarm.ports.storage.node_file import NodeFile
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.scope import Scope, open_scope


class Links:
    """Notes what is dialled."""

    def __init__(self) -> None:
        self.dialled: list[str] = []

    async def to(self, address: str, *, timeout_s: float) -> Any:
        self.dialled.append(address)


def life(leader: str) -> ManagerLife:
    news = Leadership(3, RaftId(7), False, NodeId(leader), f"{leader}:4242")
    return ManagerLife(leadership=news)


class Refusing:
    """Links to managers of which each gives its reason."""

    def __init__(self, **reasons: str) -> None:
        self.reasons = reasons

    async def to(self, address: str, *, timeout_s: float) -> Any:
        raise DialError(self.reasons[address])


async def test_what_several_managers_refuse_a_new_one_for_is_told_together() -> None:
    """Each was told by itself: as they took turns, `swarm join` printed two lines a second for half a minute."""
    told: list[str] = []
    links = Refusing(a="check --advertise", b="is down", c="check --advertise")
    node = SimpleNamespace(file=SimpleNamespace(managers=("a", "b", "c"), advertise="d"), links=links)
    for _ in range(2):
        assert await _ask_to_join(cast("Any", node), ManagerLife(waiting=told.append), RaftId(0)) is None
    assert told == ["joining the managers through a: check --advertise; through b: is down"] * 2


async def test_the_leader_is_dialled_where_it_is() -> None:
    links = Links()
    await _leader_link(cast("Any", SimpleNamespace(node_id=NodeId("me"), links=links)), life("other"))
    assert links.dialled == ["other:4242"]


async def test_a_manager_that_was_elected_and_does_not_lead_yet_makes_no_link_to_itself() -> None:
    links = Links()
    with pytest.raises(SwarmError, match="about to lead") as refused:
        await _leader_link(cast("Any", SimpleNamespace(node_id=NodeId("me"), links=links)), life("me"))
    assert (refused.value.code, links.dialled) == (ErrorCode.UNAVAILABLE, [])


async def test_a_leader_that_could_not_begin_tries_again(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    """A cluster that is founded on a disk without space waits longer than its first proposal may take.

    And a process that stood still when it was elected had no answer of its own Raft member in time, which ended the daemon.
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
            router=router, raft=SimpleNamespace(ask=ask), aside=SetAside(), meters=Meters(), usages=Usages()
        ),
    )
    async with open_scope("manager") as scope, trio.open_nursery() as nursery:
        leading = _Leading(scope, context, ManagerLife(), 7)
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
def test_a_typed_host_is_told_with_the_port_that_was_bound(typed: str, known: str) -> None:
    """With `--advertise HOST:0` another host was told: the one that was found."""
    saved: list[NodeFile] = []
    file = NodeFile(NodeId("n"), ClusterId("c"), Role.MANAGER, "n", "0.0.0.0:0", typed)
    ports = SimpleNamespace(outward_host=lambda former, others: "machine")
    state = SimpleNamespace(node=lambda: file, save_node=saved.append)
    _learn_address(cast("Any", SimpleNamespace(file=file, ports=ports, state=state)), "0.0.0.0:40001")
    assert [(one.listen, one.advertise, one.advertise_found) for one in saved] == [("0.0.0.0:40001", known, not typed)]
