"""Answers with a part of the cluster and a part of the engine."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator
from typing import Any
from urllib.parse import quote

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.merged import Merged
from swarm.http.values import Answer, HttpRequest, Refusal, Response, Takeover, json_response
from swarm.ports.clock import SystemClock
from tests.actors.engine_api.engines import FakeEngine, cluster_of, engine_of, jobs, networks_of, no_engine, request
from tests.http.client import connected

BRIDGE = {"Name": "bridge", "Id": "a" * 64, "Labels": {}}
OURS = {"Name": "back", "Id": "n" * 25, "Labels": {}}
ATTACHED = {"c" * 64: {"Name": "x", "IPv4Address": "10.64.3.2/16"}}
BRIDGE_OF_OURS = {
    "Name": "swarm-7",
    "Id": "b" * 64,
    "IPAM": {"Config": [{"Gateway": "10.64.3.1"}]},
    "Containers": ATTACHED,
    "Labels": {"swarm.network.number": "7", "swarm.network.name": "back"},
}
WORKER = Refusal(503, "This node is not a swarm manager.")


def value(answer: Answer) -> Any:
    assert isinstance(answer, Response), answer
    assert isinstance(answer.body, bytes)
    return json.loads(answer.body)


@pytest.fixture
async def engine() -> AsyncGenerator[EngineBackend, None]:
    fake = FakeEngine(
        {
            "/info": {"ID": "x", "Swarm": {"NodeID": ""}},
            "/networks": networks_of(BRIDGE, BRIDGE_OF_OURS),
            "/networks/bridge": BRIDGE,
            "/networks/swarm-7": BRIDGE_OF_OURS,
        }
    )
    async with engine_of(fake) as engine:
        yield engine


async def test_info_has_the_clusters_swarm(engine: EngineBackend, nursery: trio.Nursery) -> None:
    merged = Merged(cluster_of({"/info": {"Swarm": {"NodeID": "n1"}}}), engine, jobs(nursery), SystemClock())
    assert value(await merged.info(request("GET", "/v1.47/info"))) == {"ID": "x", "Swarm": {"NodeID": "n1"}}
    alone = Merged(
        cluster_of({"/info": {"Swarm": {"NodeID": "n1"}}}), EngineBackend(no_engine), jobs(nursery), SystemClock()
    )
    assert value(await alone.info(request("GET", "/info"))) == {"Swarm": {"NodeID": "n1"}}


async def test_networks_are_those_of_both_without_the_bridges_of_ours(
    engine: EngineBackend, nursery: trio.Nursery
) -> None:
    cluster = cluster_of({"/networks": [OURS], "/networks/back": OURS})
    merged = Merged(cluster, engine, jobs(nursery), SystemClock())
    assert value(await merged.networks(request("GET", "/networks"))) == [OURS, BRIDGE]
    shown = {**OURS, "Containers": ATTACHED}
    for name, found in (("back", shown), ("bridge", BRIDGE), ("swarm-7", shown)):
        assert value(await merged.network(request("GET", f"/networks/{name}"))) == found
    gone = await merged.network(request("GET", "/networks/gone"))
    assert isinstance(gone, Response) and gone.status == 404
    assert value(
        await Merged(cluster, EngineBackend(no_engine), jobs(nursery), SystemClock()).networks(
            request("GET", "/networks")
        )
    ) == [OURS]


async def test_a_network_stays_while_a_container_that_is_no_task_is_on_it(
    engine: EngineBackend, nursery: trio.Nursery
) -> None:
    merged = Merged(
        cluster_of({"/networks": [OURS], "/networks/back": Response(204)}), engine, jobs(nursery), SystemClock()
    )
    answer = await merged.remove_network(request("DELETE", "/networks/back"))
    assert isinstance(answer, Refusal) and answer.status == 403 and "has active endpoints: x" in answer.text


async def test_a_worker_shows_the_engines_networks(engine: EngineBackend, nursery: trio.Nursery) -> None:
    merged = Merged(cluster_of({"/networks": WORKER}), engine, jobs(nursery), SystemClock())
    overlay = {**BRIDGE_OF_OURS, "Name": "back", "Scope": "swarm", "Driver": "overlay"}
    assert value(await merged.networks(request("GET", "/networks"))) == [BRIDGE, overlay]
    for name in ("back", "swarm-7", "b" * 64):
        assert value(await merged.network(request("GET", f"/networks/{name}"))) == overlay
    for key, text, found in (
        ("name", "^ba", [overlay]),
        ("name", "^b", [BRIDGE, overlay]),
        ("id", "^b{9}", [overlay]),
        ("driver", "overlay", [overlay]),
        ("scope", "local", []),
    ):
        asked = evolve(request("GET", "/networks"), query={"filters": (json.dumps({key: [text]}),)})
        assert value(await merged.networks(asked)) == found


async def test_a_bridge_that_goes_while_a_worker_looks_at_it_is_not_shown(nursery: trio.Nursery) -> None:
    async with engine_of(FakeEngine({"/networks": networks_of(BRIDGE_OF_OURS)})) as engine:
        merged = Merged(cluster_of({"/networks/back": WORKER}), engine, jobs(nursery), SystemClock())
        answer = await merged.network(request("GET", "/networks/back"))
        assert isinstance(answer, Response) and answer.status == 404


@pytest.mark.parametrize(
    ("body", "is_ours"),
    [
        ({"Driver": "overlay"}, True),
        ({"Scope": "swarm"}, True),
        ({"Driver": "bridge"}, False),
        ({}, False),
        ([], False),
    ],
)
async def test_overlay_networks_are_created_in_the_cluster(
    body: object, is_ours: bool, engine: EngineBackend, nursery: trio.Nursery
) -> None:
    merged = Merged(cluster_of({"/networks/create": {"Id": "n"}}), engine, jobs(nursery), SystemClock())
    answer = await merged.create_network(request("POST", "/networks/create", json.dumps(body).encode()))
    assert isinstance(answer, Response if is_ours else Takeover)


@pytest.mark.parametrize(
    ("filters", "sent"),
    [
        ("", {"label!": {"swarm.network.number": True}}),
        ('{"until":["5m"]}', {"until": {"5m": True}, "label!": {"swarm.network.number": True}}),
    ],
)
async def test_a_prune_spares_the_bridges_of_our_networks(filters: str, sent: object, nursery: trio.Nursery) -> None:
    got: list[str] = []

    async def prune(request: HttpRequest) -> Answer:
        got.append(request.value("filters"))
        return json_response({"NetworksDeleted": ["old"]})

    async def ours(request: HttpRequest) -> Answer:
        assert request.query["used"] == ("back",), "a container is on it"
        return json_response({"NetworksDeleted": ["idle"]})

    fake = {"/networks/prune": prune, "/networks": networks_of(BRIDGE_OF_OURS), "/networks/swarm-7": BRIDGE_OF_OURS}
    async with engine_of(FakeEngine(fake)) as engine:
        handler = Merged(cluster_of({"/networks/prune": ours}), engine, jobs(nursery), SystemClock()).prune_networks
        async with connected(handler) as client:
            answer = await client.ask("POST", f"/networks/prune?filters={quote(filters)}")
    assert answer.status == 200 and json.loads(answer.body) == {"NetworksDeleted": ["idle", "old"]}
    assert json.loads(got[0]) == sent


async def test_a_prune_that_could_remove_our_bridges_is_refused(engine: EngineBackend, nursery: trio.Nursery) -> None:
    asked = evolve(request("POST", "/networks/prune"), query={"filters": ('{"label!":["keep"]}',)})
    answer = await Merged(cluster_of({}), engine, jobs(nursery), SystemClock()).prune_networks(asked)
    assert isinstance(answer, Refusal) and answer.status == 400


async def test_events_of_both_come_in_whole_lines(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    async def parts(*all: bytes, then_wait: bool) -> AsyncGenerator[bytes, None]:
        for part in all:
            await trio.sleep(1)
            yield part
        if then_wait:
            await trio.sleep_forever()

    fake = FakeEngine({"/events": Response(body=parts(b'{"a":', b"1}\n{", b'"a":2}\n', then_wait=False))})
    async with engine_of(fake) as engine:
        ours = Response(body=parts(b'{"b":1}\n', then_wait=True))
        merged = Merged(cluster_of({"/events": ours}), engine, jobs(nursery), SystemClock())
        answer = await merged.events(request("GET", "/events"))
        assert isinstance(answer, Response) and not isinstance(answer.body, bytes)
        got = [line async for line in answer.body]
    assert sorted(got) == [b'{"a":1}\n', b'{"a":2}\n', b'{"b":1}\n']


async def test_events_of_the_cluster_come_whenever_this_machine_is_a_manager(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    """A program may follow events while the machine joins a cluster, is promoted, demoted, and leaves."""

    async def engine_events() -> AsyncGenerator[bytes, None]:
        yield b'{"a":1}\n'
        await trio.sleep(60)
        yield b'{"a":2}\n'

    async def events_of_term(number: int) -> AsyncGenerator[bytes, None]:
        yield b'{"b":%d}\n' % number

    answers: list[Answer] = [WORKER, WORKER, Response(body=events_of_term(1)), WORKER, Response(body=events_of_term(2))]
    asked: list[bool] = []

    async def cluster(request: HttpRequest) -> Answer:
        asked.append("since" in request.query)
        return answers.pop(0) if answers else WORKER

    async with engine_of(FakeEngine({"/events": Response(body=engine_events())})) as engine:
        answer = await Merged(cluster, engine, jobs(nursery), SystemClock()).events(request("GET", "/events"))
        assert isinstance(answer, Response) and not isinstance(answer.body, bytes)
        assert [line async for line in answer.body] == [b'{"a":1}\n', b'{"b":1}\n', b'{"b":2}\n', b'{"a":2}\n']
    assert asked[0] is False and all(asked[1:]), "none is lost in between"
