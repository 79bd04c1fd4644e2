"""Tests that randomly generated Compose files are parsed as Docker Compose parses them.

`pytest tests/compose/test_config.py --soak --rewrite` records the reference results.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.compose.compare import DIFFERENCES, compare_with_reference
from tests.compose.draw import Case

TESTS = Path(__file__).parents[2]
CASES = json.loads((TESTS / "testdata" / "compose" / "answers.json").read_text())


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_generated_file_is_parsed_like_docker_compose(case: dict[str, Any]) -> None:
    text, meant = compare_with_reference(Case.from_json(case), case["answer"])
    assert not text or meant is not None, text


def test_known_differences_are_documented() -> None:
    published = (TESTS.parent / "docs" / "reference/compose.md").read_text().replace("\n  ", " ")  # unwrap list items
    assert [it.about for it in DIFFERENCES if f"- {it.about}.\n" not in published] == []
