"""Tests the activation of replicas in place of lost volumes, with real files."""

from __future__ import annotations

import os
from pathlib import Path
from typing import cast

import pytest

from swarm.ports.volumes import replica_records
from swarm.ports.volumes.tree_files import link_tree
from swarm.transfer import messages as transfer
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import Done, Failure, FailureKind
from swarm.transfer.volumes.execution import catch_volume_errors
from swarm.transfer.volumes.failover import FailoverHandler
from tests.transfer.outcomes import expect_failure, expect_success, is_failure
from tests.transfer.volumes.test_replication import Engine


class Node:
    """A node that holds a replica of snapshot `m`."""

    def __init__(self, folder: Path) -> None:
        self.engine, self.folder = Engine(folder), folder
        self.engine.users = []
        self.recovery = FailoverHandler(cast("LocalEngine", self.engine))

    def write(self, path: str, text: str) -> None:
        (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / path).write_text(text)
        (self.folder / Path(path).parts[0] / "_data").mkdir(exist_ok=True)

    def files(self) -> dict[str, str]:
        found = [path for path in self.folder.rglob("*") if path.is_file() and not path.name.startswith("_")]
        return {str(path.relative_to(self.folder)): path.read_text() for path in found}

    async def use(self, *volumes: str) -> Done | Failure:
        order = transfer.ActivateReplicas(volumes, "m", "2026-12-24")
        return await catch_volume_errors(self.recovery.activate_replicas, order)

    async def set_aside(self) -> transfer.VolumeQuarantined | Failure:
        return await catch_volume_errors(
            self.recovery.quarantine, transfer.QuarantineVolume("data", "data.lost-2026-12-24")
        )


@pytest.fixture
def node(tmp_path: Path) -> Node:
    made = Node(tmp_path)
    made.write("data/_copy-m/table", "copied")
    return made


async def test_replica_becomes_volume_and_old_data_is_quarantined(node: Node) -> None:
    node.write("data/_data/table", "of an earlier time")
    node.write("log/_copy-m/wal", "copied, too")
    for _ in range(2):  # the reply may be lost, so the request must be idempotent
        assert await node.use("data", "log") == Done()
        assert node.files() == {
            "data/_data/table": "copied",
            "log/_data/wal": "copied, too",
            "data.lost-2026-12-24/_data/table": "of an earlier time",
        }
    assert all((node.folder / name / "_replaceable").read_text() == "" for name in ("data", "log"))


async def test_activated_volume_shares_no_files_with_other_replicas(node: Node) -> None:
    """The other replicas are a partial one, in progress when the node was lost, and the previous one."""
    for name in ("_part", "_copy-before"):
        link_tree(node.folder / "data/_copy-m", node.folder / "data" / name)
    os.utime(node.folder / "data/_copy-m")  # this replica was renamed last
    assert await node.use("data") == Done()
    assert node.files() == {"data/_data/table": "copied"}


async def test_activation_fails_once_a_move_has_started_replacing_the_data(node: Node) -> None:
    """The lost node came back before the managers learned that the replica was activated, and is lost again during a move."""
    assert await node.use("data") == Done()
    replica_records.allow_path_replacement(node.folder / "data/_data")
    node.write("data/_data/table", "half")
    assert "no longer exists" in expect_failure(await node.use("data")).text


async def test_activation_fails_if_replica_is_missing_or_volume_is_in_use(node: Node) -> None:
    node.write("data/_data/table", "of an earlier time")
    before = node.files()
    found = await node.use("data", "log")
    assert found.kind is FailureKind.REPLICA_GONE and "the replica of volume log no longer exists" in found.text
    assert node.files() == before and not (node.folder / "log").exists(), "all of them are put in place, or none"
    node.engine.users = ["dump"]
    assert await node.use("data") == Failure(FailureKind.VOLUME_IN_USE, "volume data is still used by dump")


async def test_returning_nodes_data_is_quarantined_under_unused_name(node: Node) -> None:
    for number, name in enumerate(["data.lost-2026-12-24", "data.lost-2026-12-24-2"]):
        node.write("data/_data/table", f"newer {number}")
        assert await node.set_aside() == transfer.VolumeQuarantined(name)
        assert node.files()[f"{name}/_data/table"] == f"newer {number}"
        assert list((node.folder / "data/_data").iterdir()) == []
    assert await node.set_aside() == transfer.VolumeQuarantined(""), "there is nothing"
    node.engine.users = ["db"]
    assert expect_failure(await node.set_aside()).kind is FailureKind.VOLUME_IN_USE


@pytest.mark.parametrize("steps", [0, 1, 2])
async def test_power_loss_during_quarantine_loses_no_data(
    steps: int, node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.write("data/_data/table", "newer")
    original, left = os.replace, steps

    def replace(source: Path, target: Path) -> None:
        nonlocal left
        if not left:
            raise OSError("the power is gone")
        left -= 1
        original(source, target)

    monkeypatch.setattr(os, "replace", replace)
    assert is_failure(await node.set_aside())
    monkeypatch.undo()
    assert expect_success(await node.set_aside()).name.startswith("data.lost-2026-12-24")
    assert "newer" in node.files().values() and list((node.folder / "data/_data").iterdir()) == []


async def test_quarantine_of_missing_volume_does_not_create_it(node: Node) -> None:
    assert await catch_volume_errors(
        node.recovery.quarantine, transfer.QuarantineVolume("log", "log.lost")
    ) == transfer.VolumeQuarantined("")
    assert not (node.folder / "log").exists()
