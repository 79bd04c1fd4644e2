"""Tests the replication of volumes to a second node from consistent snapshots. Two nodes run in one process, with real
files.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, cast

import pytest
import trio
import trio.testing

from swarm.http.docker_client import EngineError, EngineUnavailable
from swarm.http.server import HttpServer
from swarm.model.volumes.markers import (
    PromotionSource,
    VolumePromotion,
    start_generation,
)
from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import open_folder_storage
from swarm.ports.volumes.replica_records import record_paused_containers
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import Failure, FailureKind
from swarm.transfer.peers import DialPeer
from swarm.transfer.state_files import PAUSED_CONTAINERS_FILE
from swarm.transfer.volumes import capture
from swarm.transfer.volumes import replication as module
from swarm.transfer.volumes.execution import catch_volume_errors
from swarm.transfer.volumes.replication import VolumeReplication
from tests.transfer.outcomes import expect_failure, is_failure
from tests.transfer.volumes.folder_engine import FolderEngine

BLOCK = 16 << 10


class Engine(FolderEngine):
    """A fake engine that also has containers, which write unless they are paused."""

    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.users = ["db.1.x"]
        self.paused: list[str] = []
        self.pauses = 0
        self.is_away = False

    async def pause(self, container: str) -> None:
        if container in self.paused:
            raise EngineError(f"container {container} is already paused")
        self.paused.append(container)
        self.pauses += 1

    async def unpause(self, container: str) -> None:
        if self.is_away:
            raise EngineUnavailable("the engine does not answer")
        if container not in self.paused:
            raise EngineError(f"container {container} is not paused")
        self.paused.remove(container)


class Pair:
    """A source node with the volumes `data` and `log`, and a target node that holds their replicas."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.folder = folder
        self.here, self.there = Engine(folder / "here"), Engine(folder / "there")
        self.bytes = 0
        self.asked: list[str] = []

        async def dial(address: str) -> trio.abc.Stream:
            ours, theirs = trio.testing.memory_stream_pair()
            nursery.start_soon(HttpServer(self.answer).serve_connection, theirs)
            return ours

        self.dial = dial
        for name in ("give", "take"):
            (folder / name).mkdir()
        self.giver = VolumeReplication(cast("LocalEngine", self.here), dial, folder / "give")
        self.taker = VolumeReplication(cast("LocalEngine", self.there), dial, folder / "take")

    async def answer(self, request: Any) -> Any:
        self.asked.append(
            f"{request.path}?{request.get_query_value('volume')}{request.get_query_value('hold') and 'hold'}"
        )
        return await self.giver.handle_http(request)

    async def copy(self, moment: str, base: str = "", source: str = "w1:1") -> transfer.ReplicaReceived | Failure:
        volumes = ("data", "log")
        await catch_volume_errors(self.giver.send, transfer.SendSnapshot(volumes, moment, "w2"))
        order = transfer.ReceiveSnapshot(volumes, moment, source, base)
        return await catch_volume_errors(self.taker.receive, order)

    def write(self, name: str, data: bytes) -> None:
        (self.folder / "here" / name).write_bytes(data)

    def kept(self, volume: str = "data") -> dict[str, dict[str, bytes]]:
        """Return the volume's directories on the target node, including its replicas, with the contents of their files."""
        found = sorted(filter(Path.is_dir, (self.folder / "there" / volume).iterdir()))
        return {one.name: {file.name: file.read_bytes() for file in one.iterdir()} for one in found}


@asynccontextmanager
async def pair(folder: Path) -> AsyncGenerator[Pair, None]:
    async with trio.open_nursery() as nursery:
        found = Pair(folder, nursery)
        for name in ("data", "log"):
            await found.here.ensure_volume_path(name)
        found.write("data/_data/table", b"one")
        found.write("log/_data/wal", b"1")
        yield found
        nursery.cancel_scope.cancel()


