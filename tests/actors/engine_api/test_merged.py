"""Responses that merge data from the cluster and from the engine."""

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
from swarm.actors.engine_api.merged import MergedResponseHandlers
from swarm.http.values import ConnectionTakeover, HandlerResult, HttpRejection, HttpRequest, Response, json_response
from swarm.ports.clock import SystemClock
from tests.actors.engine_api.engines import (
    FakeEngine,
    dial_no_engine,
    make_cluster_handler,
    make_job_starter,
    make_networks_handler,
    open_fake_engine,
    request,
)
from tests.http.client import connect_to_handler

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
WORKER = HttpRejection(503, "This node is not a swarm manager.")


def decode_json_body(answer: HandlerResult) -> Any:
    assert isinstance(answer, Response), answer
    assert isinstance(answer.body, bytes)
    return json.loads(answer.body)


@pytest.fixture
async def engine() -> AsyncGenerator[EngineBackend, None]:
    fake = FakeEngine(
        {
            "/info": {"ID": "x", "Swarm": {"NodeID": ""}},
            "/networks": make_networks_handler(BRIDGE, BRIDGE_OF_OURS),
            "/networks/bridge": BRIDGE,
            "/networks/swarm-7": BRIDGE_OF_OURS,
        }
    )
    async with open_fake_engine(fake) as engine:
        yield engine


async def test_info_takes_its_swarm_section_from_the_cluster(engine: EngineBackend, nursery: trio.Nursery) -> None:
    merged = MergedResponseHandlers(
        make_cluster_handler({"/info": {"Swarm": {"NodeID": "n1"}}}), engine, make_job_starter(nursery), SystemClock()
    )
    assert decode_json_body(await merged.get_info(request("GET", "/v1.47/info"))) == {
        "ID": "x",
        "Swarm": {"NodeID": "n1"},
    }
    alone = MergedResponseHandlers(
        make_cluster_handler({"/info": {"Swarm": {"NodeID": "n1"}}}),
        EngineBackend(dial_no_engine),
        make_job_starter(nursery),
        SystemClock(),
    )
    assert decode_json_body(await alone.get_info(request("GET", "/info"))) == {"Swarm": {"NodeID": "n1"}}


async def test_network_list_merges_cluster_and_engine_and_hides_our_bridges(
    engine: EngineBackend, nursery: trio.Nursery
) -> None:
    cluster = make_cluster_handler({"/networks": [OURS], "/networks/back": OURS})
    merged = MergedResponseHandlers(cluster, engine, make_job_starter(nursery), SystemClock())
    assert decode_json_body(await merged.list_networks(request("GET", "/networks"))) == [OURS, BRIDGE]
    shown = {**OURS, "Containers": ATTACHED}
    for name, found in (("back", shown), ("bridge", BRIDGE), ("swarm-7", shown)):
        assert decode_json_body(await merged.inspect_network(request("GET", f"/networks/{name}"))) == found
    gone = await merged.inspect_network(request("GET", "/networks/gone"))
    assert isinstance(gone, Response) and gone.status == 404
    assert decode_json_body(
        await MergedResponseHandlers(
            cluster, EngineBackend(dial_no_engine), make_job_starter(nursery), SystemClock()
        ).list_networks(request("GET", "/networks"))
    ) == [OURS]


async def test_network_with_a_standalone_container_cannot_be_removed(
    engine: EngineBackend, nursery: trio.Nursery
) -> None:
    merged = MergedResponseHandlers(
        make_cluster_handler({"/networks": [OURS], "/networks/back": Response(204)}),
        engine,
        make_job_starter(nursery),
        SystemClock(),
    )
    answer = await merged.remove_network(request("DELETE", "/networks/back"))
    assert isinstance(answer, HttpRejection) and answer.status == 403 and "has active endpoints: x" in answer.text


async def test_a_worker_shows_the_engines_networks(engine: EngineBackend, nursery: trio.Nursery) -> None:
    merged = MergedResponseHandlers(
        make_cluster_handler({"/networks": WORKER}), engine, make_job_starter(nursery), SystemClock()
    )
    overlay = {**BRIDGE_OF_OURS, "Name": "back", "Scope": "swarm", "Driver": "overlay"}
    assert decode_json_body(await merged.list_networks(request("GET", "/networks"))) == [BRIDGE, overlay]
    for name in ("back", "swarm-7", "b" * 64):
        assert decode_json_body(await merged.inspect_network(request("GET", f"/networks/{name}"))) == overlay
    for key, text, found in (
        ("name", "^ba", [overlay]),
        ("name", "^b", [BRIDGE, overlay]),
        ("id", "^b{9}", [overlay]),
        ("driver", "overlay", [overlay]),
        ("scope", "local", []),
    ):
        asked = evolve(request("GET", "/networks"), query={"filters": (json.dumps({key: [text]}),)})
        assert decode_json_body(await merged.list_networks(asked)) == found


