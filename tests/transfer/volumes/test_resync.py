"""Tests replication rounds after a restart of the source, the target or both. Two nodes run in one process, with real
files.
"""

from __future__ import annotations

import errno
import json
import os
import time
from collections.abc import AsyncGenerator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import pytest
from attrs import evolve

from swarm.ports.volumes import tree_copy, tree_manifest
from swarm.ports.volumes.free_space import ReceiverSpace, measure_receiver_space
from swarm.ports.volumes.tree_copy import BLOCK_BYTES
from swarm.ports.volumes.tree_receiver import TreeReceiver
from swarm.transfer.engine import LocalEngine
from swarm.transfer.volumes import passes
from swarm.transfer.volumes import replication as copy_data
from swarm.transfer.volumes.replication import VolumeReplication
from tests.ports.volumes.test_tree_manifest import inspect
from tests.transfer.outcomes import expect_failure, is_failure
from tests.transfer.volumes.test_replication import Pair, pair

FILE_BYTES = 200 * BLOCK_BYTES


@pytest.fixture
def received(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record the size of each part that a receiver gets."""
    sizes, write = list[int](), TreeReceiver.write

    def record(self: TreeReceiver, data: bytes) -> None:
        sizes.append(len(data))
        write(self, data)

    monkeypatch.setattr(TreeReceiver, "write", record)
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", 0)
    return sizes


@asynccontextmanager
async def open_restarted_pair(
    folder: Path, received: list[int], sides: str = "source target"
) -> AsyncGenerator[Pair, None]:
    """Yield two nodes that made the replica m1 before the restart. Since then, one block of the file `changed` was written."""
    async with pair(folder) as nodes:
        for name in ("same", "changed"):
            nodes.write(f"data/_data/{name}", os.urandom(FILE_BYTES))
        assert not is_failure(await nodes.copy("m1"))
        if "source" in sides:
            nodes.giver = VolumeReplication(cast("LocalEngine", nodes.here), nodes.dial, folder / "give")
        if "target" in sides:
            nodes.taker = VolumeReplication(cast("LocalEngine", nodes.there), nodes.dial, folder / "take")
        with (folder / "here/data/_data/changed").open("r+b") as opened:
            opened.write(b"changed")
        received.clear()
        yield nodes


async def replicate(nodes: Pair, snapshot: str = "m2", base: str = "m1") -> None:
    assert not is_failure(await nodes.copy(snapshot, base))
    assert nodes.kept()[f"_copy-{snapshot}"] == {
        it.name: it.read_bytes() for it in nodes.folder.glob("here/data/_data/*")
    }


@pytest.mark.parametrize("sides", ["source", "target", "source target"])
async def test_round_after_a_restart_sends_only_changes(sides: str, tmp_path: Path, received: list[int]) -> None:
    async with open_restarted_pair(tmp_path, received, sides) as nodes:
        base = inspect(tmp_path / "there/data/_copy-m1")
        await replicate(nodes)
        assert sum(received) < 2 * BLOCK_BYTES
        assert (tmp_path / "there/data/_copy-m2/same").samefile(tmp_path / "there/data/_copy-m1/same")
        assert inspect(tmp_path / "there/data/_copy-m1") == base


async def test_hole_made_during_the_restart_is_a_hole_in_the_replica(tmp_path: Path, received: list[int]) -> None:
    async with open_restarted_pair(tmp_path, received) as nodes:
        nodes.write("data/_data/changed", bytes(FILE_BYTES))
        await replicate(nodes)
        assert (tmp_path / "there/data/_copy-m2/changed").stat().st_blocks * 512 < BLOCK_BYTES


async def test_no_manifest_is_read_without_a_restart(
    tmp_path: Path, received: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(tree_manifest, "generate_manifest")
    async with open_restarted_pair(tmp_path, received, sides="") as nodes:
        await replicate(nodes)


async def test_source_of_an_earlier_release_gets_no_manifest(
    tmp_path: Path, received: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_restarted_pair(tmp_path, received) as nodes:
        answer = nodes.giver.handle_http

        async def answer_without_bases(request: Any) -> Any:
            found: Any = await answer(request)
            if not request.get_query_value("origins"):
                return found
            return evolve(found, body=json.dumps({"origins": json.loads(found.body)["origins"]}).encode())

        monkeypatch.setattr(nodes.giver, "handle_http", answer_without_bases)
        await replicate(nodes)
        assert sum(received) > 2 * FILE_BYTES


@pytest.mark.parametrize("fault", ["too large", "unreadable"])
async def test_unusable_manifest_falls_back_to_a_full_copy(
    fault: str, tmp_path: Path, received: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(root: Path) -> Iterator[bytes]:
        yield b"\xc0"
        raise OSError(errno.EIO, "Input/output error")

    async with open_restarted_pair(tmp_path, received) as nodes:
        if fault == "too large":
            monkeypatch.setattr(tree_manifest, "MANIFEST_BYTES_MAX", 1000)
        else:
            monkeypatch.setattr(tree_manifest, "generate_manifest", fail)
        await replicate(nodes)
        assert sum(received) > 2 * FILE_BYTES


async def test_interrupted_round_resumes_from_its_partial_replica(
    tmp_path: Path, received: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_restarted_pair(tmp_path, received) as nodes:
        nodes.write("data/_data/changed", os.urandom(FILE_BYTES))
        write = TreeReceiver.write

        def write_half(self: TreeReceiver, data: bytes) -> None:
            write(self, data)
            if sum(received) > FILE_BYTES // 2:
                raise OSError(errno.EIO, "Input/output error")

        with monkeypatch.context() as patch:
            patch.setattr(TreeReceiver, "write", write_half)
            assert is_failure(await nodes.copy("m2", "m1"))
        await replicate(nodes)
        assert sum(received) < 1.5 * FILE_BYTES


async def test_slow_reads_happen_before_the_pause_and_trip_no_timeout(
    tmp_path: Path, received: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_restarted_pair(tmp_path, received) as nodes:
        is_part_due, steps = tree_manifest._is_chunk_due, list[bool]()

        def step_slowly(count: int) -> bool:
            time.sleep(0.08)
            steps.append(bool(nodes.here.paused))
            return is_part_due(count)

        monkeypatch.setattr(tree_manifest, "_is_chunk_due", step_slowly)
        monkeypatch.setattr(tree_manifest, "BYTES_READ_PER_CHUNK_MAX", tree_manifest._READ_CHUNK_BYTES)
        monkeypatch.setattr(passes, "READ_TIMEOUT_S", 0.7)  # each side takes longer for the volume `data`
        await replicate(nodes)
        assert steps and not any(steps)


async def test_space_check_counts_base_replica_and_rejects_data_that_cannot_fit(
    tmp_path: Path, received: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    def measure_small_disk(receiver: TreeReceiver) -> ReceiverSpace:
        return ReceiverSpace(
            FILE_BYTES + 10 * BLOCK_BYTES, (measure_receiver_space(receiver) or ReceiverSpace()).held_bytes
        )

    async with open_restarted_pair(tmp_path, received) as nodes:
        monkeypatch.setattr(copy_data, "measure_receiver_space", measure_small_disk)
        monkeypatch.setattr("swarm.ports.volumes.free_space._is_on_non_compressing_fs", lambda folder: True)
        nodes.write("data/_data/new", os.urandom(2 * FILE_BYTES))
        assert "not enough disk space" in expect_failure(await nodes.copy("m2", "m1")).text
        (tmp_path / "here/data/_data/new").unlink()
        await replicate(nodes)  # a full copy would not fit
