"""Checks that the catalog file keeps its released format."""

from __future__ import annotations

from pathlib import Path

import msgpack
import pytest

from swarm.transfer.images.catalog import ImageCatalog

RELEASED = (
    '[{"digest": "sha256:a", "name": "app:1", "id": "id", "size_bytes": 3, "layers": {"sha256:b": 3}, '
    '"is_brought": true, "used_at": 1.5, "manifests": {"sha256:a": "{}"}, "made": "sha256:c"}]'
)


def test_released_file_is_read_and_rewritten_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "images.json"
    path.write_text(RELEASED)
    catalog = ImageCatalog(path)
    entry = catalog.find("sha256:c")
    assert entry is not None and entry.is_fetched and entry.local_digest == "sha256:c"
    path.unlink()
    catalog.put(entry)
    assert path.read_text() == RELEASED


@pytest.mark.parametrize("text", ["", "null", "[1]", "[[5]]", '["a"]', "[{}]"])
def test_corrupt_file_is_treated_as_empty(text: str, tmp_path: Path) -> None:
    (tmp_path / "images.json").write_text(text)
    assert not ImageCatalog(tmp_path / "images.json").entries


@pytest.mark.parametrize("size_bytes", [2**64, -(2**64)])
def test_summary_of_an_image_with_an_absurd_size_fits_in_msgpack(size_bytes: int, tmp_path: Path) -> None:
    """Sizes come from manifests, which nothing validates. The entry is saved, so a crash would repeat at every start."""
    (tmp_path / "images.json").write_text(RELEASED.replace('"size_bytes": 3', f'"size_bytes": {size_bytes}'))
    entry = ImageCatalog(tmp_path / "images.json").find("sha256:c")
    assert entry is not None
    assert 0 <= msgpack.unpackb(msgpack.packb(entry.summarize().size_bytes)) < 2**63