async def test_bridge_removed_while_a_worker_inspects_it_returns_404(nursery: trio.Nursery) -> None:
    async with open_fake_engine(FakeEngine({"/networks": make_networks_handler(BRIDGE_OF_OURS)})) as engine:
        merged = MergedResponseHandlers(
            make_cluster_handler({"/networks/back": WORKER}), engine, make_job_starter(nursery), SystemClock()
        )
        answer = await merged.inspect_network(request("GET", "/networks/back"))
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
    merged = MergedResponseHandlers(
        make_cluster_handler({"/networks/create": {"Id": "n"}}), engine, make_job_starter(nursery), SystemClock()
    )
    answer = await merged.create_network(request("POST", "/networks/create", json.dumps(body).encode()))
    assert isinstance(answer, Response if is_ours else ConnectionTakeover)


@pytest.mark.parametrize(
    ("filters", "sent"),
    [
        ("", {"label!": {"swarm.network.number": True}}),
        ('{"until":["5m"]}', {"until": {"5m": True}, "label!": {"swarm.network.number": True}}),
    ],
)
async def test_prune_skips_the_bridges_of_cluster_networks(filters: str, sent: object, nursery: trio.Nursery) -> None:
    got: list[str] = []

    async def prune(request: HttpRequest) -> HandlerResult:
        got.append(request.get_query_value("filters"))
        return json_response({"NetworksDeleted": ["old"]})

    async def ours(request: HttpRequest) -> HandlerResult:
        assert request.query["used"] == ("back",), "a container is on it"
        return json_response({"NetworksDeleted": ["idle"]})

    fake = {
        "/networks/prune": prune,
        "/networks": make_networks_handler(BRIDGE_OF_OURS),
        "/networks/swarm-7": BRIDGE_OF_OURS,
    }
    async with open_fake_engine(FakeEngine(fake)) as engine:
        handler = MergedResponseHandlers(
            make_cluster_handler({"/networks/prune": ours}), engine, make_job_starter(nursery), SystemClock()
        ).prune_networks
        async with connect_to_handler(handler) as client:
            answer = await client.ask("POST", f"/networks/prune?filters={quote(filters)}")
    assert answer.status == 200 and json.loads(answer.body) == {"NetworksDeleted": ["idle", "old"]}
    assert json.loads(got[0]) == sent


async def test_a_prune_that_could_remove_our_bridges_is_refused(engine: EngineBackend, nursery: trio.Nursery) -> None:
    asked = evolve(request("POST", "/networks/prune"), query={"filters": ('{"label!":["keep"]}',)})
    answer = await MergedResponseHandlers(
        make_cluster_handler({}), engine, make_job_starter(nursery), SystemClock()
    ).prune_networks(asked)
    assert isinstance(answer, HttpRejection) and answer.status == 400


async def test_cluster_and_engine_events_are_merged_as_complete_lines(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    async def parts(*all: bytes, then_wait: bool) -> AsyncGenerator[bytes, None]:
        for part in all:
            await trio.sleep(1)
            yield part
        if then_wait:
            await trio.sleep_forever()

    fake = FakeEngine({"/events": Response(body=parts(b'{"a":', b"1}\n{", b'"a":2}\n', then_wait=False))})
    async with open_fake_engine(fake) as engine:
        ours = Response(body=parts(b'{"b":1}\n', then_wait=True))
        merged = MergedResponseHandlers(
            make_cluster_handler({"/events": ours}), engine, make_job_starter(nursery), SystemClock()
        )
        answer = await merged.stream_events(request("GET", "/events"))
        assert isinstance(answer, Response) and not isinstance(answer.body, bytes)
        got = [line async for line in answer.body]
    assert sorted(got) == [b'{"a":1}\n', b'{"a":2}\n', b'{"b":1}\n']


async def test_cluster_events_are_included_whenever_the_node_is_a_manager(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    """A client may keep following events while the node joins a cluster, is promoted, is demoted, and leaves."""

    async def engine_events() -> AsyncGenerator[bytes, None]:
        yield b'{"a":1}\n'
        await trio.sleep(60)
        yield b'{"a":2}\n'

    async def events_of_term(number: int) -> AsyncGenerator[bytes, None]:
        yield b'{"b":%d}\n' % number

    answers: list[HandlerResult] = [
        WORKER,
        WORKER,
        Response(body=events_of_term(1)),
        WORKER,
        Response(body=events_of_term(2)),
    ]
    asked: list[bool] = []

    async def cluster(request: HttpRequest) -> HandlerResult:
        asked.append("since" in request.query)
        return answers.pop(0) if answers else WORKER

    async with open_fake_engine(FakeEngine({"/events": Response(body=engine_events())})) as engine:
        answer = await MergedResponseHandlers(cluster, engine, make_job_starter(nursery), SystemClock()).stream_events(
            request("GET", "/events")
        )
        assert isinstance(answer, Response) and not isinstance(answer.body, bytes)
        assert [line async for line in answer.body] == [b'{"a":1}\n', b'{"b":1}\n', b'{"b":2}\n', b'{"a":2}\n']
    assert asked[0] is False and all(asked[1:]), "none is lost in between"
