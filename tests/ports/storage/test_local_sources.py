"""Tests reading a local source, and its whole way into a task's directory."""

from __future__ import annotations

import os
import socket
import stat
from collections.abc import Callable
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from swarm.commands.compose import shipping
from swarm.commands.compose.shipping import Shipment, SourceTooLargeError, find_shipping_problems, ship_source
from swarm.model.ids import NodeId, TaskId
from swarm.model.rules.secret_rules import find_file_problems
from swarm.model.shipped_files import (
    DEPTH_MAX,
    SOURCE_BYTES_MAX,
    Entry,
    EntryKind,
    UnpackBudget,
    join_parts,
    pack_archive,
    unpack_archives,
)
from swarm.model.specs.services import TREES_DIRECTORY, get_tree_path
from swarm.model.states import FileKind
from swarm.ports.storage import local_sources
from swarm.ports.storage.local_sources import LocalSource, SourceKind, examine_source
from swarm.ports.storage.shipped_trees import change_tree_owner, make_mount_point
from swarm.ports.storage.task_files import DiskTaskFiles, TaskFilesFailed


def write(path: Path, data: bytes = b"text", mode: int = 0o644) -> Path:
    for directory in reversed(path.parents):
        if not directory.exists():
            directory.mkdir()
            directory.chmod(0o755)
    path.write_bytes(data)
    path.chmod(mode)
    return path


def examine(path: Path, **options: Any) -> LocalSource:
    return examine_source(str(path), str(path.parent), **options)


def ship(path: Path) -> Shipment:
    return ship_source(examine(path), "shop", "shop_conf")


def get_archives(shipment: Shipment) -> dict[str, list[bytes]]:
    return join_parts(dict(zip(shipment.mount_at("/app/"), (file.data for file in shipment.files), strict=True)))


def describe_tree(root: Path) -> dict[str, tuple[int, object]]:
    def read(path: Path) -> object:
        return path.readlink() if path.is_symlink() else path.is_file() and path.read_bytes()

    paths = [root, *(Path(top, name) for top, directories, files in os.walk(root) for name in directories + files)]
    return {str(path.relative_to(root)): (path.lstat().st_mode, read(path)) for path in paths}


async def place(tmp_path: Path, archives: dict[str, list[bytes]], files: dict[str, bytes] | None = None) -> Path:
    """Deliver archives to a task as a node does, and return the tree at /app."""
    port = DiskTaskFiles([tmp_path / "node"], NodeId("n"))
    await port.place(directory := port.directory(TaskId("t")), files or {}, archives)
    return Path(directory, get_tree_path("/app"))


# --- kinds ---------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("names", "kind"),
    [
        ("", SourceKind.MISSING),
        (".gitkeep sub/.gitignore .git/config", SourceKind.EMPTY),
        ("a.conf", SourceKind.DIRECTORY),
        ("PG_VERSION global/pg_control", SourceKind.DATABASE),
        ("18/docker/PG_VERSION 18/docker/global/pg_control", SourceKind.DATABASE),
        ("dump.rdb", SourceKind.DATABASE),
        ("d/" * DEPTH_MAX + "deep", SourceKind.TOO_LARGE),
    ],
)
def test_directory_is_classified_by_its_names(tmp_path: Path, names: str, kind: SourceKind) -> None:
    for name in names.split():
        write(tmp_path / "data" / name)
    assert examine(tmp_path / "data").kind is kind


def test_sqlite_file_is_a_database_by_itself_and_in_a_directory(tmp_path: Path) -> None:
    file = write(tmp_path / "data/app.db", b"SQLite format 3\0" + bytes(100))
    assert examine(file).kind is examine(file.parent).kind is SourceKind.DATABASE
    assert examine(file, allows_databases=True).kind is SourceKind.FILE
    assert examine(file.parent, left_out=["app.db"]).kind is SourceKind.EMPTY


