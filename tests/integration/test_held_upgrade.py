"""Has the released program take over the tasks, volumes and backups that a held cluster has made with real engines."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from swarm.model.volumes.prune_guard import PRUNE_GUARD_FILE
from swarm.ports.storage.paths import HELD_VERSION_FILE
from swarm.testing.daemons import wait_until
from tests.dataplane.lab import Lab, lab
from tests.integration.test_live_upgrade import list_containers, use_release
from tests.integration.test_networks import IMAGE
from tests.ports.backups.repositories import PASSWORD, create_repository
from tests.released.releases import HELD_RELEASE

pytestmark = [
    pytest.mark.integration,
    pytest.mark.needs("own-engine", "git", "unshare", "restic", probe=HELD_RELEASE.probe_history),
]

MANAGER, WORKER = "a", "w"


def write_stack_file(directory: Path) -> None:
    """Write a file with services for which the new version records more than the release: in specs, on disk or in Docker."""
    base = {"image": IMAGE, "init": True, "command": ["sleep", "3600"]}
    services = {
        "db": {**base, "volumes": ["db:/data"], "container_name": "database", "healthcheck": {"test": ["CMD", "true"]}},
        "web": {**base, "volumes": ["/cache"], "networks": ["default", "back"], "configs": ["site"]},
    }
    (directory / "site.conf").write_text("listen 80;")
    stack = {"volumes": {"db": {}}, "networks": {"back": {}}, "configs": {"site": {"file": "./site.conf"}}}
    (directory / "compose.yaml").write_text(json.dumps({"services": services, **stack}))


def start_cluster(nodes: Lab, image_builder: Callable[[Any], str], *held: str) -> None:
    """Start the engines and the current program, with a hold on the named nodes."""
    for name, machine in nodes.on.items():
        machine.start()
        image_builder(machine.engine.api)
        if name in held:
            (nodes.cluster.directory / name).mkdir(mode=0o700, exist_ok=True)
            (nodes.cluster.directory / name / HELD_VERSION_FILE).write_text(f"{HELD_RELEASE.protocol}\n")
        nodes.start(name)


def end_hold(nodes: Lab, name: str) -> None:
    """Finalize a node's upgrade, or undo it inside `use_release`."""
    nodes.run("stop", node=name)
    (nodes.cluster.directory / name / HELD_VERSION_FILE).unlink()
    nodes.start(name)


def run_in_database(nodes: Lab, script: str) -> str:
    return nodes.run("exec", "shop_db", "--", "sh", "-c", script).strip()


def create_volume_on_worker(nodes: Lab, name: str) -> Any:
    """Start a service with a new volume on the worker, and return the volume's options."""
    options = ("--constraint", f"node.hostname=={WORKER}", "--mount", f"src={name},dst=/data", "--no-resolve-image")
    nodes.run("svc", "create", "--name", name, *options, "--image", IMAGE, "--", "sleep", "3600")
    return json.loads(nodes.on[WORKER].docker("volume", "inspect", name))[0]["Options"]


def test_release_takes_over_from_a_held_cluster(tmp_path: Path, image_builder: Callable[[Any], str]) -> None:
    write_stack_file(tmp_path)
    create_repository(tmp_path / "target")
    with lab(names=(), spares=(MANAGER, WORKER)) as nodes:

        def run_as_client(*arguments: str) -> None:
            environment = {"SWARM_SOCKET": nodes.cluster.socket(MANAGER), "SWARM_BACKUP_PASSWORD": PASSWORD}
            print(nodes.run_on_host(MANAGER, *arguments, environment=environment))

        deploy = ("stack", "deploy", "shop", "-f", str(tmp_path / "compose.yaml"), "--resolve-image", "never")
        start_cluster(nodes, image_builder, MANAGER, WORKER)
        nodes.run("cluster", "update", "--replace-after", "1h")  # a daemon starts slowly on a busy machine
        run_as_client(*deploy)
        run_in_database(nodes, "echo held >/data/row")
        run_as_client("backup-target", "add", "offsite", str(tmp_path / "target"))
        nodes.run("volume", "update", "shop_db", "--backup", "offsite")
        nodes.run("volume", "backup", "shop_db")
        nodes.run("backup", str(tmp_path / "held.backup"))
        containers = list_containers(nodes)

        with use_release(HELD_RELEASE.extract_program(tmp_path)):
            for name in (WORKER, MANAGER):
                end_hold(nodes, name)
            run_as_client(*deploy)
            assert list_containers(nodes) == containers, nodes.run("stack", "ps", "shop")
            [held_backup] = nodes.run("volume", "backups", "shop_db", "-q").split()
            run_in_database(nodes, "echo undone >/data/row")
            nodes.run("volume", "backup", "shop_db")  # starts from the held node's local snapshot
            home = next(name for name, it in nodes.on.items() if it.docker("ps", "-q", "--filter", "name=shop_db"))
            nodes.run("volume", "move", "shop_db", WORKER if home == MANAGER else MANAGER)
            wait_until(lambda: "1/1" in nodes.run("svc", "ls", "--filter", "name=shop_db"), "the database has moved")
            assert run_in_database(nodes, "cat /data/row") == "undone"
            nodes.run("volume", "restore", "shop_db", "--backup", held_backup, "--yes")
            wait_until(lambda: "1/1" in nodes.run("svc", "ls", "--filter", "name=shop_db"), "the database is restored")
            assert run_in_database(nodes, "cat /data/row") == "held"
            run_as_client("restore", str(tmp_path / "held.backup"), "--state-dir", str(tmp_path / "restored"))
        for name in nodes.on:
            assert "Traceback" not in nodes.cluster.log(name)


def test_held_worker_of_a_finalized_cluster_creates_plain_volumes(image_builder: Callable[[Any], str]) -> None:
    with lab(names=(), spares=(MANAGER, WORKER)) as nodes:
        start_cluster(nodes, image_builder, WORKER)
        assert not create_volume_on_worker(nodes, "held")
        end_hold(nodes, WORKER)
        wait_until((nodes.cluster.directory / WORKER / "images" / PRUNE_GUARD_FILE).exists, "the guard is on")
        assert create_volume_on_worker(nodes, "finalized")
