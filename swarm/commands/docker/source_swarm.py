"""Reads the state of the Docker Swarm that is the source of an import, and stops and restarts its services."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from swarm.commands.common.progress import Done, Goal, Pending, Status, WaitOptions, poll_locally, try_wait_for
from swarm.docker_api.swarm_import import DockerSwarmState, is_docker_task_live
from swarm.runtime.errors import ErrorCode, SwarmError

ENGINE_TIMEOUT_S = 30
STOP_MARGIN_S = 60.0
"""Seconds that tasks may take to stop beyond their grace period."""
POLL_INTERVAL_S = 0.2
UNSATISFIABLE_CONSTRAINT = "node.id==none"
"""A placement constraint that no node satisfies. It is used to stop a global service, which cannot be scaled to zero."""


class SourceSwarm:
    """A client for the Docker Swarm whose manager's engine is at `host`. Its methods raise `SwarmError`."""

    def __init__(self, host: str) -> None:
        self.host = host
        self._client: Any = None

    def read(self) -> DockerSwarmState:
        """Read all objects that are relevant to an import."""
        with self._open_engine_client() as client:
            return DockerSwarmState(
                client.services(), client.networks(), client.secrets(), client.configs(), client.tasks(), client.nodes()
            )

    def stop(self, id: str, grace_s: float) -> Callable[[], None]:
        """Stop a service's tasks and wait until they have exited. Return a function that starts them again."""
        with self._open_engine_client() as client:
            spec = client.inspect_service(id)["Spec"]
        placement = spec["TaskTemplate"].get("Placement") or {}
        stopped, same = {"mode": {"Replicated": {"Replicas": 0}}}, {"mode": spec["Mode"]}
        if "Replicated" not in spec["Mode"]:
            nowhere = {**placement, "Constraints": [*(placement.get("Constraints") or ()), UNSATISFIABLE_CONSTRAINT]}
            stopped, same = ({"task_template": {"Placement": value}} for value in (nowhere, placement))
        self._update_service(id, stopped)
        try:
            self._wait_until_stopped(id, grace_s + STOP_MARGIN_S)
        except (SwarmError, KeyboardInterrupt):
            # Do not leave the service stopped if the import cannot continue.
            self._update_service(id, same)
            raise
        return lambda: self._update_service(id, same)

    def _wait_until_stopped(self, id: str, timeout_s: float) -> None:
        def describe(tasks: list[Any]) -> Status:
            return Pending() if any(map(is_docker_task_live, tasks)) else Done()

        goal = Goal("the shutdown of the service's tasks in the Docker Swarm", survives_interrupt=False)
        with self._open_engine_client() as client:
            source = poll_locally(lambda: client.tasks({"service": id}), POLL_INTERVAL_S)
            if not try_wait_for(source, describe, WaitOptions(timeout_s=timeout_s), goal).is_done:
                raise SwarmError(ErrorCode.TIMEOUT, f"{goal.subject} has not finished after {timeout_s:g} s")

    def _update_service(self, id: str, changes: dict[str, Any]) -> None:
        with self._open_engine_client() as client:
            version = client.inspect_service(id)["Version"]["Index"]
            client.update_service(id, version, fetch_current_spec=True, **changes)

    @contextmanager
    def _open_engine_client(self) -> Iterator[Any]:
        from docker.errors import DockerException
        from requests.exceptions import RequestException

        from swarm.executors.docker.connection.client import connect

        try:
            if self._client is None:
                self._client = connect({**os.environ, "DOCKER_HOST": self.host}, self.host, ENGINE_TIMEOUT_S)
            yield self._client
        except (DockerException, RequestException) as error:
            text = getattr(error, "explanation", None) or error
            raise SwarmError(
                ErrorCode.UNAVAILABLE, f"a request to the Docker Swarm at {self.host} failed: {text}"
            ) from None
