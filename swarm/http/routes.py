"""Finds the handler for a request by its method and path.

A pattern is a path in which `{name}` matches one segment, such as `/services/{id}/update`. Any path may start with a
version, as in `/v1.41/services`. Literal segments take precedence over parameters, regardless of the order of the
routes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from urllib.parse import unquote

from attrs import evolve

from swarm.classes import frozen
from swarm.http.values import Handler, HttpRejection, HttpRequest

_VERSION_PREFIX_PATTERN = re.compile(r"/v([0-9]{1,4})\.([0-9]{1,4})(?=/|\Z)")
NOT_FOUND = HttpRejection(404, "page not found")


@frozen
class Route:
    """The handler for one method and pattern. A GET route also serves HEAD, without the body."""

    method: str
    pattern: str
    handler: Handler


@frozen
class RouteMatch:
    """A matched handler, and the request with its path parameters filled in."""

    handler: Handler
    request: HttpRequest


class Routes:
    """A table of routes."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._routes: dict[int, list[tuple[tuple[str, ...], Route]]] = {}
        """The routes, grouped by their number of path segments. Within a group, literal segments sort before parameters."""
        for route in routes:
            parts = tuple(route.pattern.split("/"))
            self._routes.setdefault(len(parts), []).append((parts, route))
        for alike in self._routes.values():
            alike.sort(key=lambda entry: [part.startswith("{") for part in entry[0]])

    def find(self, request: HttpRequest) -> RouteMatch | HttpRejection:
        """Return the handler for a request, 404 for an unknown path, or 405 if the path does not support the method."""
        parts = request.path.split("/")
        elsewhere = False
        for pattern, route in self._routes.get(len(parts), ()):
            parameters = _match_pattern(pattern, parts)
            if parameters is None:
                continue
            if route.method == request.method or (route.method, request.method) == ("GET", "HEAD"):
                return RouteMatch(route.handler, evolve(request, parameters=parameters))
            elsewhere = True
        return HttpRejection(405, f"{request.path} does not support {request.method}") if elsewhere else NOT_FOUND


def split_version(path: str) -> tuple[tuple[int, int] | None, str]:
    """Split a path into its version prefix, or None if it has none, and the remaining path."""
    match = _VERSION_PREFIX_PATTERN.match(path)
    if match is None:
        return None, path
    return (int(match[1]), int(match[2])), path[match.end() :] or "/"


def _match_pattern(pattern: tuple[str, ...], path_segments: list[str]) -> dict[str, str] | None:
    parameters = {}
    for expected, part in zip(pattern, path_segments, strict=True):
        if expected.startswith("{"):
            if not part:
                return None
            parameters[expected[1:-1]] = unquote(part)
        elif expected != part:
            return None
    return parameters
