"""Runs the examples in docs/design/simulation.md, which are complete test files, exactly as they are printed."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

PAGE = Path(__file__).parents[2] / "docs" / "design" / "simulation.md"


def collect_documented_tests() -> Iterator[tuple[str, Any]]:
    for block in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.S):
        namespace: dict[str, Any] = {}
        exec(compile(block, str(PAGE), "exec"), namespace)
        tests = [(name, made) for name, made in namespace.items() if name.startswith("test_")]
        assert tests, f"an example without a test:\n{block}"
        yield from tests


globals().update(collect_documented_tests())