async def test_previous_replica_is_kept_and_older_ones_are_deleted(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        large = os.urandom(50 * BLOCK)
        them.write("data/_data/large", large)
        first = await them.copy("m1")
        assert them.here.pauses == 1 and not them.here.paused and first.paused_s >= 0
        assert them.kept("log") == {"_copy-m1": {"wal": b"1"}, "_data": {}}
        them.write("data/_data/table", b"two")
        with (tmp_path / "here/data/_data/large").open("r+b") as file:
            file.write(b"changed")
        assert not is_failure(await them.copy("m2", "m1"))
        assert them.kept() == {
            "_copy-m1": {"table": b"one", "large": large},
            "_copy-m2": {"table": b"two", "large": b"changed" + large[7:]},
            "_data": {},
        }
        assert not is_failure(await them.copy("m3", "m2"))
        assert [*them.kept()] == ["_copy-m2", "_copy-m3", "_data"]
        again = await them.copy("m3", "m2")  # as if the reply had been lost
        assert not is_failure(again) and again.age_s > 0 and [*them.kept()] == ["_copy-m2", "_copy-m3", "_data"]


async def test_next_round_sends_only_changes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:
        them.write("data/_data/large", os.urandom(200 * BLOCK))
        await them.copy("m1")
        received = 0
        original = module.TreeReceiver.write

        def write(self: Any, data: bytes) -> None:
            nonlocal received
            received += len(data)
            original(self, data)

        monkeypatch.setattr(module.TreeReceiver, "write", write)
        them.write("data/_data/table", b"two")
        await them.copy("m2", "m1")
        assert received < 10 * BLOCK
        them.taker = VolumeReplication(cast("LocalEngine", them.there), them.dial, tmp_path / "take")
        assert not is_failure(await them.copy("m3", "m2")) and them.kept()["_copy-m3"] == them.kept()["_copy-m2"]


async def test_colocated_volumes_are_replicated_from_one_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whenever it is not paused, the program writes to one volume and then to the other."""
    async with pair(tmp_path) as them:
        count = 0

        def write() -> None:
            nonlocal count
            if not them.here.paused:
                count += 1
                them.write("log/_data/wal", b"%d" % count)
                them.write("data/_data/table", b"%d" % count)

        original = module.VolumeReplication._receive_pass

        async def written_between(self: Any, *arguments: Any, **query: Any) -> None:
            write()
            await original(self, *arguments, **query)
            write()

        monkeypatch.setattr(module.VolumeReplication, "_receive_pass", written_between)
        assert not is_failure(await them.copy("m1"))
        assert them.kept()["_copy-m1"]["table"] == them.kept("log")["_copy-m1"]["wal"] != b"%d" % count


@pytest.mark.parametrize("what", ["starts", "stops"])
async def test_container_start_or_stop_during_snapshot_fails_round(
    what: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        await them.copy("m1")
        original = module.replica_records.capture_snapshots

        def hold(*arguments: Any) -> Any:
            if what == "starts":
                them.here.users = [*them.here.users, "dump.1.y"]
            else:
                them.here.paused.clear()  # the engine unpauses a container in order to stop it
            return original(*arguments)

        monkeypatch.setattr(module.replica_records, "capture_snapshots", hold)
        found = await them.copy("m2", "m1")
        assert found == Failure(FailureKind.TEMPORARY, "a container started or stopped during the snapshot")
        assert not them.here.paused and [*them.kept()] == ["_copy-m1", "_data", "_part"]
        monkeypatch.undo()
        assert not is_failure(await them.copy("m2", "m1"))


async def test_containers_are_unpaused_after_any_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    async with pair(tmp_path) as them:
        monkeypatch.setattr(capture, "CONTAINER_PAUSE_MAX_S", 0.0)
        assert "XFS or btrfs" in expect_failure(await them.copy("m1")).text and not them.here.paused
        monkeypatch.undo()
        them.here.users, them.here.paused = ["a", "held by hand"], ["held by hand"]
        assert "already paused" in expect_failure(await them.copy("m1")).text and them.here.paused == ["held by hand"]
        them.here.users, them.here.paused, them.here.is_away = ["a"], [], True
        assert is_failure(await them.copy("m1")) and them.here.paused == ["a"]
        them.here.is_away = False
        assert (tmp_path / "give" / PAUSED_CONTAINERS_FILE).read_text() == '["a"]'
        again = VolumeReplication(cast("LocalEngine", them.here), them.dial, tmp_path / "give")
        nursery.start_soon(again.run)  # as in the process that replaces a killed one
        await trio.testing.wait_all_tasks_blocked()
        assert not them.here.paused


async def test_replication_requires_transfer_token(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        order = transfer.ReceiveSnapshot(("data",), "guessed", "w1:1")
        assert await catch_volume_errors(them.taker.receive, order) == Failure(
            FailureKind.UNKNOWN_TOKEN, "no copy of these volumes is made now"
        )


async def test_process_stays_awake_between_rounds(tmp_path: Path) -> None:
    """Otherwise it would send all the data again. It used to exit after a minute, and rounds are a few minutes apart."""
    async with pair(tmp_path) as them:
        assert [them.giver.has_work, them.taker.has_work] == [False, False]
        await them.copy("m1")
        assert [them.giver.has_work, them.taker.has_work] == [True, True]


async def test_containers_left_paused_by_killed_process_trigger_process_start(tmp_path: Path) -> None:
    """This also applies to a node that has no images to share."""
    assert not TransferProcess("", tmp_path).has_saved_state()
    record_paused_containers(tmp_path / PAUSED_CONTAINERS_FILE, ["db.1.x"])
    assert TransferProcess("", tmp_path).has_saved_state()
    assert VolumeReplication(cast("LocalEngine", Engine(tmp_path)), cast("DialPeer", None), tmp_path).has_work


@pytest.mark.parametrize("when", ["before the copy", "during the pause"])
async def test_deleted_source_volume_does_not_replace_replica(
    when: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        await them.copy("m1")
        original = module.replica_records.capture_snapshots

        def hold(*arguments: Any) -> Any:
            (tmp_path / "here/data/_data/table").unlink()
            held = original(*arguments)
            shutil.rmtree(tmp_path / "here/data")
            return held

        if when == "before the copy":
            shutil.rmtree(tmp_path / "here/data")
        else:
            monkeypatch.setattr(module.replica_records, "capture_snapshots", hold)
        error = expect_failure(await them.copy("m2", "m1")).text
        assert "volume data does not exist on the source node" in error and "swarm node fence" in error
        assert not (tmp_path / "here/data").exists() and not them.here.paused
        assert them.kept()["_copy-m1"] == {"table": b"one"} and "_copy-m2" not in them.kept()


@pytest.mark.parametrize("base", ["m1", ""])
async def test_recreated_source_volume_does_not_replace_replica_until_it_is_removed(base: str, tmp_path: Path) -> None:
    """The engine recreates the volume for the next task, which writes a new database into it. A group of volumes that
    has grown has no base snapshot.
    """
    async with pair(tmp_path) as them:
        await them.copy("m1")
        shutil.rmtree(tmp_path / "here/data")
        await them.here.ensure_volume_path("data")
        them.write("data/_data/table", b"new")
        them.taker = VolumeReplication(cast("LocalEngine", them.there), them.dial, tmp_path / "take")
        error = expect_failure(await them.copy("m2", base, "w1:2")).text
        assert (
            "volume data was deleted and recreated on the source node" in error and "`docker volume rm data`" in error
        )
        assert them.kept() == {"_copy-m1": {"table": b"one"}, "_data": {}}
        shutil.rmtree(tmp_path / "there/data")
        assert not is_failure(await them.copy("m2", "m1")) and them.kept()["_copy-m2"] == {"table": b"new"}


async def test_replication_continues_from_new_primary_node(tmp_path: Path) -> None:
    """The primary node changes after a move, a node loss or `--home`."""
    async with pair(tmp_path) as them:
        await them.copy("m1")
        shutil.rmtree(tmp_path / "here/data")
        await them.here.ensure_volume_path("data")
        assert not is_failure(await them.copy("m2", "m1", "w3:1"))


@pytest.mark.parametrize(("moment", "base"), [("m1", ""), ("m2", "m1")])
async def test_deleted_replica_is_recreated(moment: str, base: str, tmp_path: Path) -> None:
    """The replica is deleted either before or after the managers have learned of it."""
    async with pair(tmp_path) as them:
        await them.copy("m1")
        shutil.rmtree(tmp_path / "there/log")
        assert not is_failure(await them.copy(moment, base))
        assert them.kept("log")[f"_copy-{moment}"] == {"wal": b"1"}


@pytest.mark.parametrize("how", ["cancelled", "no answer", "late", "unpause fails"])
async def test_interrupted_pause_is_always_undone(
    how: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    async with pair(tmp_path) as them:
        scope, pause, unpause = trio.CancelScope(), them.here.pause, them.here.unpause

        async def interrupted(container: str) -> None:
            if how != "late":
                await pause(container)
            if how == "cancelled":
                scope.cancel()
                await trio.lowlevel.checkpoint()
            elif how != "unpause fails":
                raise EngineUnavailable("the engine did not answer within 30 s")

        async def refuse(container: str) -> None:
            raise EngineError("cannot write to the freezer")

        monkeypatch.setattr(them.here, "pause", interrupted)
        monkeypatch.setattr(them.here, "unpause", refuse if how == "unpause fails" else unpause)
        await them.giver.send(transfer.SendSnapshot(("data",), "m1", "w2"))
        with scope, suppress(EngineError, TreeCopyError):
            await them.giver._take_snapshot(them.giver._outgoing["m1"])
        monkeypatch.undo()
        if how == "late":
            await pause("db.1.x")
        assert bool(them.here.paused) == (how in ("late", "unpause fails"))
        assert not is_failure(await them.copy("m2")), "a pause of its own does not block the next round"
        assert not them.here.paused and not (tmp_path / "give" / PAUSED_CONTAINERS_FILE).exists()


async def test_round_that_exceeds_pause_limit_is_abandoned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:
        monkeypatch.setattr(capture, "CONTAINER_PAUSE_MAX_S", 0.0)
        assert expect_failure(await them.copy("m1")).kind is FailureKind.PAUSE_TOO_LONG


async def test_oldest_replica_is_deleted_early_only_for_lack_of_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        await them.copy("m1")
        await them.copy("m2", "m1")
        them.here.paused = ["db.1.x"]
        assert is_failure(await them.copy("m3", "m2")) and "_copy-m1" in them.kept()
        them.here.paused, original = [], module.TreeReceiver.write

        def write(self: Any, data: bytes) -> None:
            if "_copy-m1" in them.kept():
                raise OSError(errno.ENOSPC, "No space left on device")
            original(self, data)

        monkeypatch.setattr(module.TreeReceiver, "write", write)
        assert not is_failure(await them.copy("m3", "m2"))
        assert [*them.kept()] == ["_copy-m2", "_copy-m3", "_data"]


async def test_adopted_volume_is_replicated_on_top_of_its_unmarked_replica(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # otherwise recently written files are reread
    monkeypatch.setattr("swarm.ports.volumes.tree_copy.TIMESTAMP_GRANULARITY_NS", -(10**9))
    async with pair(tmp_path) as them:
        await them.copy("m1")
        generation = start_generation("one")
        await them.giver.send(transfer.SendSnapshot(("data",), "m2", "w2", {"data": generation}))
        order = transfer.ReceiveSnapshot(("data",), "m2", "w1:1", "m1", {"data": generation})
        assert "marker is missing" in expect_failure(await catch_volume_errors(them.taker.receive, order)).text
        source, holder = (open_folder_storage(tmp_path / side / "data/_data")[0] for side in ("here", "there"))
        procedures.promote(source, "data", generation, VolumePromotion(PromotionSource.UNMARKED), {}, "")
        assert not is_failure(await catch_volume_errors(them.taker.receive, order))
        replicas = procedures.list_replicas(holder, "data")
        assert [(one.snapshot, one.generation) for one in replicas] == [("m1", None), ("m2", generation)]
        assert (tmp_path / "there/data/_copy-m2/table").stat().st_nlink == 2, "an unchanged file is not sent again"


def describe_container(status: str, *, interval_s: int = 0, is_paused: bool = False) -> dict[str, Any]:
    """Return the engine's description of a running container with a health check."""
    state = {"Status": "paused" if is_paused else "running", "Health": {"Status": status}}
    return {"State": state, "Config": {"Healthcheck": {"Interval": interval_s * 10**9}}}


@pytest.mark.parametrize("status", ["starting", "unhealthy"])
async def test_round_waits_for_a_health_probe(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: str) -> None:
    monkeypatch.setattr(capture, "HEALTH_PROBE_POLL_INTERVAL_S", 0.01)
    async with pair(tmp_path) as them, trio.open_nursery() as nursery:
        them.here.containers["db.1.x"] = describe_container(status)
        polls = trio.Semaphore(0)

        async def inspect_container(name: str) -> dict[str, Any] | None:
            polls.release()
            return them.here.containers.get(name)

        monkeypatch.setattr(them.here, "inspect_container", inspect_container)
        nursery.start_soon(them.copy, "m1")
        with trio.fail_after(60):
            for _ in range(20):
                await polls.acquire()
        assert them.here.pauses == 0 and len(them.asked) == 1, "neither a pause nor a pass comes before the probe"
        them.here.containers["db.1.x"] = describe_container("healthy")
    assert them.here.pauses == 1 and "_copy-m1" in them.kept()


@pytest.mark.parametrize(
    ("container", "limit_s"),
    [
        (describe_container("unhealthy"), 0.05),
        (describe_container("unhealthy", interval_s=300), 75.0),
        (describe_container("unhealthy", is_paused=True), 75.0),
        ({"State": {"Status": "running"}, "Config": {}}, 75.0),
    ],
    ids=["never healthy", "long interval", "paused", "no health check"],
)
async def test_round_proceeds_without_a_probe(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, container: dict[str, Any], limit_s: float
) -> None:
    monkeypatch.setattr(capture, "HEALTH_PROBE_WAIT_MAX_S", limit_s)
    async with pair(tmp_path) as them:
        them.here.containers["db.1.x"] = container
        with trio.fail_after(30):
            assert not is_failure(await them.copy("m1"))
