"""Tests that requests are routed by method and path, regardless of the order of the route table."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.http.routes import Route, RouteMatch, Routes, split_version
from swarm.http.values import Body, HandlerResult, HttpRejection, HttpRequest, text_response


class NoBody:
    async def read(self, limit: int = 0) -> bytes | HttpRejection:
        return b""


BODY: Body = NoBody()
REQUEST = HttpRequest("GET", "/", "/", {}, (), BODY)


def handler(name: str) -> Route:
    method, _, pattern = name.partition(" ")

    async def answer(request: HttpRequest) -> HandlerResult:
        return text_response(name)

    answer.__name__ = name
    return Route(method, pattern, answer)


TABLE = [
    handler(name)
    for name in (
        "GET /services/{id}",
        "DELETE /services/{id}",
        "POST /services/create",
        "POST /services/{id}/update",
        "GET /services",
        "POST /{kind}/create",
    )
]


@pytest.mark.parametrize(
    ("asked", "found", "parameters"),
    [
        ("GET /services", "GET /services", {}),
        ("GET /services/a%2Fb%20c", "GET /services/{id}", {"id": "a/b c"}),
        ("HEAD /services/a", "GET /services/{id}", {"id": "a"}),
        ("POST /services/create", "POST /services/create", {}),
        ("POST /secrets/create", "POST /{kind}/create", {"kind": "secrets"}),
        ("POST /services/create/update", "POST /services/{id}/update", {"id": "create"}),
        ("PUT /services", 405, {}),
        ("GET /services/", 404, {}),
        ("GET /", 404, {}),
        ("GET /services/a/b/c/d", 404, {}),
    ],
)
def test_request_is_routed_to_its_handler(asked: str, found: str | int, parameters: dict[str, str]) -> None:
    method, _, path = asked.partition(" ")
    for table in (TABLE, TABLE[::-1]):
        got = Routes(table).find(evolve(REQUEST, method=method, path=path))
        if isinstance(got, RouteMatch):
            assert (got.handler.__name__, got.request.parameters) == (found, parameters)  # type: ignore[attr-defined]  # a function
        else:
            assert got.status == found


@pytest.mark.parametrize(
    ("path", "version", "rest"),
    [
        ("/v1.41/services", (1, 41), "/services"),
        ("/v1.41", (1, 41), "/"),
        ("/v1.41x/services", None, "/v1.41x/services"),
        ("/volumes", None, "/volumes"),
    ],
)
def test_api_version_prefix_is_split_from_the_path(path: str, version: tuple[int, int] | None, rest: str) -> None:
    assert split_version(path) == (version, rest)


@given(st.text(st.characters(codec="ascii"), max_size=40))
def test_any_path_is_routed_or_rejected(path: str) -> None:
    assert isinstance(Routes(TABLE).find(evolve(REQUEST, path=path)), RouteMatch | HttpRejection)
