"""The manual stays short enough to read. To add something to a full page, first move or remove something else."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.lab.journey.guide import GUIDES
from tests.lab.journey.page import ANCHORS

DOCS = Path(__file__).parents[2] / "docs"
BUDGETS_WORDS = {
    "README": 350,
    "tutorial": 2400,
    "install": 1700,
    "deploying": 2600,
    "services": 2800,
    "networking": 2200,
    "volumes": 1800,
    "backups": 1100,
    "recovery": 2500,
    "high-availability": 1000,
    "cluster": 1800,
    "access": 1600,
    "monitoring": 1100,
    "troubleshooting": 1700,
    "docker-swarm": 1400,
    "reference/compose": 5500,
    "reference/conditions": 3200,
    "reference/storage": 3000,
    "reference/members": 1200,
    "reference/logs": 500,
    "reference/permissions": 1300,
    "reference/faults": 800,
    "reference/guarantees": 2300,
    "reference/compatibility": 1300,
}
"""Words as `wc -w` counts them, so code and table borders count too. The tests' anchors do not."""
TOLERANCE = 1.05
WARNINGS_MAX = 12
RELEASE_WORDS_MAX = 600
WITHOUT_BUDGET = {"commands", "benchmarks", "compose-coverage", "executors-guide", "glossary", "upgrade-notes"}


def _read(name: str) -> str:
    return ANCHORS.sub("", (DOCS / f"{name}.md").read_text())


@pytest.mark.parametrize("name", BUDGETS_WORDS)
def test_page_is_within_its_budget(name: str) -> None:
    words = len(_read(name).split())
    assert words <= BUDGETS_WORDS[name] * TOLERANCE


def test_every_page_has_a_budget() -> None:
    pages = (*DOCS.glob("*.md"), *DOCS.glob("reference/*.md"))
    assert {str(page.relative_to(DOCS).with_suffix("")) for page in pages} == {*BUDGETS_WORDS, *WITHOUT_BUDGET}


def test_every_guide_is_executed() -> None:
    assert {name for name in BUDGETS_WORDS if "/" not in name} == {"README", "tutorial", *GUIDES}


def test_newest_release_has_a_short_changelog() -> None:
    newest = (DOCS.parent / "CHANGELOG.md").read_text().split("\n## ")[1]
    assert len(newest.split()) < RELEASE_WORDS_MAX, "move the details to docs/upgrade-notes.md"


def test_manual_has_few_warnings() -> None:
    boxes = [box for name in {*BUDGETS_WORDS, *WITHOUT_BUDGET} for box in re.findall(r"\n\n> .*", _read(name))]
    assert 0 < len(boxes) <= WARNINGS_MAX
