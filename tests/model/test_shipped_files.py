"""Tests the archives of shipped files, above all with bytes that no deploy would produce."""

from __future__ import annotations

import bz2
from contextlib import suppress
from hashlib import sha256

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.shipped_files import ArchiveError, Entry, EntryKind, UnpackBudget, pack_archive, unpack_archives

ROOT = Entry(b"", EntryKind.DIRECTORY, 0o755)
FILE = Entry(b"a", EntryKind.FILE, 0o644, b"text")
LINK = Entry(b"a", EntryKind.LINK, 0o755, b"/etc")


def pack(*entries: Entry) -> bytes:
    archive = pack_archive(entries, 1 << 20)
    assert archive is not None
    return archive


def test_format_is_stable() -> None:
    """Other bytes for the same content would restart every service at the next deploy."""
    assert sha256(pack(FILE, ROOT)).hexdigest()[:16] == "6948ffc8a03b033c"


@pytest.mark.parametrize(
    "entries",
    [
        [],
        [FILE],
        [evolve(LINK, path=b"")],
        [evolve(FILE, path=b""), FILE],
        [ROOT, ROOT],
        [ROOT, LINK, FILE],
        [ROOT, LINK, evolve(FILE, path=b"a/passwd")],
        [ROOT, evolve(LINK, data=b"")],
        [ROOT, evolve(LINK, data=b"a\0")],
        *(
            [ROOT, evolve(FILE, path=path)]
            for path in (b"..", b"../a", b"/a", b"./a", b"a/", b"b/a", b"\0", b"n" * 256)
        ),
        *([ROOT, evolve(FILE, mode=mode)] for mode in (0o4755, 0o2755, 0o1755, 0o666, 0o20644)),
        [ROOT, evolve(FILE, kind=4)],
    ],
)
def test_unsafe_archive_is_refused(entries: list[Entry]) -> None:
    with pytest.raises(ArchiveError):
        unpack_archives([pack(*entries)], UnpackBudget())


def test_secret_cannot_continue_below_a_link_of_the_config() -> None:
    with pytest.raises(ArchiveError):
        unpack_archives([pack(ROOT, LINK), pack(evolve(FILE, path=b"a/passwd"))], UnpackBudget())


@pytest.mark.parametrize("budget", [UnpackBudget(entries=3), UnpackBudget(size_bytes=7)])
def test_sources_of_a_task_share_one_budget(budget: UnpackBudget) -> None:
    assert unpack_archives([pack(ROOT, FILE)], budget) == [ROOT, FILE]
    with pytest.raises(ArchiveError):
        unpack_archives([pack(ROOT, FILE)], budget)


def test_every_truncation_is_noticed() -> None:
    archive = pack(ROOT, FILE).rstrip(b"\0")
    for length in range(len(archive) - 1):
        with pytest.raises(ArchiveError):
            unpack_archives([archive[:length]], UnpackBudget())


@given(st.binary(max_size=60), st.integers(0, 90), st.integers(0, 255))
def test_damage_raises_only_archive_errors(stream: bytes, position: int, value: int) -> None:
    damaged = bytearray(pack(ROOT, FILE))
    damaged[position] = value
    with suppress(ArchiveError):
        assert unpack_archives([bytes(damaged)], UnpackBudget()) == [ROOT, FILE]
    with suppress(ArchiveError):
        unpack_archives([b"swarm-files-1\n" + bz2.compress(stream)], UnpackBudget())
