"""The program supports Python 3.11 and later, so it uses only the documented standard library API. `make soak` tests
each version.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
IMPORT = re.compile(
    r"^ *(?:import (?P<module>\w+)|from (?P<source>\w+)[\w.]* import (?P<names>\([^)]*\)|.*))", re.MULTILINE
)
PRIVATE = re.compile(r"(?<![\w.])(?P<owner>\w+)(?:\.\w+)*?\.(?P<name>_\w+)")
DOCUMENTED = {"_exit", "__members__", "__name__", "__doc__", "__excepthook__"}


def find_private_names(source: str) -> Iterator[str]:
    """Yield the names with a leading underscore that the source accesses on its standard library imports."""
    theirs: set[str] = set()
    for found in IMPORT.finditer(source):
        if (found["module"] or found["source"]) in sys.stdlib_module_names:
            theirs |= {found["module"], *re.findall(r"\w+", found["names"] or "")}
    for found in PRIVATE.finditer(source):
        if found["owner"] in theirs and found["name"] not in DOCUMENTED:
            yield found[0]


def test_no_private_standard_library_name_is_used() -> None:
    """Newer Python versions remove private names. One was `Annotated.__class_getitem__`, which `swarm svc create`
    relied on.
    """
    files = (ROOT / "swarm").rglob("*.py")
    assert [(path.name, name) for path in files for name in find_private_names(path.read_text())] == []


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("from typing import Annotated\nAnnotated.__class_getitem__((int, 1))", ["Annotated.__class_getitem__"]),
        ("import os.path\nos._exit(0)\nos.path._joinrealpath", ["os.path._joinrealpath"]),
        ("from typing import (\n    Any,\n    Union,\n)\nUnion._name", ["Union._name"]),
        ("from swarm.runtime import step\nstep._own\nself.os._own", []),
    ],
)
def test_private_names_are_detected(source: str, found: list[str]) -> None:
    assert list(find_private_names(source)) == found
