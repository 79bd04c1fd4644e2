"""Tests the path rules of `swarm cp`. `tests/integration/test_cp_matches_docker.py` compares them with Docker's."""

from __future__ import annotations

import pytest

from swarm.commands.exec.copy_paths import (
    CopyError,
    CopySource,
    CopyTarget,
    Destination,
    TargetKind,
    choose_destination,
    derive_source_name,
    requires_directory,
    strip_ending,
)

FILE, DIRECTORY = CopySource("f", "f", is_directory=False), CopySource("d", "d", is_directory=True)
CONTENTS = CopySource("d/.", ".", is_directory=True)


@pytest.mark.parametrize(
    ("path", "stripped", "name", "must_be_directory"),
    [
        ("/a/b", "/a/b", "b", False),
        ("/a/b/", "/a/b", "b", True),
        ("/a/b/.", "/a/b", ".", True),
        ("a/.//./", "a", ".", True),
        ("a.", "a.", "a.", False),
        ("/a/b/..", "/a/b/..", "a", False),
        ("..", "..", ".", False),
        (".", ".", ".", True),
        ("/", "/", ".", True),
    ],
)
def test_ending_of_a_path(path: str, stripped: str, name: str, must_be_directory: bool) -> None:
    assert (strip_ending(path), derive_source_name(path), requires_directory(path)) == (
        stripped,
        name,
        must_be_directory,
    )


@pytest.mark.parametrize(
    ("source", "target", "kind", "expected"),
    [
        (FILE, "a/t", TargetKind.MISSING, Destination("a", "t")),
        (FILE, "t", TargetKind.FILE, Destination(".", "t")),
        (FILE, "a/t/", TargetKind.DIRECTORY, Destination("a/t", "f")),
        (FILE, "a/t/", TargetKind.MISSING, "there is no directory a/t/"),
        (FILE, "a/t/", TargetKind.FILE, "there is no directory a/t/"),
        (DIRECTORY, "/t/", TargetKind.MISSING, Destination("/", "t")),
        (DIRECTORY, "a/t/.", TargetKind.MISSING, "there is no directory a/t/."),
        (DIRECTORY, "a/t", TargetKind.DIRECTORY, Destination("a/t", "d")),
        (DIRECTORY, "a/t", TargetKind.FILE, "a/t is a file, but d is a directory"),
        (CONTENTS, "a/t", TargetKind.DIRECTORY, Destination("a/t", ".")),
        (CONTENTS, "a/t", TargetKind.MISSING, Destination("a", "t")),
    ],
)
def test_destination(source: CopySource, target: str, kind: TargetKind, expected: Destination | str) -> None:
    try:
        assert choose_destination(source, CopyTarget(target, strip_ending(target), kind)) == expected
    except CopyError as error:
        assert str(error) == expected