def test_huge_file_is_refused_without_being_read(tmp_path: Path) -> None:
    os.truncate(write(tmp_path / "data/huge"), 1 << 40)
    assert examine(tmp_path / "data").kind is examine(tmp_path / "data/huge").kind is SourceKind.TOO_LARGE


def test_sizes_and_counts_add_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "ab":
        os.truncate(write(tmp_path / "large" / name), SOURCE_BYTES_MAX // 2)
    assert examine(tmp_path / "large").kind is SourceKind.DIRECTORY
    write(tmp_path / "large/c", b"1")
    assert examine(tmp_path / "large").kind is SourceKind.TOO_LARGE

    walk = local_sources._Walk
    monkeypatch.setattr(local_sources, "_Walk", lambda *args: walk(*args, entries_left=4))
    for name in ("a/1", "b/1"):
        write(tmp_path / "many" / name)
    assert examine(tmp_path / "many").kind is SourceKind.DIRECTORY
    write(tmp_path / "many/b/2")
    assert examine(tmp_path / "many").kind is SourceKind.TOO_LARGE


def test_limits_of_the_store_the_service_and_the_stack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path / "conf/noise", Random(1).randbytes(5000))
    shipment = ship(tmp_path / "conf")
    for name in ("SOURCE_STORED_BYTES_MAX", "STACK_STORED_BYTES_MAX", "SERVICE_BYTES_MAX"):
        monkeypatch.setattr(shipping, name, 8000)
    assert list(find_shipping_problems({"a": [shipment], "b": [shipment]})) == []
    other = ship_source(shipment.source, "shop", "shop_other")
    assert [name for name, _ in find_shipping_problems({"a": [shipment, other], "b": [other]})] == ["a", ""]
    write(tmp_path / "conf/key", Random(2).randbytes(5000), 0o600)
    with pytest.raises(SourceTooLargeError):
        ship(tmp_path / "conf")


def test_fifos_and_sockets_are_never_opened(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(write(tmp_path / "conf/a").parent)
    os.mkfifo("fifo")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    source = examine(tmp_path / "conf")
    assert [entry.path for entry in source.entries] == [b"", b"a"] and len(source.warnings) == 2
    assert {examine(tmp_path / "conf" / name).kind for name in ("fifo", "socket")} == {SourceKind.UNUSABLE}


# --- nothing from outside ------------------------------------------------------------------------------------------
def test_links_that_leave_or_loop_are_shipped_as_text(tmp_path: Path) -> None:
    outside, conf = write(tmp_path / "outside/key", b"CANARY"), write(tmp_path / "conf/a").parent
    for name, target in {"up": "../outside", "absolute": outside, "loop": "loop", "inside": "a", "self": "."}.items():
        (conf / name).symlink_to(target)
    source = examine(conf)
    assert source.file_count == 6 and len(source.warnings) == 3
    assert all(b"CANARY" not in entry.data for entry in source.entries)


def test_named_source_may_be_a_link_only_within_the_project(tmp_path: Path) -> None:
    write(tmp_path / "outside/sub/key")
    project = write(tmp_path / "project/real/a").parents[1]
    (project / "inside").symlink_to("real")
    (project / "leaves").symlink_to("../outside")
    (project / "loop").symlink_to("loop")
    (tmp_path / "alias").symlink_to("project")

    def classify(path: str, directory: str = "project") -> SourceKind:
        return examine_source(str(tmp_path / path), str(tmp_path / directory)).kind

    assert classify("project/inside") is classify("alias/real", "alias") is SourceKind.DIRECTORY
    assert classify("outside") is classify("alias", "alias") is SourceKind.DIRECTORY
    assert {classify(f"project/{name}") for name in ("leaves", "leaves/sub", "loop")} == {SourceKind.UNUSABLE}


@pytest.mark.parametrize("name", ["file", "directory"])
@pytest.mark.parametrize("replace", [Path.symlink_to, lambda path, target: os.mkfifo(path)], ids=["link", "fifo"])
def test_entry_that_is_swapped_while_reading_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, replace: Callable[[Path, Path], None]
) -> None:
    for top in ("conf", "outside"):
        write(tmp_path / top / "file")
        write(tmp_path / top / "directory/a")
    real_open = os.open

    def swap_and_open(path: str, *args: Any, **options: Any) -> int:
        if path == name:
            (tmp_path / "conf" / name).rename(tmp_path / "gone")
            replace(tmp_path / "conf" / name, tmp_path / "outside" / name)
        return real_open(path, *args, **options)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", swap_and_open)
        assert examine(tmp_path / "conf").kind is SourceKind.UNUSABLE


