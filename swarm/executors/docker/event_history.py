"""Provides the past events of a task's container, from which `exit_causes.py` decides why it exited.

The engine keeps only its last 256 events, and only in memory. A recorder process (`ports/system/event_recorder.py`)
therefore copies them to a file for each task. An event is either so recent that the engine still has it, or old enough
for the recorder to have written it, so nothing has to wait for the recorder. An engine that is reached over the network
has no recorder.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

import trio

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.docker.config import LABEL_NODE_ID
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.connection.streams import InterruptibleStream
from swarm.executors.docker.exit_causes import ContainerEvent, has_exit_event, parse_events, select_last_run
from swarm.model.ids import NodeId, TaskId
from swarm.ports.clock import SystemClock
from swarm.ports.storage import disk
from swarm.ports.system import processes
from swarm.ports.system.event_recorder import OPEN_SUFFIX, start_recorder

if TYPE_CHECKING:
    from docker import APIClient

log = logging.getLogger("swarm.docker")

REPAIR_INTERVAL_S = 10.0
"""Seconds between checks that the recorder runs. It exits with an engine whose containers survive (`live-restore`)."""
SINCE_ENGINE_START = "1"
"""A value of `since` that selects every event that the engine still has. It reads 0 as no value."""


class EventHistory:
    """The events of one node's containers. The recorded ones are kept in `directory`."""

    def __init__(self, engine: Engine, directory: str) -> None:
        self._engine = engine
        self._node_id: NodeId | None = None
        """The node that the containers belong to, or None until one of them has been recorded."""
        self._directory = directory
        self._recorder_pid: int | None = None

    @property
    def _is_engine_local(self) -> bool:
        return self._engine.address.startswith("unix://")

    def record(self, workload: Workload, container_id: str) -> None:
        """Record the events of the task's container until `forget` is called. A failure does not affect the task."""
        if not self._is_engine_local:
            return
        task_id, self._node_id = workload.task_id, workload.node_id
        try:
            disk.make_directory(self._directory)
            disk.close([disk.open_append(f"{self._directory}/{task_id}.{container_id}{OPEN_SUFFIX}")])
            self._ensure_recorder()
        except OSError as error:
            log.warning("cannot record the events of task %s: %s", task_id, error)

    def forget(self, task_id: TaskId) -> None:
        """Delete the task's events. Call this before removing its container, whose last event may end the recorder."""
        with suppress(OSError):
            for path in self._list_files(task_id):
                disk.remove_tree(path)

    def read_recorded(self, task_id: TaskId) -> list[ContainerEvent]:
        """Return the task's recorded events. The latest may be missing, and some may appear twice."""
        with suppress(OSError):
            return [event for path in self._list_files(task_id) for event in parse_events(disk.read_bytes(path))]
        return []

    def find_running_container(self, task_id: TaskId) -> str:
        """Return the ID of the task's recorded container if it has a process on this host, or else an empty string. The
        engine is not asked.
        """
        with suppress(OSError):
            for path in self._list_files(task_id):
                container_id = path.split(".")[-2]
                if any(container_id in processes.read_cgroup_paths(it.id.pid) for it in processes.iter_processes()):
                    return container_id
        return ""

    def _list_files(self, task_id: TaskId) -> list[str]:
        names = disk.list_directory(self._directory)
        return [f"{self._directory}/{name}" for name in names if name.startswith(f"{task_id}.")]

    async def fetch_last_run(self, task_id: TaskId, found: Mapping[str, Any]) -> list[ContainerEvent]:
        """Return the events of an exited container's last run. Raises `TemporaryError` if the engine does not respond."""
        events = select_last_run(self.read_recorded(task_id), found)
        if has_exit_event(events):
            return events
        try:
            recent = await self._engine.call(lambda api: self._read_recent(api, found["Id"]), is_read=True)
        except TemporaryError:
            raise
        except ExecutorError as error:  # a proxy or an authorization plugin may forbid the request for good
            log.warning("cannot tell whether task %s was stopped from outside: %s", task_id, error)
            recent = b""
        return [*select_last_run(self.read_recorded(task_id), found), *select_last_run(parse_events(recent), found)]

    async def run_repair_loop(self) -> None:
        """Restart the recorder whenever it is needed and has exited."""
        while True:
            await trio.sleep(REPAIR_INTERVAL_S)
            with suppress(OSError):  # the engine is not running
                self._reap_recorder()
                if self._node_id and any(name.endswith(OPEN_SUFFIX) for name in disk.list_directory(self._directory)):
                    self._ensure_recorder()

    def _ensure_recorder(self) -> None:
        url = f"/events?{urlencode(_build_query({'label': [f'{LABEL_NODE_ID}={self._node_id}']}))}"
        pid = start_recorder(self._directory, self._engine.address.removeprefix("unix://"), url)
        if pid is not None:
            self._reap_recorder()
            self._recorder_pid = pid

    def _reap_recorder(self) -> None:
        if self._recorder_pid is not None:
            processes.reap(self._recorder_pid)
            if processes.stat(self._recorder_pid) is None:
                self._recorder_pid = None

    def _read_recent(self, api: APIClient, container: str) -> bytes:
        # The response ends when the engine's own clock has reached `until`.
        is_local = self._is_engine_local
        now = SystemClock().now() if is_local else datetime.fromisoformat(api.info()["SystemTime"]).timestamp()
        query = {**_build_query({"container": [container]}), "until": f"{now:.9f}"}
        with InterruptibleStream().open_response(api, "/events", query) as response:
            return bytes(response.content)


def _build_query(filters: Mapping[str, list[str]]) -> dict[str, str]:
    selection = {"type": ["container"], "event": ["kill", "die", "destroy"], **filters}
    return {"filters": json.dumps(selection), "since": SINCE_ENGINE_START}
