"""Fills in the generated blocks of a reference page.

The prose is edited in the page itself. A comment such as `<!-- generated:alerts -->` marks the table or paragraph after it
as generated.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from itertools import pairwise
from pathlib import Path

ROOT = Path(__file__).parents[2]
_BLOCK = re.compile(r"^(<!-- generated:([\w-]+) -->\n\n)(?:.+\n)+", re.MULTILINE)


def check_page(golden: Callable[[str, str], None], path: str, blocks: Mapping[str, str]) -> None:
    """Assert that the page has exactly these generated blocks, or write them with `--rewrite`."""
    page = (ROOT / path).read_text()
    assert sorted(name for _, name in _BLOCK.findall(page)) == sorted(blocks)
    golden(f"../../{path}", _BLOCK.sub(lambda match: match[1] + blocks[match[2]], page))


def format_names(names: Iterable[str]) -> str:
    """Return the names as inline code, without duplicates."""
    return ", ".join(f"`{name}`" for name in dict.fromkeys(names))


def read_member_docs(enum: type[Enum]) -> dict[str, str]:
    """Return the docstrings of an enum's members by value. They exist only in the source, so they cost no memory."""
    docs = {}
    for statements in pairwise(ast.parse(inspect.getsource(enum)).body[0].body):
        match statements:
            case ast.Assign(targets=[ast.Name(name)]), ast.Expr(ast.Constant(str(text))):
                docs[enum[name].value] = " ".join(text.split())
    return docs
