"""Tests reading the proxy's log while it grows and is rotated."""

from __future__ import annotations

from pathlib import Path

from swarm.plan.ingress.access_log import LogChunk
from swarm.ports.ingress.log_reader import CHUNK_BYTES_MAX, read_log_chunk


def test_unfinished_line_is_returned_once_it_is_complete(tmp_path: Path) -> None:
    path = tmp_path / "log"
    assert read_log_chunk(path, 0) == LogChunk()
    path.write_bytes(b"one\ntw")
    assert read_log_chunk(path, 0) == LogChunk(b"one\n", 4)
    path.write_bytes(b"one\ntwo\n")
    assert read_log_chunk(path, 4) == LogChunk(b"two\n", 8)


def test_no_line_is_lost_in_a_rotation(tmp_path: Path) -> None:
    (tmp_path / "log.1").write_bytes(b"shown\nold\n")
    (tmp_path / "log").write_bytes(b"new\n")
    assert read_log_chunk(tmp_path / "log", 6) == LogChunk(b"old\nnew\n", 4)


def test_only_the_newest_whole_lines_of_a_large_log_are_read(tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(b"x" * CHUNK_BYTES_MAX + b"\nlast\n")
    assert read_log_chunk(tmp_path / "log", 0) == LogChunk(b"last\n", CHUNK_BYTES_MAX + 6, is_incomplete=True)
