"""A task behind a published port receives its stop signal only after its node's packet tables have stopped routing to it."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.tasks.network_keepers import PACKET_TABLE_SYNC_TIMEOUT_S
from swarm.actors.agent.tasks.supervisor import STOP_SIGNAL_DELAY_S
from swarm.model.ids import NodeNumber, ServiceId
from swarm.model.labels import STOP_DELAY_LABEL
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.elements import NftMap
from swarm.plan.published_ports.entries import Backend, MeshChange, PortMapping, PortPublisher
from swarm.testing.doubles.data_plane import MemoryDataPlane
from tests.actors.agent.world import ME, Bench, S, Send, task

WAYS = (PortMapping(8080, 80),)
SERVICE = ServiceId("published")
EVERYTHING = MeshChange(
    is_full=True,
    nodes=(NetworkPeer(ME, "10.0.0.1", NodeNumber(1)),),
    publishers=(PortPublisher(SERVICE, "web", WAYS),),
    backends=tuple([Backend(id, SERVICE, NodeNumber(1), address, WAYS) for id, address in (("a", "1"), ("b", "2"))]),
)


@pytest.mark.parametrize(
    ("labels", "waits_s"), [({}, 0.0), ({STOP_DELAY_LABEL: "7s"}, 7.0), ({STOP_DELAY_LABEL: "no"}, 0.0)]
)
async def test_stop_delay_label_delays_the_stop_signal(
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


@pytest.mark.parametrize(("refusing", "waits_s"), [("", 5.0), ("no nft", PACKET_TABLE_SYNC_TIMEOUT_S)])
async def test_stop_waits_for_slow_packet_tables_up_to_a_timeout(
    refusing: str, waits_s: float, autojump_clock: Any
) -> None:
    bench = Bench(plane=MemoryDataPlane())
    assert bench.plane is not None
    tasks = [task(name, service=SERVICE) for name in ("a", "b")]
    bench.dispatcher.first = (evolve(bench.assignments(*tasks, full=True), mesh=EVERYTHING),)
    async with bench.agent():
        await trio.sleep(5)
        assert bench.plane.content[NftMap.PORTS, "tcp . 8080"] == "goto pick-2"
        bench.plane.work_s, bench.plane.refusing = 5.0, refusing
        stop = bench.assignments(task("a", S.SHUTDOWN, SERVICE))
        began = trio.current_time()
        await bench.dispatcher_ref.tell(Send(evolve(stop, mesh=MeshChange(gone=("a",)))))
        await trio.sleep(30)
        signalled = next(when for when, what, id in bench.machine.history if (what, id) == ("signalled", "a"))
        assert signalled - began == pytest.approx(waits_s + STOP_SIGNAL_DELAY_S, abs=0.1)
