"""The comparison with Docker Compose fails for every difference that the plan does not name, and for a stale entry."""

from __future__ import annotations

from tests.lab.differential.verdict import Difference, Facts, Step, list_problems

WRITABLE = {"web: running": "1", "web: touch /conf/new": "written"}
READ_ONLY = {"web: running": "1", "web: touch /conf/new": "fails"}
LISTED = Difference("web: touch * = fails", r"\./conf.*read-only", (Step.DEPLOY,))
PLAN = "create  files  shop_conf  from ./conf (1 file, read-only)\n"


def judge(expected: Facts, actual: Facts, *listed: Difference, plan: str = PLAN, step: Step = Step.DEPLOY) -> list[str]:
    return list(list_problems(step, expected, actual, listed, plan))


def test_equal_facts_and_a_named_difference_pass() -> None:
    assert not judge(WRITABLE, WRITABLE)
    assert not judge(WRITABLE, READ_ONLY, LISTED)


def test_unlisted_difference_fails() -> None:
    assert judge(WRITABLE, READ_ONLY) == ["web: touch /conf/new = fails, but under Docker Compose written"]
    assert judge(WRITABLE, {"web: running": "1"})
    assert judge({"web: running": "1"}, WRITABLE)


def test_listed_difference_covers_only_its_value_and_its_steps() -> None:
    assert judge(WRITABLE, {**WRITABLE, "web: touch /conf/new": "lost"}, LISTED)
    assert judge(WRITABLE, READ_ONLY, LISTED, step=Step.CRASH)


def test_difference_that_the_plan_does_not_name_fails() -> None:
    (problem,) = judge(WRITABLE, READ_ONLY, LISTED, plan="create  files  shop_conf  from ./conf (1 file)\n")
    assert "the plan does not name" in problem


def test_listed_difference_that_no_longer_exists_fails() -> None:
    (problem,) = judge(WRITABLE, WRITABLE, LISTED)
    assert "did not occur" in problem


def test_question_that_fails_on_both_sides_is_no_agreement() -> None:
    assert judge(READ_ONLY, READ_ONLY)
