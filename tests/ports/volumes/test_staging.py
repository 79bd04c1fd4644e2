"""Tests staging and its promotion on real files, with a crash before every primitive operation."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

import pytest

from swarm.model.volumes.markers import PromotionSource, VolumePromotion
from swarm.ports.storage import disk
from swarm.ports.volumes import procedures, staging
from swarm.ports.volumes.disk import ListedVolume
from swarm.ports.volumes.storage import VolumeError, VolumeInUse, VolumeStorage
from tests.ports.volumes.test_procedures import (
    DATE,
    IN_MEMORY,
    LIVE,
    LOST,
    MOUNTED,
    NEXT,
    S1,
    Content,
    Crash,
    CrashingStorage,
    Node,
)

SOURCES = {"db": "old-db", "logs": "old-logs"}


@pytest.fixture
def root(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    monkeypatch.setattr(disk, "sync_file_system", lambda path: None)
    with TemporaryDirectory(dir=IN_MEMORY) as path:
        yield Path(path)


def stage(storage: VolumeStorage) -> None:
    """Stage data for `db` and the new volume `logs`, as the restore job does."""
    if staging.is_staged(storage, "op", SOURCES):
        return
    directory = staging.prepare_staging(storage, "op", ["logs", "db"])
    assert not list(directory.iterdir())
    for source in (*SOURCES.values(), "skipped"):
        (directory / source).mkdir(mode=0o700)
        (directory / source / "table").write_text(source)
    staging.commit_staging(storage, "op", SOURCES)


def promote(storage: VolumeStorage, volume: str = "db") -> None:
    procedures.promote(storage, volume, NEXT, VolumePromotion(PromotionSource.STAGED, "op"), {}, DATE)


def iter_crashed_nodes(
    root: Path, content: Content, procedure: Callable[[VolumeStorage], object], *, is_staged: bool = False
) -> Iterator[Node]:
    """Yield a node on which `procedure` has crashed before its first change, then before its second, and so on."""
    for changes in count():
        node = Node(root / str(changes), content, S1)
        if is_staged:
            stage(node.storage)
        try:
            procedure(cast("VolumeStorage", CrashingStorage(node.storage, changes)))
        except Crash:
            yield node
        else:
            yield node
            return


def assert_staged_data_is_complete(node: Node) -> None:
    for directory in node.root.glob("*/_staged-*"):
        assert (directory / "table").read_text() == SOURCES[directory.parent.name]


def test_interrupted_staging_changes_no_data_and_can_be_repeated(root: Path) -> None:
    before = Node(root / "before", LIVE, S1).summarize()
    for node in iter_crashed_nodes(root, LIVE, stage):
        assert_staged_data_is_complete(node)
        stage(node.storage)
        assert node.summarize() == before
        assert staging.is_staged(node.storage, "op", SOURCES)
        assert_staged_data_is_complete(node)


@pytest.mark.parametrize("content", MOUNTED)
def test_interrupted_swap_keeps_the_old_data_and_can_be_repeated(root: Path, content: Content) -> None:
    for node in iter_crashed_nodes(root, content, promote, is_staged=True):
        found = node.summarize().values()
        assert not content.writes or content.writes in [writes for _, _, writes in found]
        assert all((token == "next") == (writes == "old-db") for _, token, writes in found)
        assert all(writes for role, _, writes in found if role == "primary"), "no primary is ever empty"
        promote(node.storage)
        promote(node.storage)
        after = node.summarize()
        assert after.pop("") == ("primary", "next", "old-db")
        assert after.pop("s1") == ("replica", "one", "a")
        assert [(name, it[2]) for name, it in after.items()] == [(LOST, content.writes)] * bool(content.writes)
        assert (node.root / "db/_data").stat().st_mode & 0o777 == 0o700


def test_interrupted_discard_never_leaves_partial_data_under_the_complete_name(root: Path) -> None:
    def discard(storage: VolumeStorage) -> None:
        staging.discard_staging(storage, "op")

    for node in iter_crashed_nodes(root, LIVE, discard, is_staged=True):
        assert_staged_data_is_complete(node)
        discard(node.storage)
        assert staging.list_stagings(node.storage) == set()
        assert node.summarize()[""] == ("primary", "one", "ab")
    assert not (node.root / "logs").exists(), "the volume was created only for the staged data"


def test_discard_keeps_other_stagings_promoted_data_and_volumes_that_existed(root: Path) -> None:
    node = Node(root)
    stage(node.storage)
    staging.prepare_staging(node.storage, "import-x", ["logs"])
    staging.discard_staging(node.storage, "import-x")
    assert staging.list_stagings(node.storage) == {"op"}
    promote(node.storage, "logs")
    staging.prepare_staging(node.storage, "op", ["logs"])
    staging.discard_staging(node.storage, "op")
    assert (root / "logs/_data/table").read_text() == "old-logs"
    assert (root / "db/_data").is_dir()


def test_swap_changes_nothing_while_a_container_runs_or_without_its_data(root: Path) -> None:
    node = Node(root, LIVE)
    staging.prepare_staging(node.storage, "op", ["db"])
    with pytest.raises(VolumeError, match="the new data of volume db was deleted"):
        promote(node.storage)
    stage(node.storage)
    node.engine.users = ("psql",)
    with pytest.raises(VolumeInUse, match="psql"):
        promote(node.storage)
    assert node.summarize() == {"": ("primary", "one", "ab")}


def test_staging_refuses_bad_ids_opaque_volumes_and_data_that_cannot_fit(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(root, LIVE)
    node.engine.foreign = (ListedVolume("share", None),)
    with pytest.raises(VolumeError, match="not a valid ID"):
        staging.prepare_staging(node.storage, "a/b", ["db"])
    with pytest.raises(VolumeError, match="cannot change the files of volume share"):
        staging.prepare_staging(node.storage, "op", ["share"])
    monkeypatch.setattr(node.storage, "read_free_bytes", lambda volume: 3 << 20)
    with pytest.raises(VolumeError, match="needs 5 MiB, but the node has only 3 MiB free"):
        staging.prepare_staging(node.storage, "op", ["db", "logs"], 5 << 20)
    staging.discard_staging(node.storage, "op")
    assert [path.name for path in root.iterdir()] == ["db"]


def test_source_that_is_missing_or_a_link_is_not_staged(root: Path) -> None:
    node = Node(root, LIVE)
    directory = staging.prepare_staging(node.storage, "op", [*SOURCES])
    (directory / "old-db").mkdir()
    for _ in range(2):
        with pytest.raises(VolumeError, match="has no directory old-logs"):
            staging.commit_staging(node.storage, "op", SOURCES)
        (directory / "old-logs").unlink(missing_ok=True)
        (directory / "old-logs").symlink_to(root / "db/_data")
    assert not list(root.glob("*/_staged-*"))


def test_only_unmarked_data_is_untracked(root: Path) -> None:
    assert [
        staging.find_untracked_volume(Node(root / str(index), content).storage, ["db", "logs"])
        for index, content in enumerate(MOUNTED[:3])
    ] == ["", "db", ""]
