"""Tests moving a volume's data to another node. Two nodes run in one process, with real files."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any, cast

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from swarm.http.server import HttpServer
from swarm.model.volumes.markers import (
    DirectoryRole,
    PromotionSource,
    VolumeMarker,
    VolumePromotion,
    continue_generation,
    start_generation,
)
from swarm.ports.volumes import procedures, replica_records
from swarm.ports.volumes.disk import open_folder_storage
from swarm.ports.volumes.tree_copy import TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver
from swarm.transfer import messages as transfer
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import Done, Failure, FailureKind
from swarm.transfer.volumes.execution import catch_volume_errors
from swarm.transfer.volumes.migration import VolumeMigration
from tests.transfer.outcomes import expect_failure, is_failure
from tests.transfer.volumes.folder_engine import FolderEngine as Engine


class Pair:
    """A source node that has the volume `data`, and a target node that receives it."""

    def __init__(self, folder: Path, nursery: trio.Nursery, *, is_one_engine: bool = False) -> None:
        self.here, self.there = Engine(folder / "here"), Engine(folder / ("here" if is_one_engine else "there"))
        self.is_cut = False

        async def dial(address: str) -> trio.abc.Stream:
            if self.is_cut:
                raise OSError("connection refused")
            ours, theirs = trio.testing.memory_stream_pair()
            nursery.start_soon(HttpServer(self.giver.handle_http).serve_connection, theirs)
            return ours

        self.giver = VolumeMigration(cast("LocalEngine", self.here), dial)
        self.taker = VolumeMigration(cast("LocalEngine", self.there), dial)

    async def take(self, step: str = "copying", ticket: str = "t") -> Done | Failure:
        order = transfer.ReceiveVolume("data", ticket, "w1:1", is_final=step == "last")
        return await catch_volume_errors(self.taker.receive, order)

    async def end(self) -> None:
        assert await catch_volume_errors(self.taker.clean_up, transfer.CleanUpMove("data")) == Done()

    async def give(self, ticket: str = "t") -> None:
        assert await catch_volume_errors(self.giver.send, transfer.SendVolume("data", ticket)) == Done()


@asynccontextmanager
async def pair(folder: Path, **options: bool) -> AsyncGenerator[Pair, None]:
    async with trio.open_nursery() as nursery:
        found = Pair(folder, nursery, **options)
        await found.here.ensure_volume_path("data")
        await found.give()
        (folder / "here" / "data" / "_data" / "table").write_bytes(os.urandom(300_000))
        yield found
        nursery.cancel_scope.cancel()


async def test_final_pass_waits_until_volume_is_unused(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        (tmp_path / "here/data/_data/table").write_bytes(b"later")
        them.here.users = ["db.1.x"]
        assert await them.take("last") == Failure(FailureKind.VOLUME_IN_USE, "volume data is still used by db.1.x")
        them.here.users = []
        assert await them.take("last") == Done()
        assert (tmp_path / "there/data/_data/table").read_bytes() == b"later"


async def test_move_requires_current_transfer_token(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        found = await them.take(ticket="guessed")
        assert found == Failure(FailureKind.UNKNOWN_TOKEN, "volume data does not move from here")
        await them.give("next")
        assert is_failure(await them.take()) and await them.take(ticket="next") == Done()


async def test_source_error_is_reported_to_target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:

        async def nowhere(name: str) -> str:
            return "/no/such/directory"

        monkeypatch.setattr(them.here, "find_volume_path", nowhere)
        order = transfer.SendVolume("data", "next")
        assert "must run as root" in expect_failure(await catch_volume_errors(them.giver.send, order)).text
        assert "must run as root" in expect_failure(await them.take(ticket="next")).text


async def test_move_never_replaces_foreign_data_but_replaces_moved_away_data(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        (tmp_path / "there/data/_data").mkdir(parents=True)
        (tmp_path / "there/data/_data/precious").write_text("of another system")
        found = await them.take()
        assert "already has other data in a volume named data; run `docker volume rm data`" in found.text
        assert (tmp_path / "there/data/_data/precious").exists()
        (tmp_path / "there/data/_data/precious").unlink()
        assert await them.take() == await them.take("last") == Done()
        them.giver, them.taker = them.taker, them.giver
        await them.give("back")
        assert await them.take(ticket="back") == Done(), "what is left on the first node may be replaced"


async def test_move_between_nodes_sharing_an_engine_copies_nothing(tmp_path: Path) -> None:
    async with pair(tmp_path, is_one_engine=True) as them:
        before = (tmp_path / "here/data/_data/table").read_bytes()
        assert await them.take() == await them.take("last") == Done()
        assert (tmp_path / "here/data/_data/table").read_bytes() == before


async def test_refused_connection_is_reported_with_address(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        them.is_cut = True
        assert await them.take() == Failure(FailureKind.TEMPORARY, "the connection to w1:1 failed: connection refused")


@pytest.mark.parametrize("after", [1, 2, 3])
async def test_interrupted_pass_can_be_retried(after: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        (tmp_path / "here/data/_data/table").write_bytes(os.urandom(900_000))
        parts = them.giver._stream_copy_pass

        async def torn(*args: Any) -> AsyncGenerator[bytes, None]:
            count = 0
            async with aclosing(parts(*args)) as whole:
                async for part in whole:
                    count += 1
                    if count == after:
                        raise OSError("a disk failed")
                    yield part

        monkeypatch.setattr(them.giver, "_stream_copy_pass", torn)
        assert is_failure(await them.take("last"))
        monkeypatch.undo()
        assert await them.take("last") == Done()
        assert (tmp_path / "there/data/_data/table").read_bytes() == (tmp_path / "here/data/_data/table").read_bytes()


async def test_process_stays_awake_while_service_stops(tmp_path: Path, mock_clock: MockClock) -> None:
    """Otherwise the target would have to receive all the data again while the service is down."""
    async with pair(tmp_path) as them:
        found = [them.taker.has_work]
        for step in ("copying", "last"):
            await them.take(step)
            mock_clock.jump(600)
            found.append(them.taker.has_work)
        assert found == [False, True, False]


async def test_recreated_target_volume_is_treated_as_foreign_data(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        shutil.rmtree(tmp_path / "there/data")
        await them.there.ensure_volume_path("data")
        (tmp_path / "there/data/_data/precious").write_text("of another system")
        await them.give("next")
        assert "already has other data" in expect_failure(await them.take(ticket="next")).text


async def test_received_data_is_not_replaced_by_another_move(tmp_path: Path) -> None:
    """For example, the other move may be for a new volume with the same name, after `swarm volume rm`."""
    async with pair(tmp_path) as them:
        assert await them.take() == await them.take("last") == Done()
        them.taker._incoming.clear()  # the process exited before the leader got the result
        assert await them.take("last") == Done()
        await them.give("next")
        assert "already has other data" in expect_failure(await them.take(ticket="next")).text


async def test_target_volume_in_use_by_container_is_not_replaced(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        them.there.users = ["by-hand"]
        assert await them.take() == Failure(FailureKind.TEMPORARY, "volume data is in use on this node by by-hand")
        assert not (tmp_path / "there/data/_data/table").exists()


async def test_full_disk_is_not_reported_as_network_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def write(self: TreeReceiver, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(TreeReceiver, "write", write)
    async with pair(tmp_path) as them:
        error = expect_failure(await them.take()).text
        assert error.startswith(f"cannot write to {tmp_path}/there/data/")
        assert error.endswith(": No space left on device")


async def test_volume_can_move_off_full_disk(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        (tmp_path / "here/data/_replaceable").mkdir()  # makes writing the marker file fail
        assert await them.take() == await them.take("last") == Done()


@pytest.mark.parametrize("when", ["before the move", "before the last pass"])
async def test_deleted_source_volume_is_not_moved_as_empty(when: str, tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        if when == "before the last pass":
            assert await them.take() == Done()
        shutil.rmtree(tmp_path / "here/data")
        ticket = "next" if when == "before the move" else "t"
        await catch_volume_errors(them.giver.send, transfer.SendVolume("data", ticket))
        error = expect_failure(await them.take("last", ticket)).text
        assert (
            "volume data does not exist on the source node" in error
            and "`swarm volume update data --home NODE`" in error
        )
        assert not (tmp_path / "here/data").exists()
        assert (tmp_path / "there/data").exists() == (when == "before the last pass")


async def test_deleted_target_volume_gets_full_transfer(tmp_path: Path) -> None:
    """Sending only the changes would produce a file of zeros."""
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        shutil.rmtree(tmp_path / "there/data")
        with (tmp_path / "here/data/_data/table").open("r+b") as file:
            file.write(b"changed")
        assert await them.take("last") == Done()
        assert (tmp_path / "there/data/_data/table").read_bytes() == (tmp_path / "here/data/_data/table").read_bytes()


def read_files(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def list_folders(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir() if path.is_dir())


async def leave_old_data(them: Pair) -> Path:
    """Give the target stale data from an earlier move away from it, and return its path."""
    place = Path(await them.there.ensure_volume_path("data"))
    (place / "old").write_bytes(b"old")
    replica_records.allow_path_replacement(place)
    return place


async def test_aborted_move_leaves_no_partial_data_in_target_volume(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        assert read_files(tmp_path / "there/data/_data") == {}
        await them.end()
        assert [path.name for path in (tmp_path / "there/data").iterdir()] == ["_data"] and not them.taker.has_work


async def test_old_data_stays_intact_until_new_data_is_complete(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        place = await leave_old_data(them)
        (tmp_path / "here/data/_data").chmod(0o710)
        assert await them.take() == Done() and read_files(place) == {"old": b"old"}
        assert await them.take("last") == Done() and read_files(place) == read_files(tmp_path / "here/data/_data")
        assert place.stat().st_mode & 0o777 == 0o710
        await them.end()
        assert list_folders(place.parent) == ["_data"] and read_files(place) == read_files(tmp_path / "here/data/_data")


@pytest.mark.parametrize("then", ["goes on", "ends"])
@pytest.mark.parametrize("steps", [0, 1, 2])
async def test_crash_during_swap_leaves_either_old_or_new_data(
    steps: int, then: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        place, new = await leave_old_data(them), read_files(tmp_path / "here/data/_data")
        assert await them.take() == Done()
        original, left = os.replace, steps

        def replace(source: Path, target: Path) -> None:
            nonlocal left
            if place not in (source, target):
                return original(source, target)
            if left:
                original(source, target)
                left -= 1
                if left or steps == 1:
                    return None
            raise OSError("the power is gone")

        monkeypatch.setattr(os, "replace", replace)
        assert "the power is gone" in expect_failure(await them.take("last")).text
        monkeypatch.undo()
        assert not place.exists() or read_files(place) in ({"old": b"old"}, new)
        them.taker._incoming.clear()
        if then == "goes on":
            assert await them.take("last") == Done()
        await them.end()
        assert read_files(place) == (new if then == "goes on" or steps == 2 else {"old": b"old"})
        assert list_folders(place.parent) == ["_data"]


async def test_data_written_to_target_during_move_is_not_replaced(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        them.there.users = ["by-hand"]
        assert "in use on this node by by-hand" in expect_failure(await them.take("last")).text
        (tmp_path / "there/data/_data/precious").write_bytes(b"by hand")
        them.there.users = []
        assert "already has other data" in expect_failure(await them.take("last")).text
        assert read_files(tmp_path / "there/data/_data") == {"precious": b"by hand"}


async def test_target_volume_that_is_a_symlink_stays_a_symlink(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        (tmp_path / "disk/pg").mkdir(parents=True)
        (tmp_path / "there/data").mkdir(parents=True)
        (tmp_path / "there/data/_data").symlink_to(tmp_path / "disk/pg")
        assert await them.take() == await them.take("last") == Done()
        await them.end()
        assert (tmp_path / "there/data/_data").is_symlink() and list_folders(tmp_path / "disk") == ["pg"]
        assert read_files(tmp_path / "disk/pg") == read_files(tmp_path / "here/data/_data")


async def test_mount_point_target_is_rejected_before_service_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def rename(source: Path, target: Path) -> None:
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    monkeypatch.setattr(os, "rename", rename)
    async with pair(tmp_path) as them:
        assert "is a mount point" in expect_failure(await them.take()).text


@pytest.mark.parametrize("written", ["old", "folder/new"])
async def test_data_modified_after_moving_away_is_not_replaced(written: str, tmp_path: Path) -> None:
    """This happens if the outgoing move was aborted after its final pass, or if the data is a replica that a service
    has started from.
    """
    async with pair(tmp_path) as them:
        place = await leave_old_data(them)
        os.utime(place / "old", (2**32, 2**32))  # a future mtime does not count as a write
        replica_records.allow_path_replacement(place)
        assert await them.take() == Done()
        (place / "folder").mkdir()
        (place / written).write_bytes(b"only here")
        os.utime(place.with_name("_replaceable"), (1, 1))
        assert "already has other data" in expect_failure(await them.take("last")).text
        assert (place / written).read_bytes() == b"only here"


async def test_source_deleted_during_final_pass_fails_move(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:
        (tmp_path / "here/data/_data/zebra").write_bytes(b"comes after the table")
        sender, parts = them.giver._outgoing["data"].sender, TreeSender.generate_chunks

        def deleting(*args: Any, **options: bool) -> Iterator[bytes]:
            for part in parts(*args, **options):
                shutil.rmtree(sender.root.parent, ignore_errors=True)
                yield part

        monkeypatch.setattr(TreeSender, "generate_chunks", deleting)
        assert is_failure(await them.take("last"))
        assert read_files(tmp_path / "there/data/_data") == {}


async def test_foreign_container_blocks_the_move_before_the_service_stops(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        await them.giver.send(transfer.SendVolume("data", "t", services=("db",)))
        them.here.users = ["db.1.x", "backup"]
        found = await them.take()
        assert (
            found.kind is FailureKind.TEMPORARY
            and "volume data is in use by containers that the move would not stop: backup;" in found.text
        )
        them.here.users = ["db.1.x"]
        assert await them.take() == Done()


@pytest.mark.parametrize("is_one_engine", [False, True])
async def test_move_marks_its_data_with_the_verified_generation(is_one_engine: bool, tmp_path: Path) -> None:
    async with pair(tmp_path, is_one_engine=is_one_engine) as them:
        source, target = (open_folder_storage(engine.root / "data/_data")[0] for engine in (them.here, them.there))
        first = start_generation("one")
        marked = transfer.ReceiveVolume("data", "t", "w1:1", True, first, "two")
        await them.giver.send(transfer.SendVolume("data", "t", first, "two"))
        assert "marker is missing" in expect_failure(await catch_volume_errors(them.taker.receive, marked)).text
        procedures.promote(source, "data", first, VolumePromotion(PromotionSource.UNMARKED), {}, "")
        assert await catch_volume_errors(them.taker.receive, marked) == Done()
        expected = (
            VolumeMarker(DirectoryRole.PRIMARY, first)
            if is_one_engine
            else VolumeMarker(DirectoryRole.INCOMING, first, "two")
        )
        assert [one.marker for one in procedures.scan(target)] == [expected]
        await trio.to_thread.run_sync(procedures.supersede, source, "data", "one", "two")
        second = continue_generation(first, "two")
        procedures.promote(target, "data", second, VolumePromotion(PromotionSource.DIRECTORY, token="two"), {}, "")
        assert [one.marker for one in procedures.scan(target)] == [VolumeMarker(DirectoryRole.PRIMARY, second)]
        assert is_failure(await catch_volume_errors(them.taker.receive, marked)), "a late order changes nothing"
