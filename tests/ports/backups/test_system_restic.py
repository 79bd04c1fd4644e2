"""Tests the real restic with a directory target: metadata, incomplete snapshots, locks and killed processes."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest
import trio
from attrs import evolve, frozen

from swarm.model.backups.targets import RepositoryAccess, TargetConnection
from swarm.ports.backups.restic import ResticError, ResticErrorKind, UploadSummary
from swarm.ports.backups.restic_process import StallLimits
from swarm.ports.backups.system_restic import SystemRestic
from tests.ports.backups.repositories import (
    AT,
    PASSWORD,
    PROGRAMS,
    create_repository,
    ignore_progress,
    probe_io_counters,
    write_program,
)

ENDLESS_FILE_BYTES = 2**38
"""The size of a sparse file that restic needs minutes to read."""


@frozen
class Bench:
    """A repository, the directory `db` to back up, and a restic whose starts are recorded."""

    root: Path
    program: str
    access: RepositoryAccess
    restic: SystemRestic

    @property
    def source(self) -> Path:
        return self.root / "source" / "db"

    async def back_up(self, verified_parent: str = "") -> UploadSummary:
        directories = {"db": self.source}
        return await self.restic.back_up(
            self.access, directories, AT, {}, ignore_progress, verified_parent=verified_parent
        )

    def make_backups_endless(self) -> None:
        with (self.source / "endless").open("wb") as file:
            file.truncate(ENDLESS_FILE_BYTES)

    def list_starts(self) -> list[tuple[int, str]]:
        """Return the process ID and the arguments of each start of restic that opens the repository."""
        lines = (line.partition(" ") for line in (self.root / "starts").read_text().splitlines())
        return [(int(pid), arguments) for pid, _, arguments in lines if arguments != "version"]

    def list_locks(self) -> list[str]:
        return [name for name in os.listdir(self.root / "target" / "cluster" / "locks") if "tmp" not in name]

    def run_directly(self, *arguments: str) -> str:
        environment = {**os.environ, "RESTIC_PASSWORD": PASSWORD, "RESTIC_REPOSITORY": f"{self.root}/target/cluster"}
        return subprocess.check_output([self.program, "--no-cache", *arguments], env=environment, text=True)


@pytest.fixture(params=PROGRAMS)
def bench(request: pytest.FixtureRequest, tmp_path: Path) -> Bench:
    (tmp_path / "source" / "db").mkdir(parents=True)
    # The hook runs after the files have been counted, and before restic reads them.
    script = (
        f'echo "$$ $*" >>{tmp_path}/starts\n[ ! -e {tmp_path}/hook ] || . {tmp_path}/hook\nexec {request.param} "$@"'
    )
    restic = SystemRestic(tmp_path / "cache", write_program(tmp_path / "wrapper", script))
    return Bench(tmp_path, request.param, create_repository(tmp_path / "target"), restic)


async def wait_until(condition: Callable[[], object]) -> None:
    with trio.fail_after(60):
        while not condition():
            await trio.sleep(0.01)


def has_ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    except OSError:
        return True


def describe_tree(root: Path) -> dict[str, tuple[int, ...]]:
    statuses = {str(path.relative_to(root)): path.lstat() for path in (root, *root.rglob("*"))}
    return {name: (s.st_mode, s.st_uid, s.st_gid, s.st_nlink, s.st_mtime_ns) for name, s in statuses.items()}


async def test_backup_is_one_process_and_restore_keeps_metadata(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    source = bench.source
    (source / os.fsdecode(b"odd\n\xff")).write_bytes(b"data")
    (source / "file").write_bytes(b"data")
    (source / "hard").hardlink_to(source / "file")
    (source / "link").symlink_to("/nowhere")
    os.mkfifo(source / "fifo")
    monkeypatch.chdir(source)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    source.chmod(0o750)
    if os.geteuid() == 0:
        os.chown(source, 999, 998)
    monkeypatch.setenv("RESTIC_PASSWORD_COMMAND", "false")  # would take precedence if restic inherited it

    summary = await bench.back_up()
    [(_, arguments)] = bench.list_starts()
    await bench.restic.restore(bench.access, summary.snapshot, bench.root / "restored", ignore_progress)

    assert PASSWORD not in arguments
    expected = {name: status for name, status in describe_tree(source).items() if name != "socket"}
    assert describe_tree(bench.root / "restored" / "db") == expected


async def test_ctime_is_ignored_only_with_verified_parent(bench: Bench) -> None:
    file = bench.source / "file"

    async def patch_and_back_up(content: bytes, verified_parent: str) -> tuple[str, bytes]:
        file.write_bytes(content)
        os.utime(file, (1, 1))
        snapshot = (await bench.back_up(verified_parent)).snapshot
        return snapshot, await bench.restic.read_file(bench.access, snapshot, "db/file")

    first, _ = await patch_and_back_up(b"one", "")
    assert (await patch_and_back_up(b"two", first))[1] == b"one"  # the file was not read
    assert (await patch_and_back_up(b"six", "0123abcd"))[1] == b"six"
    assert sum("parent" in snapshot for snapshot in json.loads(bench.run_directly("snapshots", "--json"))) == 2


async def test_partial_snapshot_is_neither_reported_nor_restored(bench: Bench) -> None:
    (bench.source / "file").write_bytes(b"data")
    # Root can read every file, but nobody can read an entry whose path is too long.
    deep = "/".join(["d" * 250] * 9)
    (bench.root / "hook").write_text(f"(cd db && rm file && mkdir -p a/{deep} b/{deep} && mv b a/{deep})")
    with pytest.raises(ResticError, match=r"some files are incomplete: .*db/a/ddd") as failure:
        await bench.back_up()
    (bench.root / "hook").unlink()
    subprocess.run(["rm", "-rf", bench.source], check=True)  # noqa: ASYNC221  # Python cannot remove such paths

    assert failure.value.kind is ResticErrorKind.INCOMPLETE
    [snapshot] = await bench.restic.list_snapshots(bench.access)
    assert not await bench.restic.is_complete(bench.access, snapshot)


async def test_file_that_disappears_fails_backup_and_restore(bench: Bench) -> None:
    (bench.source / "file").write_bytes(b"data")
    (bench.root / "hook").write_text(f"rm -f {bench.source}/file")
    with pytest.raises(ResticError, match="restic saved 0 of 1 files"):
        await bench.back_up()

    [snapshot] = await bench.restic.list_snapshots(bench.access)
    with pytest.raises(ResticError, match="is incomplete: 1 of 2 entries and 0 of 4 bytes"):
        await bench.restic.restore(bench.access, snapshot.id, bench.root / "restored", ignore_progress)


@pytest.mark.parametrize(
    "damage", ["truncated data", "corrupted data", "lost tree", "corrupted tree", "lost index", "corrupted index"]
)
async def test_check_finds_damage_and_backup_after_repair_heals_it(bench: Bench, damage: str) -> None:
    for name in ("first", "second"):
        (bench.source / name).write_bytes(os.urandom(100_000))
    first = await bench.back_up()
    repository = bench.root / "target" / "cluster"
    kind, _, place = damage.partition(" ")
    packs = sorted(repository.glob("data/*/*"), key=lambda path: path.stat().st_size)
    damage_file({"data": packs[-1], "tree": packs[0], "index": next(repository.glob("index/*"))}[place], kind)
    with pytest.raises(ResticError, match=r"^repository contains errors: \w") as failure:
        await bench.restic.check(bench.access, 100)
    assert failure.value.kind is ResticErrorKind.DAMAGED and bench.list_locks() == []

    await bench.restic.repair(bench.access)
    assert await bench.restic.list_damaged_snapshots(bench.access) == ([] if place == "index" else [first.snapshot])
    second = await bench.restic.back_up(bench.access, {"db": bench.source}, AT, {}, ignore_progress, reread=True)

    await bench.restic.check(bench.access, 100)
    if kind != "lost" and place == "data":
        assert second.added_bytes < 150_000, "the intact file was not salvaged"


async def damage_shared_pack(bench: Bench, blob_type: str, kind: str) -> tuple[str, str]:
    """Make two backups that share a pack, and damage a part of it that only the first needs. Return their IDs."""
    repository = bench.root / "target" / "cluster"
    for name in ("a", "b"):
        (bench.source / name).mkdir()
        (bench.source / name / "rows").write_bytes(os.urandom(100_000))
    first = (await bench.back_up()).snapshot
    packs = json.loads(bench.run_directly("cat", "index", *os.listdir(repository / "index")))["packs"]
    (pack,) = (it for it in packs if it["blobs"][0]["type"] == blob_type)
    last = max(pack["blobs"], key=lambda blob: blob["offset"])
    data_ids = bench.run_directly("cat", "blob", last["id"]) if blob_type == "tree" else last["id"]
    is_of_b = hashlib.sha256((bench.source / "b/rows").read_bytes()).hexdigest() in data_ids
    (bench.source / ("b/rows" if is_of_b else "a/rows")).write_bytes(b"changed")
    second = (await bench.back_up()).snapshot

    path = repository / "data" / pack["id"][:2] / pack["id"]
    content = path.read_bytes()
    offset = len(content) - 30 if kind.endswith("header") else last["offset"] + 20
    path.unlink()
    path.write_bytes(content[:offset] + (b"" if kind.startswith("truncated") else bytes(8) + content[offset + 8 :]))
    shutil.rmtree(bench.root / "cache")
    return first, second


async def assert_only_unreadable_backups_are_lost(bench: Bench, intact: Sequence[str], damaged: Sequence[str]) -> None:
    assert await bench.restic.list_damaged_snapshots(bench.access) == list(damaged)
    assert {it.id for it in await bench.restic.list_snapshots(bench.access)} == {*intact, *damaged}
    await bench.restic.forget(bench.access, damaged)
    await bench.restic.prune(bench.access)
    await bench.restic.check(bench.access, 100)
    for snapshot in intact:
        await bench.restic.restore(bench.access, snapshot, bench.root / snapshot, ignore_progress)
    await trio.run_process(["diff", "-r", bench.source, bench.root / intact[-1] / "db"])
    assert bench.list_locks() == [] and not list(bench.root.glob("cache/scratch-*"))


@pytest.mark.parametrize("blob_type", ["data", "tree"])
@pytest.mark.parametrize("kind", ["corrupted blob", "truncated blob", "corrupted header", "truncated header"])
async def test_repair_keeps_backup_that_needs_only_intact_parts_of_a_damaged_pack(
    bench: Bench, blob_type: str, kind: str
) -> None:
    first, second = await damage_shared_pack(bench, blob_type, kind)

    await bench.restic.repair(bench.access)

    intact, damaged = ([first, second], []) if kind.endswith("header") else ([second], [first])
    await assert_only_unreadable_backups_are_lost(bench, intact, damaged)


@pytest.mark.parametrize(("kind", "command"), [("truncated blob", "copy"), ("corrupted blob", "forget")])
async def test_another_node_finishes_an_interrupted_salvage(bench: Bench, kind: str, command: str) -> None:
    first, second = await damage_shared_pack(bench, "data", kind)
    (bench.root / "hook").write_text(f'case "$*" in *" {command} "*) kill -KILL $$ ;; esac')
    with suppress(ResticError):  # restic 0.17 and newer need neither command
        await bench.restic.repair(bench.access)
    (bench.root / "hook").unlink()

    await SystemRestic(bench.root / "other cache", bench.program).repair(bench.access)

    await assert_only_unreadable_backups_are_lost(bench, [second], [first])


def damage_file(path: Path, kind: str) -> None:
    content = path.read_bytes()
    path.unlink()
    if kind != "lost":
        truncated, corrupted = content[: len(content) * 3 // 4], content[:40] + bytes(10) + content[50:]
        path.write_bytes(truncated if kind == "truncated" else corrupted)


async def test_corrupted_snapshot_file_does_not_stop_backups_and_check_names_it(bench: Bench) -> None:
    first = await bench.back_up()
    damage_file(next((bench.root / "target" / "cluster" / "snapshots").iterdir()), "corrupted")
    await trio.run_process(["rm", "-r", bench.root / "cache"])

    second = await bench.back_up()

    assert [snapshot.id for snapshot in await bench.restic.list_snapshots(bench.access)] == [second.snapshot]
    with pytest.raises(ResticError, match=f"delete the file cluster/snapshots/{first.snapshot}"):
        await bench.restic.check(bench.access, 0)


async def test_interrupted_password_change_is_finished_and_keeps_other_keys(bench: Bench) -> None:
    old = create_repository(bench.root / "other", other_passwords=["new password", "own password", PASSWORD])
    access = evolve(old, password="new password", former_passwords=(PASSWORD,))

    await bench.restic.change_password(access)

    assert len(os.listdir(bench.root / "other" / "cluster" / "keys")) == 2
    for password in ("new password", "own password"):
        assert await bench.restic.list_snapshots(evolve(old, password=password)) == []


async def test_lost_config_is_reported_as_damage(bench: Bench) -> None:
    access = create_repository(bench.root / "target", "images")
    await bench.restic.back_up_bytes(access, "image", b"x", AT, {})
    (bench.root / "target" / "images" / "config").unlink()
    with pytest.raises(ResticError) as failure:
        await bench.restic.back_up_bytes(access, "image", b"x", AT, {})
    assert failure.value.kind is ResticErrorKind.DAMAGED and "put it back" in str(failure.value)
    assert not (bench.root / "target" / "images" / "config").exists()


async def test_lock_of_running_backup_is_kept_and_canceling_removes_it(bench: Bench) -> None:
    bench.make_backups_endless()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bench.back_up)
        await wait_until(bench.list_locks)
        with pytest.raises(ResticError, match="already locked by PID") as failure:
            await bench.restic.prune(bench.access)
        assert failure.value.kind is ResticErrorKind.LOCKED
        nursery.cancel_scope.cancel()

    assert has_ended(bench.list_starts()[0][0])
    assert bench.list_locks() == []


async def test_killed_restic_is_reported_and_leaves_no_lock(bench: Bench) -> None:
    async def kill_restic() -> None:
        await wait_until(bench.list_locks)
        os.kill(bench.list_starts()[0][0], signal.SIGKILL)

    bench.make_backups_endless()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(kill_restic)
        with pytest.raises(ResticError, match="restic was ended by signal 9"):
            await bench.back_up()
    assert bench.list_locks() == []


DAEMON_SCRIPT = """
import sys, trio
from pathlib import Path
from swarm.model.backups.targets import RepositoryAccess, TargetConnection
from swarm.ports.backups.system_restic import SystemRestic
root = Path(sys.argv[1])
access = RepositoryAccess(TargetConnection(f"{root}/target"), "cluster", input())
trio.run(SystemRestic(root / "cache", f"{root}/wrapper").back_up, access, {"db": root / "source/db"}, 0.0, {}, max)
"""


@pytest.mark.needs(probe=probe_io_counters)
@pytest.mark.parametrize("loses_power", [False, True])
async def test_killed_daemon_leaves_nothing_that_blocks_repository(bench: Bench, loses_power: bool) -> None:
    bench.make_backups_endless()
    async with trio.open_nursery() as nursery:
        command = [sys.executable, "-c", DAEMON_SCRIPT, str(bench.root)]
        daemon = await nursery.start(partial(trio.run_process, command, stdin=PASSWORD.encode(), check=False))
        await wait_until(bench.list_locks)
        pid = bench.list_starts()[0][0]
        await wait_until(lambda: int(Path(f"/proc/{pid}/io").read_text().split()[1]) > 2**23)
        if loses_power:
            os.kill(pid, signal.SIGSTOP)
            daemon.send_signal(signal.SIGSTOP)
            os.kill(pid, signal.SIGKILL)
            await wait_until(lambda: not Path(f"/proc/{pid}").exists())
        daemon.kill()
    await wait_until(lambda: has_ended(pid))

    assert len(bench.list_locks()) == loses_power
    await bench.restic.forget(bench.access, ["0123abcd"])
    assert bench.list_locks() == []


ACCESS = RepositoryAccess(TargetConnection("/target"), "cluster", PASSWORD)
SHORT_LIMITS = StallLimits(request_s=0.5, bulk_s=0.5, poll_interval_s=0.05)


async def test_missing_restic_names_its_package(tmp_path: Path) -> None:
    with pytest.raises(ResticError, match="apt-get install restic") as failure:
        await SystemRestic(tmp_path, "no-such-restic").prune(ACCESS)
    assert failure.value.kind is ResticErrorKind.NOT_INSTALLED


async def test_s3_target_without_keys_does_not_start_restic(tmp_path: Path) -> None:
    restic = SystemRestic(tmp_path, write_program(tmp_path / "restic", f"touch {tmp_path}/started"))
    with pytest.raises(ResticError, match="AWS_ACCESS_KEY_ID"):
        await restic.list_snapshots(evolve(ACCESS, connection=TargetConnection("s3:http://127.0.0.1:1/bucket")))
    assert not (tmp_path / "started").exists()


@pytest.mark.needs(probe=probe_io_counters)
async def test_slow_transfer_succeeds_but_stalled_one_fails(tmp_path: Path) -> None:
    loop = 'for i in $(seq {}); do printf "%30000s\\n" {}; sleep 0.1; done'
    slow = write_program(tmp_path / "slow", f"{loop.format(10, '>/dev/null')}; echo []")
    assert await SystemRestic(tmp_path, slow, SHORT_LIMITS).list_snapshots(ACCESS) == []

    stalled = write_program(tmp_path / "stalled", "exec sh -c 'echo status; exec sleep 600'")
    with pytest.raises(ResticError, match=r"the target has not responded for 0\.5 s"):
        await SystemRestic(tmp_path, stalled, SHORT_LIMITS).list_snapshots(ACCESS)


@pytest.mark.parametrize("time", ["0001-01-01T00:00:00+01:00", "9999-12-31T23:30:00-01:00"])
async def test_snapshot_time_is_limited_to_what_can_be_formatted(time: str, tmp_path: Path) -> None:
    listing = json.dumps([{"id": "a" * 64, "time": time, "paths": []}])
    restic = SystemRestic(tmp_path, write_program(tmp_path / "restic", f"echo '{listing}'"))
    (snapshot,) = await restic.list_snapshots(ACCESS)
    assert datetime.fromtimestamp(snapshot.at, UTC).year in (1970, 9999)


@pytest.mark.parametrize("url", ["s3:http://127.0.0.1:1/bucket", "sftp:user@127.0.0.1:/backups"])
async def test_credentials_are_in_no_command_line_or_error(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = {"AWS_ACCESS_KEY_ID": "canary-id", "AWS_SECRET_ACCESS_KEY": "canary/key"}
    ssh_files = {"ssh_key": "-----BEGIN EC PRIVATE KEY-----\ncanary-key", "known_hosts": "host key"}
    connection = TargetConnection(url, keys) if url.startswith("s3") else TargetConnection(url, **ssh_files)
    write_program(tmp_path / "ssh", "exit 1")
    monkeypatch.setenv("PATH", str(tmp_path))
    # The parent is the script that supervises restic.
    script = (
        f"cat /proc/$$/cmdline /proc/$PPID/cmdline >{tmp_path}/arguments\n"
        'echo "Fatal: refused $RESTIC_PASSWORD $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY" >&2; exit 1'
    )
    restic = SystemRestic(tmp_path, write_program(tmp_path / "restic", script))
    with pytest.raises(ResticError, match=r"refused \[redacted\]") as failure:
        await restic.prune(RepositoryAccess(connection, "cluster", "canary-password"))
    arguments = (tmp_path / "arguments").read_text()
    assert "--cache-dir" in arguments and "canary" not in f"{arguments} {failure.value!r}"


async def test_lock_left_by_target_outage_is_removed_after_next_backup(bench: Bench) -> None:
    async def lose_target() -> None:
        await wait_until(bench.list_locks)
        (bench.root / "hook").write_text("exit 1")  # `restic unlock` fails too
        os.kill(bench.list_starts()[0][0], signal.SIGKILL)

    bench.make_backups_endless()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lose_target)
        with pytest.raises(ResticError):
            await bench.back_up()
    assert len(bench.list_locks()) == 1

    (bench.root / "hook").unlink()
    (bench.source / "endless").unlink()
    await bench.back_up()
    assert bench.list_locks() == []
