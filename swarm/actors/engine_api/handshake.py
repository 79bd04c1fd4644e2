"""Answers clients' first questions: whether this is an engine, and which versions of the API it supports."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import swarm
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.versions import HIGHEST, LOWEST, Version, read_version, version_text
from swarm.http.values import Answer, Headers, HttpRequest, Refusal, json_response, text_response
from swarm.ports.system.machine import architecture

PRODUCT = f"28.0.0+swarm{swarm.__version__}"
"""The version that is reported without an engine. Programs compare it with Docker's, so it must not begin with 0."""
MACHINES = {"x86_64": "amd64", "aarch64": "arm64"}
"""Go's names of architectures."""
PING_HEADERS = (("Cache-Control", "no-cache, no-store, must-revalidate"), ("Pragma", "no-cache"))


class Greetings:
    """Answers `/_ping` and `/version`, and knows the headers of every answer."""

    def __init__(self, state: Callable[[], str], engine: EngineBackend) -> None:
        """`state` returns what `/_ping` reports about the cluster, such as `active/manager`."""
        self._state = state
        self._engine = engine

    @property
    def headers(self) -> Headers:
        """The headers that every answer has."""
        return (
            ("Api-Version", version_text(self._offered)),
            ("Docker-Experimental", "false"),
            ("Ostype", "linux"),
            ("Server", f"Docker/{PRODUCT} (linux)"),
        )

    @property
    def _offered(self) -> Version:
        """The engine's version if it is lower, since clients use one version for everything."""
        return min(HIGHEST, self._engine.speaks or HIGHEST)

    async def ping(self, request: HttpRequest) -> Answer:
        """Offer the highest version that both the cluster and the engine support."""
        asked = await self._engine.ask("GET", "/_ping")
        builder = "" if isinstance(asked, Refusal) else asked.header("Builder-Version")
        state = ("Swarm", self._state())
        extra = (("Builder-Version", builder), state) if builder else (state,)
        return text_response("OK").with_headers(*PING_HEADERS, *extra)

    async def version(self, request: HttpRequest) -> Answer:
        """The engine's versions, limited to those that are served here."""
        asked = await self._engine.ask("GET", "/version")
        about: dict[str, Any] = {} if isinstance(asked, Refusal) else asked.value or {}
        about.setdefault("Version", PRODUCT)
        about.setdefault("Os", "linux")
        about.setdefault("Arch", MACHINES.get(architecture(), architecture()))
        lowest = max(LOWEST, read_version(about.get("MinAPIVersion", "")) or LOWEST)
        return json_response(
            {**about, "ApiVersion": version_text(self._offered), "MinAPIVersion": version_text(lowest)}
        )
