"""A task behind a published port gets its stop signal after the packet tables of its node have let go of it."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.tasks.network_keepers import CATCH_UP_S_MAX
from swarm.actors.agent.tasks.supervisor import FAREWELL_S
from swarm.model.ids import NodeNumber, ServiceId
from swarm.model.labels import STOP_DELAY_LABEL
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.elements import Map
from swarm.plan.published_ports.entries import Backend, MeshChange, PortMapping, Publisher
from swarm.testing.doubles.data_plane import MemoryDataPlane
from tests.actors.agent.world import ME, Bench, S, Send, task

WAYS = (PortMapping(8080, 80),)
SERVICE = ServiceId("published")
EVERYTHING = MeshChange(
    is_full=True,
    nodes=(NetworkPeer(ME, "10.0.0.1", NodeNumber(1)),),
    publishers=(Publisher(SERVICE, "web", WAYS),),
    backends=tuple([Backend(id, SERVICE, NodeNumber(1), address, WAYS) for id, address in (("a", "1"), ("b", "2"))]),
)


@pytest.mark.parametrize(
    ("labels", "waits_s"), [({}, 0.0), ({STOP_DELAY_LABEL: "7s"}, 7.0), ({STOP_DELAY_LABEL: "no"}, 0.0)]
)
async def test_a_service_can_ask_for_time_before_the_stop_signal(
    labels: dict[str, str], waits_s: float, autojump_clock: Any
) -> None:
    bench = Bench()
    specs = [
        evolve(spec, spec=evolve(spec.spec, labels=labels)) for spec in bench.assignments(task("a"), full=True).specs
    ]
    bench.dispatcher.first = (evolve(bench.assignments(task("a"), full=True), specs=tuple(specs)),)
    async with bench.agent():
        await trio.sleep(5)
        began = trio.current_time()
        await bench.dispatcher_ref.tell(Send(bench.assignments(task("a", S.SHUTDOWN))))
        await trio.sleep(30)
        signalled = next(when for when, what, id in bench.machine.history if (what, id) == ("signalled", "a"))
        assert signalled - began == pytest.approx(waits_s, abs=0.1)


@pytest.mark.parametrize(("refusing", "waits_s"), [("", 5.0), ("no nft", CATCH_UP_S_MAX)])
async def test_a_stop_waits_for_slow_tables_but_not_forever(refusing: str, waits_s: float, autojump_clock: Any) -> None:
    bench = Bench(plane=MemoryDataPlane())
    assert bench.plane is not None
    tasks = [task(name, service=SERVICE) for name in ("a", "b")]
    bench.dispatcher.first = (evolve(bench.assignments(*tasks, full=True), mesh=EVERYTHING),)
    async with bench.agent():
        await trio.sleep(5)
        assert bench.plane.content[Map.PORTS, "tcp . 8080"] == "goto pick-2"
        bench.plane.work_s, bench.plane.refusing = 5.0, refusing
        stop = bench.assignments(task("a", S.SHUTDOWN, SERVICE))
        began = trio.current_time()
        await bench.dispatcher_ref.tell(Send(evolve(stop, mesh=MeshChange(gone=("a",)))))
        await trio.sleep(30)
        signalled = next(when for when, what, id in bench.machine.history if (what, id) == ("signalled", "a"))
        assert signalled - began == pytest.approx(waits_s + FAREWELL_S, abs=0.1)
