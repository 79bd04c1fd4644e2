"""Tests the reading and copying of a Compose project's files on its node."""

import os

import pytest

from swarm.model.compose_projects import HostPath, HostPathKind
from swarm.model.directory_content import DirectoryContent
from swarm.ports.volumes import host_paths
from swarm.ports.volumes.storage import VolumeError


@pytest.fixture
def source(tmp_path):
    root = tmp_path / "data"
    (root / "global").mkdir(parents=True)
    (root / "PG_VERSION").write_text("17")
    (root / "outside").symlink_to(tmp_path / "secret")
    (tmp_path / "secret").write_text("secret")
    root.chmod(0o750)
    return root


def test_copy_keeps_modes_links_and_holes(source, tmp_path):
    os.link(source / "PG_VERSION", source / "same")
    with open(source / "sparse", "wb") as file:
        file.truncate(8 << 20)
    (tmp_path / "link").symlink_to(source)
    host_paths.copy_directory(str(tmp_path / "link"), copy := tmp_path / "copy", lambda size: None)
    assert copy.stat().st_mode == source.stat().st_mode and (copy / "same").samefile(copy / "PG_VERSION")
    assert (copy / "outside").readlink() == tmp_path / "secret"
    assert (copy / "sparse").stat().st_size == 8 << 20
    assert (copy / "sparse").stat().st_blocks <= (source / "sparse").stat().st_blocks


def test_directory_is_not_copied_into_itself(source):
    with pytest.raises(VolumeError, match="contains the engine's volumes"):
        host_paths.copy_directory(str(source), source / "global/copy", lambda size: None)


def test_survey_recognizes_a_database_and_a_missing_path(source):
    assert host_paths.survey_path(str(source)).content is DirectoryContent.POSTGRESQL
    assert host_paths.survey_path(str(source / "PG_VERSION/x")) == HostPath(HostPathKind.MISSING)


def test_small_tree_has_links_as_text_and_a_large_one_has_no_files(source, monkeypatch):
    files = {it.name: it.data for it in host_paths.read_small_tree(str(source)).files}
    assert files == {b".": b"", b"global": b"", b"PG_VERSION": b"17", b"outside": bytes(source.parent / "secret")}
    monkeypatch.setattr(host_paths, "SMALL_TREE_BYTES_MAX", 1)
    assert host_paths.read_small_tree(str(source)).files == ()
    assert host_paths.read_small_tree(str(source / "PG_VERSION")).files == ()
