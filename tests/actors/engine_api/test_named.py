"""Cluster networks and engine networks with ambiguous names and IDs."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.engine_api.dispatch import ApiDispatcher
from swarm.http.routes import Route
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response
from swarm.ports.clock import SystemClock
from tests.actors.engine_api.engines import FakeEngine, make_job_starter, open_fake_engine
from tests.http.client import connect_to_handler

BACK = {"Name": "back", "Id": "db" + "x" * 23}


@pytest.mark.parametrize(
    ("name", "removed"), [("db", "engine"), ("dbx", "cluster"), ("back", "cluster"), (BACK["Id"], "cluster")]
)
async def test_exact_name_takes_precedence_over_an_id_prefix(name: str, removed: str, nursery: trio.Nursery) -> None:
    """The engine has a network named `db`, and a cluster network has an ID that starts with `db`."""
    gone: list[str] = []

    async def show(request: HttpRequest) -> HandlerResult:
        who = request.parameters["id"]
        return json_response(BACK) if who == "back" or BACK["Id"].startswith(who) else HttpRejection(404, "not found")

    async def remove(request: HttpRequest) -> HandlerResult:
        gone.append("cluster")
        return Response(204)

    async def of_engine(request: HttpRequest) -> HandlerResult:
        if request.method == "DELETE":
            gone.append("engine")
            return Response(204)
        return json_response({"Name": "db", "Id": "f" * 64, "Labels": {}})

    routes = (Route("GET", "/networks/{id}", show), Route("DELETE", "/networks/{id}", remove))
    async with open_fake_engine(FakeEngine({"/networks/db": of_engine})) as engine:
        front = ApiDispatcher(engine, make_job_starter(nursery), SystemClock())
        front.set_routes(routes, lambda: "active/manager")
        async with connect_to_handler(front.handle_request) as client:
            assert (await client.ask("DELETE", f"/v1.41/networks/{name}")).status == 204
    assert gone == [removed]
