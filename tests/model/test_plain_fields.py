"""Tests that the table of plain fields agrees with the specs, and that a field stays in few files."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from typing import get_type_hints

import pytest
from attrs import fields_dict

import swarm
from swarm.model.plain_fields import FIRST, PLAIN_FIELDS, FieldKind, ListFlags, PlainField, insert_entries
from swarm.model.specs import ContainerSpec, ProcessSpec
from swarm.model.visibility import Visibility, read_marks

TYPES = {
    FieldKind.TEXT: str,
    FieldKind.INT: int,
    FieldKind.BOOL: bool,
    FieldKind.OPTIONAL_BOOL: bool | None,
    FieldKind.TEXT_LIST: tuple[str, ...],
}


def test_a_plain_field_is_named_in_at_most_six_source_files() -> None:
    sources = Path(swarm.__file__).parent.rglob("*.py")
    paths = [path for path in sources if re.search(r"oom[\W_]*score", path.read_text().lower())]
    # The sandbox sets this one field for a purpose of its own. The other two concern the daemon's score, not the field.
    paths = [path for path in paths if path.name not in ("sandbox.py", "oom.py", "unit.py")]
    assert 0 < len(paths) <= 6, paths


@pytest.mark.parametrize("field", PLAIN_FIELDS, ids=lambda field: field.path)
def test_row_agrees_with_the_declaration(field: PlainField) -> None:
    parent, _, name = field.path.rpartition(".")
    owner = get_type_hints(ContainerSpec)[parent] if parent else ContainerSpec
    assert get_type_hints(owner)[name] == TYPES[field.kind]
    assert not field.is_set(ContainerSpec("app"))
    assert field.is_for_processes == (field.path in fields_dict(ProcessSpec))
    assert (field.valid is None) == (not field.noun)
    assert not isinstance(field.flag, ListFlags) or field.kind is FieldKind.TEXT_LIST
    assert not field.is_unordered or (field.kind is FieldKind.TEXT_LIST and not parent)
    if field.engine:
        assert field.engine.rpartition(".")[0] in ("", "HostConfig")
        assert read_marks(owner, Visibility).get(name) is Visibility.SHOWN, "`docker inspect` shows every `engine` key"


def test_an_entry_follows_the_named_entry_or_the_previous_addition() -> None:
    additions = [("", "0"), ("b2", "b3"), ("b", "b1"), ("", "b2"), (FIRST, "1")]
    assert insert_entries("abc", additions, str) == ["0", "1", "a", "b", "b1", "b2", "b3", "c"]


def test_an_entry_is_never_dropped_silently() -> None:
    with pytest.raises(AssertionError, match="missing"):
        insert_entries("abc", [("missing", "d")], str)


def test_flags_load_without_the_specs() -> None:
    code = "import sys, swarm.commands.services.flags; sys.exit('swarm.model.specs' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
