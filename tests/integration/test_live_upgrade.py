"""Upgrades two managers with real engines from a release, while services share their data in every way it allows.

The released program is taken from the repository's history.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from swarm.model.features import VERSION
from swarm.testing.daemons import LocalCluster, wait_until
from tests.dataplane.lab import Lab, lab
from tests.integration.test_networks import IMAGE
from tests.released.releases import HELD_RELEASE, RELEASES, Release

pytestmark = [pytest.mark.integration, pytest.mark.needs("own-engine", "unshare")]

UPGRADES = [
    pytest.param(
        release,
        id=str(release),
        marks=[pytest.mark.needs("git", probe=release.probe_history)],
    )
    for release in RELEASES[RELEASES.index(HELD_RELEASE) :]
]
"""The releases that can open an upgraded node's files, as the test requires."""
IMAGE_WITH_VOLUME = "swarm-test-with-volume:1"
SETTLE_S = 8
"""Seconds that the nodes get to report their directories, and the leader to act on the reports."""
FILES = "touch /data/upload; sleep 3600"
DATABASE = (
    "cd /data; mkdir -p base global pg_wal; echo 17 >PG_VERSION; touch postmaster.pid global/pg_control; sleep 3600"
)


def write_stack_file(directory: Path, release: Release) -> int:
    """Write `compose.yaml`, and return the number of its tasks."""

    def make_service(script: str, source: object = "", node: str = "a", **deploy: object) -> dict[str, Any]:
        placement = {"constraints": [f"node.hostname=={node}"]} if node else {"max_replicas_per_node": 1}
        return {
            "image": IMAGE if source else IMAGE_WITH_VOLUME,
            "command": ["sh", "-c", script],
            "init": True,
            "volumes": [f"{source}:/data"] if source else [],
            "deploy": {"replicas": 1, "placement": placement, **deploy},
        }

    (directory / "bound").mkdir()
    servers = 2 if release.protocol < 13 else 1  # Later releases start no second server on one directory.
    services = {
        "web": make_service(FILES, "media"),
        "worker": make_service(FILES, "media"),
        "db": make_service(DATABASE, "db", "b"),
        "sidecar": make_service(FILES, "db", "b"),
        "twins": make_service(DATABASE, "twins", replicas=servers),
        "split": make_service(DATABASE, "split", "", replicas=2),
        "eager": make_service(DATABASE, "eager", "b", update_config={"order": "start-first"}),
        "bound": make_service(DATABASE, directory / "bound", replicas=servers),
        "unnamed": make_service(DATABASE, "", "", replicas=2),
    }
    volumes = {name: {} for name in ("media", "db", "twins", "split", "eager")}
    (directory / "compose.yaml").write_text(json.dumps({"services": services, "volumes": volumes}))
    return sum(service["deploy"]["replicas"] for service in services.values())


@contextmanager
def use_release(program: Path) -> Iterator[None]:
    """Make `Lab.start` and `Lab.run_on_host` run the released program."""
    # This process's environment stays as it is, or the shared fork server (`tests/warm.py`) could load the release.
    command = ["env", f"PYTHONPATH={program}", "PYTHONSAFEPATH=1", sys.executable, "-m", "swarm"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LocalCluster, "build_command", lambda _, *arguments: [*command, *arguments])
        yield


def get_node(nodes: Lab, name: str) -> Any:
    return nodes.json("node", "inspect", name, node=name)[0]


def restart(nodes: Lab, name: str, version: int) -> None:
    nodes.run("stop", node=name)
    nodes.start(name)
    wait_until(lambda: get_node(nodes, name)["node"]["description"]["version"] == version, f"{name} has registered")


def list_containers(nodes: Lab) -> list[str]:
    """Return the name, state and start time of every container, including those that have stopped."""
    lines = []
    for machine in nodes.on.values():
        ids = machine.docker("ps", "--all", "--quiet", "--filter", "label=swarm.service.name").split()
        lines += machine.docker(
            "inspect", "--format", "{{.Name}} {{.State.Status}} {{.State.StartedAt}}", *ids
        ).splitlines()
    return sorted(lines)


@pytest.mark.parametrize("release", UPGRADES)
def test_upgrade_restarts_no_task(release: Release, tmp_path: Path, image_builder: Callable[[Any], str]) -> None:
    program = release.extract_program(tmp_path)
    task_count = write_stack_file(tmp_path, release)
    with lab(names=(), spares=("a", "b")) as nodes:

        def deploy() -> None:
            options = ("-f", str(tmp_path / "compose.yaml"), "--resolve-image", "never", "--timeout", "120s")
            socket = {"SWARM_SOCKET": nodes.cluster.socket("a")}
            print(nodes.run_on_host("a", "stack", "deploy", "shop", *options, environment=socket))

        def observe() -> tuple[list[str], dict[str, str]]:
            tasks = [view["task"] for view in nodes.json("stack", "ps", "shop")]
            return list_containers(nodes), {task["id"]: task["desired"] for task in tasks}

        def check_unchanged() -> None:
            time.sleep(SETTLE_S)
            assert observe() == before
            deploy()
            assert observe() == before

        for machine in nodes.on.values():
            machine.start()
            image_builder(machine.engine.api)
            container = machine.docker("create", IMAGE, "true").strip()
            machine.docker("commit", "--change", "VOLUME /data", container, IMAGE_WITH_VOLUME)
        with use_release(program):
            nodes.start("a")
            nodes.start("b")
            deploy()
        before = observe()
        assert {view["node"]["description"]["version"] for view in nodes.json("node", "ls")} == {release.protocol}
        assert [line.split()[1] for line in before[0]] == ["running"] * task_count

        # A new leader stores nothing that the old follower cannot read.
        restart(nodes, "a", VERSION)
        with use_release(program):
            wait_until(lambda: get_node(nodes, "a")["leader"] or restart(nodes, "b", release.protocol), "a leads")
        check_unchanged()

        # Until the last manager is upgraded, the release can still open an upgraded node's files.
        with use_release(program):
            restart(nodes, "a", release.protocol)
            check_unchanged()

        restart(nodes, "a", VERSION)
        restart(nodes, "b", VERSION)
        wait_until(lambda: len(nodes.json("volume", "ls", "--anonymous")) == 2, "both nodes have reported their data")
        check_unchanged()
        with use_release(program):
            deploy()
        assert observe() == before
        for name in nodes.on:
            assert "Traceback" not in nodes.cluster.log(name)
