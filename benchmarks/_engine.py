"""Runs a private Docker Engine in a network namespace, as a single-node Docker Swarm."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from swarm.executors.docker.config import LABEL_TASK_ID
from tests.lab.dead_runs import unmount_below
from tests.lab.network import new_space

TOOLS = ("dockerd", "ip", "iptables", "nsenter", "busybox")
IMAGE = "swarm-bench-busybox:1"
"""The tag is not `latest`, which Nomad would try to pull for every task."""
DOCKERFILE = 'FROM scratch\nCOPY busybox /bin/busybox\nCMD ["/bin/busybox", "sleep", "600"]\n'
START_S_MAX = 180.0


def why_not() -> str:
    """Return the reason why no engine can be started on this host, or an empty string if one can."""
    if os.geteuid() != 0:
        return "a separate engine requires root"
    missing = [tool for tool in TOOLS if shutil.which(tool) is None]
    return f"{', '.join(missing)} is not installed" if missing else ""


@contextmanager
def docker_swarm() -> Iterator[Any]:
    """Start an engine in swarm mode, build the benchmark image, and yield the engine's client. Delete the engine on exit.

    Meanwhile, `DOCKER_HOST` names this engine, so that subprocesses use it.
    """
    import docker

    # a short path, because it will contain Unix sockets
    directory = Path(tempfile.mkdtemp(prefix="swarm-", dir="/tmp"))
    address = f"unix://{directory}/docker.sock"
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        inside = stack.enter_context(new_space()).inside
        stack.callback(unmount_below, directory)
        files = {"data-root": "data", "exec-root": "exec", "pidfile": "pid"}
        options = [f"--{option}={directory}/{name}" for option, name in files.items()]
        with (directory / "log").open("wb") as log:
            daemon = subprocess.Popen([*inside, "dockerd", f"--host={address}", *options], stdout=log, stderr=log)
        stack.enter_context(daemon)
        stack.callback(daemon.terminate)
        api = _wait_for_engine(docker, address, daemon, directory / "log")
        (directory / "image").mkdir()
        shutil.copy(shutil.which("busybox") or "", directory / "image/busybox")
        (directory / "image/Dockerfile").write_text(DOCKERFILE)
        errors = [one for one in api.build(str(directory / "image"), tag=IMAGE, rm=True, decode=True) if "error" in one]
        assert not errors, errors
        api.init_swarm(advertise_addr="127.0.0.1", listen_addr="127.0.0.1:2377")
        with patch.dict(os.environ, DOCKER_HOST=address):
            yield api
        api.leave_swarm(force=True)
        for container in api.containers(all=True, filters={"label": LABEL_TASK_ID}):
            api.remove_container(container["Id"], force=True)
        api.close()


def _wait_for_engine(docker: Any, address: str, daemon: subprocess.Popen[bytes], log: Path) -> Any:
    deadline = time.monotonic() + START_S_MAX
    while True:
        try:
            return docker.APIClient(address, version="auto")
        except docker.errors.DockerException:
            if daemon.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"dockerd did not start: {log.read_text()[-2000:]}") from None
            time.sleep(0.1)