# --- privacy and stability -----------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("name", "mode", "directory_mode"),
    [
        ("key", 0o600, 0o755),
        ("key", 0o640, 0o755),
        ("key", 0o644, 0o750),
        ("key", 0o644, 0o711),
        (".env", 0o644, 0o755),
        ("compose.yaml", 0o644, 0o755),
        ("docker-compose.prod.yml", 0o644, 0o755),
    ],
)
def test_private_file_leaves_no_trace_in_the_configs(tmp_path: Path, name: str, mode: int, directory_mode: int) -> None:
    conf = write(tmp_path / "conf/public").parent
    write(conf / "sub/deeper" / name, b"one", mode).parents[1].chmod(directory_mode)
    before = ship(conf)
    write(conf / "sub/deeper" / name, b"another password", mode)
    after = ship(conf)
    (config, secret), (_, new_secret) = before.files, after.files
    assert (config.kind, secret.kind) == (FileKind.CONFIG, FileKind.SECRET) and secret.data != new_secret.data
    assert (config, before.references, secret.labels) == (after.files[0], after.references, new_secret.labels)
    assert len(secret.data) == len(new_secret.data)
    assert all(name.encode() not in entry.path for entry in unpack_archives([config.data], UnpackBudget()))


def test_private_source_has_no_config(tmp_path: Path) -> None:
    write(tmp_path / "conf/a").parent.chmod(0o700)
    for path in (tmp_path / "conf", write(tmp_path / "key", mode=0o600)):
        assert [file.kind for file in ship(path).files] == [FileKind.SECRET]


def test_source_below_a_private_directory_has_no_config(tmp_path: Path) -> None:
    project = write(tmp_path / "shop/public/key").parents[1]
    for top in (project / "keys", tmp_path / "outside"):
        key = write(top / "sub/key")
        top.chmod(0o700)
        for path in (key, key.parent):
            source = examine_source(str(path), str(project))
            assert source.private and not source.public
    project.chmod(0o700)  # says nothing about any one file of the project
    assert not examine_source(str(project / "public/key"), str(project)).private


@pytest.mark.parametrize("label", [b"PRIVATE KEY", b"EC PRIVATE KEY", b"OPENSSH PRIVATE KEY", b"CERTIFICATE"])
def test_world_readable_private_key_is_a_secret(tmp_path: Path, label: bytes) -> None:
    (file,) = ship(write(tmp_path / "tls.pem", b"-----BEGIN %s-----\nAAAA\n" % label)).files
    assert file.kind is (FileKind.CONFIG if label == b"CERTIFICATE" else FileKind.SECRET)


def test_another_checkout_gives_the_same_files(tmp_path: Path) -> None:
    for top, group_write, names in (("one", 0, "abc"), ("two", 0o020, "cba")):
        for name in names:
            os.utime(
                write(tmp_path / top / name, mode=(0o640 if name == "a" else 0o644) | group_write), (0, group_write)
            )
        write(tmp_path / top / ".git/HEAD", top.encode())
        (tmp_path / top).chmod(0o755 | group_write)
    assert ship(tmp_path / "one").files == ship(tmp_path / "two").files
    assert ship(tmp_path / "one/b").references == ship(tmp_path / "two/b").references


