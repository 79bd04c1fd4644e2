"""Networks of the cluster and of the engine whose names and ids look alike."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.engine_api.dispatch import Front
from swarm.http.routes import Route
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_response
from swarm.ports.clock import SystemClock
from tests.actors.engine_api.engines import FakeEngine, engine_of, jobs
from tests.http.client import connected

BACK = {"Name": "back", "Id": "db" + "x" * 23}


@pytest.mark.parametrize(
    ("name", "removed"), [("db", "engine"), ("dbx", "cluster"), ("back", "cluster"), (BACK["Id"], "cluster")]
)
async def test_the_beginning_of_an_id_does_not_hide_a_whole_name(
    name: str, removed: str, nursery: trio.Nursery
) -> None:
    """The engine has a network `db`, and one of the cluster has an id that begins with it."""
    gone: list[str] = []

    async def show(request: HttpRequest) -> Answer:
        who = request.parameters["id"]
        return json_response(BACK) if who == "back" or BACK["Id"].startswith(who) else Refusal(404, "not found")

    async def remove(request: HttpRequest) -> Answer:
        gone.append("cluster")
        return Response(204)

    async def of_engine(request: HttpRequest) -> Answer:
        if request.method == "DELETE":
            gone.append("engine")
            return Response(204)
        return json_response({"Name": "db", "Id": "f" * 64, "Labels": {}})

    routes = (Route("GET", "/networks/{id}", show), Route("DELETE", "/networks/{id}", remove))
    async with engine_of(FakeEngine({"/networks/db": of_engine})) as engine:
        front = Front(engine, jobs(nursery), SystemClock())
        front.show(routes, lambda: "active/manager")
        async with connected(front.answer) as client:
            assert (await client.ask("DELETE", f"/v1.41/networks/{name}")).status == 204
    assert gone == [removed]
