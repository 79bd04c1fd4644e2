"""Tests the digests by which a stack remembers its private files."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.private_paths import PRIVATE_PATHS_MAX, digest_path, merge_digests, was_private

PATHS = st.lists(st.sampled_from(["a", "ab", "b"]), max_size=4)


def split_path(names: list[str], depth: int) -> tuple[str, bytes]:
    """Return a project path with the first `depth` names, and the path of the entry below it."""
    return "/".join([".", *names[:depth]]), "/".join(names[depth:]).encode()


@given(PATHS, st.integers(0, 4), PATHS, st.integers(0, 4))
def test_path_is_private_below_a_recorded_one_however_it_is_mounted(
    recorded: list[str], recorded_depth: int, names: list[str], depth: int
) -> None:
    digests = merge_digests((), [digest_path(*split_path(recorded, recorded_depth))])
    assert was_private(digests, *split_path(names, depth)) == (names[: len(recorded)] == recorded)


def test_too_many_private_paths_make_every_path_private() -> None:
    digests = merge_digests((), (digest_path(f"./{number}") for number in range(PRIVATE_PATHS_MAX)))
    assert not was_private(digests, "./other")
    digests = merge_digests(merge_digests(digests, [digest_path("./last")]), [digest_path("./later")])
    assert len(digests) == 1 and was_private(digests, "./other")
