"""Times Docker Swarm's containers the way `rollout` times ours, on the same engine and in the same run."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Any

from benchmarks._engine import IMAGE
from benchmarks._scale import scaled

PATIENCE_S = scaled(120.0, 30.0)
"""The timeout in seconds for each Docker Swarm step. A step that times out is recorded as taking this long."""
LOOK_S = 0.02
"""Seconds between polls of a service. Each poll costs the engine a tenth of this time."""


THREADS = 8


class BareEngine:
    """A baseline that starts the same containers with engine calls alone, which no orchestrator can beat."""

    def __init__(self, api: Any) -> None:
        self.api = api

    def timed_create(self, name: str, replicas: int) -> float:
        """Return the seconds from the first call until all containers are running."""

        def start(number: int) -> str:
            config = {"Image": IMAGE, "HostConfig": {"NetworkMode": "host"}}
            made: str = self.api.create_container_from_config(config, f"{name}-{number}")["Id"]
            self.api.start(made)
            return made

        with ThreadPoolExecutor(THREADS) as threads:
            began = time.perf_counter()
            found = list(threads.map(start, range(replicas)))
            took = time.perf_counter() - began
            list(threads.map(lambda container: self.api.remove_container(container, force=True), found))
        return took


class DockerSwarm:
    """A client that manages services of sleeping containers through the API of an engine in swarm mode."""

    def __init__(self, api: Any) -> None:
        self.api = api

    def create(self, name: str, replicas: int) -> str:
        """Create a service, wait until all its tasks are running, and return its ID."""
        from docker.types import ServiceMode, UpdateConfig

        with self._starts(name) as starts:
            made = self.api.create_service(
                self._task(0),
                name=name,
                mode=ServiceMode("replicated", replicas),
                update_config=UpdateConfig(parallelism=2, delay=0, monitor=1),
                networks=["host"],
            )
            for _ in islice(starts, replicas):
                pass
        service: str = made["ID"]
        self._until(service, lambda running: len(running) == replicas)
        return service

    def timed_create(self, name: str, replicas: int) -> float:
        """Return the seconds from the create request until all tasks are running."""
        began = time.perf_counter()
        service = self.create(name, replicas)
        took = time.perf_counter() - began
        self.remove(service)
        return took

    def timed_update(self, service: str, number: int) -> float:
        """Return the seconds from the update request until all new tasks are running and no old task is."""
        old = {task["ID"] for task in self._running(service)}
        began = time.perf_counter()
        self._change(service, lambda spec: spec["TaskTemplate"].update(ForceUpdate=number))
        self._until(service, lambda running: len(running) == len(old) and not {one["ID"] for one in running} & old)
        return time.perf_counter() - began

    def timed_to_zero(self, service: str, replicas: int) -> float:
        """Return the seconds from the scale request until no task is running. An empty service is scaled up first."""
        if len(self._running(service)) != replicas:
            self._scale(service, replicas)
            self._until(service, lambda running: len(running) == replicas)
        began = time.perf_counter()
        self._scale(service, 0)
        self._until(service, lambda running: not running)
        return time.perf_counter() - began

    def remove(self, service: str) -> None:
        """Remove the service and wait until its containers are gone. This step is not timed, so kill the containers
        directly, because Docker Swarm is slow to do it.
        """
        from docker.errors import APIError

        self.api.remove_service(service)
        filters = {"label": f"com.docker.swarm.service.id={service}"}

        def remove(container: dict[str, Any]) -> None:
            with suppress(APIError):  # Docker Swarm may be removing it concurrently
                self.api.remove_container(container["Id"], force=True)

        def are_gone() -> bool:
            with ThreadPoolExecutor(THREADS) as threads:
                return not list(threads.map(remove, self.api.containers(all=True, filters=filters)))

        _wait(are_gone)

    @contextmanager
    def _starts(self, name: str) -> Iterator[Iterator[object]]:
        """Yield a stream with one event per started container of the service, which ends after `PATIENCE_S`.

        Waiting for events costs the engine nothing, whereas polling thirty tasks would take a tenth of its time.
        """
        filters = {"event": "start", "label": f"com.docker.swarm.service.name={name}"}
        stream = self.api.events(until=int(time.time() + PATIENCE_S), filters=filters)
        try:
            yield stream
        finally:
            stream.close()

    def _task(self, number: int) -> Any:
        from docker.types import ContainerSpec, RestartPolicy, TaskTemplate

        sleeper = ContainerSpec(IMAGE, stop_signal="SIGKILL")
        return TaskTemplate(sleeper, restart_policy=RestartPolicy(delay=0), force_update=number)

    def _change(self, service: str, change: Callable[[dict[str, Any]], None]) -> None:
        found = self.api.inspect_service(service)
        change(found["Spec"])
        url = self.api._url("/services/{0}/update", service)
        answer = self.api._post_json(url, data=found["Spec"], params={"version": found["Version"]["Index"]})
        answer.raise_for_status()

    def _scale(self, service: str, replicas: int) -> None:
        self._change(service, lambda spec: spec["Mode"]["Replicated"].update(Replicas=replicas))

    def _running(self, service: str) -> list[dict[str, Any]]:
        tasks = self.api.tasks(filters={"service": service})
        return [task for task in tasks if task["Status"]["State"] == "running"]

    def _until(self, service: str, holds: Callable[[Collection[dict[str, Any]]], bool]) -> None:
        _wait(lambda: holds(self._running(service)))


def _wait(holds: Callable[[], bool]) -> None:
    end = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > end:
            print(f"Docker Swarm did not reach the wanted state within {PATIENCE_S:g} s")
            return
        time.sleep(LOOK_S)
