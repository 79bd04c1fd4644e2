"""Describe a format as text, and find the changes that would break a reader of an earlier description.

A schema maps labels to records, and a record maps keys to type descriptions. A description refers to another record as
`<Label>`. Schemas are compared by structure, starting at their roots: labels are only for people, so a class may be
renamed or moved.

    roots:
      log entry 15: <Task>
    struct Task:
      id: str
      status: <TaskStatus> = []

| kind of record | compatible changes |
|---|---|
| `struct` (positional fields) | append a field that has a default |
| any other (`roots`, `enum`, `union`, `object`) | add a key anywhere |

A root `reply TAG` that is added to an existing `message TAG` must be optional, because older versions send no reply body.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from attrs import frozen

ROOTS = "roots"
_REFERENCE = re.compile(r"<([\w.]+)>")


@frozen
class Record:
    kind: str
    entries: dict[str, str]


Schema = dict[str, Record]


def format_schema(schema: Schema) -> str:
    lines = []
    for label in sorted(schema, key=lambda label: (label != ROOTS, label)):
        record = schema[label]
        lines.append(f"{ROOTS}:" if label == ROOTS else f"{record.kind} {label}:")
        lines += [f"  {key}: {description}" for key, description in record.entries.items()]
    return "\n".join(lines) + "\n"


def parse_schema(text: str) -> Schema:
    schema: Schema = {}
    entries: dict[str, str] = {}
    for line in text.splitlines():
        if line.startswith("  "):
            key, _, description = line[2:].partition(": ")
            entries[key] = description
        else:
            words = line.removesuffix(":").split()
            entries = {}
            schema[words[-1]] = Record(words[0], entries)
    return schema


def find_breaking_changes(old: Schema, new: Schema) -> list[str]:
    """Return a sentence for each change from `old` to `new` that is not an addition."""
    problems: list[str] = []
    pairs = [(ROOTS, ROOTS)]
    for old_label, new_label in pairs:  # the list grows while references are followed
        before, after = old[old_label], new[new_label]
        problems += (f"{old_label}: {problem}" for problem in _compare_records(before, after))
        for key, description in before.entries.items():
            current = after.entries.get(key, "")
            if _strip_labels(description) == _strip_labels(current):
                found = zip(_REFERENCE.findall(description), _REFERENCE.findall(current), strict=True)
                pairs += [pair for pair in found if pair not in pairs]
    return problems


def _compare_records(before: Record, after: Record) -> Iterator[str]:
    if before.kind != after.kind:
        yield f"changed from {before.kind} to {after.kind}"
        return
    for position, (key, description) in enumerate(before.entries.items()):
        if key not in after.entries:
            yield f"{key} was removed or renamed"
        elif _strip_labels(description) != _strip_labels(after.entries[key]):
            yield f"{key} changed from `{description}` to `{after.entries[key]}`"
        elif before.kind == "struct" and (moved_to := list(after.entries).index(key)) != position:
            yield f"{key} moved from position {position} to {moved_to}"
    if before.kind == "struct":
        for key, description in after.entries.items():
            if key not in before.entries and " = " not in description:
                yield f"{key} was added without a default"
    if before.kind == ROOTS:
        for key, description in after.entries.items():
            is_gained_reply = key not in before.entries and key.replace("reply ", "message ", 1) in before.entries
            if is_gained_reply and not description.endswith(" | None"):
                yield f"{key} was added to an existing request, so it must be optional"


def _strip_labels(description: str) -> str:
    return _REFERENCE.sub("<>", description)


def check_pinned(path: Path, current: Schema, *, rewrite: bool) -> None:
    """Fail unless the file describes exactly `current`. With `rewrite`, record additions, but never a breaking change."""
    pinned, text = path.read_text(), format_schema(current)
    if problems := find_breaking_changes(parse_schema(pinned), current):
        advice = f"These changes break the format in {path.name}. --rewrite does not accept them; see CONTRIBUTING.md."
        pytest.fail("\n".join([*problems, "", advice]), pytrace=False)
    if rewrite:
        path.write_text(text)
    elif text != pinned:
        diff = difflib.unified_diff(pinned.splitlines(), text.splitlines(), path.name, "now", lineterm="")
        pytest.fail("\n".join([*diff, "", "This change is compatible. Record it with --rewrite."]), pytrace=False)


class Labels:
    """Assigns each class a unique label: its name, prefixed with its module's if another class already has that name."""

    def __init__(self) -> None:
        self._labels: dict[type, str] = {}

    def assign(self, cls: type) -> str:
        if cls not in self._labels:
            is_taken = cls.__name__ in self._labels.values()
            self._labels[cls] = f"{cls.__module__}.{cls.__name__}" if is_taken else cls.__name__
        return self._labels[cls]
