"""Tests the comparison of two images' files when only a part of them has been read."""

from __future__ import annotations

import io
import tarfile

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.docker import outdated_files
from swarm.executors.docker.outdated_files import FileListing, list_changed_files, read_listing

TREES = st.dictionaries(st.sampled_from("abcdef"), st.sampled_from([b"", b"1", b"2" * 2000]))


def list_tree(tree: dict[str, bytes], files_max: int, bytes_max: int) -> FileListing:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, data in sorted(tree.items()):
            member = tarfile.TarInfo(f"./{name}")
            member.size = len(data)
            tar.addfile(member, io.BytesIO(data))
    archive.seek(0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(outdated_files, "COMPARED_FILES_MAX", files_max)
        patch.setattr(outdated_files, "COMPARED_BYTES_MAX", bytes_max)
        return read_listing(archive, "/static")


@given(TREES, TREES, st.integers(0, 8), st.sampled_from([1000, 5000, 10**6]))
def test_limits_may_hide_a_change_but_never_invent_one(
    old: dict[str, bytes], new: dict[str, bytes], files_max: int, bytes_max: int
) -> None:
    listings = [list_tree(tree, files_max, bytes_max) for tree in (old, new)]
    found, changed = set(list_changed_files(*listings)), {f"/static/{name}" for name, _ in old.items() ^ new.items()}
    assert all(len(listing.digests) <= files_max for listing in listings)
    assert found == changed if all(listing.is_complete for listing in listings) else found <= changed
