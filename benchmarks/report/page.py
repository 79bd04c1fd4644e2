"""Writes generated blocks into the page, and leaves the text around them alone.

A block starts with the line `<!-- report: NAME -->` and ends with the line `<!-- end -->`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from benchmarks.availability.results import Results
from benchmarks.report.host import ROOT
from benchmarks.report.sections import SECTIONS
from benchmarks.report.tables import render_runs

PAGE = ROOT / "docs/benchmarks.md"
RESULTS = ROOT / "benchmarks/results"
_BLOCK = re.compile(r"^<!-- report: (\S+) -->\n.*?^<!-- end -->$", re.MULTILINE | re.DOTALL)


def load_records(directory: Path) -> dict[str, Any]:
    """Return the stored record of each section that has one."""
    paths = {name: directory / f"{name}.json" for name in SECTIONS}
    return {name: json.loads(path.read_text()) for name, path in paths.items() if path.exists()}


def replace_blocks(text: str, blocks: Mapping[str, str]) -> str:
    """Replace the content of each block. Raise `ValueError` unless the text has exactly these blocks, once each."""
    if (found := sorted(_BLOCK.findall(text))) != sorted(blocks):
        raise ValueError(f"the page has the blocks {found}, but the report has {sorted(blocks)}")
    return update_blocks(text, blocks)


def update_blocks(text: str, blocks: Mapping[str, str]) -> str:
    """Replace the content of these blocks, and keep that of the others."""
    new = {name: f"<!-- report: {name} -->\n\n{content}\n\n<!-- end -->" for name, content in blocks.items()}
    return _BLOCK.sub(lambda match: new.get(match[1], match[0]), text)


def render_page(text: str, records: Mapping[str, Any], availability: Results) -> str:
    """Return the page with the tables of these records, which must cover all sections."""
    blocks = {"run": render_runs({name: record["run"] for name, record in records.items()})}
    for name, section in SECTIONS.items():
        blocks |= section.render(records[name]["results"])
    return replace_blocks(text, blocks | availability.render())
