"""Tests the rotation of a detached daemon's log file."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.ports.storage import daemon_log
from swarm.ports.storage.daemon_log import rotate_log
from swarm.ports.storage.foreign_files import check_no_foreign_files


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(daemon_log, "ROTATION_BYTES", 10)
    monkeypatch.setattr(daemon_log, "KEPT_BYTES_MAX", 20)


@pytest.mark.parametrize("mode", ["ab", "wb"])
def test_full_log_is_rotated_while_it_is_open(tmp_path: Path, mode: str) -> None:
    with (tmp_path / "swarm.log").open(mode, buffering=0) as log:
        for number in range(100, 111):
            log.write(b"%d\n" % number)
            rotate_log(tmp_path, log.fileno())
    found = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert found == {"swarm.log.1": "106\n107\n108\n", "swarm.log": "109\n110\n"}
    check_no_foreign_files(tmp_path)


def test_only_the_end_of_a_huge_log_is_kept(tmp_path: Path) -> None:
    with (tmp_path / "swarm.log").open("ab", buffering=0) as log:
        log.write(b"a" * 1000 + b"b" * 20)
        rotate_log(tmp_path, log.fileno())
    assert (tmp_path / "swarm.log.1").read_text() == "b" * 20


def test_log_is_emptied_even_if_it_cannot_be_copied(tmp_path: Path) -> None:
    (tmp_path / "swarm.log.1").symlink_to("/dev/full")
    with (tmp_path / "swarm.log").open("ab", buffering=0) as log:
        log.write(b"a" * 15)
        rotate_log(tmp_path, log.fileno())
    assert (tmp_path / "swarm.log").read_text() == ""


def test_file_that_the_user_redirected_to_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "swarm.log").touch()
    with (tmp_path / "mine").open("ab", buffering=0) as log:
        log.write(b"a" * 15)
        rotate_log(tmp_path, log.fileno())
    assert (tmp_path / "mine").stat().st_size == 15
