"""The Docker Swarm that services are taken over from: reads it, and stops and starts its services."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from swarm.docker_api.swarm_import import DockerSwarm, is_live
from swarm.ports.clock import monotonic_seconds, pause
from swarm.runtime.errors import ErrorCode, SwarmError

TIMEOUT_S = 30
STOP_S_MAX = 60.0
"""Seconds that tasks may take to stop beyond their grace period."""
POLL_S = 0.2
NOWHERE = "node.id==none"
"""A constraint that no node meets. It stops a global service, which has no number of replicas."""


class OldSwarm:
    """The Docker Swarm whose manager has its engine at `host`. Its methods raise `SwarmError`."""

    def __init__(self, host: str) -> None:
        self.host = host
        self._client: Any = None

    def read(self) -> DockerSwarm:
        """All of its objects that matter for a move."""
        with self._connected() as client:
            return DockerSwarm(
                client.services(), client.networks(), client.secrets(), client.configs(), client.tasks(), client.nodes()
            )

    def stop(self, id: str, grace_s: float) -> Callable[[], None]:
        """Stop a service's tasks, and wait until they have ended. Returns what starts them again."""
        with self._connected() as client:
            spec = client.inspect_service(id)["Spec"]
        placement = spec["TaskTemplate"].get("Placement") or {}
        stopped, same = {"mode": {"Replicated": {"Replicas": 0}}}, {"mode": spec["Mode"]}
        if "Replicated" not in spec["Mode"]:
            nowhere = {**placement, "Constraints": [*(placement.get("Constraints") or ()), NOWHERE]}
            stopped, same = ({"task_template": {"Placement": each}} for each in (nowhere, placement))
        self._update(id, stopped)
        try:
            self._wait_for_end(id, grace_s + STOP_S_MAX)
        except (SwarmError, KeyboardInterrupt):
            self._update(id, same)
            raise
        return lambda: self._update(id, same)

    def _wait_for_end(self, id: str, s_max: float) -> None:
        until_s = monotonic_seconds() + s_max
        with self._connected() as client:
            while any(map(is_live, client.tasks({"service": id}))):
                if monotonic_seconds() > until_s:
                    raise SwarmError(ErrorCode.TIMEOUT, f"its tasks there have not stopped after {s_max:g} s")
                pause(POLL_S)

    def _update(self, id: str, changes: dict[str, Any]) -> None:
        with self._connected() as client:
            version = client.inspect_service(id)["Version"]["Index"]
            client.update_service(id, version, fetch_current_spec=True, **changes)

    @contextmanager
    def _connected(self) -> Iterator[Any]:
        from docker.errors import DockerException
        from requests.exceptions import RequestException

        from swarm.executors.docker.connection.client import connect

        try:
            if self._client is None:
                self._client = connect({**os.environ, "DOCKER_HOST": self.host}, self.host, TIMEOUT_S)
            yield self._client
        except (DockerException, RequestException) as error:
            text = getattr(error, "explanation", None) or error
            raise SwarmError(ErrorCode.UNAVAILABLE, f"the Docker Swarm at {self.host} refuses: {text}") from None
