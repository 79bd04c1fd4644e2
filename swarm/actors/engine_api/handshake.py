"""Handles `/_ping` and `/version`, with which clients detect an engine and negotiate the API version."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import swarm
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.versions import (
    API_VERSION_MAX,
    API_VERSION_MIN,
    ApiVersion,
    format_api_version,
    parse_api_version,
)
from swarm.http.values import HandlerResult, Headers, HttpRejection, HttpRequest, json_response, text_response
from swarm.ports.system.machine import get_architecture

PRODUCT_VERSION = f"28.0.0+swarm{swarm.__version__}"
"""The product version to report when there is no engine. Clients compare it with Docker versions, so the major version
must not be 0.
"""
GO_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
"""Go's name for each CPU architecture."""
PING_HEADERS = (("Cache-Control", "no-cache, no-store, must-revalidate"), ("Pragma", "no-cache"))


class HandshakeHandlers:
    """The handlers for `/_ping` and `/version`, and the source of the headers that every response has."""

    def __init__(self, get_swarm_state: Callable[[], str], engine: EngineBackend) -> None:
        """Create the handlers. `get_swarm_state` returns the cluster state that `/_ping` reports, such as `active/manager`."""
        self._get_swarm_state = get_swarm_state
        self._engine = engine

    @property
    def headers(self) -> Headers:
        """The headers that every response has."""
        return (
            ("Api-Version", format_api_version(self._advertised_version)),
            ("Docker-Experimental", "false"),
            ("Ostype", "linux"),
            ("Server", f"Docker/{PRODUCT_VERSION} (linux)"),
        )

    @property
    def _advertised_version(self) -> ApiVersion:
        """The API version to advertise, which is the lower of this server's version and the engine's. The lower version
        is needed because clients use one version for all requests.
        """
        return min(API_VERSION_MAX, self._engine.api_version or API_VERSION_MAX)

    async def ping(self, request: HttpRequest) -> HandlerResult:
        """Advertise the highest API version that both the cluster and the engine support."""
        response = await self._engine.ask("GET", "/_ping")
        builder = "" if isinstance(response, HttpRejection) else response.get_header("Builder-Version")
        state = ("Swarm", self._get_swarm_state())
        extra = (("Builder-Version", builder), state) if builder else (state,)
        return text_response("OK").copy_with_headers(*PING_HEADERS, *extra)

    async def get_version(self, request: HttpRequest) -> HandlerResult:
        """Return the engine's version information, with the API version range narrowed to what is served here."""
        response = await self._engine.ask("GET", "/version")
        about: dict[str, Any] = {} if isinstance(response, HttpRejection) else response.value or {}
        about.setdefault("Version", PRODUCT_VERSION)
        about.setdefault("Os", "linux")
        about.setdefault("Arch", GO_ARCHITECTURES.get(get_architecture(), get_architecture()))
        lowest = max(API_VERSION_MIN, parse_api_version(about.get("MinAPIVersion", "")) or API_VERSION_MIN)
        return json_response(
            {
                **about,
                "ApiVersion": format_api_version(self._advertised_version),
                "MinAPIVersion": format_api_version(lowest),
            }
        )
