"""The data of a volume on their way to another node. Two nodes in one process, with real files."""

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

from swarm.http.server import Server
from swarm.model.volumes.markers import (
    DirectoryRole,
    Marker,
    Promotion,
    PromotionSource,
    continue_generation,
    start_generation,
)
from swarm.ports.volumes import procedures, replica_records
from swarm.ports.volumes.disk import open_folder
from swarm.ports.volumes.tree_copy import Sender
from swarm.ports.volumes.tree_receiver import Receiver
from swarm.transfer import messages as transfer
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import Done, Failure, FailureKind
from swarm.transfer.volumes.execution import catch_volume_errors
from swarm.transfer.volumes.migration import VolumeMigration
from tests.transfer.outcomes import expect_failure, is_failure
from tests.transfer.volumes.folder_engine import FolderEngine as Engine


class Pair:
    """A node that has volume `data`, and one that gets it."""

    def __init__(self, folder: Path, nursery: trio.Nursery, *, is_one_engine: bool = False) -> None:
        self.here, self.there = Engine(folder / "here"), Engine(folder / ("here" if is_one_engine else "there"))
        self.is_cut = False

        async def dial(address: str) -> trio.abc.Stream:
            if self.is_cut:
                raise OSError("connection refused")
            ours, theirs = trio.testing.memory_stream_pair()
            nursery.start_soon(Server(self.giver.handle_http).take, theirs)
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