def test_small_public_file_is_an_ordinary_config(tmp_path: Path) -> None:
    shipment = ship(write(tmp_path / "run.sh", b"#!/bin/sh", 0o775))
    assert [(file.kind, file.data) for file in shipment.files] == [(FileKind.CONFIG, b"#!/bin/sh")]
    assert [(use.mode, use.part) for use in shipment.references] == [(0o755, 0)]


# --- on the node ---------------------------------------------------------------------------------------------------
async def test_directory_arrives_as_it_was(tmp_path: Path) -> None:
    conf = write(tmp_path / "conf/empty", b"").parent
    write(conf / "bin/run", mode=0o755)
    write(conf / "noise", Random(1).randbytes(1_100_000))
    write(conf / "keys/noise", Random(2).randbytes(600_000), 0o600).parent.chmod(0o750)
    for name in ("a b", "new\nline", "-", "{{x}}", "é:,", os.fsdecode(b"\xff"), "n" * 255):
        write(conf / name)
    (conf / "nothing").mkdir(0o700)
    (conf / "link").symlink_to("bin/run")
    shipment = ship(conf)
    assert len(shipment.files) == 4
    assert not any(find_file_problems(file.kind, file.name, file.data) for file in shipment.files)
    assert describe_tree(await place(tmp_path, get_archives(shipment))) == describe_tree(conf)


@pytest.mark.parametrize(
    ("data", "mode"), [(b"", 0o644), (b"key", 0o400), (b"x", 0o744), (bytes(1 << 20), 0o644)], ids="abcd"
)
async def test_file_that_no_config_can_hold_arrives_as_it_was(tmp_path: Path, data: bytes, mode: int) -> None:
    file = write(tmp_path / "file", data, mode)
    assert describe_tree(await place(tmp_path, get_archives(ship(file)))) == describe_tree(file)


async def test_setuid_bit_is_dropped(tmp_path: Path) -> None:
    tree = await place(tmp_path, get_archives(ship(write(tmp_path / "conf/su", mode=0o6755).parent)))
    assert stat.S_IMODE((tree / "su").stat().st_mode) == 0o755


async def test_nothing_is_written_or_changed_through_a_link(tmp_path: Path) -> None:
    outside = write(tmp_path / "outside/a").parent
    entries = [Entry(b"", EntryKind.DIRECTORY, 0o755), Entry(b"real", EntryKind.DIRECTORY, 0o755)]
    links = {b"absolute": bytes(outside), b"up": b"../../../../../outside", b"inside": b"real", b"loop": b"loop"}
    entries += [Entry(name, EntryKind.LINK, 0o755, target) for name, target in links.items()]
    archives = {"/app": [pack_archive(entries, 1 << 20) or b""]}
    with pytest.raises(TaskFilesFailed):
        await place(tmp_path, archives, {f"{get_tree_path('/app')}/absolute/b": b"x"})
    assert not (tmp_path / "node/n/t" / TREES_DIRECTORY).exists()

    tree, before = await place(tmp_path, archives), (outside.stat(), (outside / "a").stat())
    assert (tree / "up").resolve() == outside
    for name in links:
        make_mount_point(str(tree), f"{name.decode()}/new/file", is_directory=False)
    change_tree_owner(str(tree), os.geteuid() or 1234, os.getegid())
    assert (tree / "real/new/file").is_file() and (outside.stat(), (outside / "a").stat()) == before
    assert os.listdir(outside) == ["a"]


def test_executables_avoid_a_file_system_that_cannot_run_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    roots = [write(tmp_path / name / "file").with_name("swarm") for name in ("run", "shm", "disk")]
    port, noexec = DiskTaskFiles(roots, NodeId("n"), in_memory=lambda path: True), {"run"}
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_flag=os.ST_NOEXEC * (path.name in noexec)))
    assert port.directory(TaskId("t")) == f"{roots[0]}/n/t"
    assert port.directory(TaskId("t"), has_executables=True) == f"{roots[1]}/n/t"
    noexec.add("shm")
    assert port.directory(TaskId("t"), has_executables=True) == f"{roots[0]}/n/t", "secrets stay off the disk"
