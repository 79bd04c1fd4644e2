"""Tests the rules by which a member of `examples/postgres-ha` starts, for every volume and every pair of answers."""

from __future__ import annotations

import runpy
from itertools import product

from tests.lab.images import POSTGRES_HA

RULES = runpy.run_path(str(POSTGRES_HA / "bin/decisions.py"))
Answer, Step, MEMBERS = RULES["Answer"], RULES["Step"], RULES["MEMBERS"]
EMPTY = (Answer.EMPTY, Answer.EMPTY)
STEPS = {
    case: RULES["choose_step"](*case)
    for case in product(MEMBERS, (False, True), (None, *MEMBERS), product(Answer, repeat=2))
}
"""The step for each name, whether it has a database, the owner of its etcd data, and the peers' answers."""


def list_cases(step: object) -> list[tuple]:
    return [case for case, chosen in STEPS.items() if chosen is step]


def test_only_the_first_of_three_empty_members_creates_the_database() -> None:
    assert list_cases(Step.INITIALIZE) == [("pg-1", False, None, EMPTY)]


def test_any_members_database_forms_a_cluster_but_only_beside_empty_peers() -> None:
    assert list_cases(Step.FORM) == list(product(MEMBERS, [True], (None, *MEMBERS), [EMPTY]))


def test_member_votes_only_with_its_own_etcd_data() -> None:
    assert all(name == owner for name, _, owner, _ in list_cases(Step.RESUME))
    assert STEPS["pg-2", True, "pg-2", (Answer.SILENT, Answer.SILENT)] is Step.RESUME


def test_member_replaces_its_entry_only_in_a_working_cluster() -> None:
    assert all(name != owner and Answer.WORKING in answers for name, _, owner, answers in list_cases(Step.JOIN))
    assert STEPS["pg-1", False, None, (Answer.WORKING, Answer.SILENT)] is Step.JOIN