async def test_the_last_pass_waits_until_nobody_writes(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        (tmp_path / "here/data/_data/table").write_bytes(b"later")
        them.here.users = ["db.1.x"]
        assert await them.take("last") == Failure(FailureKind.VOLUME_IN_USE, "volume data is still used by db.1.x")
        them.here.users = []
        assert await them.take("last") == Done()
        assert (tmp_path / "there/data/_data/table").read_bytes() == b"later"


async def test_only_the_holder_of_the_ticket_gets_a_volume(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        found = await them.take(ticket="guessed")
        assert found == Failure(FailureKind.UNKNOWN_TOKEN, "volume data does not move from here")
        await them.give("next")
        assert is_failure(await them.take()) and await them.take(ticket="next") == Done()


async def test_the_node_that_gets_nothing_is_told_why(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:

        async def nowhere(name: str) -> str:
            return "/no/such/directory"

        monkeypatch.setattr(them.here, "find_volume_path", nowhere)
        order = transfer.SendVolume("data", "next")
        assert "must run as root" in expect_failure(await catch_volume_errors(them.giver.send, order)).text
        assert "must run as root" in expect_failure(await them.take(ticket="next")).text


async def test_data_of_others_are_never_touched_and_those_that_moved_away_are(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        (tmp_path / "there/data/_data").mkdir(parents=True)
        (tmp_path / "there/data/_data/precious").write_text("of another system")
        found = await them.take()
        assert "there are other data in a volume data here; `docker volume rm data`" in found.text
        assert (tmp_path / "there/data/_data/precious").exists()
        (tmp_path / "there/data/_data/precious").unlink()
        assert await them.take() == await them.take("last") == Done()
        them.giver, them.taker = them.taker, them.giver
        await them.give("back")
        assert await them.take(ticket="back") == Done(), "what is left on the first node may be replaced"


async def test_two_nodes_with_one_engine_have_nothing_to_copy(tmp_path: Path) -> None:
    async with pair(tmp_path, is_one_engine=True) as them:
        before = (tmp_path / "here/data/_data/table").read_bytes()
        assert await them.take() == await them.take("last") == Done()
        assert (tmp_path / "here/data/_data/table").read_bytes() == before


async def test_a_connection_that_is_refused_is_named(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        them.is_cut = True
        assert await them.take() == Failure(FailureKind.TEMPORARY, "the connection to w1:1 failed: connection refused")


@pytest.mark.parametrize("after", [1, 2, 3])
async def test_a_pass_that_broke_off_is_made_again(after: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        (tmp_path / "here/data/_data/table").write_bytes(os.urandom(900_000))
        parts = them.giver._stream_pass

        async def torn(*args: Any) -> AsyncGenerator[bytes, None]:
            count = 0
            async with aclosing(parts(*args)) as whole:
                async for part in whole:
                    count += 1
                    if count == after:
                        raise OSError("a disk failed")
                    yield part

        monkeypatch.setattr(them.giver, "_stream_pass", torn)
        assert is_failure(await them.take("last"))
        monkeypatch.undo()
        assert await them.take("last") == Done()
        assert (tmp_path / "there/data/_data/table").read_bytes() == (tmp_path / "here/data/_data/table").read_bytes()


async def test_the_process_stays_awake_while_the_service_stops(tmp_path: Path, mock_clock: MockClock) -> None:
    """It would get all of the data again while the service is down."""
    async with pair(tmp_path) as them:
        found = [them.taker.has_work]
        for step in ("copying", "last"):
            await them.take(step)
            mock_clock.jump(600)
            found.append(them.taker.has_work)
        assert found == [False, True, False]


async def test_a_volume_that_was_deleted_and_made_again_is_somebody_elses(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        shutil.rmtree(tmp_path / "there/data")
        await them.there.ensure_volume_path("data")
        (tmp_path / "there/data/_data/precious").write_text("of another system")
        await them.give("next")
        assert "there are other data" in expect_failure(await them.take(ticket="next")).text


async def test_data_that_have_arrived_are_replaced_by_no_other_move(tmp_path: Path) -> None:
    """Such as that of a new volume of this name, after `swarm volume rm`."""
    async with pair(tmp_path) as them:
        assert await them.take() == await them.take("last") == Done()
        them.taker._incoming.clear()  # its process has ended before the leader heard of it
        assert await them.take("last") == Done()
        await them.give("next")
        assert "there are other data" in expect_failure(await them.take(ticket="next")).text


async def test_nothing_is_replaced_below_a_container(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        them.there.users = ["by-hand"]
        assert await them.take() == Failure(FailureKind.TEMPORARY, "by-hand uses a volume data here")
        assert not (tmp_path / "there/data/_data/table").exists()


async def test_a_full_disk_is_not_put_down_to_the_network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def write(self: Receiver, data: bytes) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(Receiver, "write", write)
    async with pair(tmp_path) as them:
        error = expect_failure(await them.take()).text
        assert error.startswith(f"cannot write to {tmp_path}/there/data/")
        assert error.endswith(": No space left on device")


async def test_data_leave_a_disk_that_is_full(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        (tmp_path / "here/data/_replaceable").mkdir()  # so that nothing can be noted there
        assert await them.take() == await them.take("last") == Done()


@pytest.mark.parametrize("when", ["before the move", "before the last pass"])
async def test_a_volume_that_was_deleted_does_not_move_as_an_empty_one(when: str, tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        if when == "before the last pass":
            assert await them.take() == Done()
        shutil.rmtree(tmp_path / "here/data")
        ticket = "next" if when == "before the move" else "t"
        await catch_volume_errors(them.giver.send, transfer.SendVolume("data", ticket))
        error = expect_failure(await them.take("last", ticket)).text
        assert "volume data is not on its node" in error and "`swarm volume update data --home NODE`" in error
        assert not (tmp_path / "here/data").exists()
        assert (tmp_path / "there/data").exists() == (when == "before the last pass")


async def test_a_target_whose_volume_was_deleted_gets_everything_again(tmp_path: Path) -> None:
    """Changes alone would make a file of zeros."""
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        shutil.rmtree(tmp_path / "there/data")
        with (tmp_path / "here/data/_data/table").open("r+b") as file:
            file.write(b"changed")
        assert await them.take("last") == Done()
        assert (tmp_path / "there/data/_data/table").read_bytes() == (tmp_path / "here/data/_data/table").read_bytes()


def files(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def folders(folder: Path) -> list[str]:
    return sorted(path.name for path in folder.iterdir() if path.is_dir())


async def leave_old_data(them: Pair) -> Path:
    """The target has data that have moved away earlier."""
    place = Path(await them.there.ensure_volume_path("data"))
    (place / "old").write_bytes(b"old")
    replica_records.let_replace(place)
    return place


async def test_a_move_that_ends_early_leaves_nothing_that_a_task_could_start_on(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        assert files(tmp_path / "there/data/_data") == {}
        await them.end()
        assert [path.name for path in (tmp_path / "there/data").iterdir()] == ["_data"] and not them.taker.has_work


async def test_old_data_stay_whole_until_the_new_ones_are(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        place = await leave_old_data(them)
        (tmp_path / "here/data/_data").chmod(0o710)
        assert await them.take() == Done() and files(place) == {"old": b"old"}
        assert await them.take("last") == Done() and files(place) == files(tmp_path / "here/data/_data")
        assert place.stat().st_mode & 0o777 == 0o710
        await them.end()
        assert folders(place.parent) == ["_data"] and files(place) == files(tmp_path / "here/data/_data")


@pytest.mark.parametrize("then", ["goes on", "ends"])
@pytest.mark.parametrize("steps", [0, 1, 2])
async def test_a_crash_while_data_are_put_in_place_leaves_the_old_or_the_new_ones(
    steps: int, then: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        place, new = await leave_old_data(them), files(tmp_path / "here/data/_data")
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
        assert not place.exists() or files(place) in ({"old": b"old"}, new)
        them.taker._incoming.clear()
        if then == "goes on":
            assert await them.take("last") == Done()
        await them.end()
        assert files(place) == (new if then == "goes on" or steps == 2 else {"old": b"old"})
        assert folders(place.parent) == ["_data"]


async def test_what_came_into_the_volume_during_a_move_is_not_replaced(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        assert await them.take() == Done()
        them.there.users = ["by-hand"]
        assert "by-hand uses a volume data here" in expect_failure(await them.take("last")).text
        (tmp_path / "there/data/_data/precious").write_bytes(b"by hand")
        them.there.users = []
        assert "there are other data" in expect_failure(await them.take("last")).text
        assert files(tmp_path / "there/data/_data") == {"precious": b"by hand"}


async def test_a_volume_that_is_a_link_to_another_disk_stays_one(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        (tmp_path / "disk/pg").mkdir(parents=True)
        (tmp_path / "there/data").mkdir(parents=True)
        (tmp_path / "there/data/_data").symlink_to(tmp_path / "disk/pg")
        assert await them.take() == await them.take("last") == Done()
        await them.end()
        assert (tmp_path / "there/data/_data").is_symlink() and folders(tmp_path / "disk") == ["pg"]
        assert files(tmp_path / "disk/pg") == files(tmp_path / "here/data/_data")


async def test_a_volume_that_is_a_mount_point_is_refused_before_the_service_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def rename(source: Path, target: Path) -> None:
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    monkeypatch.setattr(os, "rename", rename)
    async with pair(tmp_path) as them:
        assert "is a mount point" in expect_failure(await them.take()).text


@pytest.mark.parametrize("written", ["old", "folder/new"])
async def test_data_that_were_written_after_they_had_left_are_not_replaced(written: str, tmp_path: Path) -> None:
    """The move away was ended after its last pass, or they are a copy that a service has started from."""
    async with pair(tmp_path) as them:
        place = await leave_old_data(them)
        os.utime(place / "old", (2**32, 2**32))  # a time of the future is no write
        replica_records.let_replace(place)
        assert await them.take() == Done()
        (place / "folder").mkdir()
        (place / written).write_bytes(b"only here")
        os.utime(place.with_name("_replaceable"), (1, 1))
        assert "there are other data" in expect_failure(await them.take("last")).text
        assert (place / written).read_bytes() == b"only here"


async def test_a_volume_that_is_deleted_during_the_last_pass_does_not_arrive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with pair(tmp_path) as them:
        (tmp_path / "here/data/_data/zebra").write_bytes(b"comes after the table")
        sender, parts = them.giver._outgoing["data"].sender, Sender.parts

        def deleting(*args: Any, **options: bool) -> Iterator[bytes]:
            for part in parts(*args, **options):
                shutil.rmtree(sender.root.parent, ignore_errors=True)
                yield part

        monkeypatch.setattr(Sender, "parts", deleting)
        assert is_failure(await them.take("last"))
        assert files(tmp_path / "there/data/_data") == {}


async def test_foreign_container_blocks_the_move_before_the_service_stops(tmp_path: Path) -> None:
    async with pair(tmp_path) as them:
        await them.giver.send(transfer.SendVolume("data", "t", services=("db",)))
        them.here.users = ["db.1.x", "backup"]
        found = await them.take()
        assert found.kind is FailureKind.TEMPORARY and "volume data is used by backup, which" in found.text
        them.here.users = ["db.1.x"]
        assert await them.take() == Done()


@pytest.mark.parametrize("is_one_engine", [False, True])
async def test_move_marks_its_data_with_the_verified_generation(is_one_engine: bool, tmp_path: Path) -> None:
    async with pair(tmp_path, is_one_engine=is_one_engine) as them:
        source, target = (open_folder(engine.root / "data/_data")[0] for engine in (them.here, them.there))
        first = start_generation("one")
        marked = transfer.ReceiveVolume("data", "t", "w1:1", True, first, "two")
        await them.giver.send(transfer.SendVolume("data", "t", first, "two"))
        assert "has no marker" in expect_failure(await catch_volume_errors(them.taker.receive, marked)).text
        procedures.promote(source, "data", first, Promotion(PromotionSource.UNMARKED), {}, "")
        assert await catch_volume_errors(them.taker.receive, marked) == Done()
        expected = (
            Marker(DirectoryRole.PRIMARY, first) if is_one_engine else Marker(DirectoryRole.INCOMING, first, "two")
        )
        assert [one.marker for one in procedures.scan(target)] == [expected]
        await trio.to_thread.run_sync(procedures.supersede, source, "data", "one", "two")
        second = continue_generation(first, "two")
        procedures.promote(target, "data", second, Promotion(PromotionSource.DIRECTORY, token="two"), {}, "")
        assert [one.marker for one in procedures.scan(target)] == [Marker(DirectoryRole.PRIMARY, second)]
        assert is_failure(await catch_volume_errors(them.taker.receive, marked)), "a late order changes nothing"
