"""Tests which images count as leftovers of earlier releases."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.plan.images.leftovers import ImageUse, find_replacement

RELEASE, WARN, KEEP = None, False, True


def judge(history: str, digest: str, named_at: float, *, now: float = 86400, is_complete: bool = True) -> bool | None:
    """Each letter is a revision's image, at the times 10, 20 and so on. A capital one was undone automatically."""
    uses = [ImageUse(letter.lower(), 10.0 * number, letter.isupper()) for number, letter in enumerate(history, 1)]
    found = find_replacement(uses, digest, named_at, now, is_complete=is_complete)
    return found and found[1]


@pytest.mark.parametrize(
    ("history", "digest", "named_at", "verdict"),
    [
        pytest.param("ab", "a", 5, KEEP, id="replaced by a colleague"),
        pytest.param("ab", "a", 15, KEEP, id="built again before it was replaced"),
        pytest.param("ab", "a", 0, KEEP, id="of unknown age"),
        pytest.param("abbb", "a", 25, RELEASE, id="tagged since, before other changes"),
        pytest.param("aba", "b", 15, KEEP, id="rolled back by a user"),
        pytest.param("aBA", "b", 15, RELEASE, id="retried after an automatic rollback"),
        pytest.param("aBAa", "b", 15, RELEASE, id="retried after a changed variable"),
        pytest.param("aBAc", "b", 15, KEEP, id="failed, and then overtaken"),
        pytest.param("abAB", "a", 5, RELEASE, id="its return is retried"),
        pytest.param("ab", "", 15, WARN, id="promoted past one release"),
        pytest.param("abc", "", 15, KEEP, id="an old development build"),
        pytest.param("abc", "", 0, RELEASE, id="a new image without a time"),
        pytest.param("abc", "", 35, RELEASE, id="a new build"),
    ],
)
def test_verdict(history: str, digest: str, named_at: float, verdict: bool | None) -> None:
    assert judge(history, digest, named_at) is verdict


def test_recent_build_is_a_leftover_only_if_it_has_run() -> None:
    assert judge("abc", "", 15, now=40) is WARN
    assert judge("abc", "b", 15, now=40) is KEEP


def test_image_that_predates_the_kept_history_is_a_leftover() -> None:
    assert judge("bbb", "", 5, is_complete=False) is KEEP
    assert judge("bbc", "", 15, is_complete=False) is WARN


@given(st.text("abcABC", max_size=8), st.sampled_from(["", *"abcd"]), st.booleans())
def test_image_that_is_running_or_was_just_tagged_is_released(history: str, digest: str, is_complete: bool) -> None:
    assert judge(history, digest, 100, is_complete=is_complete) is RELEASE
    assert judge(f"{history}a", "a", 1, is_complete=is_complete) is RELEASE


@given(st.text("abcABC", max_size=8), st.integers(0, 100), st.booleans())
def test_image_is_kept_out_exactly_until_it_is_tagged_again(history: str, named_at: int, is_complete: bool) -> None:
    replaced_at = 10 * (len(history) + 2)
    assert judge(f"{history}ad", "a", named_at, is_complete=is_complete) is (KEEP if named_at < replaced_at else None)
