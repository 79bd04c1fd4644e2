"""Prints lists the way people and scripts want them: tables, JSON, IDs, or templates and filters as in Docker.

`--format '{{.Name}}: {{.Ports}}'` prints one line for each entry, `{{json .}}` all columns as JSON, and a format that
begins with `table` a table of its columns. `--filter KEY=VALUE` keeps the entries that have, for each key, one of the
given values.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Generic, TypeVar

from attrs import field, frozen

from swarm.commands.common import output
from swarm.commands.common.context import Context, checking_usage

V = TypeVar("V")

_PLACEHOLDER = re.compile(r"\{\{\s*(json\s+)?\.(\w*)\s*\}\}")
_DOCKERS = {
    "image": "runs", "managerstatus": "manager", "createdat": "created", "updatedat": "updated", "endpoint": "ports",
}  # fmt: skip
"""Docker's names for columns that are called something else here."""
_BEGINNINGS = ("id", "name")
"""Filter keys for which the beginning of a value is enough."""


@frozen
class Listing(Generic[V]):
    """How a list's entries are shown and filtered."""

    header: tuple[str, ...]
    rows: Callable[[Sequence[V]], Iterable[Sequence[str]]]
    id_of: Callable[[V], str]
    keys: Mapping[str, Callable[[V], Iterable[str]]] = field(factory=dict)
    """For each filter key, the function that returns an entry's values; those of `label` are `NAME=VALUE`."""


def show(context: Context, views: Iterable[V], listing: Listing[V]) -> None:
    """Print the list in the requested format; an unknown column or filter ends the command."""
    with checking_usage():
        found = filtered(views, context.filters, listing.keys)
        if context.is_template and not context.quiet:
            hidden = [key for key in listing.keys if key.upper() not in listing.header and key.isidentifier()]
            hidden = [key for key in hidden if key != "label"]
            rows = [
                tuple(map(output.plain, (*row, *(next(iter(listing.keys[key](view)), "") for key in hidden))))
                for view, row in zip(found, listing.rows(found), strict=True)
            ]
            _print(context.format, (*listing.header, *map(str.upper, hidden)), rows)
            return
    context.show(
        found,
        [listing.id_of(view) for view in found],
        lambda: output.print_table(listing.header, listing.rows(found), whole=context.whole),
    )


def filtered(views: Iterable[V], filters: Sequence[str], keys: Mapping[str, Callable[[V], Iterable[str]]]) -> list[V]:
    """The views that match all filters. Raises `ValueError` for a malformed or unknown filter."""
    wanted: dict[str, list[str]] = {}
    for text in filters:
        key, equals, value = text.partition("=")
        if key not in keys or not equals:
            raise ValueError(f"--filter {text!r} is not known: write KEY=VALUE with {', '.join(keys)}")
        wanted.setdefault(key, []).append(value)
    return [
        view
        for view in views
        if all(any(_has(key, value, keys[key](view)) for value in values) for key, values in wanted.items())
    ]


def _has(key: str, wanted: str, values: Iterable[str]) -> bool:
    for value in values:
        if value.casefold() == wanted.casefold() or (key in _BEGINNINGS and value.startswith(wanted)):
            return True
        if key.endswith("label") and "=" not in wanted and value.partition("=")[0] == wanted:
            return True
    return False


def labels(found: Mapping[str, str]) -> list[str]:
    """Labels as `NAME=VALUE`, the form that filters use."""
    return [f"{name}={value}" for name, value in found.items()]


def _print(template: str, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    columns = [name if name == "ID" else name.title().replace(" ", "") for name in header]
    template = template.replace("\\t", "\t").replace("\\n", "\n")
    is_table = template.startswith("table ")
    parts = template.removeprefix("table ").split("\t") if is_table else [template]
    lines = [[_filled(part, columns, row) for part in parts] for row in rows]
    if is_table:
        titles = dict(zip(columns, header, strict=True))
        output.print_table([_filled(part, columns, [titles[name] for name in columns]) for part in parts], lines)
    else:
        output.print_lines(line for (line,) in lines)


def _filled(template: str, columns: Sequence[str], row: Sequence[str]) -> str:
    cells = dict(zip(columns, row, strict=True))
    folded = {name.casefold(): cell for name, cell in cells.items()}

    def fill(found: re.Match[str]) -> str:
        as_json, name = found[1], found[2].casefold()
        if not name and as_json:
            return json.dumps(cells, ensure_ascii=False)
        cell = folded.get(name, folded.get(_DOCKERS.get(name, "")))
        if cell is None:
            raise ValueError(
                f"--format: {found[0]} is not known: write {', '.join(f'{{{{.{each}}}}}' for each in columns)}"
            )
        return json.dumps(cell, ensure_ascii=False) if as_json else cell

    filled = _PLACEHOLDER.sub(fill, template)
    if "{{" in _PLACEHOLDER.sub("", template):
        raise ValueError(
            f"--format {template!r} has more than columns, as in {{{{.{columns[0]}}}}}, and {{{{json .}}}}"
        )
    return filled
