"""Copies of volumes on a second node, each of one moment. Two nodes in one process, with real files."""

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
from swarm.http.server import Server
from swarm.model.volumes.markers import (
    Promotion,
    PromotionSource,
    start_generation,
)
from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk import open_folder
from swarm.ports.volumes.replica_records import note_paused
from swarm.ports.volumes.tree_copy import CopyBroken
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import Failure, FailureKind
from swarm.transfer.peers import DialPeer
from swarm.transfer.state_files import PAUSED_FILE
from swarm.transfer.volumes import replication as module
from swarm.transfer.volumes.execution import catch_volume_errors
from swarm.transfer.volumes.replication import VolumeReplication
from tests.transfer.outcomes import expect_failure, is_failure
from tests.transfer.volumes.folder_engine import FolderEngine

BLOCK = 16 << 10


class Engine(FolderEngine):
    """Also has containers that write while they are not paused."""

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
    """A node with volumes `data` and `log`, and one that keeps copies."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.folder = folder
        self.here, self.there = Engine(folder / "here"), Engine(folder / "there")
        self.bytes = 0
        self.asked: list[str] = []

        async def dial(address: str) -> trio.abc.Stream:
            ours, theirs = trio.testing.memory_stream_pair()
            nursery.start_soon(Server(self.answer).take, theirs)
            return ours

        self.dial = dial
        for name in ("give", "take"):
            (folder / name).mkdir()
        self.giver = VolumeReplication(cast("LocalEngine", self.here), dial, folder / "give")
        self.taker = VolumeReplication(cast("LocalEngine", self.there), dial, folder / "take")

    async def answer(self, request: Any) -> Any:
        self.asked.append(f"{request.path}?{request.value('volume')}{request.value('hold') and 'hold'}")
        return await self.giver.handle_http(request)

    async def copy(self, moment: str, base: str = "", source: str = "w1:1") -> transfer.ReplicaReceived | Failure:
        volumes = ("data", "log")
        await catch_volume_errors(self.giver.send, transfer.SendSnapshot(volumes, moment, "w2"))
        order = transfer.ReceiveSnapshot(volumes, moment, source, base)
        return await catch_volume_errors(self.taker.receive, order)

    def write(self, name: str, data: bytes) -> None:
        (self.folder / "here" / name).write_bytes(data)

    def kept(self, volume: str = "data") -> dict[str, dict[str, bytes]]:
        """The copies on the other node, with their files."""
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
        again = await them.copy("m3", "m2")  # the answer was lost
        assert not is_failure(again) and again.age_s > 0 and [*them.kept()] == ["_copy-m2", "_copy-m3", "_data"]


async def test_only_what_changed_is_sent_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:
        them.write("data/_data/large", os.urandom(200 * BLOCK))
        await them.copy("m1")
        received = 0
        original = module.Receiver.write

        def write(self: Any, data: bytes) -> None:
            nonlocal received
            received += len(data)
            original(self, data)

        monkeypatch.setattr(module.Receiver, "write", write)
        them.write("data/_data/table", b"two")
        await them.copy("m2", "m1")
        assert received < 10 * BLOCK
        them.taker = VolumeReplication(cast("LocalEngine", them.there), them.dial, tmp_path / "take")
        assert not is_failure(await them.copy("m3", "m2")) and them.kept()["_copy-m3"] == them.kept()["_copy-m2"]


async def test_volumes_that_are_used_together_are_of_one_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The program writes to the one, then to the other, whenever it is not paused."""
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
async def test_a_container_that_comes_or_goes_spoils_the_copy(
    what: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        await them.copy("m1")
        original = module.replica_records.hold

        def hold(*arguments: Any) -> Any:
            if what == "starts":
                them.here.users = [*them.here.users, "dump.1.y"]
            else:
                them.here.paused.clear()  # an engine lets a container go on that is told to stop
            return original(*arguments)

        monkeypatch.setattr(module.replica_records, "hold", hold)
        found = await them.copy("m2", "m1")
        assert found == Failure(FailureKind.TEMPORARY, "a container started or stopped during the snapshot")
        assert not them.here.paused and [*them.kept()] == ["_copy-m1", "_data", "_part"]
        monkeypatch.undo()
        assert not is_failure(await them.copy("m2", "m1"))


async def test_a_pause_ends_whatever_happens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    async with pair(tmp_path) as them:
        monkeypatch.setattr(module, "PAUSE_S_MAX", 0.0)
        assert "XFS or btrfs" in expect_failure(await them.copy("m1")).text and not them.here.paused
        monkeypatch.undo()
        them.here.users, them.here.paused = ["a", "held by hand"], ["held by hand"]
        assert "already paused" in expect_failure(await them.copy("m1")).text and them.here.paused == ["held by hand"]
        them.here.users, them.here.paused, them.here.is_away = ["a"], [], True
        assert is_failure(await them.copy("m1")) and them.here.paused == ["a"]
        them.here.is_away = False
        assert (tmp_path / "give" / PAUSED_FILE).read_text() == '["a"]'
        again = VolumeReplication(cast("LocalEngine", them.here), them.dial, tmp_path / "give")
        nursery.start_soon(again.run)  # of the process that follows one that was killed
        await trio.testing.wait_all_tasks_blocked()
        assert not them.here.paused


async def test_only_the_holder_of_the_ticket_gets_a_copy(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        order = transfer.ReceiveSnapshot(("data",), "guessed", "w1:1")
        assert await catch_volume_errors(them.taker.receive, order) == Failure(
            FailureKind.UNKNOWN_TOKEN, "no copy of these volumes is made now"
        )


async def test_the_process_stays_awake_for_what_the_next_copy_needs(tmp_path: Path) -> None:
    """It would send all of the data again. It ended after a minute, and copies are made every few."""
    async with pair(tmp_path) as them:
        assert [them.giver.has_work, them.taker.has_work] == [False, False]
        await them.copy("m1")
        assert [them.giver.has_work, them.taker.has_work] == [True, True]


async def test_containers_that_a_killed_process_left_paused_have_one_started(tmp_path: Path) -> None:
    """Also on a node that has no images to give."""
    assert not TransferProcess("", tmp_path).has_saved_state()
    note_paused(tmp_path / PAUSED_FILE, ["db.1.x"])
    assert TransferProcess("", tmp_path).has_saved_state()
    assert VolumeReplication(cast("LocalEngine", Engine(tmp_path)), cast("DialPeer", None), tmp_path).has_work


@pytest.mark.parametrize("when", ["before the copy", "during the pause"])
async def test_a_volume_that_was_deleted_replaces_no_copy(
    when: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        await them.copy("m1")
        original = module.replica_records.hold

        def hold(*arguments: Any) -> Any:
            (tmp_path / "here/data/_data/table").unlink()
            held = original(*arguments)
            shutil.rmtree(tmp_path / "here/data")
            return held

        if when == "before the copy":
            shutil.rmtree(tmp_path / "here/data")
        else:
            monkeypatch.setattr(module.replica_records, "hold", hold)
        error = expect_failure(await them.copy("m2", "m1")).text
        assert "volume data is not on its node" in error and "swarm node fence" in error
        assert not (tmp_path / "here/data").exists() and not them.here.paused
        assert them.kept()["_copy-m1"] == {"table": b"one"} and "_copy-m2" not in them.kept()


@pytest.mark.parametrize("base", ["m1", ""])
async def test_a_volume_that_was_made_anew_replaces_no_copy_until_that_is_given_up(base: str, tmp_path: Path) -> None:
    """The engine makes it for the next task, which writes a new database there. A larger group has no base."""
    async with pair(tmp_path) as them:
        await them.copy("m1")
        shutil.rmtree(tmp_path / "here/data")
        await them.here.ensure_volume_path("data")
        them.write("data/_data/table", b"new")
        them.taker = VolumeReplication(cast("LocalEngine", them.there), them.dial, tmp_path / "take")
        error = expect_failure(await them.copy("m2", base, "w1:2")).text
        assert "volume data was deleted and recreated on its node" in error and "`docker volume rm data`" in error
        assert them.kept() == {"_copy-m1": {"table": b"one"}, "_data": {}}
        shutil.rmtree(tmp_path / "there/data")
        assert not is_failure(await them.copy("m2", "m1")) and them.kept()["_copy-m2"] == {"table": b"new"}


async def test_copies_go_on_from_another_node(tmp_path: Path) -> None:
    """After a move, a loss or `--home`."""
    async with pair(tmp_path) as them:
        await them.copy("m1")
        shutil.rmtree(tmp_path / "here/data")
        await them.here.ensure_volume_path("data")
        assert not is_failure(await them.copy("m2", "m1", "w3:1"))


@pytest.mark.parametrize(("moment", "base"), [("m1", ""), ("m2", "m1")])
async def test_a_copy_that_was_deleted_is_made_again(moment: str, base: str, tmp_path: Path) -> None:
    """Before the managers have heard of it, or afterwards."""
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
        with scope, suppress(EngineError, CopyBroken):
            await them.giver._take_snapshot(them.giver._outgoing["m1"])
        monkeypatch.undo()
        if how == "late":
            await pause("db.1.x")
        assert bool(them.here.paused) == (how in ("late", "unpause fails"))
        assert not is_failure(await them.copy("m2")), "a pause of its own does not block the next round"
        assert not them.here.paused and not (tmp_path / "give" / PAUSED_FILE).exists()


async def test_round_that_exceeds_the_pause_limit_is_given_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:
        monkeypatch.setattr(module, "PAUSE_S_MAX", 0.0)
        assert expect_failure(await them.copy("m1")).kind is FailureKind.PAUSE_TOO_LONG


async def test_oldest_replica_is_deleted_early_only_for_lack_of_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        await them.copy("m1")
        await them.copy("m2", "m1")
        them.here.paused = ["db.1.x"]
        assert is_failure(await them.copy("m3", "m2")) and "_copy-m1" in them.kept()
        them.here.paused, original = [], module.Receiver.write

        def write(self: Any, data: bytes) -> None:
            if "_copy-m1" in them.kept():
                raise OSError(errno.ENOSPC, "No space left on device")
            original(self, data)

        monkeypatch.setattr(module.Receiver, "write", write)
        assert not is_failure(await them.copy("m3", "m2"))
        assert [*them.kept()] == ["_copy-m2", "_copy-m3", "_data"]


async def test_adopted_volume_is_replicated_on_top_of_its_unmarked_replica(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarm.ports.volumes.tree_copy.YOUNG_NS", -(10**9))  # or files just written are read again
    async with pair(tmp_path) as them:
        await them.copy("m1")
        generation = start_generation("one")
        await them.giver.send(transfer.SendSnapshot(("data",), "m2", "w2", {"data": generation}))
        order = transfer.ReceiveSnapshot(("data",), "m2", "w1:1", "m1", {"data": generation})
        assert "has no marker" in expect_failure(await catch_volume_errors(them.taker.receive, order)).text
        source, holder = (open_folder(tmp_path / side / "data/_data")[0] for side in ("here", "there"))
        procedures.promote(source, "data", generation, Promotion(PromotionSource.UNMARKED), {}, "")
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
    monkeypatch.setattr(module, "PROBE_POLL_S", 0.01)
    async with pair(tmp_path) as them, trio.open_nursery() as nursery:
        them.here.containers["db.1.x"] = describe_container(status)
        nursery.start_soon(them.copy, "m1")
        await trio.sleep(0.5)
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
    monkeypatch.setattr(module, "PROBE_WAIT_S_MAX", limit_s)
    async with pair(tmp_path) as them:
        them.here.containers["db.1.x"] = container
        with trio.fail_after(30):
            assert not is_failure(await them.copy("m1"))
