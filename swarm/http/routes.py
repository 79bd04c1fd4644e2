"""Finds the handler of a request by its method and path. Pure.

A pattern is a path in which `{name}` matches one part: `/services/{id}/update`. Every path may begin with a version, as
in `/v1.41/services`. Fixed parts take precedence over named ones, in any order of the table.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from urllib.parse import unquote

from attrs import evolve, frozen

from swarm.http.values import Handler, HttpRequest, Refusal

_VERSION = re.compile(r"/v([0-9]{1,4})\.([0-9]{1,4})(?=/|\Z)")
NOT_FOUND = Refusal(404, "page not found")


@frozen
class Route:
    """The handler for one method and pattern. A route for GET answers HEAD too, without the body."""

    method: str
    pattern: str
    handler: Handler


@frozen
class Found:
    """The handler of a request, and the request with the parameters of its path."""

    handler: Handler
    request: HttpRequest


class Routes:
    """A table of routes."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._routes: dict[int, list[tuple[tuple[str, ...], Route]]] = {}
        """By the number of parts, fixed parts first."""
        for route in routes:
            parts = tuple(route.pattern.split("/"))
            self._routes.setdefault(len(parts), []).append((parts, route))
        for alike in self._routes.values():
            alike.sort(key=lambda each: [part.startswith("{") for part in each[0]])

    def find(self, request: HttpRequest) -> Found | Refusal:
        """The request's handler. 404 for an unknown path, 405 for a known one with another method."""
        parts = request.path.split("/")
        elsewhere = False
        for pattern, route in self._routes.get(len(parts), ()):
            parameters = _match(pattern, parts)
            if parameters is None:
                continue
            if route.method == request.method or (route.method, request.method) == ("GET", "HEAD"):
                return Found(route.handler, evolve(request, parameters=parameters))
            elsewhere = True
        return Refusal(405, f"{request.path} does not take {request.method}") if elsewhere else NOT_FOUND


def split_version(path: str) -> tuple[tuple[int, int] | None, str]:
    """The version in front of a path, and the rest."""
    found = _VERSION.match(path)
    if found is None:
        return None, path
    return (int(found[1]), int(found[2])), path[found.end() :] or "/"


def _match(pattern: tuple[str, ...], parts: list[str]) -> dict[str, str] | None:
    parameters = {}
    for wanted, part in zip(pattern, parts, strict=True):
        if wanted.startswith("{"):
            if not part:
                return None
            parameters[wanted[1:-1]] = unquote(part)
        elif wanted != part:
            return None
    return parameters
